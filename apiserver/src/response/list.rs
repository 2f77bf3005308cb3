//! Streams list responses.

use std::{convert::Infallible, iter, sync::Arc};

use api::meta::{status::Status, table::Header};
use axum::body::Body;
use bytes::Bytes;
use http::{Response, StatusCode};
use store::KeyValue;

use crate::{
    request::negotiation::{self, Shape},
    response::{
        self, ListMeta, View,
        encode_cache::{EncodedList, ListCache},
        protobuf,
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

pub fn list(view: &View, items: Vec<Arc<KeyValue>>, list_meta: &ListMeta, lists: &ListCache) -> Response<Body> {
    if let Shape::Partial(_) = view.form.shape {
        return response::failure(&Status::not_acceptable(negotiation::RESPONSE_MEDIA_TYPES));
    }
    let is_small = stored_bytes(&items, CHUNK_BYTES) < CHUNK_BYTES;
    let body = if protobuf::can_transcode_list(view) {
        let encode = |items: &[Arc<KeyValue>]| buffer_protobuf(view, items, MAX_BUFFERED_PROTOBUF_BYTES);
        if is_small {
            protobuf_chunks(view.clone(), list_meta, encode(&items)).collect::<Vec<_>>().concat().into()
        } else {
            stream(protobuf_chunks(view.clone(), list_meta, lists.get(view.form.shape, items, encode)))
        }
    } else if view.form.is_compact_json() && !is_small {
        stream(json_chunks(view, items, list_meta).map(Bytes::from))
    } else {
        let mut chunks = json_chunks(view, items, list_meta);
        let mut json = chunks.next().unwrap_or_default();
        chunks.for_each(|chunk| json.extend_from_slice(&chunk));
        return response::transcoded(StatusCode::OK, view.form, json);
    };
    response::bytes(StatusCode::OK, view.form.content_type(), body)
}

fn stream(chunks: impl Iterator<Item = Bytes> + Send + 'static) -> Body {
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

/// Encodes the first items, and measures the others.
fn buffer_protobuf(view: &View, mut items: &[Arc<KeyValue>], max_bytes: usize) -> EncodedList {
    let buffered = protobuf::take_items(view, &mut items, max_bytes);
    let mut list = EncodedList { total_bytes: buffered.len(), buffered: buffered.into(), unbuffered: items.into() };
    while !items.is_empty() {
        list.total_bytes += protobuf::take_items(view, &mut items, CHUNK_BYTES).len();
    }
    list
}

fn protobuf_chunks(view: View, list_meta: &ListMeta, list: EncodedList) -> impl Iterator<Item = Bytes> + use<> {
    let EncodedList { buffered, unbuffered, total_bytes } = list;
    let head = protobuf::list_head(&view, list_meta, total_bytes);
    let mut sent = 0;
    let rest = iter::from_fn(move || {
        let mut items = Some(&unbuffered[sent..]).filter(|items| !items.is_empty())?;
        let chunk = protobuf::take_items(&view, &mut items, CHUNK_BYTES);
        sent = unbuffered.len() - items.len();
        Some(Bytes::from(chunk))
    });
    [head.into(), buffered].into_iter().chain(rest)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::response::tests::{kv, view};

    const PROTOBUF: &str = "application/vnd.kubernetes.protobuf";

    #[test]
    fn metadata_list_is_the_same_in_protobuf_and_json() {
        let view = view(&format!("{PROTOBUF};as=PartialObjectMetadataList;g=meta.k8s.io;v=v1"));
        assert!(protobuf::can_transcode_list(&view));
        let items = vec![kv("a", 1, 10), kv("b", 2, 10)];
        let list_meta = ListMeta { revision: 9, continue_token: Some("t".into()), remaining_item_count: Some(3) };
        let direct: Vec<_> = protobuf_chunks(view.clone(), &list_meta, buffer_protobuf(&view, &items, 1)).collect();
        let json: Vec<_> = json_chunks(&view, items, &list_meta).collect();
        let [direct, through_json] = [direct.concat(), codec::protobuf::transcode(&json.concat()).unwrap()]
            .map(|encoded| api::protobuf::decode(&encoded).unwrap());
        assert_eq!(direct, through_json);
        assert_eq!(direct["items"][1]["metadata"]["resourceVersion"], "2");
    }

    #[test]
    fn protobuf_list_is_the_same_with_any_buffer() {
        let view = &view(PROTOBUF);
        let items: Vec<_> = (1..=500).map(|i| kv(&format!("c{i}"), i, 1000)).collect();
        let list_meta = ListMeta { revision: 999, continue_token: None, remaining_item_count: None };
        let [partly_buffered, fully_buffered] = [10_000, 1_000_000].map(|max_bytes| {
            let list = buffer_protobuf(view, &items, max_bytes);
            assert!(list.buffered.len() <= max_bytes);
            protobuf_chunks(view.clone(), &list_meta, list).collect::<Vec<_>>().concat()
        });
        assert!(partly_buffered == fully_buffered);
        assert!(fully_buffered.len() > 500 * 1000);
    }
}
