//! Proposes values for a field from its schema, the base objects and `vocabulary.yaml`. Pure.

use std::{
    collections::{BTreeMap, HashMap},
    net::Ipv4Addr,
};

use anyhow::Result;
use serde::Deserialize;
use serde_json::{Map, Value, json};

use crate::{
    path,
    schema::{Field, Schemas, is_quantity, reference},
};

/// Bounds the values that are taken from a description or an error message.
const MAX_QUOTED: usize = 6;

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Vocabulary {
    pub well_formed: Vec<Value>,
    pub malformed: Vec<Value>,
    pub borderline: Vec<Value>,
    pub quantities: Vec<Value>,
    pub bytes: Vec<Value>,
    pub keys: Vec<String>,
    pub resources: Vec<String>,
    fields: BTreeMap<String, Vec<Value>>,
    pub annotations: BTreeMap<String, BTreeMap<String, Vec<Value>>>,
}

pub struct Values {
    pub schemas: Schemas,
    pub vocabulary: Vocabulary,
    /// The shortest value of each type that occurs in the base objects.
    examples: HashMap<String, Value>,
}

impl Values {
    pub fn new(schemas: Schemas, objects: &[Value]) -> Result<Values> {
        let mut examples = HashMap::<String, Value>::new();
        for object in objects {
            for path in path::descendants(object, &[]) {
                let name = schemas.field(object, &path).and_then(|field| reference(field.declared));
                let Some((name, value)) = name.zip(path::get(object, &path)) else { continue };
                let is_shorter = examples.get(name).is_none_or(|old| value.to_string().len() < old.to_string().len());
                if value.is_object() && is_shorter && !name.ends_with(".ObjectMeta") {
                    examples.insert(name.to_owned(), value.clone());
                }
            }
        }
        Ok(Values { schemas, vocabulary: serde_saphyr::from_str(include_str!("vocabulary.yaml"))?, examples })
    }

    /// Returns a small value of a type: required fields only, and one item or entry. It need not pass validation.
    pub fn minimal(&self, declared: &Value) -> Value {
        if let Some(example) = reference(declared).and_then(|name| self.examples.get(name)) {
            return example.clone();
        }
        let schema = self.schemas.resolve(declared);
        if let Some(first) = schema["enum"].get(0) {
            return first.clone();
        }
        match (schema["type"].as_str().unwrap_or_default(), schema["format"].as_str().unwrap_or_default()) {
            _ if is_quantity(declared) => json!("1"),
            _ if reference(declared).is_some_and(|name| name.ends_with(".MicroTime")) => {
                json!("2026-01-01T00:00:00.000000Z")
            }
            ("string", "date-time") => json!("2026-01-01T00:00:00Z"),
            ("string", "byte") => json!("e30="),
            ("string", _) => json!("a"),
            ("boolean", _) => json!(true),
            ("array", _) => json!([self.minimal(&schema["items"])]),
            ("object", _) => {
                let required = schema["required"].as_array().into_iter().flatten().filter_map(Value::as_str);
                let mut fields: Map<String, Value> =
                    required.map(|name| (name.to_owned(), self.minimal(&schema["properties"][name]))).collect();
                if let Some(entry) = schema.get("additionalProperties") {
                    fields.insert(if is_quantity(entry) { "cpu" } else { "a" }.to_owned(), self.minimal(entry));
                }
                fields.into()
            }
            _ => json!(1),
        }
    }

    /// Returns the values that have a meaning for a field: its enum, its vocabulary, or what its description quotes.
    pub fn named(&self, field: &Field<'_>) -> Vec<Value> {
        let listed = self.vocabulary.fields.iter().find(|(suffix, _)| field.site.ends_with(*suffix));
        match (field.schema["type"].as_str(), field.schema["enum"].as_array().or(listed.map(|(_, values)| values))) {
            (Some("boolean"), _) => vec![true.into(), false.into()],
            (Some("string"), Some(values)) => values.clone(),
            (Some("string"), None) if field.schema["format"].is_null() => {
                quoted(field.schema["description"].as_str().unwrap_or_default())
            }
            _ => Vec::new(),
        }
    }

    /// Varies a list item, so that a long list has no duplicates.
    pub fn nth(&self, declared: &Value, item: &Value, n: u32) -> Value {
        let schema = self.schemas.resolve(declared);
        match item {
            _ if n == 0 || schema["enum"].is_array() => item.clone(),
            Value::Number(number) => (number.as_i64().unwrap_or_default() + i64::from(n)).into(),
            Value::String(text) => {
                let (address, prefix) = text.split_at(text.find('/').unwrap_or(text.len()));
                match address.parse::<Ipv4Addr>() {
                    Ok(ip) => format!("{}{prefix}", Ipv4Addr::from(u32::from(ip).wrapping_add(n << 8))).into(),
                    Err(_) => format!("{text}{n}").into(),
                }
            }
            Value::Object(fields) => {
                let mut varied = fields.clone();
                for name in ["name", "key", "type", "ip", "path", "port", "uid", "audience", "topologyKey"] {
                    if let Some(value) = varied.get_mut(name) {
                        *value = self.nth(&schema["properties"][name], value, n);
                    }
                }
                varied.into()
            }
            _ => item.clone(),
        }
    }
}

/// Returns the single words that a text quotes.
pub fn quoted(text: &str) -> Vec<Value> {
    let words = text.split_whitespace().filter_map(|word| {
        let (word, _) = word.strip_prefix(['"', '\''])?.split_once(['"', '\''])?;
        (!word.is_empty()).then(|| word.into())
    });
    words.take(MAX_QUOTED).collect()
}
