//! Structural schemas of custom resources.
//!
//! - this file: the tree, parsed from `JSONSchemaProps`
//! - [`prune`]: pruning and defaulting
//! - [`validate`]: validation; [`constraints`] holds a node's constraints. CEL rules are in `cel::CrdRules`.
//! - [`correlation`]: pairs the values of an update with the stored ones
//! - [`defaults`]: validation of the schema's own defaults

use std::{
    collections::BTreeMap,
    sync::{Arc, OnceLock},
};

use serde_json::{Map, Value};

use self::constraints::Constraints;
use super::ListType;
use crate::json::{is_true, items, non_empty_str};
pub use prune::PruneVisitor;

mod constraints;
mod correlation;
mod defaults;
mod prune;
mod validate;

/// A node of a structural schema.
#[derive(Debug, Default)]
pub struct StructuralSchema {
    ty: Option<JsonType>,
    int_or_string: bool,
    nullable: bool,
    /// Unknown fields are preserved.
    preserve_unknown: bool,
    /// An embedded resource, with `apiVersion`, `kind` and `metadata`.
    embedded: bool,
    fields: BTreeMap<String, StructuralSchema>,
    /// `additionalProperties`.
    additional: Option<Box<StructuralSchema>>,
    items: Option<Box<StructuralSchema>>,
    default: Option<Value>,
    /// The default's size in bytes.
    default_bytes: usize,
    /// `x-kubernetes-list-type`, or `None` for an atomic list.
    list: Option<ListType>,
    /// `x-kubernetes-list-map-keys`.
    keys: Arc<[String]>,
    /// `x-kubernetes-map-type: atomic`: server-side apply treats the object as a single value.
    atomic: bool,
    constraints: Option<Box<Constraints>>,
}

/// A JSON type.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JsonType {
    Object,
    Array,
    String,
    Integer,
    Number,
    Boolean,
}

impl JsonType {
    const ALL: [(JsonType, &'static str); 6] = [
        (JsonType::Object, "object"),
        (JsonType::Array, "array"),
        (JsonType::String, "string"),
        (JsonType::Integer, "integer"),
        (JsonType::Number, "number"),
        (JsonType::Boolean, "boolean"),
    ];

    pub fn name(self) -> &'static str {
        JsonType::ALL.iter().find(|(json, _)| *json == self).map_or("", |(_, name)| name)
    }
}

/// A value's merge type in server-side apply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ownership<'s> {
    Atomic,
    /// Granular, with declared fields.
    Struct,
    /// Granular, by entry.
    Map,
    /// An associative list with these keys.
    Items(&'s [String]),
    /// A list of unique values.
    Set,
    /// Untyped: the merge type is deduced from the value.
    Deduced,
}

impl StructuralSchema {
    /// Parses a schema that was validated with its CRD. Invalid parts are ignored.
    pub fn read(schema: &Value) -> StructuralSchema {
        let child =
            |key: &str| schema.get(key).filter(|child| child.is_object()).map(|child| Box::new(Self::read(child)));
        let fields = schema.get("properties").and_then(Value::as_object);
        let fields = fields.into_iter().flatten().map(|(name, child)| (name.clone(), Self::read(child))).collect();
        let ty = non_empty_str(schema, "type");
        StructuralSchema {
            ty: ty.and_then(|ty| JsonType::ALL.iter().find(|(_, name)| *name == ty)).map(|(json, _)| *json),
            int_or_string: is_true(schema, "x-kubernetes-int-or-string"),
            nullable: is_true(schema, "nullable"),
            preserve_unknown: is_true(schema, "x-kubernetes-preserve-unknown-fields")
                || is_true(schema, "additionalProperties"),
            embedded: is_true(schema, "x-kubernetes-embedded-resource"),
            fields,
            additional: child("additionalProperties"),
            items: child("items"),
            default: schema.get("default").cloned(),
            default_bytes: schema.get("default").map_or(0, |default| default.to_string().len()),
            list: match non_empty_str(schema, "x-kubernetes-list-type") {
                Some("set") => Some(ListType::Set),
                Some("map") => Some(ListType::Map),
                _ => None,
            },
            keys: items(schema, "x-kubernetes-list-map-keys")
                .iter()
                .filter_map(Value::as_str)
                .map(str::to_owned)
                .collect(),
            atomic: non_empty_str(schema, "x-kubernetes-map-type") == Some("atomic"),
            constraints: Constraints::read(schema).map(Box::new),
        }
    }

    /// Returns the schema of an object's entry.
    pub fn field(&self, name: &str) -> Option<&StructuralSchema> {
        self.fields.get(name).or(self.additional.as_deref())
    }

    /// Whether an object's entry is one of the `properties`, and not a key of a map.
    pub fn declares(&self, name: &str) -> bool {
        self.fields.contains_key(name)
    }

    pub fn has_additional_properties(&self) -> bool {
        self.additional.is_some()
    }

    pub fn json_type(&self) -> Option<JsonType> {
        self.ty
    }

    /// Returns the `format` of a string. That of an int-or-string does not count.
    pub fn string_format(&self) -> Option<&str> {
        self.constraints.as_ref().filter(|_| !self.int_or_string)?.format.as_deref()
    }

    /// Returns the keys of a map list, no keys for a set, and `None` for an atomic list.
    pub fn list_keys(&self) -> Option<&Arc<[String]>> {
        self.list.is_some().then_some(&self.keys)
    }

    pub fn item(&self) -> Option<&StructuralSchema> {
        self.items.as_deref()
    }

    /// Returns an item's key, if this is an associative list.
    pub fn item_key(&self, item: &Value) -> Option<Value> {
        if self.list != Some(ListType::Map) {
            return None;
        }
        let default = |key: &str| self.item()?.field(key)?.default.as_ref();
        let value = |key: &String| Some((key.clone(), item.get(key).or_else(|| default(key))?.clone()));
        Some(self.keys.iter().filter_map(value).collect::<Map<_, _>>().into())
    }

    pub fn ownership(&self) -> Ownership<'_> {
        match (self.ty, self.list) {
            (Some(JsonType::Object), _) if self.atomic => Ownership::Atomic,
            (Some(JsonType::Object), _) if self.additional.is_some() => Ownership::Map,
            (Some(JsonType::Object), _) => Ownership::Struct,
            (Some(JsonType::Array), Some(ListType::Map)) => Ownership::Items(&self.keys),
            (Some(JsonType::Array), Some(ListType::Set)) => Ownership::Set,
            (None, _) if self.preserve_unknown => Ownership::Deduced,
            _ => Ownership::Atomic,
        }
    }
}

/// A custom resource's schema, parsed on first use, since most CRDs are never used.
#[derive(Debug, Default)]
pub struct CrdSchema {
    /// The stored CRD, as JSON.
    crd: bytes::Bytes,
    /// The name of the version whose schema this is.
    version: String,
    structure: OnceLock<StructuralSchema>,
}

impl CrdSchema {
    pub fn new(crd: bytes::Bytes, version: &str) -> CrdSchema {
        CrdSchema { crd, version: version.to_owned(), structure: OnceLock::new() }
    }

    /// Returns the stored CRD, which determines the schema.
    pub fn source(&self) -> &[u8] {
        &self.crd
    }

    /// Returns the raw schema, or null.
    pub fn schema(&self) -> Value {
        let mut crd: Value = serde_json::from_slice(&self.crd).unwrap_or_default();
        let versions = crd.pointer_mut("/spec/versions").and_then(Value::as_array_mut);
        let version = versions.and_then(|list| list.iter_mut().find(|version| version["name"] == *self.version));
        version.and_then(|version| version.pointer_mut("/schema/openAPIV3Schema")).map(Value::take).unwrap_or_default()
    }

    pub fn structure(&self) -> &StructuralSchema {
        self.structure.get_or_init(|| {
            let mut schema = self.schema();
            // Defaults and enums are compared with normalized objects.
            super::normalize_numbers(&mut schema);
            StructuralSchema::read(&schema)
        })
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::schema::{self, Message};

    /// Returns a custom resource type with this `spec` schema.
    fn kind(spec: &Value) -> std::sync::Arc<Message> {
        let schema = json!({"type": "object", "properties": {"spec": spec}});
        let versions = json!([{"name": "v1", "schema": {"openAPIV3Schema": schema}}]);
        let crd = json!({"spec": {"versions": versions}}).to_string();
        Message::for_crd("example.org/v1", "org.example.v1.Widget", CrdSchema::new(crd.into(), "v1"))
    }

    fn structure(message: &Message) -> &StructuralSchema {
        message.structure().expect("a custom resource")
    }

    #[test]
    fn prunes_and_defaults() {
        let defaulted = json!({"type": "object", "properties": {"a": {"type": "integer", "default": 7}}});
        let preserving = json!({"type": "object", "x-kubernetes-preserve-unknown-fields": true});
        let embedded = json!({"type": "object", "x-kubernetes-embedded-resource": true,
            "x-kubernetes-preserve-unknown-fields": true});
        let nullable = json!({"type": "object", "properties": {"a": {"type": "integer", "nullable": true}}});
        let table = [
            (&defaulted, json!({"a": 1, "b": 2}), json!({"a": 1}), "spec.b"),
            (&defaulted, json!({"a": null}), json!({"a": 7}), ""),
            (&nullable, json!({"a": null, "b": null}), json!({"a": null}), "spec.b"),
            (&preserving, json!({"b": {"c": null}}), json!({"b": {"c": null}}), ""),
            (
                &json!({"type": "array", "items": defaulted}),
                json!([{"b": 1}, {}]),
                json!([{"a": 7}, {"a": 7}]),
                "spec[0].b",
            ),
            (
                &json!({"type": "object", "additionalProperties": defaulted}),
                json!({"x": {"b": 1}}),
                json!({"x": {"a": 7}}),
                "spec.x.b",
            ),
            (
                &embedded,
                json!({"kind": "K", "metadata": {"name": "n", "odd": 1}}),
                json!({"kind": "K", "metadata": {"name": "n"}}),
                "spec.metadata.odd",
            ),
            (&embedded, json!({"kind": "K", "metadata": null}), json!({"kind": "K", "metadata": null}), ""),
        ];
        for (spec, input, expected, unknown) in table {
            let (message, mut object) = (kind(spec), json!({"spec": input}));
            assert_eq!(schema::decode(&message, &mut object).expect("the object decodes").join(" "), unknown, "{spec}");
            structure(&message).apply_defaults(&mut object);
            assert_eq!(object["spec"], expected, "{spec}");
        }
        let mut invalid = json!({"spec": {"metadata": {"name": "n", "labels": {"a": 1}}}});
        assert!(schema::decode(&kind(&embedded), &mut invalid).is_err(), "invalid embedded metadata is an error");
    }

    #[test]
    fn each_limit_has_its_cause() {
        let table = [
            (json!({"type": "string", "maxLength": 2}), json!("abc"), "TooLong spec"),
            (json!({"type": "string", "minLength": 2}), json!("a"), "Invalid spec"),
            (json!({"type": "string", "pattern": "^a+$"}), json!("b"), "Invalid spec"),
            (json!({"type": "string", "pattern": "^a+$"}), json!("aa"), ""),
            (json!({"type": "string", "format": "date-time"}), json!("today"), "TypeInvalid spec"),
            (json!({"type": "string", "minLength": 1, "pattern": "a"}), json!(""), "Invalid spec"),
            (json!({"type": "string", "format": "ipv4"}), json!("10.0.0.1"), ""),
            (json!({"type": "string", "enum": ["a"]}), json!("b"), "NotSupported spec"),
            (json!({"type": "integer", "minimum": 1, "exclusiveMinimum": true}), json!(1), "Invalid spec"),
            (json!({"type": "integer", "maximum": 1}), json!(1), ""),
            (json!({"type": "integer"}), json!(1.0), ""),
            (json!({"type": "integer"}), json!(1.5), "TypeInvalid spec"),
            (json!({"type": "number", "multipleOf": 0.5}), json!(0.7), "Invalid spec"),
            (json!({"type": "number", "multipleOf": 0.01}), json!(19.99), ""),
            (json!({"type": "number", "multipleOf": 0.01}), json!(-0.07), ""),
            (json!({"type": "number", "multipleOf": 0.01}), json!(0.015), "Invalid spec"),
            (json!({"type": "integer", "multipleOf": 3}), json!(3_000_000_001_i64), "Invalid spec"),
            (json!({"x-kubernetes-int-or-string": true}), json!(true), "TypeInvalid spec"),
            (json!({"type": "array", "maxItems": 1}), json!([1, 2]), "TooMany spec"),
            (json!({"type": "array", "x-kubernetes-list-type": "set"}), json!([1, 1, 1]), "Duplicate spec[1]"),
            (json!({"type": "object", "required": ["a"]}), json!({}), "Required spec.a"),
            (json!({"type": "object", "maxProperties": 0}), json!({"a": 1}), "TooMany spec"),
            (json!({"type": "object", "minProperties": 1}), json!({}), "Invalid spec"),
            (json!({"type": "object", "not": {"required": ["a"]}}), json!({"a": 1}), "Invalid <nil>"),
            (
                json!({"type": "object", "oneOf": [{"required": ["a"]}, {"required": ["b"]}]}),
                json!({}),
                "Invalid <nil> Required spec.a",
            ),
            (
                json!({"type": "object", "oneOf": [{"required": ["a"]}, {"required": ["b"]}]}),
                json!({"a": 1, "b": 1}),
                "Invalid <nil>",
            ),
        ];
        for (spec, value, expected) in table {
            let mut errors = crate::validation::field::Errors::new();
            structure(&kind(&spec)).check(&mut errors, &json!({ "spec": value }), None);
            let causes = errors.causes.iter().map(|cause| format!("{:?} {}", cause.reason, cause.field));
            assert_eq!(causes.collect::<Vec<_>>().join(" ").replace("FieldValue", ""), expected, "{spec} {value}");
        }
    }

    #[test]
    fn defaulting_is_bounded() {
        let item = json!({"type": "object", "properties": {"a": {"type": "string", "default": "x".repeat(1 << 20)}}});
        let mut object = json!({"spec": vec![json!({}); 100]});
        structure(&kind(&json!({"type": "array", "items": item}))).apply_defaults(&mut object);
        let filled = object["spec"].as_array().into_iter().flatten().filter(|item| item.get("a").is_some());
        // Eight defaults of 1 MiB use up `MAX_DEFAULTED_BYTES`.
        assert_eq!(filled.count(), 8);
    }
}
