//! Validates custom resources against their structural schema.

use std::collections::{HashMap, HashSet};

use serde_json::Value;

use super::{
    JsonType, StructuralSchema,
    cel_rules::{self, Rules},
    constraints::Constraints,
};
use crate::{
    meta::cause::{Cause, CauseReason},
    schema::ListType,
    validation::{
        field::{Errors, Path, non_empty_str},
        formats::has_format,
    },
};

/// Errors that prevent CEL rules from running, since the values may not match their types.
const BLOCKING_REASONS: [CauseReason; 5] = [
    CauseReason::FieldValueNotSupported,
    CauseReason::FieldValueRequired,
    CauseReason::FieldValueTooLong,
    CauseReason::FieldValueTooMany,
    CauseReason::FieldValueTypeInvalid,
];

impl StructuralSchema {
    /// Validates an object, except for CEL rules.
    pub fn check(&self, errors: &mut Errors, object: &Value) {
        let mut new_errors = self.schema_errors(object);
        if self.has_rules && (is_blocked(&new_errors) || is_blocked(errors)) {
            let detail = "some rules were not checked because of the other errors; correct these first";
            new_errors.invalid(&Path::whole(), &Value::Null, detail);
        }
        errors.extend(new_errors.0);
    }

    /// Runs the CEL rules for a create, or an update from `old`.
    pub fn check_rules(&self, errors: &mut Errors, object: &Value, old: Option<&Value>) {
        if self.has_rules && !is_blocked(&self.schema_errors(object)) {
            cel_rules::reset_budget();
            self.run_rules(errors, &Path::whole(), object, old);
        }
    }

    fn schema_errors(&self, object: &Value) -> Errors {
        let (mut errors, root) = (Errors::new(), Path::whole());
        self.check_value(&mut errors, &root, object);
        self.check_lists(&mut errors, &root, object);
        errors
    }

    pub(super) fn check_value(&self, errors: &mut Errors, field_path: &Path<'_>, value: &Value) {
        if value.is_null() && self.nullable {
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
                        field.check_value(errors, &field_path.child(name), value);
                    }
                }
            }
            Value::Array(values) => {
                let Some(items) = &self.items else { return };
                for (index, value) in values.iter().enumerate() {
                    items.check_value(errors, &field_path.index(index), value);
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

    pub(super) fn run_rules(&self, errors: &mut Errors, field_path: &Path<'_>, value: &Value, old: Option<&Value>) {
        // Ratcheting: unchanged values are not validated again.
        if !self.has_rules || old == Some(value) {
            return;
        }
        let evaluate =
            |rules: &Rules| rules.violations(self.cel_value(value), old.map(|old| self.cel_value(old)).as_ref());
        for violation in self.rules.as_deref().map(evaluate).unwrap_or_default() {
            let parent_path = field_path.to_string();
            let field = match &*violation.path {
                "" => parent_path,
                path if field_path.is_whole() => path.trim_start_matches('.').to_owned(),
                path => format!("{parent_path}.{}", path.trim_start_matches('.')),
            };
            let message = match violation.reason {
                CauseReason::FieldValueRequired => format!("Required value: {}", violation.message),
                CauseReason::FieldValueForbidden => format!("Forbidden: {}", violation.message),
                CauseReason::FieldValueDuplicate => format!("Duplicate value: {}", display_value(value)),
                _ => format!("Invalid value: {}: {}", display_value(value), violation.message),
            };
            errors.extend([Cause { reason: violation.reason, message, field }]);
        }
        match value {
            Value::Object(fields) => {
                for (name, value) in fields {
                    if let Some(field) = self.field(name) {
                        field.run_rules(errors, &field_path.child(name), value, old.and_then(|old| old.get(name)));
                    }
                }
            }
            Value::Array(values) => {
                let Some(items) = self.items.as_ref().filter(|items| items.has_rules) else { return };
                let mut old_items = HashMap::new();
                for old in old.and_then(Value::as_array).into_iter().flatten() {
                    if let Some(key) = self.item_key(old) {
                        old_items.entry(key.to_string()).or_insert(old);
                    }
                }
                // Finds an item's old value by its key.
                let old_item_of = |item: &Value| old_items.get(&self.item_key(item)?.to_string()).copied();
                for (index, value) in values.iter().enumerate() {
                    items.run_rules(errors, &field_path.index(index), value, old_item_of(value));
                }
            }
            _ => {}
        }
    }
}

fn is_blocked(errors: &Errors) -> bool {
    errors.0.iter().any(|cause| BLOCKING_REASONS.contains(&cause.reason))
}

/// Formats a value for an error; objects and arrays by type only.
fn display_value(value: &Value) -> String {
    match value {
        Value::Object(_) => "\"object\"".to_owned(),
        Value::Array(_) => "\"array\"".to_owned(),
        value => value.to_string(),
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
            subschema.check_value(&mut errors, field_path, value);
            errors.0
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
