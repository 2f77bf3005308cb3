//! Proposes edits that may resolve a validation error. Pure.

use serde_json::{Value, json};

use crate::{
    path::{self, FieldPath, Segment},
    samples::Sample,
    schema::is_quantity,
    values::{Values, quoted},
};

#[derive(Clone, Default)]
pub struct Cause {
    pub path: FieldPath,
    /// Empty if the request failed before or after validation.
    pub reason: String,
    message: String,
}

impl Cause {
    /// Returns the causes of a failure Status, at least one.
    pub fn all(status: &Value) -> Vec<Cause> {
        let text = |cause: &Value, key: &str| cause[key].as_str().unwrap_or_default().to_owned();
        let parse = |cause: &Value| Cause {
            path: path::parse(&text(cause, "field")),
            reason: text(cause, "reason"),
            message: text(cause, "message"),
        };
        let causes = status["details"]["causes"].as_array().filter(|causes| !causes.is_empty());
        causes.map_or_else(|| vec![Cause::default()], |causes| causes.iter().map(parse).collect())
    }

    /// Compares two causes without the rejected value, which precedes the last colon of the message.
    pub fn is_like(&self, other: &Cause) -> bool {
        (&self.path, &self.reason) == (&other.path, &other.reason)
            && self.message.rsplit(": ").next() == other.message.rsplit(": ").next()
    }
}

#[derive(PartialEq)]
pub struct Edit {
    pub path: FieldPath,
    /// `None` removes the field.
    value: Option<Value>,
}

impl Edit {
    pub fn apply(&self, object: &Value) -> Value {
        match &self.value {
            Some(value) => path::with(object, &self.path, value.clone()),
            None => path::without(object, &self.path),
        }
    }
}

/// Returns edits that keep the sample's field, the most promising first.
pub fn edits(values: &Values, sample: &Sample, cause: &Cause) -> Vec<Edit> {
    if cause.reason.is_empty() {
        return Vec::new();
    }
    let (object, focus) = (&sample.object, &sample.focus);
    let target = locate(values, sample, cause);
    let set = |path: &FieldPath| -> Vec<Edit> {
        let replacements = replacements(values, object, path, cause).into_iter();
        replacements.map(|value| Edit { path: path.clone(), value: Some(value) }).collect()
    };
    let is_absent = |path: &FieldPath| path::get(object, path).is_none();
    let siblings =
        [fields(values, object, path::parent(focus)), fields(values, object, path::parent(&target))].concat();
    let message = cause.message.to_lowercase();
    let is_mentioned = |path: &&FieldPath| matches!(path.last(), Some(Segment::Field(name)) if name != "value" && message.contains(&name.to_lowercase()));

    let mut edits = Vec::new();
    if cause.reason != "FieldValueForbidden" {
        edits.extend(set(&target));
    }
    // A union allows one member.
    let removable = [&target].into_iter().chain(siblings.iter().filter(|path| path.len() > 1));
    edits.extend(removable.map(|path| Edit { path: path.clone(), value: None }));
    edits.extend(siblings.iter().filter(is_mentioned).flat_map(|path| set(path).into_iter().take(5)));
    let absent = [&target, &path::item(&target, 0), &path::item(focus, 0)]
        .map(|path| fields(values, object, path))
        .concat()
        .into_iter()
        .filter(is_absent);
    edits.extend(absent.flat_map(|path| set(&path).into_iter().take(1)));
    // A discriminator names its member.
    if let Some(Segment::Field(name)) = focus.last()
        && let Some((first, rest)) = name.split_at_checked(1)
    {
        let path = path::child(path::parent(focus), "type");
        let value = Some(format!("{}{rest}", first.to_uppercase()).into());
        edits.extend(siblings.contains(&path).then_some(Edit { path, value }));
    }
    if cause.reason != "FieldValueForbidden" && target.starts_with(focus) {
        edits.extend(path::descendants(object, &target).iter().flat_map(set));
    }

    // A sample that was made for a named value keeps it.
    let is_named =
        values.schemas.field(object, focus).zip(path::get(object, focus)).is_some_and(|(field, value)| {
            values.named(&field).contains(value) && *value != values.minimal(field.declared)
        });
    let mut distinct = Vec::new();
    for edit in edits {
        let loses_focus = focus.starts_with(&edit.path) && (edit.value.is_none() || is_named);
        if !loses_focus && path::get(object, &edit.path) != edit.value.as_ref() && !distinct.contains(&edit) {
            distinct.push(edit);
        }
    }
    distinct
}

/// Finds the field of an error. Kubernetes misspells some paths and omits parts of others.
fn locate(values: &Values, sample: &Sample, cause: &Cause) -> FieldPath {
    // An item of an absent list is invalid only as the copy of another field, as `podIPs[0]` is of `podIP`.
    let is_copy = path::get(&sample.object, path::parent(&cause.path)).is_none() && cause.reason == "FieldValueInvalid";
    if values.schemas.field(&sample.object, &cause.path).is_some() && !is_copy {
        return cause.path.clone();
    }
    let inside = path::descendants(&sample.object, &sample.focus);
    let mut candidates = inside.iter().flat_map(|path| fields(values, &sample.object, path));
    candidates.find(|path| path.last() == cause.path.last()).unwrap_or_else(|| sample.focus.clone())
}

/// Returns the paths of the fields that a struct can have.
fn fields(values: &Values, object: &Value, path: &[Segment]) -> Vec<FieldPath> {
    let properties = values.schemas.field(object, path).and_then(|field| field.schema["properties"].as_object());
    properties.into_iter().flatten().map(|(name, _)| path::child(path, name)).collect()
}

fn replacements(values: &Values, object: &Value, path: &[Segment], cause: &Cause) -> Vec<Value> {
    let Some(field) = values.schemas.field(object, path) else { return Vec::new() };
    let mut replacements = values.named(&field);
    if path::get(object, path).is_none() {
        replacements.push(values.minimal(field.declared));
    } else if is_quantity(field.declared) {
        replacements.extend([json!("1m"), json!("1Ti")]);
    } else if field.schema["type"] == "integer" {
        replacements.extend([3600, 2, 0, 30_999].map(Value::from));
    } else if field.schema["type"] == "string" && field.schema["enum"].is_null() && field.schema["format"].is_null() {
        replacements.extend(quoted(&cause.message));
        // The field may refer to another part of the object by name.
        let names = path::descendants(object, &path::parse("spec")).into_iter();
        replacements.extend(names.filter_map(|path| path::get(object, &path)?.get("name").cloned()).take(2));
        replacements.extend(values.vocabulary.well_formed.iter().cloned());
    }
    replacements
}
