//! Encodes list responses. A large list is decrypted, converted and encoded one chunk at a time, while it is sent.
//!
//! An error in the middle breaks the response off, so that no client takes it for complete.

mod text;

use std::{io, iter, sync::Arc};

use axum::body::Body;
use futures_util::{Stream, StreamExt, TryStreamExt, stream};
use http::{Response, StatusCode};
use kinds::status::Status;
use store::KeyValue;
use tokio::task::yield_now;

use self::text::TextEncoder;
use crate::{
    app::App,
    egress::conversion_webhook,
    request::negotiation::{self, Form, Format, Indent, Shape},
    response::{
        self, ListMeta, StreamMemory, View,
        item_reader::{CONVERSION_BATCH_BYTES, ItemReader, Selection},
        open_lists::{EncodedList, OpenList},
        protobuf,
        render::Renderer,
    },
    storage::select,
    util::{clock, long_task},
};

/// Large enough to be cheap, small enough that many concurrent lists fit in memory.
const TEXT_CHUNK_BYTES: usize = 128 << 10;
/// In stored bytes. Fields are reused only within a chunk.
const PROTOBUF_CHUNK_BYTES: usize = 384 << 10;
/// A connection holds the end of one chunk and the next one, while a third is being encoded.
const CHUNKS_IN_FLIGHT: usize = 3;
/// About what a webhook's request and response take as values.
const CONVERSION_BYTES: usize = 8 * CONVERSION_BATCH_BYTES;

/// Responds with the selected objects.
pub async fn respond(
    app: &Arc<App>,
    view: &View,
    selection: Selection,
    list_meta: &ListMeta,
) -> Result<Response<Body>, Status> {
    if let Shape::Partial(_) = view.form.shape {
        return Ok(response::failure(&Status::not_acceptable(negotiation::RESPONSE_MEDIA_TYPES)));
    }
    if select::is_small(&selection.entries) {
        return small_list(view, &selection.items(app, view).await?, list_meta);
    }
    let is_protobuf = view.form.format == Format::Protobuf;
    let memory = stream_memory(view, &selection, if is_protobuf { PROTOBUF_CHUNK_BYTES } else { TEXT_CHUNK_BYTES });
    let body = if is_protobuf {
        let is_long = select::stored_bytes(&selection.entries) >= long_task::MIN_BYTES;
        let list = app.caches.open_lists.open(view, selection.entries, selection.revision);
        let measure = || protobuf_chunks(app.clone(), view.clone(), list_meta, list);
        let chunks = if is_long { long_task::run(measure) } else { measure() }?;
        body(stream::iter(chunks).then(|chunk| async {
            yield_now().await;
            chunk
        }))
    } else {
        body(text_chunks(view, list_meta, ItemReader::open(app, view, selection).await?)?)
    };
    let mut response = response::bytes(StatusCode::OK, view.form.content_type(), body);
    response.extensions_mut().insert(memory);
    Ok(response)
}

/// Responds with a few decrypted objects, in one piece.
pub fn small_list(view: &View, items: &[Arc<KeyValue>], list_meta: &ListMeta) -> Result<Response<Body>, Status> {
    if let Shape::Partial(_) = view.form.shape {
        return Ok(response::failure(&Status::not_acceptable(negotiation::RESPONSE_MEDIA_TYPES)));
    }
    if protobuf::can_transcode_list(view) {
        let items = protobuf::expand(&protobuf::encode_chunk(view, items), items);
        let body = [protobuf::list_head(view, list_meta, items.len()), items].concat();
        return Ok(response::bytes(StatusCode::OK, view.form.content_type(), body));
    }
    let form = Form { format: Format::Json, indent: Indent::Compact, ..view.form };
    let mut encoder = TextEncoder::new(&View { form, ..view.clone() }, clock::seconds());
    let mut json = encoder.head(list_meta)?;
    reserve(&mut json, items);
    items.iter().try_for_each(|kv| encoder.item(&mut json, kv))?;
    encoder.tail(&mut json);
    Ok(response::transcoded(StatusCode::OK, view.form, json))
}

fn stream_memory(view: &View, selection: &Selection, chunk_bytes: usize) -> StreamMemory {
    let largest = selection.entries.iter().map(|kv| kv.value.len()).max().unwrap_or_default();
    let conversion = if conversion_webhook::is_needed(view) { CONVERSION_BYTES } else { 0 };
    StreamMemory(CHUNKS_IN_FLIGHT * (chunk_bytes + largest) + size_of_val(&selection.entries[..]) + conversion)
}

fn body(chunks: impl Stream<Item = Result<Vec<u8>, Status>> + Send + 'static) -> Body {
    Body::from_stream(chunks.map_err(|status| {
        tracing::warn!(error = status.message, "failed to complete a list response");
        io::Error::other(status.message)
    }))
}

/// Makes room for whole objects, with their revisions.
fn reserve(out: &mut Vec<u8>, items: &[Arc<KeyValue>]) {
    let bytes = select::stored_bytes(items);
    out.reserve_exact(bytes + bytes / 8);
}

fn text_chunks(
    view: &View,
    list_meta: &ListMeta,
    reader: ItemReader,
) -> Result<impl Stream<Item = Result<Vec<u8>, Status>> + use<>, Status> {
    let encoder = TextEncoder::new(view, clock::seconds());
    let head = encoder.head(list_meta)?;
    let has_whole_objects = view.form.shape == Shape::Object;
    Ok(stream::try_unfold(Some((head, encoder, reader)), move |state| async move {
        let Some((mut out, mut encoder, mut reader)) = state else { return Ok(None) };
        while out.len() < TEXT_CHUNK_BYTES {
            let Some(batch) = reader.next(TEXT_CHUNK_BYTES - out.len()).await? else {
                encoder.tail(&mut out);
                return Ok(Some((out, None)));
            };
            if has_whole_objects {
                reserve(&mut out, &batch);
            }
            batch.iter().try_for_each(|kv| encoder.item(&mut out, kv))?;
        }
        Ok::<_, Status>(Some((out, Some((Vec::new(), encoder, reader)))))
    }))
}

fn protobuf_chunks(
    app: Arc<App>,
    view: View,
    list_meta: &ListMeta,
    list: Arc<OpenList>,
) -> Result<impl Iterator<Item = Result<Vec<u8>, Status>> + use<>, Status> {
    // Concurrent callers block, which is no slower than encoding it themselves.
    let encoded = list.protobuf.get_or_init(|| buffer_protobuf(&app, &view, &list)).as_ref();
    let head = protobuf::list_head(&view, list_meta, encoded.map_err(Status::clone)?.total_bytes);
    let mut sent = 0;
    let mut chunk = move |index: usize| {
        let batch = protobuf_batch(&app, &view, &list, sent)?;
        sent += batch.len();
        Ok::<_, Status>(match list.protobuf.get().and_then(|encoded| encoded.as_ref().ok()?.buffered.get(index)) {
            _ if batch.is_empty() => None,
            Some((chunk, _)) => Some(protobuf::expand(chunk, &batch)),
            None => Some(protobuf::expand(&protobuf::encode_chunk(&view, &batch), &batch)),
        })
    };
    Ok(iter::once(Ok(head)).chain((0..).map_while(move |index| chunk(index).transpose())))
}

/// Encodes the first items, and measures the others.
fn buffer_protobuf(app: &App, view: &View, list: &OpenList) -> Result<EncodedList, Status> {
    let mut encoded = EncodedList::default();
    let mut position = 0;
    let mut has_room = true;
    loop {
        let batch = protobuf_batch(app, view, list, position)?;
        if batch.is_empty() {
            return Ok(encoded);
        }
        position += batch.len();
        let chunk = protobuf::encode_chunk(view, &batch);
        encoded.total_bytes += chunk.expanded_bytes();
        match has_room.then(|| app.caches.open_lists.reserve_buffer(chunk.memory_bytes())).flatten() {
            Some(room) => encoded.buffered.push((chunk, room)),
            None => has_room = false,
        }
    }
}

/// Returns the objects of one chunk, in the view's version. They are the same on every call.
fn protobuf_batch(app: &App, view: &View, list: &OpenList, start: usize) -> Result<Vec<Arc<KeyValue>>, Status> {
    let batch = list.batch(&app.storage.store, start, PROTOBUF_CHUNK_BYTES)?;
    if view.kind.alias.is_none() {
        return Ok(batch);
    }
    let renderer = Renderer::new(view, 0);
    let convert = |kv: &Arc<KeyValue>| {
        Arc::new(KeyValue { value: renderer.convert(&kv.value).into_owned().into(), ..KeyValue::clone(kv) })
    };
    Ok(batch.iter().map(convert).collect())
}

#[cfg(test)]
mod tests {
    use http_body_util::BodyExt;

    use super::*;
    use crate::response::tests::{kv, view};

    #[tokio::test]
    async fn metadata_list_is_the_same_in_protobuf_and_json() {
        let encode = async |media_type: &str| {
            let view = view(&format!("{media_type};as=PartialObjectMetadataList;g=meta.k8s.io;v=v1"));
            let list_meta = ListMeta { revision: 9, continue_token: Some("t".into()), remaining_item_count: Some(3) };
            let response = small_list(&view, &[kv("a", 1, 10), kv("b", 2, 10)], &list_meta).unwrap();
            response.into_body().collect().await.unwrap().to_bytes()
        };
        let direct = api::protobuf::decode(&encode("application/vnd.kubernetes.protobuf").await).unwrap();
        let through_json = codec::protobuf::transcode(&encode("application/json").await).unwrap();
        assert_eq!(direct, api::protobuf::decode(&through_json).unwrap());
        assert_eq!(direct["items"][1]["metadata"]["resourceVersion"], "2");
    }
}
