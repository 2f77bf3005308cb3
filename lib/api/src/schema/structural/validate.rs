//! Validates custom resources against their structural schema.

use std::collections::{HashMap, HashSet};

use serde_json::Value;

use super::{JsonType, StructuralSchema, constraints::Constraints};
use crate::{
    json::non_empty_str,
    meta::cause::Cause,
    schema::ListType,
    validation::{
        field::{Errors, Path},
        formats::has_format,
    },
};

impl StructuralSchema {
    /// Validates a create, or an update from `old`, except for the CEL rules.
    pub fn check(&self, errors: &mut Errors, object: &Value, old: Option<&Value>) {
        self.check_value(errors, &Path::whole(), object, old);
        self.check_duplicates(errors, object, old);
    }

    /// Validates an update of the status subresource, which the constraints of the root do not apply to.
    pub fn check_status(&self, errors: &mut Errors, object: &Value, old: &Value) {
        if let Some((schema, status)) = self.field("status").zip(object.get("status")) {
            schema.check_value(errors, &Path::root("status"), status, old.get("status"));
        }
        self.check_duplicates(errors, object, Some(old));
    }

    fn check_duplicates(&self, errors: &mut Errors, object: &Value, old: Option<&Value>) {
        let duplicates_in = |object: &Value| {
            let mut duplicates = Errors::new();
            self.check_lists(&mut duplicates, &Path::whole(), object);
            duplicates.causes
        };
        // As in Kubernetes, one stored duplicate lifts this check for the whole object.
        let duplicates = duplicates_in(object);
        if !duplicates.is_empty() && old.is_none_or(|old| duplicates_in(old).is_empty()) {
            errors.extend(duplicates);
        }
    }

    /// Validates a value, except for the parts that are unchanged from `old` (ratcheting).
    pub(super) fn check_value(&self, errors: &mut Errors, field_path: &Path<'_>, value: &Value, old: Option<&Value>) {
        if value.is_null() && self.nullable || self.is_unchanged(value, old) {
            return;
        }
        if !self.is_of_type(value) {
            let expected = if self.int_or_string { "integer,string" } else { self.ty.map_or("", JsonType::name) };
            errors.type_invalid(field_path, value, expected);
        }
        if self.embedded {
            for field in ["apiVersion", "kind"].into_iter().filter(|field| non_empty_str(value, field).is_none()) {
                errors.required(&field_path.child(field), "must not be empty");
            }
        }
        if let Some(constraints) = &self.constraints {
            constraints.check(errors, field_path, value);
        }
        match value {
            Value::Object(fields) => {
                for (name, value) in fields {
                    if let Some(field) = self.field(name) {
                        field.check_value(errors, &field_path.child(name), value, old.and_then(|old| old.get(name)));
                    }
                }
            }
            Value::Array(values) => {
                let Some(items) = &self.items else { return };
                for (index, (value, old)) in self.correlate_items(values, old).enumerate() {
                    items.check_value(errors, &field_path.index(index), value, old);
                }
            }
            _ => {}
        }
    }

    fn is_of_type(&self, value: &Value) -> bool {
        // Integers are signed 64-bit, so a value above `i64::MAX` does not count as one.
        let is_integer =
            || value.is_i64() || !value.is_u64() && value.as_f64().is_some_and(|number| number.fract() == 0.0);
        match self.ty {
            _ if self.int_or_string => value.is_string() || is_integer(),
            None => true,
            Some(JsonType::Object) => value.is_object(),
            Some(JsonType::Array) => value.is_array(),
            Some(JsonType::String) => value.is_string(),
            Some(JsonType::Integer) => is_integer(),
            Some(JsonType::Number) => value.is_number(),
            Some(JsonType::Boolean) => value.is_boolean(),
        }
    }

    /// Reports duplicates in set and map lists.
    fn check_lists(&self, errors: &mut Errors, field_path: &Path<'_>, value: &Value) {
        match value {
            Value::Object(fields) => {
                for (name, value) in fields {
                    if let Some(field) = self.field(name) {
                        field.check_lists(errors, &field_path.child(name), value);
                    }
                }
            }
            Value::Array(values) => {
                let mut seen = HashMap::new();
                for (index, value) in values.iter().enumerate() {
                    let key = match self.list {
                        Some(ListType::Set) => Some(value.clone()),
                        _ => self.item_key(value),
                    };
                    if let Some(key) = key {
                        let count = seen.entry(key.to_string()).or_insert(0);
                        *count += 1;
                        // Report each duplicate once.
                        if *count == 2 {
                            errors.duplicate(&field_path.index(index), &key);
                        }
                    }
                    if let Some(items) = &self.items {
                        items.check_lists(errors, &field_path.index(index), value);
                    }
                }
            }
            _ => {}
        }
    }
}

impl Constraints {
    fn check(&self, errors: &mut Errors, field_path: &Path<'_>, value: &Value) {
        for message in self.error_messages(value) {
            errors.invalid(field_path, value, &format!("{field_path} in body {message}"));
        }
        if let Value::String(text) = value {
            self.check_string(errors, field_path, text);
        }
        if !self.enum_values.is_empty() && !self.enum_values.contains(value) {
            let text = |value: &Value| value.as_str().map_or_else(|| value.to_string(), str::to_owned);
            let values: Vec<String> = self.enum_values.iter().map(text).collect();
            errors.not_supported(field_path, &text(value), &values.iter().map(String::as_str).collect::<Vec<_>>());
        }
        match value {
            Value::Array(items) => {
                if let Some(limit) = self.max_items.filter(|limit| items.len() > *limit) {
                    errors.too_many(field_path, items.len(), limit);
                }
                let mut seen = HashSet::new();
                if self.unique && !items.iter().all(|item| seen.insert(item.to_string())) {
                    errors.invalid(field_path, value, &format!("{field_path} in body shouldn't contain duplicates"));
                }
            }
            Value::Object(fields) => {
                if let Some(limit) = self.max_fields.filter(|limit| fields.len() > *limit) {
                    errors.too_many(field_path, fields.len(), limit);
                }
                for name in self.required.iter().filter(|name| !fields.contains_key(*name)) {
                    errors.required(&field_path.child(name), "");
                }
            }
            _ => {}
        }
        self.check_junctors(errors, field_path, value);
    }

    /// Reports the first length or pattern error, and any format error.
    fn check_string(&self, errors: &mut Errors, field_path: &Path<'_>, text: &str) {
        let length = text.chars().count();
        if let Some(limit) = self.max_length.filter(|limit| length > *limit) {
            errors.too_long(field_path, limit);
        } else if let Some(min) = self.min_length.filter(|min| length < *min) {
            errors.invalid_str(field_path, text, &format!("{field_path} in body should be at least {min} chars long"));
        } else if let Some(pattern) = self.pattern.as_ref().filter(|pattern| !pattern.matches(text)) {
            errors.invalid_str(field_path, text, &format!("{field_path} in body should match '{pattern}'"));
        }
        if let Some(format) = self.format.as_deref().filter(|format| !has_format(format, text)) {
            errors.format_invalid(field_path, text, format);
        }
    }

    /// Validates `allOf`, `anyOf`, `oneOf` and `not`.
    fn check_junctors(&self, errors: &mut Errors, field_path: &Path<'_>, value: &Value) {
        let errors_of = |subschema: &StructuralSchema| {
            let mut errors = Errors::new();
            subschema.check_value(&mut errors, field_path, value, None);
            errors.causes
        };
        // Only the errors of the alternative that came closest to matching are reported.
        let closest = |alternatives: Vec<Vec<Cause>>| alternatives.into_iter().min_by_key(Vec::len).unwrap_or_default();
        let mut report = |requirement: &str, causes: Vec<Cause>| {
            errors.invalid(
                &Path::whole(),
                &"".into(),
                &format!("{:?} must validate {requirement}", field_path.to_string()),
            );
            errors.extend(causes);
        };
        let failed: Vec<Cause> = self.all_of.iter().flat_map(errors_of).collect();
        if !failed.is_empty() {
            report("all the schemas (allOf)", failed);
        }
        // Keep the results instead of evaluating a subschema twice, which would take exponential time for nested
        // junctors.
        let any_of_errors: Vec<_> = self.any_of.iter().map(errors_of).collect();
        if !any_of_errors.is_empty() && !any_of_errors.iter().any(Vec::is_empty) {
            report("at least one schema (anyOf)", closest(any_of_errors));
        }
        let one_of_errors: Vec<_> = self.one_of.iter().map(errors_of).collect();
        match one_of_errors.iter().filter(|causes| causes.is_empty()).count() {
            1 => {}
            0 if one_of_errors.is_empty() => {}
            0 => report("one and only one schema (oneOf). Found none valid", closest(one_of_errors)),
            count => report(&format!("one and only one schema (oneOf). Found {count} valid alternatives"), Vec::new()),
        }
        if self.not.as_ref().is_some_and(|not| errors_of(not).is_empty()) {
            errors.invalid(
                &Path::whole(),
                &"".into(),
                &format!("{:?} must not validate the schema (not)", field_path.to_string()),
            );
        }
    }
}
