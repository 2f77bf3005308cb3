//! Ratcheting and transition rules, with a schema's constraints and CEL rules together.

use api::{schema::StructuralSchema, validation::field::Errors};
use serde_json::{Value, json};

use super::CrdRules;

/// Returns the fields that an update of `spec` fails on. Another field changes too.
fn failed_fields(spec: &Value, old: &Value, new: &Value) -> String {
    let schema = json!({"type": "object", "properties": {"spec": spec}});
    let (structure, rules) = (StructuralSchema::read(&schema), CrdRules::read(&schema));
    let (new, old) = (json!({"spec": new, "other": 1}), json!({"spec": old}));
    let mut errors = Errors::new();
    structure.check(&mut errors, &new, Some(&old));
    rules.check(&mut errors, &structure, &new, Some(&old));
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

/// A quadratic search for old items would take hours.
#[test]
fn transition_rules_scale_to_long_lists() {
    let rule = json!([{"rule": "self.size >= oldSelf.size", "message": "no"}]);
    let item = json!({"type": "object", "x-kubernetes-validations": rule,
        "properties": {"name": {"type": "string"}, "size": {"type": "integer"}}});
    let list = json!({"type": "array", "x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": ["name"],
        "items": item});
    let mut entries = (0..50_000).map(|name| json!({"name": name.to_string(), "size": 1})).collect::<Vec<Value>>();
    let old = json!(entries);
    entries[49_999]["size"] = 0.into();
    assert_eq!(failed_fields(&list, &old, &json!(entries)), "spec[49999]");
}

#[test]
fn transition_rules_correlate_items() {
    let rule = |rule: &str| json!([{"rule": rule, "message": "no"}]);
    let item = json!({"type": "object", "x-kubernetes-validations": rule("self.size >= oldSelf.size"),
        "properties": {"name": {"type": "string"}, "size": {"type": "integer"}}});
    let list = json!({"type": "array", "x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": ["name"],
        "items": item});
    let item = |name: &str, size: i32| json!({"name": name, "size": size});
    let old = json!([item("a", 1), item("b", 2)]);
    for (new, expected) in [
        (json!([item("b", 3), item("a", 1)]), ""),
        (json!([item("b", 2), item("a", 0)]), "spec[1]"),
        (json!([item("c", 0)]), ""),
    ] {
        assert_eq!(failed_fields(&list, &old, &new), expected, "{new}");
    }
}
