//! Bounds the size of values by their schema and the maximum size of a request.

use std::{
    cell::RefCell,
    collections::{HashMap, HashSet},
};

use api::json::{is_true, items, str_field};
use serde_json::Value;

use crate::{
    fields::{additional_properties, is_reserved, property_by_cel_name, resource_property},
    types::Type,
};

const MAX_REQUEST_BYTES: u64 = 3 << 20;
/// What fits between two quotes or brackets.
const MAX_CONTENT_BYTES: u64 = MAX_REQUEST_BYTES - 2;

/// A range of characters, items or entries.
#[derive(Clone, Copy)]
pub struct Size {
    pub min: u64,
    pub max: u64,
}

impl Size {
    pub const UNKNOWN: Size = Size::up_to(u64::MAX);

    pub const fn up_to(max: u64) -> Size {
        Size { min: 0, max }
    }

    pub const fn exactly(size: u64) -> Size {
        Size { min: size, max: size }
    }

    pub fn union(self, other: Size) -> Size {
        Size { min: self.min.min(other.min), max: self.max.max(other.max) }
    }

    pub fn plus(self, other: Size) -> Size {
        Size { min: self.min.saturating_add(other.min), max: self.max.saturating_add(other.max) }
    }

    pub fn times(self, other: Size) -> Size {
        Size { min: self.min.saturating_mul(other.min), max: self.max.saturating_mul(other.max) }
    }
}

/// Where a value is in the schema of `self`.
#[derive(Clone, Copy, Default)]
pub struct Path<'s> {
    /// Zero for a computed value, and one for `self`.
    pub length: usize,
    schema: Option<&'s Value>,
    /// What the CRD declares for a field. It can tighten the implicit schema of `metadata`.
    declared: Option<&'s Value>,
}

#[derive(Clone, Copy)]
pub enum Step<'a> {
    Field(&'a str),
    /// A list's items or a map's values.
    Elements,
    Keys,
}

/// The schema of `self`.
pub struct Sizes<'s> {
    root: &'s Value,
    is_resource: bool,
    /// By schema node, since a list's size depends on all of its item's schema.
    cache: RefCell<HashMap<*const Value, u64>>,
}

impl<'s> Sizes<'s> {
    pub fn new(root: &'s Value, is_resource: bool) -> Sizes<'s> {
        Sizes { root, is_resource, cache: RefCell::default() }
    }

    /// Kubernetes takes the first step of any path for `self`, even a step into a computed value. Published CRDs stay
    /// within the limit only because of that.
    pub fn step(&self, path: Path<'s>, step: Step<'_>) -> Path<'s> {
        let is_resource =
            |schema| path.length == 1 && self.is_resource || is_true(schema, "x-kubernetes-embedded-resource");
        let child = |schema: &'s Value| match step {
            Step::Field(name) if is_reserved(name) => None,
            Step::Field(name) if is_resource(schema) => resource_property(schema, name),
            Step::Field(name) => property_by_cel_name(schema, name),
            Step::Elements => schema.get("items").or_else(|| additional_properties(schema)),
            // Keys count as empty.
            Step::Keys => additional_properties(schema).map(|_| &Value::Null),
        };
        let schema = if path.length == 0 { Some(self.root) } else { path.schema.and_then(child) };
        let declared = match step {
            Step::Field("metadata") => path.schema.and_then(|parent| property_by_cel_name(parent, "metadata")),
            Step::Field(name) => path.declared.and_then(|parent| property_by_cel_name(parent, name)),
            Step::Elements | Step::Keys => None,
        };
        Path { length: path.length + 1, schema, declared }
    }

    pub fn at(&self, path: Path<'s>) -> Option<Size> {
        let max_length = |schema: &Value| schema["maxLength"].as_u64().unwrap_or(u64::MAX);
        let schema = path.schema?;
        let schema = path.declared.filter(|declared| max_length(declared) < max_length(schema)).unwrap_or(schema);
        Some(Size::up_to(
            *self.cache.borrow_mut().entry(std::ptr::from_ref(schema)).or_insert_with(|| max_size(schema)),
        ))
    }
}

/// Returns how many values of a schema fit into a request.
pub fn max_cardinality(schema: &Value) -> u64 {
    MAX_REQUEST_BYTES / (min_json_bytes(schema) + 1)
}

/// Numbers, booleans and objects have the size zero.
fn max_size(schema: &Value) -> u64 {
    let declared = |key: &str| schema[key].as_i64().map(|bound| u64::try_from(bound).unwrap_or(0));
    // A character has up to four bytes.
    let max_bytes = declared("maxLength").map(|length| length.saturating_mul(4));
    match (str_field(schema, "type"), str_field(schema, "format")) {
        _ if is_true(schema, "x-kubernetes-int-or-string") => max_bytes.unwrap_or(MAX_CONTENT_BYTES),
        ("string", "byte") => declared("maxLength").unwrap_or(MAX_CONTENT_BYTES),
        ("string", "duration" | "date-time") => 32,
        ("string", "date") => 12,
        ("string", _) => {
            let longest = items(schema, "enum").iter().map(|value| value.as_str().map_or(0, str::len) as u64).max();
            max_bytes.or(longest).unwrap_or(MAX_CONTENT_BYTES)
        }
        // An item takes a comma, and an entry also a short key.
        ("array", _) => {
            declared("maxItems").unwrap_or_else(|| MAX_CONTENT_BYTES / (min_json_bytes(&schema["items"]) + 1))
        }
        _ => additional_properties(schema).map_or(0, |values| {
            declared("maxProperties").unwrap_or_else(|| MAX_CONTENT_BYTES / (min_json_bytes(values) + 6))
        }),
    }
}

/// Each required field adds its name, two quotes, a colon and a comma.
fn min_json_bytes(schema: &Value) -> u64 {
    match (str_field(schema, "type"), str_field(schema, "format")) {
        ("boolean", _) => 4,
        ("string", "duration") => 3,
        ("string", "date") => 12,
        ("string", "date-time") => 21,
        ("string" | "array", _) => 2,
        ("object", _) => {
            let required: HashSet<&str> = items(schema, "required").iter().filter_map(Value::as_str).collect();
            let fields = required.into_iter().map(|name| (name, &schema["properties"][name]));
            let sent =
                fields.filter(|(_, field)| field["default"].is_null() && Type::from_value_schema(field).is_some());
            2 + sent.map(|(name, field)| name.len() as u64 + 4 + min_json_bytes(field)).sum::<u64>()
        }
        _ => 1,
    }
}
