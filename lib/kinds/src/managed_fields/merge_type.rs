//! Merge types for server-side apply: atomic, granular, associative list and set.

use api::{
    json::get,
    schema::{CowStr, Field, Form, ListType, Message, Ownership, Presence, StructuralSchema, Type},
};
use serde_json::Value;

use crate::rules;

/// How a value is owned.
#[derive(Clone, Copy)]
pub enum MergeType<'s> {
    Atomic,
    Struct(&'s Message),
    Map(&'s Type),
    /// An associative list, keyed by these fields.
    Items(&'s Type, &'s [CowStr]),
    /// A list of unique values.
    Set,
    /// Described by a CRD schema.
    Custom(&'s StructuralSchema),
    /// Untyped: deduced from the fields present.
    Deduced,
}

/// A path element.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum PathElement<'v> {
    /// A field, or a map's entry.
    Entry(&'v str),
    /// A list item's serialized key.
    Item(String),
}

impl PathElement<'_> {
    /// Serializes the element as a `fieldsV1` key.
    pub fn into_key(self) -> String {
        match self {
            PathElement::Entry(name) => {
                let mut text = String::with_capacity("f:".len() + name.len());
                text.push_str("f:");
                text + name
            }
            PathElement::Item(text) => text,
        }
    }
}

/// A value's children, with their path elements.
pub type ChildValues<'s, 'v> = Vec<(PathElement<'v>, ChildValue<'s, 'v>)>;

/// A child of a value: a field, map entry or list item.
#[derive(Clone, Copy)]
pub struct ChildValue<'s, 'v> {
    pub merge_type: MergeType<'s>,
    pub value: &'v Value,
    /// Kubernetes' Go types serialize this field even when it is unset, so going from absent to the zero value is not a
    /// change.
    pub is_always_serialized: bool,
}

impl<'s> MergeType<'s> {
    pub fn from_field(field: &'s Field) -> MergeType<'s> {
        match (&field.ty, field.list_type) {
            _ if field.atomic => MergeType::Atomic,
            (Type::Message(message), _) if field.granular => MergeType::Struct(message),
            (Type::List(inner), Some(ListType::Map)) => MergeType::Items(inner, &field.list_map_keys),
            (Type::List(_), Some(ListType::Set)) => MergeType::Set,
            (ty, _) => MergeType::from_type(ty),
        }
    }

    fn from_type(ty: &'s Type) -> MergeType<'s> {
        match ty {
            Type::Message(message) if message.form == Form::Object && !message.atomic => MergeType::Struct(message),
            Type::Map(inner) => MergeType::Map(inner),
            _ => MergeType::Atomic,
        }
    }

    fn from_crd_schema(structure: &'s StructuralSchema) -> MergeType<'s> {
        match structure.ownership() {
            Ownership::Atomic => MergeType::Atomic,
            Ownership::Deduced => MergeType::Deduced,
            Ownership::Struct | Ownership::Map | Ownership::Items(_) | Ownership::Set => MergeType::Custom(structure),
        }
    }

    /// Returns whether the value has a fixed set of fields, unlike a map or list.
    pub fn is_struct(self) -> bool {
        match self {
            MergeType::Struct(_) => true,
            MergeType::Custom(structure) => structure.ownership() == Ownership::Struct,
            MergeType::Atomic | MergeType::Map(_) | MergeType::Items(..) | MergeType::Set | MergeType::Deduced => false,
        }
    }

    /// Returns a value's children in order, or `None` if it is atomic. A null granular value has no children.
    pub fn children<'v>(self, value: &'v Value) -> Option<ChildValues<'s, 'v>> {
        let optional_child = |merge_type, value| ChildValue { merge_type, value, is_always_serialized: false };
        match (self, value) {
            (MergeType::Atomic, _) => None,
            (MergeType::Deduced, Value::Null) => None,
            (_, Value::Null) => Some(Vec::new()),
            (
                MergeType::Struct(_) | MergeType::Map(_) | MergeType::Custom(_) | MergeType::Deduced,
                Value::Object(entries),
            ) => {
                let part =
                    |(name, value): (&'v String, &'v Value)| Some((PathElement::Entry(name), self.field(name, value)?));
                // Few entries are skipped, so allocate for all.
                let mut parts = Vec::with_capacity(entries.len());
                parts.extend(entries.iter().filter_map(part));
                Some(parts)
            }
            (MergeType::Items(inner, keys), Value::Array(items)) => {
                let part = |item: &'v Value| {
                    (PathElement::Item(item_key(inner, keys, item)), optional_child(MergeType::from_type(inner), item))
                };
                Some(items.iter().map(part).collect())
            }
            (MergeType::Set, Value::Array(items)) => {
                let part =
                    |item: &'v Value| (PathElement::Item(format!("v:{item}")), optional_child(MergeType::Atomic, item));
                Some(items.iter().map(part).collect())
            }
            (MergeType::Custom(structure), Value::Array(items)) => {
                let merge_type = structure.item().map_or(MergeType::Deduced, MergeType::from_crd_schema);
                let step = |item: &Value| {
                    structure.item_key(item).map_or_else(|| format!("v:{item}"), |key| format!("k:{key}"))
                };
                Some(
                    items
                        .iter()
                        .map(|item| (PathElement::Item(step(item)), optional_child(merge_type, item)))
                        .collect(),
                )
            }
            _ => None,
        }
    }

    /// Returns the key field names, for an error message, if the item has none of them and the schema allows none to be
    /// omitted.
    pub fn missing_keys(self, item: &Value) -> Option<String> {
        let MergeType::Items(Type::Message(message), keys) = self else { return None };
        let is_present = |key: &CowStr| {
            message.may_lack_name()
                || item.get(&**key).is_some()
                || rules::default(message, key).is_some()
                || message.field(key).is_some_and(|field| field.presence == Presence::Always)
        };
        (!keys.iter().any(is_present)).then(|| keys.join(" and "))
    }

    /// Returns an object's entry as a child, or `None` for `apiVersion` and `kind`.
    pub fn field<'v>(self, name: &str, value: &'v Value) -> Option<ChildValue<'s, 'v>> {
        let optional_child = |merge_type| Some(ChildValue { merge_type, value, is_always_serialized: false });
        match self {
            MergeType::Struct(message) => match message.field(name) {
                Some(field) => {
                    let merge_type = MergeType::from_field(field);
                    let is_struct = matches!(merge_type, MergeType::Struct(_)) && field.presence != Presence::Optional;
                    Some(ChildValue {
                        merge_type,
                        value,
                        is_always_serialized: is_struct || field.presence == Presence::Always,
                    })
                }
                None if message.is_kind && ["apiVersion", "kind"].contains(&name) => None,
                None => optional_child(
                    message.structure().map_or(MergeType::Deduced, |structure| entry_merge_type(structure, name)),
                ),
            },
            MergeType::Custom(structure) => optional_child(entry_merge_type(structure, name)),
            MergeType::Map(inner) => optional_child(MergeType::from_type(inner)),
            _ => optional_child(MergeType::Deduced),
        }
    }
}

fn entry_merge_type<'s>(structure: &'s StructuralSchema, name: &str) -> MergeType<'s> {
    structure.field(name).map_or(MergeType::Deduced, MergeType::from_crd_schema)
}

/// The initial buffer size for an item's key, in bytes.
const KEY_CAPACITY: usize = 64;

/// Returns an item's key, such as `k:{"containerPort":80,"protocol":"TCP"}`. Missing key fields take their defaults.
fn item_key(ty: &Type, keys: &[CowStr], item: &Value) -> String {
    let default = |name: &str| ty.message().and_then(|message| rules::default(message, name));
    let mut keys: Vec<&str> = keys.iter().map(|key| &**key).collect();
    keys.sort_unstable();
    let mut text = String::with_capacity(KEY_CAPACITY) + "k:{";
    for name in keys {
        let value = get(item, name).or_else(|| default(name)).unwrap_or(&Value::Null);
        let comma = if text.ends_with('{') { "" } else { "," };
        // Serializing a `Value` cannot fail.
        text = text + comma + "\"" + name + "\":" + &serde_json::to_string(value).unwrap_or_default();
    }
    text + "}"
}
