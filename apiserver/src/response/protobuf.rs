//! Transcodes stored objects to protobuf, which typed Go clients request because it is cheaper to decode.

use std::sync::Arc;

use api::protobuf::encode;
use codec::{
    list::{Chunk, ChunkEncoder, Part},
    protobuf,
};
use kinds::kind::Kind;
use store::KeyValue;

use crate::{
    request::negotiation::{Format, MetaVersion, Shape},
    response::{ListMeta, View},
};

/// The field number of `resourceVersion`.
const RESOURCE_VERSION: u32 = 6;

/// The length prefix, type and tags of a watch event.
const MAX_EVENT_OVERHEAD_BYTES: usize = 32;

/// Encodes a stored object with its envelope.
pub fn object(kind: &Kind, value: &[u8], revision: u64) -> Result<Vec<u8>, codec::Error> {
    let (mut out, start) = protobuf::begin(&kind.api_version(), &kind.kind);
    protobuf::fields(&kind.schema, value, &mut out)?;
    put_revision(&mut out, revision);
    encode::end(&mut out, start);
    Ok(out)
}

/// Appends a second `metadata` field, which decoders merge with the first.
fn put_revision(out: &mut Vec<u8>, revision: u64) {
    if revision != 0 {
        encode::nested(out, protobuf::METADATA_FIELD_NUMBER, |out| {
            encode::bytes(out, RESOURCE_VERSION, revision.to_string().as_bytes())
        });
    }
}

/// Whether a list can be transcoded straight from the stored values.
pub fn can_transcode_list(view: &View) -> bool {
    // The versions of a built-in kind can differ in their annotations.
    let has_stored_metadata = view.kind.is_served_as_stored() || view.kind.schema.crd_schema.is_some();
    let is_metadata_only = view.form.shape == Shape::PartialList(MetaVersion::V1);
    view.is_protobuf() || (view.form.format == Format::Protobuf && is_metadata_only && has_stored_metadata)
}

/// Encodes list items.
pub fn encode_chunk(view: &View, items: &[Arc<KeyValue>]) -> Chunk {
    let part = if view.form.shape == Shape::Object { Part::Object } else { Part::Metadata };
    let mut encoder = ChunkEncoder::new(&view.kind.schema, part, items.len());
    let mut revision = Vec::new();
    for kv in items {
        revision.clear();
        put_revision(&mut revision, kv.mod_revision);
        // Skip the object rather than fail the list.
        if let Err(error) = encoder.push(&kv.value, &revision) {
            let key = String::from_utf8_lossy(&kv.key);
            tracing::error!(%key, %error, "failed to encode a stored object as protobuf");
        }
    }
    encoder.finish()
}

/// Returns the bytes of a chunk. `items` must be those that it was encoded from.
pub fn expand(chunk: &Chunk, items: &[Arc<KeyValue>]) -> Vec<u8> {
    chunk.expand(&Vec::from_iter(items.iter().map(|kv| &kv.value[..])))
}

/// Encodes what precedes a list's items, given their size in bytes.
pub fn list_head(view: &View, list_meta: &ListMeta, items_bytes: usize) -> Vec<u8> {
    let mut metadata = Vec::new();
    encode::nested(&mut metadata, protobuf::METADATA_FIELD_NUMBER, |out| {
        // `ListMeta` fields: 2 is `resourceVersion`, 3 `continue`, 4 `remainingItemCount`.
        encode::bytes(out, 2, list_meta.revision.to_string().as_bytes());
        if let Some(next) = &list_meta.continue_token {
            encode::bytes(out, 3, next.as_bytes());
        }
        if let Some(remaining) = list_meta.remaining_item_count {
            encode::varint(out, 4, remaining as u64);
        }
    });
    let mut out = match view.form.shape {
        Shape::PartialList(version) => protobuf::envelope_header(version.api_version(), "PartialObjectMetadataList"),
        _ => protobuf::envelope_header(&view.kind.api_version(), &view.kind.list_kind()),
    };
    encode::length_prefix(&mut out, protobuf::OBJECT_FIELD_NUMBER, metadata.len() + items_bytes);
    out.extend_from_slice(&metadata);
    out
}

/// Appends a length-prefixed watch event around an enveloped object.
pub fn event(out: &mut Vec<u8>, event_type: &str, object: &[u8]) {
    out.reserve(object.len() + MAX_EVENT_OVERHEAD_BYTES);
    let start = out.len();
    // A placeholder for the length, which is filled in below.
    out.extend_from_slice(&[0; 4]);
    // `WatchEvent` fields: 1 is `type`, and 2 is `object`, a `RawExtension` whose field 1 is `raw`.
    encode::bytes(out, 1, event_type.as_bytes());
    encode::wrapped(out, 2, object);
    let length = (out.len() - start - 4) as u32;
    out[start..start + 4].copy_from_slice(&length.to_be_bytes());
}
