//! Encodes a list as JSON or YAML, one item at a time. Pure.

use kinds::{status::Status, table::Header};
use serde_json::Value;
use store::KeyValue;

use crate::{
    request::negotiation::{Form, Format, Shape},
    response::{
        self, ListMeta, View,
        render::{LIST_TAIL, Renderer},
    },
};

/// How indented JSON ends an object, and an object whose last field is an array.
const PRETTY_OBJECT_TAIL: &[u8] = b"\n}\n";
const PRETTY_LIST_TAIL: &[u8] = b"\n  ]\n}\n";

pub struct TextEncoder {
    renderer: Renderer,
    form: Form,
    /// The list's last field, which has the items.
    field: &'static str,
    has_items: bool,
}

impl TextEncoder {
    /// `now` is for the ages in a table.
    pub fn new(view: &View, now: i64) -> TextEncoder {
        let field = if matches!(view.form.shape, Shape::Table(_)) { "rows" } else { "items" };
        TextEncoder { renderer: Renderer::new(view, now), form: view.form, field, has_items: false }
    }

    pub fn head(&self, list_meta: &ListMeta) -> Result<Vec<u8>, Status> {
        let mut out = Vec::new();
        self.renderer.list_head(&mut out, &list_meta.to_json(), Header::Show);
        if self.form.is_compact_json() {
            return Ok(out);
        }
        out.extend_from_slice(LIST_TAIL);
        let mut head: serde_json::Map<_, _> = serde_json::from_slice(&out).map_err(Status::internal)?;
        head.remove(self.field);
        let mut out = response::write(self.form, &head.into());
        if self.form.format != Format::Yaml {
            out.truncate(out.len() - PRETTY_OBJECT_TAIL.len());
            out.extend_from_slice(format!(",\n  \"{}\": [", self.field).as_bytes());
        }
        Ok(out)
    }

    pub fn item(&mut self, out: &mut Vec<u8>, kv: &KeyValue) -> Result<(), Status> {
        let is_first = !std::mem::replace(&mut self.has_items, true);
        if !is_first && self.form.format != Format::Yaml {
            out.push(b',');
        }
        if self.form.is_compact_json() {
            self.renderer.item(out, &kv.value, kv.mod_revision);
            return Ok(());
        }
        let mut json = Vec::new();
        self.renderer.item(&mut json, &kv.value, kv.mod_revision);
        let item: Value = serde_json::from_slice(&json).map_err(Status::internal)?;
        // In a list of its own, the item gets the indentation that it has in the whole one.
        let list = response::write(self.form, &Value::from_iter([(self.field, Value::Array(vec![item]))]));
        let after = |byte: u8| Some(&list[list.iter().position(|found| *found == byte)? + 1..]);
        let text = match self.form.format {
            Format::Yaml if is_first => after(b'\n').and(Some(&list[..])),
            Format::Yaml => after(b'\n'),
            Format::Json | Format::Protobuf => after(b'[').and_then(|rest| rest.strip_suffix(PRETTY_LIST_TAIL)),
        };
        out.extend_from_slice(text.ok_or_else(|| Status::internal("failed to encode an item of the list"))?);
        Ok(())
    }

    pub fn tail(&self, out: &mut Vec<u8>) {
        match self.form.format {
            Format::Yaml if self.has_items => {}
            Format::Yaml => out.extend_from_slice(format!("{}: []\n", self.field).as_bytes()),
            _ if self.form.is_compact_json() => out.extend_from_slice(LIST_TAIL),
            _ => out.extend_from_slice(PRETTY_LIST_TAIL),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        request::negotiation::Indent,
        response::tests::{kv, view},
    };

    #[test]
    fn all_formats_have_the_same_content() {
        for (shape, count) in [("", 0), ("", 1), ("", 3), (";as=Table", 0), (";as=Table", 3)] {
            let encode = |media_type: &str, indent| {
                let mut view = view(&format!("{media_type}{shape}"));
                view.form.indent = indent;
                let mut encoder = TextEncoder::new(&view, 0);
                let list_meta = ListMeta { revision: 9, continue_token: Some("t".into()), remaining_item_count: None };
                let mut out = encoder.head(&list_meta).unwrap();
                (1..=count).for_each(|revision| encoder.item(&mut out, &kv("a\nb\n\n", revision, 3)).unwrap());
                encoder.tail(&mut out);
                String::from_utf8(out).unwrap()
            };
            let expected: Value = serde_json::from_str(&encode("application/json", Indent::Compact)).unwrap();
            let pretty = encode("application/json", Indent::Pretty);
            assert_eq!(serde_json::from_str::<Value>(&pretty).unwrap(), expected, "{pretty}");
            let yaml = encode("application/yaml", Indent::Compact);
            assert_eq!(input::document(&yaml).unwrap().to_value().unwrap(), expected, "{yaml}");
        }
    }
}
