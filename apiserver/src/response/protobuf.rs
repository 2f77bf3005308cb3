//! Transcodes stored objects to protobuf, which typed Go clients request because it is cheaper to decode.

use std::{ptr::NonNull, sync::Arc};

use api::{kind::Kind, protobuf::encode};
use codec::protobuf::{self, ItemEncoder};
use nix::sys::mman::{MmapAdvise, madvise};
use store::KeyValue;

use crate::{
    request::negotiation::{Format, MetaVersion, Shape},
    response::{ListMeta, View, stored_bytes},
    storage::codec::MAX_SPLICE_BYTES,
};

/// Field numbers of `resourceVersion` and `items`.
const RESOURCE_VERSION: u32 = 6;
const ITEMS: u32 = 2;

/// The length prefix, type and tags of a watch event.
const MAX_EVENT_OVERHEAD_BYTES: usize = 32;

/// The usual size of a transparent huge page, in bytes.
const HUGE_PAGE: usize = 2 << 20;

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

/// Removes list items from the front of `items` and encodes them: at least one, and then as many as fit in `max_bytes`.
pub fn take_items(view: &View, items: &mut &[Arc<KeyValue>], max_bytes: usize) -> Vec<u8> {
    // Protobuf is rarely longer than the JSON.
    let mut out = Vec::with_capacity(stored_bytes(items, max_bytes));
    advise_huge_pages(&mut out);
    let mut encoder = ItemEncoder::new(&view.kind.schema, items.len());
    let transcode = if view.form.shape == Shape::Object { ItemEncoder::fields } else { ItemEncoder::metadata_field };
    while let [kv, rest @ ..] = *items
        && (out.is_empty() || out.len() + kv.value.len() + MAX_SPLICE_BYTES <= max_bytes)
    {
        *items = rest;
        let start = encode::begin(&mut out, ITEMS);
        match transcode(&mut encoder, &kv.value, &mut out) {
            Ok(()) => put_revision(&mut out, kv.mod_revision),
            // Skip the object rather than fail the list.
            Err(error) => {
                tracing::error!(key = %String::from_utf8_lossy(&kv.key), %error, "failed to encode a stored object as protobuf");
                out.truncate(start);
            }
        }
        encode::end(&mut out, start);
    }
    out
}

/// Asks the kernel to back the buffer with huge pages. With normal pages, page faults cost an eighth of a large list's
/// encoding time.
fn advise_huge_pages(out: &mut Vec<u8>) {
    let spare = out.spare_capacity_mut();
    let Some(aligned) = spare.get_mut(spare.as_ptr().align_offset(HUGE_PAGE)..) else { return };
    let length = aligned.len() / HUGE_PAGE * HUGE_PAGE;
    if length > 0 {
        // SAFETY: the vector owns the memory, and this advice does not change its content. The kernel may refuse it.
        let _ = unsafe { madvise(NonNull::from(aligned).cast(), length, MmapAdvise::MADV_HUGEPAGE) };
    }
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
