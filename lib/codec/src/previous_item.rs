//! Encodes a list item by editing the one before it. Replicas differ only in a few values, such as names, addresses and
//! times, so one comparison of their JSON replaces the walk through their fields.

use std::ops::Range;

use api::schema::{Field, Type};

use crate::{
    chunk::{Chunk, Source},
    field_cache::common_prefix_len,
    protobuf::{MAX_PADDED_LENGTH, Writer, padded_length},
    scan::Scanner,
};

/// In bytes of JSON. A larger difference usually means added or removed fields, which an edit cannot express.
const MAX_SIZE_DIFFERENCE: usize = 32;

/// The last item of a chunk. Offsets into its encoding count from its start.
#[derive(Default)]
pub struct PreviousItem<'t> {
    object: &'t [u8],
    /// How much of the object the item covers; 0 if there is no item.
    pub json_bytes: usize,
    /// Where it starts in the expanded chunk.
    start: usize,
    extra_bytes: usize,
    /// The values that can be replaced, in order. Those that came from the field cache are missing.
    leaves: Vec<Leaf<'t>>,
    /// The content of the messages around the leaves. Each follows its padded length.
    messages: Vec<Range<usize>>,
    /// Scratch space, reused between items to avoid allocations.
    edits: Edits,
}

/// The value of a field that contains no struct.
struct Leaf<'t> {
    field: &'t Field,
    json: Range<usize>,
    /// Never empty, so it is clear which messages contain it.
    encoded: Range<usize>,
}

#[derive(Default)]
struct Edits {
    entries: Vec<Edit>,
    bytes: Vec<u8>,
}

/// Replaces `old` in the previous item's encoding with `new` in [`Edits::bytes`].
#[derive(Clone)]
struct Edit {
    old: Range<usize>,
    new: Range<usize>,
}

impl<'t> PreviousItem<'t> {
    /// Starts to record another item.
    pub fn reset(&mut self, object: &'t [u8], start: usize, extra_bytes: usize) {
        (self.object, self.json_bytes, self.start, self.extra_bytes) = (object, 0, start, extra_bytes);
        self.leaves.clear();
        self.messages.clear();
    }

    /// `encoded` is a range of the expanded chunk.
    #[inline(never)]
    pub fn record_field(&mut self, field: &'t Field, json: Range<usize>, encoded: Range<usize>) {
        let item_type = match &field.ty {
            Type::List(inner) | Type::Map(inner) => inner,
            other => other,
        };
        if !matches!(item_type, Type::Message(_) | Type::Raw | Type::List(_) | Type::Map(_)) && !encoded.is_empty() {
            self.leaves.push(Leaf { field, json, encoded: encoded.start - self.start..encoded.end - self.start });
        }
    }

    /// Must follow the message's fields. `content` is a range of the expanded chunk.
    #[inline(never)]
    pub fn record_message(&mut self, content: Range<usize>) {
        let content = content.start - self.start..content.end - self.start;
        if self.leaves.last().is_some_and(|leaf| leaf.encoded.start >= content.start) {
            self.messages.push(content);
        }
    }

    /// Appends an item, which becomes the previous one. Returns `None` and appends nothing if it differs in more than
    /// its leaves; then [`PreviousItem::reset`] must follow.
    pub fn append_edited(&mut self, object: &'t [u8], extra_fields: &[u8], chunk: &mut Chunk) -> Option<()> {
        if self.json_bytes == 0 || !is_similar(self.object, object) || extra_fields.len() != self.extra_bytes {
            return None;
        }
        let (start, old_bytes) = (chunk.expanded_bytes(), chunk.expanded_bytes() - self.start);
        self.edits.entries.clear();
        self.edits.bytes.clear();
        if old_bytes.wrapping_add_signed(self.edit_leaves(object)?) > MAX_PADDED_LENGTH {
            return None;
        }
        self.edit_lengths();
        self.edits.push(old_bytes - self.extra_bytes..old_bytes, extra_fields);
        self.edits.apply(self.start, chunk);
        (self.object, self.start) = (object, start);
        Some(())
    }

    /// Encodes the leaves that differ, and moves all leaves to their new offsets. Returns how much the encoding grows.
    fn edit_leaves(&mut self, object: &'t [u8]) -> Option<isize> {
        let old = &self.object[..self.json_bytes];
        let mut difference = common_prefix_len(old, object, usize::MAX);
        let (mut json_growth, mut growth) = (0, 0);
        for leaf in &mut self.leaves {
            if difference < leaf.json.start {
                return None;
            }
            let (mut json, mut encoded) = (shifted(&leaf.json, json_growth), shifted(&leaf.encoded, growth));
            // The end counts, because that is where a longer number first differs.
            if difference <= leaf.json.end {
                let (mut scanner, start) = (Scanner::new(&object[json.start..]), self.edits.bytes.len());
                Writer::new(&mut self.edits.bytes, None).field(leaf.field, &mut scanner).ok()?;
                let new = Some(start..self.edits.bytes.len()).filter(|new| !new.is_empty())?;
                (json.end, encoded.end) = (json.start + scanner.position(), encoded.start + new.len());
                self.edits.entries.push(Edit { old: leaf.encoded.clone(), new });
                json_growth = json.end as isize - leaf.json.end as isize;
                growth = encoded.end as isize - leaf.encoded.end as isize;
                difference = leaf.json.end + common_prefix_len(&old[leaf.json.end..], scanner.rest(), usize::MAX);
            }
            (leaf.json, leaf.encoded) = (json, encoded);
        }
        self.json_bytes = old.len().wrapping_add_signed(json_growth);
        (difference == old.len()).then_some(growth)
    }

    /// Corrects the lengths of the messages around resized leaves, and moves all messages to their new offsets.
    fn edit_lengths(&mut self) {
        let resized =
            Vec::from_iter(self.edits.entries.iter().filter(|edit| edit.old.len() != edit.new.len()).cloned());
        if resized.is_empty() {
            return;
        }
        let moved = |offset: usize| {
            let before = resized.iter().take_while(|edit| edit.old.end <= offset);
            before.fold(offset, |offset, edit| offset + edit.new.len() - edit.old.len())
        };
        for content in &mut self.messages {
            let new = moved(content.start)..moved(content.end);
            if new.len() != content.len() {
                let length = padded_length(new.len());
                self.edits.push(content.start - length.len()..content.start, &length);
            }
            *content = new;
        }
        self.edits.entries.sort_unstable_by_key(|edit| edit.old.start);
    }
}

impl Edits {
    fn push(&mut self, old: Range<usize>, new: &[u8]) {
        self.entries.push(Edit { old, new: self.bytes.len()..self.bytes.len() + new.len() });
        self.bytes.extend_from_slice(new);
    }

    /// Appends an edited copy of the item at `start`, up to the last edit.
    fn apply(&self, start: usize, chunk: &mut Chunk) {
        let mut copied = 0;
        for Edit { old, new } in &self.entries {
            if old.start > copied {
                let source = Source::Earlier { distance: (chunk.expanded_bytes() - start - copied) as u32 };
                chunk.references.push(chunk.literals.len() as u32, (old.start - copied) as u32, source);
            }
            chunk.literals.extend_from_slice(&self.bytes[new.clone()]);
            copied = old.end;
        }
    }
}

/// Whether editing is worth a try.
pub fn is_similar(previous: &[u8], object: &[u8]) -> bool {
    previous.len().abs_diff(object.len()) <= MAX_SIZE_DIFFERENCE
}

fn shifted(range: &Range<usize>, distance: isize) -> Range<usize> {
    range.start.wrapping_add_signed(distance)..range.end.wrapping_add_signed(distance)
}

#[cfg(test)]
mod tests {
    use proptest::{collection::vec, prelude::*};
    use serde_json::{Value, json};

    use super::*;
    use crate::list::{
        Part,
        tests::{chunk, decoded, generation},
    };

    proptest! {
        #[test]
        fn edited_items_decode_to_their_objects(changes in vec(vec((0..12usize, 0..5usize), 0..4), 1..40)) {
            let mut choices = [0; 12];
            let pods = Vec::from_iter(changes.iter().map(|changes| {
                changes.iter().for_each(|&(index, choice)| choices[index] = choice);
                pod(choices)
            }));
            for part in [Part::Object, Part::Metadata] {
                prop_assert_eq!(decoded(&pods, part, usize::MAX), decoded(&pods, part, 0));
            }
        }
    }

    #[test]
    fn edited_item_holds_only_the_changed_value() {
        let pods = ["a", "b"].map(|name| json!({"spec": {"containers": [{"name": name}]}}).to_string());
        let literals = |pods| chunk(pods, Part::Object, usize::MAX).literals;
        assert_eq!(literals(&pods), [literals(&pods[..1]), b"\x0a\x01b".into(), generation(1)].concat());
    }

    #[test]
    fn items_grow_past_the_largest_padded_length() {
        let lengths = MAX_PADDED_LENGTH - 50..MAX_PADDED_LENGTH + 50;
        let pods = Vec::from_iter(lengths.map(|length| json!({"spec": {"nodeName": "n".repeat(length)}}).to_string()));
        assert!(decoded(&pods, Part::Object, usize::MAX) == decoded(&pods, Part::Object, 0));
    }

    /// The values extend each other, are empty, have escapes, cross a varint's size, or have the wrong type.
    fn pod(choices: [usize; 12]) -> String {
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
