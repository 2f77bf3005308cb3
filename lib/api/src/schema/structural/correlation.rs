//! Pairs the values of an updated custom resource with the stored ones, for ratcheting and transition rules.
//!
//! Fields correlate by name, and the items of a map list by their keys. Items of other lists have no old value.

use std::collections::HashMap;

use serde_json::Value;

use super::StructuralSchema;
use crate::schema::ListType;

impl StructuralSchema {
    /// Returns each item of a list with its old value.
    pub(super) fn correlate_items<'v>(
        &self,
        items: &'v [Value],
        old: Option<&'v Value>,
    ) -> impl Iterator<Item = (&'v Value, Option<&'v Value>)> {
        let mut old_items = HashMap::new();
        for old in old.and_then(Value::as_array).into_iter().flatten() {
            if let Some(key) = self.item_key(old) {
                old_items.entry(key).or_insert(old);
            }
        }
        items.iter().map(move |item| (item, old.and_then(|_| old_items.get(&self.item_key(item)?).copied())))
    }

    /// Whether a value equals its old value. The order of a map list does not count.
    pub(super) fn is_unchanged(&self, value: &Value, old: Option<&Value>) -> bool {
        match (value, old, self.item()) {
            (Value::Object(fields), Some(Value::Object(old_fields)), _) => {
                fields.len() == old_fields.len()
                    && fields.iter().all(|(name, value)| match self.field(name) {
                        Some(field) => field.is_unchanged(value, old_fields.get(name)),
                        None => old_fields.get(name) == Some(value),
                    })
            }
            (Value::Array(items), Some(Value::Array(old_items)), Some(schema)) if self.list == Some(ListType::Map) => {
                items == old_items
                    || items.len() == old_items.len()
                        && self.correlate_items(items, old).all(|(item, old)| schema.is_unchanged(item, old))
            }
            _ => old == Some(value),
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::validation::field::Errors;

    /// Returns the fields that an update of `spec` fails on. Another field changes too.
    fn failed_fields(spec: &Value, old: &Value, new: &Value) -> String {
        let schema = StructuralSchema::read(&json!({"type": "object", "properties": {"spec": spec}}));
        let mut errors = Errors::new();
        schema.check(&mut errors, &json!({"spec": new, "other": 1}), Some(&json!({"spec": old})));
        errors.causes.iter().map(|cause| &*cause.field).collect::<Vec<_>>().join(" ")
    }

    fn with_rule(rule: &str) -> Value {
        json!({"type": "string", "nullable": true, "x-kubernetes-validations": [{"rule": rule}]})
    }

    fn list(list_type: &str, items: &Value) -> Value {
        json!({"type": "array", "x-kubernetes-list-type": list_type, "items": items})
    }

    #[test]
    fn ratchets_only_unchanged_correlated_values() {
        for short in [json!({"type": "string", "maxLength": 1}), with_rule("self.size() <= 1")] {
            let (atomic, set) = (list("atomic", &short), list("set", &short));
            let mut map = list("map", &json!({"type": "object", "properties": {"v": short}}));
            map["x-kubernetes-list-map-keys"] = json!(["k"]);
            for (schema, old, new, expected) in [
                (&short, json!("aa"), json!("aa"), ""),
                (&short, json!("aa"), json!("bb"), "spec"),
                (&atomic, json!(["aa"]), json!(["aa"]), ""),
                (&atomic, json!(["aa"]), json!(["aa", "b"]), "spec[0]"),
                (&set, json!(["aa", "b"]), json!(["b", "aa"]), "spec[1]"),
                (&set, json!(["a", "a"]), json!(["b", "a", "a"]), ""),
                (&set, json!(["a"]), json!(["a", "a"]), "spec[1]"),
                (&map, json!([{"k": 1, "v": "aa"}]), json!([{"k": 2}, {"k": 1, "v": "aa", "w": 1}]), ""),
                (&map, json!([{"k": 1, "v": "aa"}]), json!([{"k": 2, "v": "aa"}]), "spec[0].v"),
            ] {
                assert_eq!(failed_fields(schema, &old, &new), expected, "{schema}: {old} to {new}");
            }
        }
    }

    #[test]
    fn ratchets_constraints_of_lists_and_objects_as_a_whole() {
        let one_item = json!({"type": "array", "maxItems": 1, "items": {"type": "object"},
            "x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": ["k"]});
        let required = json!({"type": "object", "required": ["a"]});
        for (schema, old, new, expected) in [
            (&one_item, json!([{"k": 1}, {"k": 2}]), json!([{"k": 2}, {"k": 1}]), ""),
            (&one_item, json!([{"k": 1}, {"k": 2}]), json!([{"k": 1}, {"k": 3}]), "spec"),
            (&required, json!({"b": 1}), json!({"b": 1}), ""),
            (&required, json!({"b": 1}), json!({"b": 2}), "spec.a"),
        ] {
            assert_eq!(failed_fields(schema, &old, &new), expected, "{old} to {new}");
        }
    }

    #[test]
    fn transition_rules_run_wherever_both_values_exist() {
        let must_change = json!({"type": "object", "additionalProperties": with_rule("self != oldSelf")});
        let immutable = json!({"type": "object",
            "properties": {"a": with_rule("self == oldSelf"), "b": {"type": "string", "maxLength": 1}}});
        for (schema, old, new, expected) in [
            (&must_change, json!({"a": "x"}), json!({"a": "x"}), "spec[a]"),
            (&must_change, json!({"a": "x"}), json!({"a": "y", "b": "x"}), ""),
            (&immutable, json!({"a": null}), json!({"a": "x"}), ""),
            (&immutable, json!({"a": "x"}), json!({"a": null}), ""),
            // A ratcheted error does not keep rules from running.
            (&immutable, json!({"a": "x", "b": "long"}), json!({"a": "y", "b": "long"}), "spec.a"),
        ] {
            assert_eq!(failed_fields(schema, &old, &new), expected, "{old} to {new}");
        }
    }
}
