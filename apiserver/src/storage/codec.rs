//! The storage encoding of objects. Pure.
//!
//! A stored value is JSON that begins with `{"metadata":{` and has no `resourceVersion`. Reads splice the store's
//! revision into the bytes, so a get or list parses nothing. `apiVersion` and `kind` come last, so that a list can cut
//! them off. A stored value may still have them anywhere.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
};

use bytes::Bytes;
use codec::{
    json,
    managed_fields::{StrippedObject, strip_managed_fields},
    projection,
};
use kinds::kind::Kind;
use parking_lot::Mutex;
use serde::{Deserialize, de::IgnoredAny};
use serde_json::{Map, Value, value::RawValue};
use store::KeyValue;

/// The prefix of every stored value.
const PREFIX: &[u8] = b"{\"metadata\":{";

/// The fields that the items of a built-in kind's list omit.
const TYPE_FIELDS: [&str; 2] = ["apiVersion", "kind"];

/// The maximum size of the spliced field: name, quotes, 20 digits and a comma.
pub const MAX_SPLICE_BYTES: usize = 42;

/// Enough for most objects.
const INITIAL_CAPACITY: usize = 4 << 10;

#[derive(Clone, Copy)]
pub struct StoredValue<'a> {
    pub value: &'a Bytes,
    pub revision: u64,
}

/// Encodes an object for the store.
pub fn encode(object: &Value) -> Bytes {
    let empty = Map::new();
    let fields = object.as_object().unwrap_or(&empty);
    let metadata = object.get("metadata").and_then(Value::as_object).unwrap_or(&empty);
    let mut out = Vec::with_capacity(INITIAL_CAPACITY);
    out.extend_from_slice(PREFIX);
    json::members(&mut out, &mut metadata.iter().filter(|(name, _)| *name != "resourceVersion"));
    out.push(b'}');
    let content = fields.iter().filter(|(name, _)| *name != "metadata" && !TYPE_FIELDS.contains(&name.as_str()));
    let mut rest = content.chain(TYPE_FIELDS.into_iter().filter_map(|name| fields.get_key_value(name))).peekable();
    if rest.peek().is_some() {
        out.push(b',');
        json::members(&mut out, &mut rest);
    }
    out.push(b'}');
    out.into()
}

/// Appends a stored value with its `resourceVersion`. Revision 0 (not stored yet) is omitted.
pub fn splice(out: &mut Vec<u8>, value: &[u8], revision: u64) {
    use std::io::Write;
    debug_assert!(value.starts_with(PREFIX), "a stored object begins with its metadata");
    let rest = &value[PREFIX.len().min(value.len())..];
    out.extend_from_slice(PREFIX);
    if revision != 0 {
        let _ = write!(out, "\"resourceVersion\":\"{revision}\"");
        if rest.first() != Some(&b'}') {
            out.push(b',');
        }
    }
    out.extend_from_slice(rest);
}

/// Writes the stored values of one built-in kind as list items, without [`TYPE_FIELDS`].
pub struct ItemWriter {
    /// How [`encode`] ends the kind's values.
    suffix: String,
}

impl ItemWriter {
    pub fn new(api_version: &str, kind: &str) -> ItemWriter {
        ItemWriter { suffix: format!(r#","apiVersion":"{api_version}","kind":"{kind}"}}"#) }
    }

    pub fn write(&self, out: &mut Vec<u8>, value: &[u8], revision: u64) {
        if let Some(content) = value.strip_suffix(self.suffix.as_bytes()) {
            splice(out, content, revision);
            return out.push(b'}');
        }
        let mut fields: BTreeMap<&str, &RawValue> = serde_json::from_slice(value).unwrap_or_default();
        let Some(metadata) = fields.remove("metadata") else { return splice(out, value, revision) };
        splice(out, &value[..PREFIX.len() - 1 + metadata.get().len()], revision);
        for (name, field) in fields.into_iter().filter(|(name, _)| !TYPE_FIELDS.contains(name)) {
            for part in [",\"", name, "\":", field.get()] {
                out.extend_from_slice(part.as_bytes());
            }
        }
        out.push(b'}');
    }
}

/// Decodes a stored value and sets its `resourceVersion`.
pub fn decode(value: &[u8], revision: u64) -> Result<Value, serde_json::Error> {
    Ok(with_revision(serde_json::from_str(text(value)?)?, revision))
}

/// Validating UTF-8 once is cheaper than per string.
fn text(value: &[u8]) -> Result<&str, serde_json::Error> {
    str::from_utf8(value).map_err(serde::de::Error::custom)
}

fn with_revision(mut object: Value, revision: u64) -> Value {
    if revision != 0 {
        api::meta::set_resource_version(&mut object, revision);
    }
    object
}

/// Like [`decode`], but skips `managedFields`, which can be half of the object.
pub fn decode_without_managed_fields(value: &[u8], revision: u64) -> Result<Value, serde_json::Error> {
    match strip_managed_fields(value) {
        Some(StrippedObject { head, metadata: [before, after], rest }) => {
            decode(&[head, before, after, rest].concat(), revision)
        }
        None => decode(value, revision),
    }
}

/// Returns a stored object's `managedFields`, or null.
pub fn managed_fields(value: &[u8]) -> Value {
    #[derive(Default, Deserialize)]
    #[serde(rename_all = "camelCase")]
    struct Metadata {
        #[serde(default)]
        managed_fields: Value,
    }
    metadata::<Metadata>(value).managed_fields
}

/// The labels of a stored object.
pub fn labels(value: &[u8]) -> Map<String, Value> {
    let json = projection::find(value, ["metadata", "labels"]);
    json.and_then(|json| serde_json::from_slice(json).ok()).unwrap_or_default()
}

/// Returns one label of a stored object. A valid label value has no character that JSON escapes.
pub fn label<'v>(value: &'v [u8], key: &str) -> Option<&'v str> {
    let json = projection::find(value, ["metadata", "labels", key])?;
    str::from_utf8(json).ok()?.strip_prefix('"')?.strip_suffix('"')
}

/// Returns what [`Kind::field`] does, reading only that field.
pub fn field(kind: &Kind, value: &[u8], path: &str) -> Option<String> {
    let Some(stored_path) = kind.stored_field_path(path) else {
        return kind.field(&projection::parse_shallow(value, SHALLOW_DEPTH).unwrap_or_default(), path);
    };
    let json = projection::find(value, stored_path.split('.'));
    match json.and_then(|json| serde_json::from_slice(json).ok()).unwrap_or_default() {
        Value::Null => kind.field(&Value::Null, path),
        Value::String(text) => Some(text),
        other => Some(other.to_string()),
    }
}

/// Whether a stored object has a `deletionTimestamp`.
pub fn is_terminating(value: &[u8]) -> bool {
    #[derive(Default, Deserialize)]
    #[serde(rename_all = "camelCase")]
    struct Metadata {
        deletion_timestamp: Option<IgnoredAny>,
    }
    // Fast path: most objects do not contain the word.
    let contains_key = std::str::from_utf8(value).is_ok_and(|text| text.contains("deletionTimestamp"));
    contains_key && metadata::<Metadata>(value).deletion_timestamp.is_some()
}

/// Deserializes only the metadata.
fn metadata<'a, T: Deserialize<'a> + Default>(value: &'a [u8]) -> T {
    // The metadata object starts at the second brace; a deserializer stops where it ends.
    let metadata = value.get(PREFIX.len() - 1..).unwrap_or_default();
    T::deserialize(&mut serde_json::Deserializer::from_slice(metadata)).unwrap_or_default()
}

/// The maximum depth of built-in kinds' selectable fields, such as `spec.nodeName`.
pub const SHALLOW_DEPTH: usize = 2;

/// A cache of parsed objects. Invalid JSON parses as null, which matches no selector.
pub struct ParseCache {
    /// Fully parsed objects.
    whole: Slots,
    /// Objects parsed down to [`SHALLOW_DEPTH`].
    shallow: Slots,
}

/// Direct-mapped by revision.
struct Slots {
    slots: Vec<Mutex<Option<Entry>>>,
    /// The total size of the cached values.
    cached_bytes: AtomicUsize,
    max_bytes: usize,
}

struct Entry {
    revision: u64,
    /// Values are immutable, so address and revision identify one.
    value: Bytes,
    object: Arc<Value>,
}

/// About 2 MiB of parsed pods; more than the watch events in flight.
const PARSED_SLOTS: usize = 256;
/// Measured in stored bytes. Parsed, they can take a hundred times as much, since even small maps preallocate.
const MAX_CACHED_BYTES: usize = 4 << 20;

impl Default for ParseCache {
    fn default() -> Self {
        let max_bytes = utils::memory::fit(MAX_CACHED_BYTES);
        Self { whole: Slots::new(max_bytes), shallow: Slots::new(max_bytes) }
    }
}

impl Slots {
    fn new(max_bytes: usize) -> Self {
        let slots = (0..PARSED_SLOTS).map(|_| Mutex::new(None)).collect();
        Self { slots, cached_bytes: AtomicUsize::new(0), max_bytes }
    }

    fn get(&self, value: &Bytes, revision: u64, read: impl FnOnce() -> Value) -> Arc<Value> {
        let slot = &self.slots[revision as usize % PARSED_SLOTS];
        if let Some(entry) = slot.lock().as_ref()
            && entry.revision == revision
            && entry.value.as_ptr() == value.as_ptr()
        {
            return entry.object.clone();
        }
        let object = Arc::new(read());
        if value.len() <= self.max_bytes {
            self.put(slot, Some(Entry { revision, value: value.clone(), object: object.clone() }));
        }
        if self.cached_bytes.load(Ordering::Relaxed) > self.max_bytes {
            self.slots.iter().for_each(|slot| self.put(slot, None));
        }
        object
    }

    fn put(&self, slot: &Mutex<Option<Entry>>, entry: Option<Entry>) {
        let length = |entry: &Option<Entry>| entry.as_ref().map_or(0, |entry| entry.value.len());
        let mut guard = slot.lock();
        self.cached_bytes.fetch_add(length(&entry), Ordering::Relaxed);
        self.cached_bytes.fetch_sub(length(&guard), Ordering::Relaxed);
        *guard = entry;
    }
}

impl ParseCache {
    pub fn get(&self, value: &Bytes, revision: u64) -> Arc<Value> {
        self.whole.get(value, revision, || decode(value, revision).unwrap_or_default())
    }

    pub fn of(&self, kv: &KeyValue) -> Arc<Value> {
        self.get(&kv.value, kv.mod_revision)
    }

    /// Parses only the first [`SHALLOW_DEPTH`] levels, enough for field selectors.
    pub fn get_shallow(&self, value: &Bytes, revision: u64) -> Arc<Value> {
        self.shallow.get(value, revision, || projection::parse_shallow(value, SHALLOW_DEPTH).unwrap_or_default())
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn encode_and_decode_round_trip() {
        for object in [
            json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "a", "labels": {"x": "y"}}, "spec": {"q": "\u{1}é"}}),
            json!({"metadata": {}}),
            json!({"kind": "K", "metadata": {}}),
        ] {
            let mut sent = object.clone();
            sent["metadata"]["resourceVersion"] = "5".into();
            let bytes = encode(&sent);
            assert!(bytes.starts_with(PREFIX));
            assert_eq!(serde_json::from_slice::<Value>(&bytes).unwrap(), object, "stored without its revision");
            let mut out = Vec::new();
            splice(&mut out, &bytes, 77);
            assert!(out.len() <= bytes.len() + MAX_SPLICE_BYTES);
            let mut want = object;
            want["metadata"]["resourceVersion"] = "77".into();
            assert_eq!(serde_json::from_slice::<Value>(&out).unwrap(), want);
            assert_eq!(decode(&bytes, 77).unwrap(), want);
            assert_eq!(
                (decode_without_managed_fields(&bytes, 77).unwrap(), managed_fields(&bytes)),
                (want, Value::Null)
            );
        }
    }

    #[test]
    fn managed_fields_decode_separately() {
        let managed_fields_value = json!([{"manager": "m", "fieldsV1": {"f:data": {}}}]);
        let bare = json!({"metadata": {"name": "a", "resourceVersion": "5"}, "managedFields": 1, "spec": {"metadata": {"managedFields": 2}}});
        let mut whole = bare.clone();
        whole["metadata"]["managedFields"] = managed_fields_value.clone();
        let bytes = encode(&whole);
        assert_eq!((decode(&bytes, 5).unwrap(), decode_without_managed_fields(&bytes, 5).unwrap()), (whole, bare));
        assert_eq!(super::managed_fields(&bytes), managed_fields_value);
        assert!(decode_without_managed_fields(b"{\"metadata\":{}} ,", 5).is_err());
    }

    #[test]
    fn reads_metadata_without_full_parse() {
        let bytes =
            encode(&json!({"metadata": {"annotations": {"a": "}"}, "labels": {"x": "y"}}, "spec": {"labels": 1}}));
        assert_eq!(labels(&bytes)["x"], "y");
        assert!(labels(&encode(&json!({"metadata": {}}))).is_empty());
        assert!(labels(b"{}").is_empty());
        for (metadata, terminating) in [
            (json!({}), false),
            (json!({"labels": {"deletionTimestamp": "x"}}), false),
            (json!({"deletionTimestamp": "x"}), true),
        ] {
            assert_eq!(
                is_terminating(&encode(&json!({"metadata": metadata, "deletionTimestamp": 1}))),
                terminating,
                "{metadata}"
            );
        }
    }

    #[test]
    fn field_agrees_with_the_decoded_object() {
        let full = json!({"metadata": {"name": "a", "namespace": "n"}, "type": "q\"é", "source": {"component": "c"},
            "involvedObject": {"name": "p"}, "spec": {"nodeName": "x", "hostNetwork": true, "unschedulable": null},
            "status": {"replicas": 2, "succeeded": 1}});
        let common = ["metadata.name", "metadata.namespace", "regarding.name", "source", "status.successful", "spec"];
        for object in [full, json!({"metadata": {}})] {
            for kind in kinds::catalog::built_in().iter() {
                for path in kind.selectable_fields.iter().map(|path| &**path).chain(common) {
                    assert_eq!(field(kind, &encode(&object), path), kind.field(&object, path), "{} {path}", kind.kind);
                }
            }
        }
    }

    #[test]
    fn cache_distinguishes_objects_of_one_revision() {
        let cache = ParseCache::default();
        let (a, b) = (encode(&json!({"metadata": {"name": "a"}})), encode(&json!({"metadata": {"name": "b"}})));
        assert_eq!(api::meta::name(&cache.get(&a, 3)), "a");
        assert_eq!(api::meta::name(&cache.get(&b, 3)), "b");
        assert_eq!(api::meta::name(&cache.get(&a, 3)), "a");
        assert_eq!(api::meta::name(&cache.get_shallow(&b, 3)), "b");
        assert_eq!(api::meta::name(&cache.get_shallow(&a, 3)), "a");
    }

    #[test]
    fn large_objects_are_not_kept_parsed() {
        let cache = ParseCache::default();
        let large = |bytes: usize| encode(&json!({"metadata": {"name": "a".repeat(bytes)}}));
        let is_cached = |value: &Bytes, revision| Arc::strong_count(&cache.get(value, revision)) > 1;
        assert!(!is_cached(&large(MAX_CACHED_BYTES), 1));
        let values: Vec<Bytes> = (0..20).map(|_| large(MAX_CACHED_BYTES / 4)).collect();
        let cached_count = values.iter().zip(1..).filter(|&(value, revision)| is_cached(value, revision)).count();
        assert!(cached_count > 10, "{cached_count}");
        assert!(cache.whole.cached_bytes.load(Ordering::Relaxed) <= MAX_CACHED_BYTES);
    }

    #[test]
    fn list_items_omit_their_type_in_any_field_order() {
        let earlier =
            br#"{"metadata":{"name":"a"},"apiVersion":"v1","kind":"K","z":{"a":1,"apiVersion":"v1","kind":"K"}}"#;
        let (object, writer) = (decode(earlier, 7).unwrap(), ItemWriter::new("v1", "K"));
        let current = encode(&object);
        assert!(current.ends_with(writer.suffix.as_bytes()), "new values need no parsing");
        for value in [&earlier[..], &current[..]] {
            let mut out = Vec::new();
            writer.write(&mut out, value, 7);
            let item: Value = serde_json::from_slice(&out).unwrap();
            assert_eq!(item, json!({"metadata": object["metadata"], "z": object["z"]}));
        }
    }
}
