//! Streams list responses.

use std::{convert::Infallible, iter, sync::Arc};

use axum::body::Body;
use http::{Response, StatusCode};
use kinds::{status::Status, table::Header};
use store::KeyValue;

use crate::{
    request::negotiation::{self, Shape},
    response::{
        self, ListMeta, View,
        encode_cache::{EncodedList, ListCache, SharedList},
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
        let shape = view.form.shape;
        let list = if is_small { SharedList::new(shape, items) } else { lists.get(shape, items) };
        let chunks = protobuf_chunks(view.clone(), list_meta, list, utils::memory::fit(MAX_BUFFERED_PROTOBUF_BYTES));
        if is_small { chunks.collect::<Vec<_>>().concat().into() } else { stream(chunks) }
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

fn protobuf_chunks(
    view: View,
    list_meta: &ListMeta,
    list: Arc<SharedList>,
    max_buffered_bytes: usize,
) -> impl Iterator<Item = Vec<u8>> + use<> {
    // Concurrent callers block, which is no slower than encoding it themselves.
    let encoded = list.encoded.get_or_init(|| buffer_protobuf(&view, &list.items, max_buffered_bytes));
    let head = protobuf::list_head(&view, list_meta, encoded.total_bytes);
    let mut sent = 0;
    iter::once(head).chain((0..).map_while(move |index: usize| {
        let items = Some(&list.items[sent..]).filter(|items| !items.is_empty())?;
        let chunk = match list.encoded.get()?.buffered.get(index) {
            Some(chunk) => chunk,
            None => &protobuf::encode_chunk(&view, items),
        };
        sent += chunk.object_count();
        let objects: Vec<&[u8]> = items[..chunk.object_count()].iter().map(|kv| &kv.value[..]).collect();
        Some(chunk.expand(&objects))
    }))
}

/// Encodes the first items, and measures the others.
fn buffer_protobuf(view: &View, mut items: &[Arc<KeyValue>], max_bytes: usize) -> EncodedList {
    let (mut list, mut memory_bytes) = (EncodedList::default(), 0);
    while !items.is_empty() {
        let chunk = protobuf::encode_chunk(view, items);
        items = &items[chunk.object_count()..];
        list.total_bytes += chunk.expanded_bytes();
        memory_bytes += chunk.memory_bytes();
        if memory_bytes <= max_bytes {
            list.buffered.push(chunk);
        }
    }
    list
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
        let direct: Vec<_> =
            protobuf_chunks(view.clone(), &list_meta, SharedList::new(view.form.shape, items.clone()), 1).collect();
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
        let list = || SharedList::new(Shape::Object, items.clone());
        let encode =
            |list, max_bytes| Vec::from_iter(protobuf_chunks(view.clone(), &list_meta, list, max_bytes)).concat();
        let fully_buffered = encode(list(), usize::MAX);
        assert!(fully_buffered.len() > 500 * 1000);
        for (max_bytes, chunks) in [(0, 0), (protobuf::encode_chunk(view, &items).memory_bytes(), 1)] {
            let list = list();
            assert!(encode(list.clone(), max_bytes) == fully_buffered);
            assert_eq!(list.encoded.get().unwrap().buffered.len(), chunks);
        }
    }
}
