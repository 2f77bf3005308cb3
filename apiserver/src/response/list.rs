//! Streams list responses.

use std::{convert::Infallible, iter, sync::Arc};

use api::meta::{status::Status, table::Header};
use axum::body::Body;
use http::{HeaderMap, HeaderValue, Response, StatusCode, header};
use store::KeyValue;

use crate::{
    request::negotiation::{self, Shape},
    response::{
        self, ListMeta, View,
        encode_cache::{ListCache, SharedList},
        protobuf,
        protobuf_list::ProtobufList,
        render::{LIST_TAIL, Renderer},
        stored_bytes,
    },
    util::clock,
};

/// Large enough to be cheap, small enough that a thousand concurrent lists fit in memory.
const CHUNK_BYTES: usize = 128 << 10;

/// How much of a protobuf list is buffered. The list starts with its length, so the rest is encoded twice: once to
/// measure it, and once to send it.
const MAX_BUFFERED_PROTOBUF_BYTES: usize = 32 << 20;

pub fn list(
    view: &View,
    items: Vec<Arc<KeyValue>>,
    list_meta: &ListMeta,
    lists: &ListCache,
    request_headers: &HeaderMap,
) -> Response<Body> {
    if let Shape::Partial(_) = view.form.shape {
        return response::failure(&Status::not_acceptable(negotiation::RESPONSE_MEDIA_TYPES));
    }
    let is_small = stored_bytes(&items, CHUNK_BYTES) < CHUNK_BYTES;
    let body = if protobuf::can_transcode_list(view) {
        let shape = view.form.shape;
        let list = if is_small { SharedList::new(shape, items) } else { lists.get(shape, items) };
        let list = ProtobufList::new(view.clone(), list_meta, list, MAX_BUFFERED_PROTOBUF_BYTES);
        if !is_small && negotiation::accepts_gzip(request_headers) && list.is_compressible() {
            return gzipped(view, list);
        }
        if is_small { Vec::from_iter(list.plain()).concat().into() } else { stream(list.plain()) }
    } else if view.form.is_compact_json() && !is_small {
        stream(json_chunks(view, items, list_meta))
    } else {
        let mut chunks = json_chunks(view, items, list_meta);
        let mut json = chunks.next().unwrap_or_default();
        chunks.for_each(|chunk| json.extend_from_slice(&chunk));
        return response::transcoded(StatusCode::OK, view.form, json);
    };
    response::bytes(StatusCode::OK, view.form.content_type(), body)
}

fn gzipped(view: &View, list: ProtobufList) -> Response<Body> {
    let mut response = response::bytes(StatusCode::OK, view.form.content_type(), stream(list.gzipped()));
    response.headers_mut().insert(header::CONTENT_ENCODING, HeaderValue::from_static("gzip"));
    response.headers_mut().insert(header::VARY, HeaderValue::from_static("Accept-Encoding"));
    response
}

fn stream(chunks: impl Iterator<Item = Vec<u8>> + Send + 'static) -> Body {
    Body::from_stream(futures_util::stream::iter(chunks.map(Ok::<_, Infallible>)))
}

fn json_chunks(view: &View, items: Vec<Arc<KeyValue>>, list_meta: &ListMeta) -> impl Iterator<Item = Vec<u8>> + use<> {
    let renderer = Renderer::new(view, clock::seconds());
    let mut head = Vec::new();
    renderer.list_head(&mut head, &list_meta.to_json(), Header::Show);
    let (mut items, mut next_chunk) = (items.into_iter(), Some(head));
    iter::from_fn(move || {
        let mut out = next_chunk.take()?;
        let expected = stored_bytes(items.as_slice(), CHUNK_BYTES);
        out.reserve(expected + expected / 8);
        while let Some(kv) = items.next() {
            renderer.item(&mut out, &kv.value, kv.mod_revision);
            if !items.as_slice().is_empty() {
                out.push(b',');
            }
            if out.len() >= CHUNK_BYTES {
                next_chunk = Some(Vec::new());
                return Some(out);
            }
        }
        out.extend_from_slice(LIST_TAIL);
        Some(out)
    })
}

#[cfg(test)]
mod tests {
    use api::openapi::gunzip;
    use http_body_util::BodyExt;

    use super::*;
    use crate::response::tests::{kv, view};

    const PROTOBUF: &str = "application/vnd.kubernetes.protobuf";

    #[test]
    fn metadata_list_is_the_same_in_protobuf_and_json() {
        let view = view(&format!("{PROTOBUF};as=PartialObjectMetadataList;g=meta.k8s.io;v=v1"));
        assert!(protobuf::can_transcode_list(&view));
        let items = vec![kv("a", 1, 10), kv("b", 2, 10)];
        let list_meta = ListMeta { revision: 9, continue_token: Some("t".into()), remaining_item_count: Some(3) };
        let direct: Vec<_> =
            ProtobufList::new(view.clone(), &list_meta, SharedList::new(view.form.shape, items.clone()), 1)
                .plain()
                .collect();
        let json: Vec<_> = json_chunks(&view, items, &list_meta).collect();
        let [direct, through_json] = [direct.concat(), codec::protobuf::transcode(&json.concat()).unwrap()]
            .map(|encoded| api::protobuf::decode(&encoded).unwrap());
        assert_eq!(direct, through_json);
        assert_eq!(direct["items"][1]["metadata"]["resourceVersion"], "2");
    }

    #[tokio::test]
    async fn gzips_only_large_repetitive_lists_for_clients_that_accept_it() {
        let similar: Vec<_> = (1..=500).map(|i| kv(&format!("c{i}"), i, 1000)).collect();
        let different: Vec<_> = (1..=500).map(|i| kv(&format!("c{i}"), i, 1000 + i as usize)).collect();
        let list_meta = ListMeta { revision: 999, continue_token: None, remaining_item_count: None };
        for (items, accepted, is_gzipped) in [
            (&similar[..], "gzip", true),
            (&similar[..], "br, gzip", true),
            (&similar[..], "gzip;q=0", false),
            (&similar[..], "", false),
            (&similar[..20], "gzip", false),
            (&different[..], "gzip", false),
        ] {
            let headers = HeaderMap::from_iter([(header::ACCEPT_ENCODING, HeaderValue::from_static(accepted))]);
            let response = list(&view(PROTOBUF), items.to_vec(), &list_meta, &ListCache::default(), &headers);
            assert_eq!(response.headers().contains_key(header::CONTENT_ENCODING), is_gzipped, "{accepted}");
            let body = response.into_body().collect().await.unwrap().to_bytes();
            let body = if is_gzipped { gunzip(&body).unwrap() } else { body.into() };
            assert_eq!(api::protobuf::decode(&body).unwrap()["items"].as_array().unwrap().len(), items.len());
        }
    }

    #[test]
    fn protobuf_list_is_the_same_with_any_buffer() {
        let view = &view(PROTOBUF);
        let items: Vec<_> = (1..=500).map(|i| kv(&format!("c{i}"), i, 1000)).collect();
        let list_meta = ListMeta { revision: 999, continue_token: None, remaining_item_count: None };
        let list = || SharedList::new(Shape::Object, items.clone());
        let encode = |list, max_bytes| ProtobufList::new(view.clone(), &list_meta, list, max_bytes);
        let fully_buffered = Vec::from_iter(encode(list(), usize::MAX).plain()).concat();
        assert!(fully_buffered.len() > 500 * 1000);
        for (max_bytes, chunks) in [(0, 0), (protobuf::encode_chunk(view, &items).memory_bytes(), 1)] {
            let list = list();
            assert!(Vec::from_iter(encode(list.clone(), max_bytes).plain()).concat() == fully_buffered);
            let gzipped = Vec::from_iter(encode(list.clone(), max_bytes).gzipped()).concat();
            assert!(gunzip(&gzipped).unwrap() == fully_buffered);
            assert_eq!(list.encoded.get().unwrap().buffered.len(), chunks);
        }
    }
}
