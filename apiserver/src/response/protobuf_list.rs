//! Produces the body of a protobuf list, chunk by chunk, plain or gzipped.

use std::{iter, mem, sync::Arc};

use codec::{gzip::GzipEncoder, list::Chunk};
use store::KeyValue;

use crate::{
    flowcontrol::client_limits::SMALL_BODY_BYTES,
    response::{
        ListMeta, View,
        encode_cache::{EncodedList, SharedList},
        protobuf,
    },
};

/// Less would not repay its CPU: client-go reads gzip in small pieces, and sends a window update for each.
const MIN_COMPRESSIBLE_PERCENT: usize = 75;

/// Flow control does not charge small chunks, so they would let a client leave many more lists unread.
const MIN_GZIPPED_CHUNK_BYTES: usize = 4 * SMALL_BODY_BYTES;

pub struct ProtobufList {
    view: View,
    list: Arc<SharedList>,
    /// What precedes the items.
    head: Vec<u8>,
    sent_chunks: usize,
    sent_items: usize,
}

impl ProtobufList {
    pub fn new(view: View, list_meta: &ListMeta, list: Arc<SharedList>, max_buffered_bytes: usize) -> Self {
        // Concurrent callers block, which is no slower than encoding it themselves.
        let encoded = list.encoded.get_or_init(|| buffer(&view, &list.items, max_buffered_bytes));
        let head = protobuf::list_head(&view, list_meta, encoded.total_bytes);
        ProtobufList { view, list, head, sent_chunks: 0, sent_items: 0 }
    }

    pub fn is_compressible(&self) -> bool {
        let encoded = self.list.encoded.get();
        encoded.is_some_and(|encoded| encoded.compressible_bytes * 100 > encoded.total_bytes * MIN_COMPRESSIBLE_PERCENT)
    }

    pub fn plain(mut self) -> impl Iterator<Item = Vec<u8>> {
        iter::once(self.head.clone()).chain(iter::from_fn(move || self.next_chunk(|_, expanded| expanded)))
    }

    pub fn gzipped(self) -> impl Iterator<Item = Vec<u8>> {
        let (mut encoder, mut out) = (GzipEncoder::default(), Vec::new());
        encoder.encode(&mut out, &self.head, []);
        let mut unfinished = Some((self, encoder));
        iter::from_fn(move || {
            let (list, encoder) = unfinished.as_mut()?;
            out.reserve(2 * MIN_GZIPPED_CHUNK_BYTES);
            while out.len() < MIN_GZIPPED_CHUNK_BYTES {
                if list.next_chunk(|chunk, bytes| encoder.encode(&mut out, &bytes, chunk.repetitions())).is_none() {
                    // The last chunk may be too small to be charged, so it must not keep the list in memory.
                    let (_, encoder) = unfinished.take()?;
                    encoder.finish(&mut out);
                    break;
                }
            }
            out.shrink_to_fit();
            Some(mem::take(&mut out))
        })
    }

    /// Passes the next chunk and its expanded bytes through `encode`.
    fn next_chunk<T>(&mut self, encode: impl FnOnce(&Chunk, Vec<u8>) -> T) -> Option<T> {
        let items = Some(&self.list.items[self.sent_items..]).filter(|items| !items.is_empty())?;
        let chunk = match self.list.encoded.get()?.buffered.get(self.sent_chunks) {
            Some(chunk) => chunk,
            None => &protobuf::encode_chunk(&self.view, items),
        };
        self.sent_chunks += 1;
        self.sent_items += chunk.object_count();
        let objects: Vec<&[u8]> = items[..chunk.object_count()].iter().map(|kv| &kv.value[..]).collect();
        Some(encode(chunk, chunk.expand(&objects)))
    }
}

/// Encodes the first items, and measures the others.
fn buffer(view: &View, mut items: &[Arc<KeyValue>], max_bytes: usize) -> EncodedList {
    let (mut list, mut memory_bytes) = (EncodedList::default(), 0);
    while !items.is_empty() {
        let chunk = protobuf::encode_chunk(view, items);
        items = &items[chunk.object_count()..];
        list.total_bytes += chunk.expanded_bytes();
        list.compressible_bytes += chunk.compressible_bytes();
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
    use crate::{
        request::negotiation::Shape,
        response::tests::{kv, view},
    };

    #[test]
    fn gzipped_chunks_are_large_enough_to_be_charged() {
        let shared = SharedList::new(Shape::Object, (1..=5000).map(|i| kv(&format!("c{i}"), i, 4000)).collect());
        let list_meta = ListMeta { revision: 9999, continue_token: None, remaining_item_count: None };
        let list =
            || ProtobufList::new(view("application/vnd.kubernetes.protobuf"), &list_meta, shared.clone(), 1 << 20);
        let mut chunks = Vec::from_iter(list().gzipped());
        assert!(api::openapi::gunzip(&chunks.concat()).unwrap() == Vec::from_iter(list().plain()).concat());
        chunks.pop();
        assert!(chunks.iter().map(Vec::len).min() > Some(SMALL_BODY_BYTES));
    }
}
