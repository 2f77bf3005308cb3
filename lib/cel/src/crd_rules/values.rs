//! Converts JSON to CEL values by schema: typed timestamps and numbers, and escaped field names.

use std::sync::Arc;

use api::{
    schema::{JsonType, StructuralSchema},
    validation::formats,
};
use serde_json::Value;

use crate::{Cel, escaped, is_reserved, library::time::Time};

pub(super) fn cel_value(schema: &StructuralSchema, value: &Value) -> Cel {
    match value {
        Value::Number(number) => match schema.json_type() {
            Some(JsonType::Number) => Cel::Double(number.as_f64().unwrap_or(f64::NAN)),
            // An integer may be written as `1.0`.
            Some(JsonType::Integer) => {
                Cel::Int(number.as_i64().unwrap_or_else(|| number.as_f64().unwrap_or_default() as i64))
            }
            _ => Cel::from(value),
        },
        Value::String(text) => formatted_cel_value(schema, text).unwrap_or_else(|| Cel::from(value)),
        Value::Array(items) => {
            let item = |item: &Value| schema.item().map_or_else(|| Cel::from(item), |items| cel_value(items, item));
            let items = items.iter().map(item).collect();
            match schema.list_keys() {
                Some(keys) => Cel::Set(Arc::new(items), Arc::clone(keys)),
                None => Cel::list(items),
            }
        }
        Value::Object(fields) => {
            let mut entries = Vec::with_capacity(fields.len());
            let mut null_fields = 0;
            for (name, value) in fields {
                // A null field is absent. A null value of a map is not.
                if value.is_null() && schema.declares(name) {
                    null_fields += 1;
                    continue;
                }
                let value = schema.field(name).map_or_else(|| Cel::from(value), |field| cel_value(field, value));
                // Declared fields get their escaped name, and map keys their plain name. A declared field that is a
                // reserved word gets both.
                if schema.declares(name) {
                    entries.push((escaped(name), value.clone()));
                }
                if !schema.declares(name) || is_reserved(name) {
                    entries.push((name.clone(), value));
                }
            }
            Cel::object(entries).with_null_fields(null_fields)
        }
        value => Cel::from(value),
    }
}

/// Converts a formatted string. Returns `None` if it remains a string.
fn formatted_cel_value(schema: &StructuralSchema, text: &str) -> Option<Cel> {
    match schema.string_format()? {
        "date-time" => Time::parse(&text.to_ascii_uppercase()).map(Cel::Time),
        "date" => Time::parse(&format!("{text}T00:00:00Z")).map(Cel::Time),
        "duration" => formats::duration(text).map(Cel::Duration),
        "byte" => formats::bytes(text).map(|bytes| Cel::Bytes(bytes.into())),
        _ => None,
    }
}
