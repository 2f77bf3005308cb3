//! Splits a JSON list into its items while it arrives, so that no response is in memory as a whole. Pure.

use codec::brackets::container_len;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ListMeta;
use serde::{
    Deserialize,
    de::{Error as _, IgnoredAny},
};
use serde_json::{Error, Result};

/// A server stores objects of at most 1.5 MiB, so an item far above that is an error.
const MAX_ITEM_BYTES: usize = 16 << 20;

/// Receives the JSON of each item.
pub(crate) type OnItem<'a> = dyn FnMut(&[u8]) -> Result<()> + Send + 'a;

/// The items are valid only once [`ListReader::finish`] has succeeded.
#[derive(Default)]
pub(crate) struct ListReader {
    envelope: Envelope,
    is_in_items: bool,
    /// The start of an item that spans chunks.
    partial: Vec<u8>,
    /// The length at which `partial` is scanned again. It doubles, so that small chunks cause no quadratic work.
    next_scan_bytes: usize,
}

/// The list without its items.
#[derive(Default)]
struct Envelope {
    text: Vec<u8>,
    depth: usize,
    is_in_string: bool,
    is_escaped: bool,
}

impl ListReader {
    pub(crate) fn push(&mut self, chunk: &[u8], on_item: &mut OnItem<'_>) -> Result<()> {
        if self.partial.is_empty() {
            return self.read(chunk, on_item);
        }
        self.partial.extend_from_slice(chunk);
        if self.partial.len() < self.next_scan_bytes {
            return Ok(());
        }
        self.read_partial(on_item)
    }

    /// Returns the list's metadata, or an error if the list is incomplete.
    pub(crate) fn finish(mut self, on_item: &mut OnItem<'_>) -> Result<ListMeta> {
        #[derive(Deserialize)]
        struct Fields {
            #[serde(default)]
            kind: String,
            #[serde(default)]
            metadata: ListMeta,
            items: Option<Vec<IgnoredAny>>,
        }
        self.read_partial(on_item)?;
        let fields: Fields = serde_json::from_slice(&self.envelope.text)?;
        match fields.items {
            Some(items) if items.is_empty() => Ok(fields.metadata),
            // An extension server may omit an empty array.
            None if fields.kind.ends_with("List") => Ok(fields.metadata),
            _ => Err(Error::custom("the response is not a list")),
        }
    }

    fn read_partial(&mut self, on_item: &mut OnItem<'_>) -> Result<()> {
        let partial = std::mem::take(&mut self.partial);
        self.read(&partial, on_item)
    }

    fn read(&mut self, mut text: &[u8], on_item: &mut OnItem<'_>) -> Result<()> {
        while let [byte, rest @ ..] = text {
            match byte {
                b'{' if self.is_in_items => {
                    let Some(length) = container_len(text) else { break };
                    on_item(&text[..length])?;
                    text = &text[length..];
                    continue;
                }
                b',' | b' ' | b'\n' | b'\r' | b'\t' if self.is_in_items => {}
                _ if self.is_in_items && *byte != b']' => return Err(Error::custom("an item is not an object")),
                _ => self.is_in_items = self.envelope.push(*byte),
            }
            text = rest;
        }
        if text.len().max(self.envelope.text.len()) > MAX_ITEM_BYTES {
            return Err(Error::custom("an item of the list exceeds the size limit"));
        }
        self.partial = text.to_vec();
        self.next_scan_bytes = 2 * text.len();
        Ok(())
    }
}

impl Envelope {
    /// Returns whether the byte opens the list's `items`.
    fn push(&mut self, byte: u8) -> bool {
        let opens_items = byte == b'[' && !self.is_in_string && self.depth == 1 && self.ends_with_items_key();
        self.text.push(byte);
        match byte {
            _ if self.is_escaped => self.is_escaped = false,
            b'\\' => self.is_escaped = true,
            b'"' => self.is_in_string = !self.is_in_string,
            _ if self.is_in_string => {}
            b'{' | b'[' => self.depth += 1,
            b'}' | b']' => self.depth = self.depth.saturating_sub(1),
            _ => {}
        }
        opens_items
    }

    fn ends_with_items_key(&self) -> bool {
        let key = self.text.trim_ascii_end().strip_suffix(b":");
        key.is_some_and(|key| key.trim_ascii_end().ends_with(br#""items""#))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the items and the resource version.
    fn read(text: &str, chunk_bytes: usize) -> Result<(Vec<String>, String)> {
        let (mut reader, mut items) = (ListReader::default(), Vec::new());
        let mut on_item = |item: &[u8]| {
            items.push(String::from_utf8(item.to_vec()).unwrap());
            Ok(())
        };
        for chunk in text.as_bytes().chunks(chunk_bytes) {
            reader.push(chunk, &mut on_item)?;
        }
        let metadata = reader.finish(&mut on_item)?;
        Ok((items, metadata.resource_version.unwrap_or_default()))
    }

    const ITEMS: [&str; 2] = [r#"{"a":"]}\"","items":[{}]}"#, "{}"];

    fn lists() -> [String; 2] {
        let (items, metadata) = (ITEMS.join(" ,\n"), r#""metadata":{"resourceVersion":"7","items":[1]}"#);
        [
            format!(r#"{{"kind":"\"items\":[",{metadata},"items":[{items}]}}"#),
            format!(r#"{{ "other": [{{}}], "items" : [ {items} ], {metadata} }}"#),
        ]
    }

    #[test]
    fn result_is_the_same_for_any_chunks() {
        for list in lists() {
            for chunk_bytes in 1..=list.len() {
                let (items, version) = read(&list, chunk_bytes).unwrap();
                assert_eq!((items, &*version), (ITEMS.map(str::to_owned).to_vec(), "7"), "{list} {chunk_bytes}");
            }
        }
    }

    #[test]
    fn incomplete_list_is_an_error() {
        for list in lists() {
            for length in 0..list.len() {
                assert!(read(&list[..length], 7).is_err(), "{}", &list[..length]);
            }
        }
        assert!(read(r#"{"kind":"Status","metadata":{}}"#, 7).is_err());
        assert!(read(r#"{"items":[1]}"#, 7).is_err());
        assert!(read(r#"{"kind":"PodList","items":null}"#, 7).is_ok());
    }

    #[test]
    fn buffers_at_most_two_items() {
        let item = format!(r#"{{"data":"{}"}}"#, "x".repeat(10_000));
        let list = format!(r#"{{"items":[{}]}}"#, vec![&*item; 100].join(","));
        let mut reader = ListReader::default();
        for chunk in list.as_bytes().chunks(1000) {
            reader.push(chunk, &mut |_| Ok(())).unwrap();
            assert!(reader.partial.len() + reader.envelope.text.len() <= 2 * item.len());
        }
    }
}
