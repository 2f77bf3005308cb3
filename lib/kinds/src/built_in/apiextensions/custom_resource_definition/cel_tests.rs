//! How CRD validation types CEL rules and estimates their cost.

use api::{schema::StructuralSchema, validation::field::Errors};
use cel::CrdRules;
use serde_json::{Value, json};

/// Returns the errors of a CRD with this schema.
fn crd_errors(spec: &Value) -> Vec<String> {
    let schema = json!({"openAPIV3Schema": {"type": "object", "properties": {"spec": spec}}});
    let crd = json!({"metadata": {"name": "things.example.com"}, "spec": {"group": "example.com", "scope": "Cluster",
        "names": {"plural": "things", "kind": "Thing"},
        "versions": [{"name": "v1", "served": true, "storage": true, "schema": schema}]}});
    let kind = crate::catalog::built_in().by_kind("apiextensions.k8s.io/v1", "CustomResourceDefinition").unwrap();
    let causes = kind.validate(&crd).into_iter().filter(|cause| cause.field.contains("openAPIV3Schema"));
    causes.map(|cause| cause.message).collect()
}

#[test]
fn presence_test_costs_only_its_operand() {
    // A request holds 1,048,576 empty objects, so each may cost 9.
    for (tests, error_count) in [(5, 0), (9, 0), (10, 1)] {
        let rule = json!({"rule": vec!["has(self.a)"; tests].join(" || "), "messageExpression": "self.a + self.a"});
        let item = json!({"type": "object", "properties": {"a": {"type": "string"}},
            "x-kubernetes-validations": [rule]});
        let errors = crd_errors(&json!({"type": "array", "items": item}));
        assert_eq!(errors.len(), error_count, "{tests}: {errors:?}");
    }
}

#[test]
fn untyped_operand_takes_the_first_overload() {
    for (rule, error_count) in [("-optional.none().value() == 1.0", 0), ("-optional.none().value() == 1", 1)] {
        let errors = crd_errors(&json!({"type": "object", "x-kubernetes-validations": [{"rule": rule}]}));
        assert_eq!(errors.len(), error_count, "{rule}: {errors:?}");
    }
}

#[test]
fn rules_see_optional_chains_and_nulls() {
    let nullable = json!({"type": "string", "nullable": true});
    let map = json!({"type": "object", "additionalProperties": nullable});
    let durations = json!({"type": "array", "items": {"type": "string", "format": "duration"}});
    for (rule, valid, invalid) in [
        ("!self.?map['debug'].hasValue()", json!({}), json!({"map": {"debug": "a"}})),
        ("self.?list[0].hasValue()", json!({"list": ["1s"]}), json!({"list": []})),
        ("!has(self.text)", json!({"text": null}), json!({"text": ""})),
        ("'a' in self.map", json!({"map": {"a": null}}), json!({"map": {}})),
        ("self.list.sum() < duration('1m')", json!({"list": []}), json!({"list": ["1h"]})),
    ] {
        let schema = json!({"type": "object", "properties": {"text": nullable, "map": map, "list": durations},
            "x-kubernetes-validations": [{"rule": rule}]});
        assert_eq!(crd_errors(&schema), [""; 0]);
        for (value, error_count) in [(valid, 0), (invalid, 1)] {
            let mut errors = Errors::new();
            CrdRules::read(&schema).check(&mut errors, &StructuralSchema::read(&schema), &value, None);
            assert_eq!(errors.causes.len(), error_count, "{rule} on {value}: {:?}", errors.causes);
        }
    }
}
