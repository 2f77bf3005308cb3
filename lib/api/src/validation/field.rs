//! Field paths and error lists, like Kubernetes' `field` package.

use std::{
    collections::{HashMap, HashSet},
    ops::Range,
};

use serde_json::Value;

use crate::meta::cause::{Cause, CauseReason};

/// A field path. It lives on the stack and is formatted only for an error.
#[derive(Clone, Copy)]
pub struct Path<'a> {
    parent: Option<&'a Path<'a>>,
    step: Step<'a>,
}

#[derive(Clone, Copy)]
enum Step<'a> {
    /// The object itself.
    Whole,
    Field(&'a str),
    Index(usize),
    Key(&'a str),
}

impl<'a> Path<'a> {
    /// The path of a top-level field; `metadata.labels` is fine too.
    pub const fn root(name: &'a str) -> Self {
        Self { parent: None, step: Step::Field(name) }
    }

    /// The unnamed path of the object itself.
    pub const fn whole() -> Self {
        Self { parent: None, step: Step::Whole }
    }

    pub fn is_whole(&self) -> bool {
        matches!(self.step, Step::Whole)
    }

    pub fn child(&'a self, name: &'a str) -> Path<'a> {
        Path { parent: Some(self), step: Step::Field(name) }
    }

    pub fn index(&'a self, index: usize) -> Path<'a> {
        Path { parent: Some(self), step: Step::Index(index) }
    }

    /// An entry of a map.
    pub fn key(&'a self, key: &'a str) -> Path<'a> {
        Path { parent: Some(self), step: Step::Key(key) }
    }
}

impl std::fmt::Display for Path<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let parent = self.parent.filter(|parent| !parent.is_whole());
        if let Some(parent) = parent {
            parent.fmt(f)?;
        }
        match self.step {
            // Kubernetes' spelling.
            Step::Whole => f.write_str("<nil>"),
            Step::Field(name) if parent.is_some() => write!(f, ".{name}"),
            Step::Field(name) => f.write_str(name),
            Step::Index(index) => write!(f, "[{index}]"),
            Step::Key(key) => write!(f, "[{key}]"),
        }
    }
}

/// A list of validation errors.
#[derive(Debug, Default)]
pub struct Errors {
    pub causes: Vec<Cause>,
    /// The overrides set by [`Errors::nested_errors`], by path.
    overrides: Vec<(String, NestedErrors)>,
    /// The total size of the errors.
    bytes: usize,
    strictness: Strictness,
}

/// Which validation rules apply.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Strictness {
    #[default]
    Strict,
    /// Without the pod rules that a stored template may violate, so that it still yields pods.
    StoredTemplate,
}

/// Bounds the error count, so a hostile object cannot inflate the response.
const MAX_ERRORS: usize = 1000;
/// Bounds their total size, since values and paths can be long.
const MAX_ERROR_BYTES: usize = 4 << 20;

/// Whether errors below a path are reported.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NestedErrors {
    Report,
    Suppress,
}

impl Errors {
    pub fn new() -> Self {
        Self::default()
    }

    pub fn with_strictness(strictness: Strictness) -> Self {
        Self { strictness, ..Self::default() }
    }

    /// Guards each pod rule that a stored template may break, unless the rule protects the node: see [`Strictness`].
    pub fn is_strict(&self) -> bool {
        self.strictness == Strictness::Strict
    }

    // Cold: there are many callers and errors are rare, so this must not be inlined.
    #[cold]
    fn add(&mut self, reason: CauseReason, field_path: &Path<'_>, message: String) {
        if !self.is_full() {
            self.push(Cause { reason, message, field: field_path.to_string() });
        }
    }

    /// Appends errors up to the limits.
    pub fn extend(&mut self, causes: impl IntoIterator<Item = Cause>) {
        for cause in causes {
            if self.is_full() {
                return;
            }
            self.push(cause);
        }
    }

    fn push(&mut self, cause: Cause) {
        self.bytes += cause.message.len() + cause.field.len();
        self.causes.push(cause);
    }

    /// Whether further errors are discarded.
    pub fn is_full(&self) -> bool {
        self.causes.len() >= MAX_ERRORS || self.bytes >= MAX_ERROR_BYTES
    }

    #[cold]
    pub fn required(&mut self, field_path: &Path<'_>, detail: &str) {
        self.add(CauseReason::FieldValueRequired, field_path, with_detail("Required value".to_owned(), detail));
    }

    #[cold]
    pub fn invalid(&mut self, field_path: &Path<'_>, value: &Value, detail: &str) {
        let message = with_detail(format!("Invalid value: {value}"), detail);
        self.add(CauseReason::FieldValueInvalid, field_path, message);
    }

    /// Reports a value that does not have its CRD schema's type.
    pub fn type_invalid(&mut self, field_path: &Path<'_>, value: &Value, expected: &str) {
        let found = match value {
            Value::Null => "null",
            Value::Bool(_) => "boolean",
            Value::Number(number) if number.is_f64() => "number",
            Value::Number(_) => "integer",
            Value::String(_) => "string",
            Value::Array(_) => "array",
            Value::Object(_) => "object",
        };
        let message = format!("Invalid value: {found:?}: {field_path} in body must be of type {expected}: {found:?}");
        self.add(CauseReason::FieldValueTypeInvalid, field_path, message);
    }

    /// Reports a string that does not have its CRD schema's format.
    pub fn format_invalid(&mut self, field_path: &Path<'_>, text: &str, expected: &str) {
        let text = quoted(text);
        let message = format!("Invalid value: {text}: {field_path} in body must be of type {expected}: {text}");
        self.add(CauseReason::FieldValueTypeInvalid, field_path, message);
    }

    #[cold]
    pub fn invalid_str(&mut self, field_path: &Path<'_>, value: &str, detail: &str) {
        let message = with_detail(format!("Invalid value: {}", quoted(value)), detail);
        self.add(CauseReason::FieldValueInvalid, field_path, message);
    }

    #[cold]
    pub fn duplicate(&mut self, field_path: &Path<'_>, value: &Value) {
        self.add(CauseReason::FieldValueDuplicate, field_path, format!("Duplicate value: {value}"));
    }

    #[cold]
    pub fn forbidden(&mut self, field_path: &Path<'_>, detail: &str) {
        self.add(CauseReason::FieldValueForbidden, field_path, with_detail("Forbidden".to_owned(), detail));
    }

    pub fn not_supported(&mut self, field_path: &Path<'_>, value: &str, supported: &[&str]) {
        let mut supported: Vec<String> = supported.iter().map(|s| quoted(s)).collect();
        supported.sort();
        let message = format!("Unsupported value: {}: supported values: {}", quoted(value), supported.join(", "));
        self.add(CauseReason::FieldValueNotSupported, field_path, message);
    }

    #[cold]
    pub fn not_found(&mut self, field_path: &Path<'_>, value: &str) {
        self.add(CauseReason::FieldValueNotFound, field_path, format!("Not found: {}", quoted(value)));
    }

    pub fn too_long(&mut self, field_path: &Path<'_>, limit: usize) {
        let message = format!("Too long: may not be more than {limit} bytes");
        self.add(CauseReason::FieldValueTooLong, field_path, message);
    }

    pub fn too_many(&mut self, field_path: &Path<'_>, count: usize, limit: usize) {
        let message = format!("Too many: {count}: must have at most {limit} items");
        self.add(CauseReason::FieldValueTooMany, field_path, message);
    }

    /// Limits a list's length. Unlike after [`Errors::too_many`] alone, errors in its items are still reported.
    pub fn max_items(&mut self, field_path: &Path<'_>, items: &[Value], limit: usize) {
        if items.len() > limit {
            self.too_many(field_path, items.len(), limit);
            self.nested_errors(field_path, NestedErrors::Report);
        }
    }

    /// Reports an invalid value once per message.
    pub fn invalid_each(&mut self, field_path: &Path<'_>, value: &str, messages: impl IntoIterator<Item = String>) {
        for message in messages {
            self.invalid_str(field_path, value, &message);
        }
    }

    /// Reports an invalid value once, joining the messages.
    pub fn invalid_joined(&mut self, field_path: &Path<'_>, value: &str, messages: &[String]) {
        if !messages.is_empty() {
            self.invalid_str(field_path, value, &messages.join("; "));
        }
    }

    /// Requires a field if `condition` is true, and forbids it otherwise.
    pub fn only_if(&mut self, field_path: &Path<'_>, value: Option<&Value>, condition: bool) {
        match (value, condition) {
            (None, true) => self.required(field_path, ""),
            (Some(_), false) => self.forbidden(field_path, ""),
            _ => {}
        }
    }

    /// `value`, when set, must be one of `supported`.
    pub fn one_of(&mut self, field_path: &Path<'_>, value: Option<&str>, supported: &[&str]) {
        if let Some(value) = value
            && !supported.contains(&value)
        {
            self.not_supported(field_path, value, supported);
        }
    }

    /// Overrides whether schema rule errors at or below a path are reported. By default they are, unless the path
    /// itself is forbidden or has too many items.
    pub fn nested_errors(&mut self, field_path: &Path<'_>, mode: NestedErrors) {
        self.overrides.push((field_path.to_string(), mode));
    }

    /// Counts the errors at or below a path.
    pub fn count_under(&self, field_path: &Path<'_>) -> usize {
        if self.causes.is_empty() {
            return 0;
        }
        let field_path = field_path.to_string();
        let is_under = |field: &str| {
            field.strip_prefix(&field_path).is_some_and(|rest| rest.is_empty() || rest.starts_with(['.', '[']))
        };
        self.causes.iter().filter(|cause| is_under(&cause.field)).count()
    }

    /// Drops the errors in `range` that are below a forbidden, oversized or suppressed path. Returns how many of them
    /// remain.
    pub fn drop_suppressed(&mut self, range: Range<usize>) -> usize {
        // Drop nothing from a full list: later errors were discarded, so dropping could leave no error at all.
        if range.is_empty() || self.is_full() {
            return range.len();
        }
        let suppressing_reasons = [CauseReason::FieldValueForbidden, CauseReason::FieldValueTooMany];
        let suppressing = self.causes.iter().filter(|cause| suppressing_reasons.contains(&cause.reason));
        let mut modes: HashMap<&str, NestedErrors> =
            suppressing.map(|cause| (&*cause.field, NestedErrors::Suppress)).collect();
        modes.extend(self.overrides.iter().map(|(prefix, mode)| (&**prefix, *mode)));
        let is_suppressed = |prefix: &str| modes.get(prefix) == Some(&NestedErrors::Suppress);
        let explicit = self.overrides.iter().filter(|(_, mode)| *mode == NestedErrors::Suppress);
        let explicit: HashSet<&str> = explicit.map(|(prefix, _)| &**prefix).collect();
        // Keep the error that forbids a path; only an explicit override drops errors at the path itself.
        let is_dropped = |field: &str| {
            field.match_indices(['.', '[']).any(|(offset, _)| is_suppressed(&field[..offset]))
                || explicit.contains(field)
        };
        let dropped: Vec<bool> = self
            .causes
            .iter()
            .enumerate()
            .map(|(index, cause)| range.contains(&index) && is_dropped(&cause.field))
            .collect();
        let remaining = range.len() - dropped.iter().filter(|dropped| **dropped).count();
        let mut dropped = dropped.into_iter();
        self.causes.retain(|_| dropped.next() != Some(true));
        remaining
    }

    /// Rejects NUL bytes in all nested strings, since the kernel would truncate at them.
    pub fn no_zero_bytes(&mut self, field_path: &Path<'_>, value: &Value) {
        match value {
            Value::String(text) if text.contains('\0') => {
                self.invalid_str(field_path, text, "must not contain a zero byte")
            }
            Value::Array(items) => {
                for (index, item) in items.iter().enumerate() {
                    self.no_zero_bytes(&field_path.index(index), item);
                }
            }
            Value::Object(fields) => {
                for (key, field) in fields {
                    self.no_zero_bytes(&field_path.child(key), field);
                }
            }
            _ => {}
        }
    }

    /// Reports a change to an immutable field.
    pub fn immutable(&mut self, field_path: &Path<'_>, new: Option<&Value>, old: Option<&Value>) {
        if new.unwrap_or(&Value::Null) != old.unwrap_or(&Value::Null) {
            self.invalid(field_path, new.unwrap_or(&Value::Null), "field is immutable");
        }
    }
}

fn with_detail(message: String, detail: &str) -> String {
    if detail.is_empty() { message } else { format!("{message}: {detail}") }
}

/// Quotes and escapes a string.
pub fn quoted(text: &str) -> String {
    Value::from(text).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limits_error_count_and_size() {
        let (parent, long) = (Path::root("a"), "x".repeat(MAX_ERROR_BYTES / 2));
        for (value, limit) in [("x", MAX_ERRORS), (long.as_str(), 2)] {
            let mut errors = Errors::new();
            errors.nested_errors(&parent, NestedErrors::Suppress);
            (0..limit + 5).for_each(|index| errors.invalid_str(&parent.index(index), value, ""));
            assert_eq!(errors.causes.len(), limit);
            assert_eq!(errors.drop_suppressed(0..limit), limit, "a truncated list is not filtered");
        }
    }

    #[test]
    fn paths_and_messages_match_kubernetes() {
        let spec = Path::root("spec");
        let containers = spec.child("containers");
        let first = containers.index(0);
        let labels = Path::root("metadata.labels");
        let mut errors = Errors::new();
        errors.required(&first.child("image"), "");
        errors.invalid_str(&labels.key("a b"), "a\"", "bad");
        errors.not_supported(&first.child("p"), "x", &["b", "a"]);
        errors.invalid(&spec.child("replicas"), &(-1).into(), "must be greater than or equal to 0");
        errors.immutable(&spec.child("selector"), Some(&serde_json::json!({"a": 1})), None);
        let messages: Vec<String> = errors.causes.iter().map(Cause::to_string).collect();
        assert_eq!(
            messages,
            [
                "spec.containers[0].image: Required value",
                "metadata.labels[a b]: Invalid value: \"a\\\"\": bad",
                "spec.containers[0].p: Unsupported value: \"x\": supported values: \"a\", \"b\"",
                "spec.replicas: Invalid value: -1: must be greater than or equal to 0",
                "spec.selector: Invalid value: {\"a\":1}: field is immutable",
            ]
        );
    }
}
