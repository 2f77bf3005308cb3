//! Transcodes list items into a [`Chunk`].

use api::schema::Message;

pub use crate::chunk::Chunk;
use crate::{
    Error,
    field_cache::FieldCache,
    protobuf::{History, MAX_PADDED_LENGTH, Writer},
};

/// Shorter lists do not repay the cache's allocation.
const MIN_CACHED_ITEMS: usize = 16;

/// What a list has of each object.
#[derive(Clone, Copy)]
pub enum Part {
    Object,
    /// Only `metadata`, which makes a PartialObjectMetadata.
    Metadata,
}

pub struct ChunkEncoder<'t> {
    message: &'t Message,
    part: Part,
    chunk: Chunk,
    cache: Option<FieldCache<'t>>,
}

impl<'t> ChunkEncoder<'t> {
    pub fn new(message: &'t Message, part: Part, item_count: usize) -> Self {
        let cache = (item_count >= MIN_CACHED_ITEMS).then(FieldCache::default);
        ChunkEncoder { message, part, chunk: Chunk::default(), cache }
    }

    /// Appends an item: the object's fields, then `extra_fields`, which are already encoded. An error appends nothing.
    pub fn push(&mut self, object: &'t [u8], extra_fields: &[u8]) -> Result<(), Error> {
        let offset = self.chunk.literals.len();
        let start = self.expanded_bytes();
        let object_index = self.chunk.object_count as u32;
        self.chunk.object_count += 1;
        if let Some(cache) = self.cache.as_mut().filter(|_| object.len() <= MAX_PADDED_LENGTH) {
            let history = History { cache, references: &mut self.chunk.references, object_index };
            let mut writer = Writer::new(&mut self.chunk.literals, Some(history));
            // Protobuf can be longer than the JSON.
            if writer.item(self.message, self.part, object, extra_fields).is_ok()
                && self.chunk.expanded_bytes() - start <= MAX_PADDED_LENGTH
            {
                return Ok(());
            }
            self.chunk.truncate(offset);
            *cache = FieldCache::default();
        }
        let written = Writer::new(&mut self.chunk.literals, None).item(self.message, self.part, object, extra_fields);
        written.inspect_err(|_| self.chunk.truncate(offset))
    }

    pub fn expanded_bytes(&self) -> usize {
        self.chunk.expanded_bytes()
    }

    pub fn finish(mut self) -> Chunk {
        self.chunk.shrink_to_fit();
        self.chunk
    }
}

#[cfg(test)]
mod tests {
    use api::{
        protobuf::{decode, encode},
        schema,
    };
    use proptest::{collection::vec, prelude::*};
    use serde_json::{Value, json};

    use super::*;
    use crate::protobuf::begin;

    proptest! {
        /// Few distinct values, so that fields often repeat, move and extend each other.
        #[test]
        fn cached_items_decode_to_their_objects(pods in vec(vec(("[ab]{1,2}", 1..13), 1..4), 1..30)) {
            let pods: Vec<String> = pods.iter().map(|containers| pod(containers).to_string()).collect();
            prop_assert_eq!(decoded(&pods, Part::Object, usize::MAX), decoded(&pods, Part::Object, 0));
        }

        #[test]
        fn similar_items_decode_to_their_objects(changes in vec(vec((0..12usize, 0..5usize), 0..4), 1..40)) {
            let mut choices = [0; 12];
            let pods = Vec::from_iter(changes.iter().map(|changes| {
                changes.iter().for_each(|&(index, choice)| choices[index] = choice);
                varied_pod(choices)
            }));
            for part in [Part::Object, Part::Metadata] {
                prop_assert_eq!(decoded(&pods, part, usize::MAX), decoded(&pods, part, 0));
            }
        }
    }

    #[test]
    fn items_grow_past_the_largest_padded_length() {
        let lengths = MAX_PADDED_LENGTH - 50..MAX_PADDED_LENGTH + 50;
        let pods = Vec::from_iter(lengths.map(|length| json!({"spec": {"nodeName": "n".repeat(length)}}).to_string()));
        assert!(decoded(&pods, Part::Object, usize::MAX) == decoded(&pods, Part::Object, 0));
    }

    #[test]
    fn large_and_invalid_items_do_not_affect_their_neighbors() {
        let small = pod(&[("a".into(), 1)]);
        let with = |name: &str, value: Value| {
            let mut pod = small.clone();
            pod["spec"][name] = value;
            pod
        };
        let long_json = with("nodeName", "n".repeat(MAX_PADDED_LENGTH).into());
        let long_protobuf = with("securityContext", json!({"supplementalGroups": vec![-1; 2000]}));
        let invalid = with("priority", json!({}));
        let pods = [&small, &long_json, &small, &long_protobuf, &small, &invalid, &small].map(Value::to_string);
        let items = decoded(&pods, Part::Object, usize::MAX);
        assert_eq!(items.len(), pods.len() - 1);
        assert!(items == decoded(&pods, Part::Object, 0));
    }

    #[test]
    fn replicas_are_buffered_in_a_fraction_of_their_size() {
        let chunk = chunk(&vec![pod(&[("a".repeat(100), 1)]).to_string(); 100], Part::Object, usize::MAX);
        assert!(chunk.memory_bytes() * 10 < chunk.expanded_bytes());
    }

    /// Extra fields that differ in every item, and sometimes in length.
    fn generation(index: usize) -> Vec<u8> {
        let mut out = Vec::new();
        encode::nested(&mut out, 1, |out| encode::varint(out, 7, 120 + index as u64));
        out
    }

    fn chunk(pods: &[String], part: Part, item_count: usize) -> Chunk {
        let mut encoder = ChunkEncoder::new(schema::by_kind("v1", "Pod").unwrap(), part, item_count);
        for (index, pod) in pods.iter().enumerate() {
            _ = encoder.push(pod.as_bytes(), &generation(index));
        }
        encoder.finish()
    }

    fn decoded(pods: &[String], part: Part, item_count: usize) -> Vec<Value> {
        let (mut out, start) = begin("v1", "PodList");
        out.extend(chunk(pods, part, item_count).expand(&Vec::from_iter(pods.iter().map(String::as_bytes))));
        encode::end(&mut out, start);
        decode(&out).unwrap()["items"].as_array().cloned().unwrap_or_default()
    }

    fn pod(containers: &[(String, i32)]) -> Value {
        let metadata = json!({"managedFields": [{"fieldsV1": {&containers[0].0: {}}}]});
        let containers = Value::from_iter(containers.iter().map(|(text, port)| {
            let probe = json!({"httpGet": {"port": port}});
            json!({"args": [text], "command": [text], "livenessProbe": probe, "readinessProbe": probe})
        }));
        json!({"metadata": metadata, "spec": {"containers": containers, "initContainers": containers}})
    }

    /// The values extend each other, are empty, have escapes, cross a varint's size, or have the wrong type.
    fn varied_pod(choices: [usize; 12]) -> String {
        let text = json!(["a", "ab", "", "a\"}", null]);
        let long = json!([125, 126, 127, 128, 129].map(|length| "l".repeat(length)));
        let time = json!(["2026-01-01T00:00:00Z", "2026-01-01T00:00:01Z", "1970-01-01T00:00:01Z", null, "now"]);
        let map = json!([{"a": "b"}, {"a": "bc"}, {"a": "b", "c": ""}, {}, null]);
        let list = json!([["a"], ["a", "b"], [""], [], ["b"]]);
        let port = json!([1, 12, 1234, -1, "http"]);
        let mut choices = choices.into_iter();
        let mut pick = |values: &Value| values[choices.next().unwrap()].clone();
        let managed = json!([{"fieldsV1": pick(&map), "manager": pick(&text), "time": pick(&time)}]);
        let probe = json!({"httpGet": {"port": pick(&port)}});
        let container = json!({"args": pick(&list), "image": pick(&long), "livenessProbe": probe, "name": pick(&text)});
        let mut spec = json!({"containers": [container], "nodeName": pick(&text)});
        spec["activeDeadlineSeconds"] = pick(&json!([1, 12, 1234, -1, 0]));
        spec["hostNetwork"] = pick(&json!([true, false, null, true, false]));
        spec["overhead"] = json!({"cpu": pick(&json!(["1", "10m", 1, 12, null]))});
        json!({"metadata": {"labels": pick(&map), "managedFields": managed}, "spec": spec}).to_string()
    }
}
