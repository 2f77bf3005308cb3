//! Converts JSON to CEL values by schema: typed timestamps and numbers, and escaped field names.

use std::sync::Arc;

use serde_json::Value;

use super::{JsonType, StructuralSchema};
use crate::{
    cel::{Cel, escaped, is_reserved, library::time::Time},
    validation::formats,
};

impl StructuralSchema {
    pub(super) fn cel_value(&self, value: &Value) -> Cel {
        match value {
            Value::Number(number) => match self.ty {
                Some(JsonType::Number) => Cel::Double(number.as_f64().unwrap_or(f64::NAN)),
                // An integer may be written as `1.0`.
                Some(JsonType::Integer) => {
                    Cel::Int(number.as_i64().unwrap_or_else(|| number.as_f64().unwrap_or_default() as i64))
                }
                _ => Cel::from(value),
            },
            Value::String(text) => self.formatted_cel_value(text).unwrap_or_else(|| Cel::from(value)),
            Value::Array(items) => {
                let item =
                    |item: &Value| self.items.as_ref().map_or_else(|| Cel::from(item), |items| items.cel_value(item));
                let items = items.iter().map(item).collect();
                match self.list {
                    Some(_) => Cel::Set(Arc::new(items), Arc::clone(&self.keys)),
                    None => Cel::list(items),
                }
            }
            Value::Object(fields) => {
                let mut entries = Vec::with_capacity(fields.len());
                let mut null_fields = 0;
                for (name, value) in fields {
                    // A null field is absent. A null value of a map is not.
                    if value.is_null() && self.fields.contains_key(name) {
                        null_fields += 1;
                        continue;
                    }
                    let value = self.field(name).map_or_else(|| Cel::from(value), |field| field.cel_value(value));
                    // Declared fields get their escaped name, and map keys their plain name. A declared field that is a
                    // reserved word gets both.
                    if self.fields.contains_key(name) {
                        entries.push((escaped(name), value.clone()));
                    }
                    if !self.fields.contains_key(name) || is_reserved(name) {
                        entries.push((name.clone(), value));
                    }
                }
                Cel::object(entries).with_null_fields(null_fields)
            }
            value => Cel::from(value),
        }
    }

    /// Converts a formatted string. Returns `None` if it remains a string.
    fn formatted_cel_value(&self, text: &str) -> Option<Cel> {
        let format = self.constraints.as_ref().filter(|_| !self.int_or_string)?.format.as_deref()?;
        match format {
            "date-time" => Time::parse(&text.to_ascii_uppercase()).map(Cel::Time),
            "date" => Time::parse(&format!("{text}T00:00:00Z")).map(Cel::Time),
            "duration" => formats::duration(text).map(Cel::Duration),
            "byte" => formats::bytes(text).map(|bytes| Cel::Bytes(bytes.into())),
            _ => None,
        }
    }
}
