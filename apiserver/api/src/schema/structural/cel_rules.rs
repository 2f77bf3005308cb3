//! Evaluates a CRD's CEL validation rules (`x-kubernetes-validations`).

use std::cell::RefCell;

use serde_json::Value;

use crate::{
    cel::{Activation, Cel, Program},
    meta::cause::CauseReason,
    validation::field::{is_true, items, non_empty_str, str_field},
};

const RULES: &str = "x-kubernetes-validations";
const SELF: &str = "self";
const OLD_SELF: &str = "oldSelf";

thread_local! {
    /// Reused, because setting one up takes longer than most rules run.
    static ACTIVATION: RefCell<Activation> = RefCell::new(Activation::new([]));
}

/// The rules of one node, ready to run.
#[derive(Debug)]
pub struct Rules(Vec<Rule>);

#[derive(Debug)]
struct Rule {
    text: String,
    /// The program or its compilation error.
    program: Result<Program, String>,
    message: String,
    /// Takes precedence over `message` if it evaluates.
    message_expression: Option<Program>,
    reason: CauseReason,
    /// The `fieldPath` to report, relative to the rule's node.
    path: String,
    old_self: OldSelf,
}

/// How a rule uses `oldSelf`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum OldSelf {
    Unused,
    /// A transition rule, which runs only if there is an old value.
    Required,
    /// `optionalOldSelf`: the rule also runs without an old value, and `oldSelf` is a CEL optional.
    Optional,
}

/// A failed rule.
pub struct RuleViolation {
    pub reason: CauseReason,
    pub message: String,
    /// A relative path such as `.spec.replicas`, or empty.
    pub path: String,
}

/// Resets the cost budget for a new object.
pub fn reset_budget() {
    ACTIVATION.with_borrow(Activation::reset_cost);
}

impl Rules {
    pub fn read(schema: &Value) -> Option<Rules> {
        let rules = items(schema, RULES);
        (!rules.is_empty()).then(|| Rules(rules.iter().map(Rule::read).collect()))
    }

    pub fn violations(&self, value: Cel, old: Option<&Cel>) -> Vec<RuleViolation> {
        ACTIVATION.with_borrow_mut(|activation| {
            activation.set(SELF, value);
            // How `oldSelf` is currently bound. It is bound again only for a rule that needs the other form.
            let mut bound = OldSelf::Unused;
            let mut failed = Vec::new();
            for rule in self.0.iter().filter(|rule| rule.old_self != OldSelf::Required || old.is_some()) {
                if rule.old_self != OldSelf::Unused && rule.old_self != bound {
                    bound = rule.old_self;
                    activation.set(OLD_SELF, bound.binding(old));
                }
                failed.extend(rule.violation(activation));
            }
            // Do not retain the object.
            activation.set(SELF, Cel::Null);
            activation.set(OLD_SELF, Cel::Null);
            failed
        })
    }
}

impl OldSelf {
    fn binding(self, old: Option<&Cel>) -> Cel {
        match (self, old) {
            (OldSelf::Optional, old) => old.cloned().map_or(Cel::NONE, Cel::some),
            (OldSelf::Unused | OldSelf::Required, old) => old.cloned().unwrap_or(Cel::Null),
        }
    }
}

impl Rule {
    fn read(rule: &Value) -> Rule {
        let program = Program::parse(str_field(rule, "rule"));
        let uses_old_self = program.as_ref().is_ok_and(|program| program.references(OLD_SELF));
        Rule {
            text: str_field(rule, "rule").to_owned(),
            program,
            message: str_field(rule, "message").to_owned(),
            message_expression: non_empty_str(rule, "messageExpression").and_then(|text| Program::parse(text).ok()),
            reason: match str_field(rule, "reason") {
                "FieldValueRequired" => CauseReason::FieldValueRequired,
                "FieldValueForbidden" => CauseReason::FieldValueForbidden,
                "FieldValueDuplicate" => CauseReason::FieldValueDuplicate,
                _ => CauseReason::FieldValueInvalid,
            },
            path: str_field(rule, "fieldPath").to_owned(),
            old_self: match (uses_old_self, is_true(rule, "optionalOldSelf")) {
                (false, _) => OldSelf::Unused,
                (true, false) => OldSelf::Required,
                (true, true) => OldSelf::Optional,
            },
        }
    }

    fn violation(&self, activation: &Activation) -> Option<RuleViolation> {
        let program = self.program.as_ref().map_err(Clone::clone);
        let (reason, message) = match program.and_then(|program| activation.eval_bool(program)) {
            Ok(true) => return None,
            Ok(false) => (self.reason, self.message(activation)),
            Err(error) => {
                (CauseReason::FieldValueInvalid, format!("rule {:?} cannot be evaluated: {error}", self.text))
            }
        };
        Some(RuleViolation { reason, message, path: self.path.clone() })
    }

    fn message(&self, activation: &Activation) -> String {
        let computed = self.message_expression.as_ref().and_then(|program| activation.eval_string(program).ok());
        match computed.filter(|computed| !computed.trim().is_empty()) {
            Some(computed) => computed,
            None if self.message.is_empty() => format!("failed rule: {}", self.text),
            None => self.message.clone(),
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::{schema::structural::StructuralSchema, validation::field::Errors};

    fn messages(schema: &Value, value: &Value, old: Option<&Value>) -> String {
        let mut errors = Errors::new();
        StructuralSchema::read(schema).check_rules(&mut errors, value, old);
        errors.0.iter().map(|cause| cause.message.as_str()).collect::<Vec<_>>().join("; ")
    }

    #[test]
    fn values_are_typed_by_schema() {
        let (int, number, text) = (json!({"type": "integer"}), json!({"type": "number"}), json!({"type": "string"}));
        let with_format = |format: &str| json!({"type": "string", "format": format});
        let map = json!({"type": "object", "additionalProperties": text});
        let int_or_string = json!({"x-kubernetes-int-or-string": true});
        let set = json!({"type": "array", "x-kubernetes-list-type": "set", "items": text});
        let map_list = json!({"type": "array", "x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": ["n-"],
            "items": {"type": "object", "properties": {"n-": text}}});
        for (field, schema, rule, valid, invalid) in [
            ("my_field", &int, "self.my_field > 1", json!(2), json!(1)),
            ("a__b", &int, "self.a__underscores__b > 1", json!(2), json!(1)),
            ("a-b.c/d", &int, "self.a__dash__b__dot__c__slash__d > 1", json!(2), json!(1)),
            ("namespace", &text, "self.__namespace__ == 'a'", json!("a"), json!("b")),
            ("namespace", &text, "has(self.namespace) && self.namespace == 'a'", json!("a"), json!("b")),
            ("a", &number, "self.a == 1.0 && self.a < 2", json!(1), json!(2)),
            ("a", &int, "self.a == 1 && type(self.a) == int", json!(1.0), json!(2)),
            ("a", &int_or_string, "type(self.a) == int ? self.a > 1 : self.a == 'x'", json!(2), json!("y")),
            (
                "a",
                &map,
                "self.a.all(k, self.a[k].startsWith(k)) && !('a_b' in self.a)",
                json!({"a": "ab"}),
                json!({"a_b": "a_b"}),
            ),
            (
                "a",
                &with_format("date-time"),
                "self.a > timestamp('2020-01-01T00:00:00Z')",
                json!("2021-01-01T00:00:00Z"),
                json!("2019-01-01T00:00:00Z"),
            ),
            ("a", &with_format("date"), "self.a.getFullYear() == 2020", json!("2020-01-01"), json!("2021-01-01")),
            ("a", &with_format("duration"), "self.a >= duration('1m')", json!("1h"), json!("1s")),
            ("a", &with_format("byte"), "self.a == b'abc'", json!("YWJj"), json!("YWI=")),
            ("a", &int, "self.?b.orValue(1) == 1 && self.?a.orValue(1) == 2", json!(2), json!(1)),
            ("a", &int, "cel.bind(x, self.a, x > 1 && x < 5)", json!(2), json!(7)),
            ("a", &set, "self.a == ['x', 'y'] && (self.a + ['x', 'z']).size() == 3", json!(["y", "x"]), json!(["x"])),
            ("a", &set, "['x', 'x'] != self.a", json!(["x", "y"]), json!(["x", "x"])),
            ("a", &set, "self.a.max() == 'y'", json!(["x", "y"]), json!(["x"])),
            ("a", &map_list, "(self.a + self.a).size() == 2", json!([{"n-": "x"}, {"n-": "y"}]), json!([{"n-": "y"}])),
        ] {
            let schema = json!({"type": "object", "properties": {field: schema},
                "x-kubernetes-validations": [{"rule": rule}]});
            assert_eq!(messages(&schema, &json!({field: valid}), None), "", "{rule}");
            let expected = format!("Invalid value: \"object\": failed rule: {rule}");
            assert_eq!(messages(&schema, &json!({field: invalid}), None), expected, "{rule}");
        }
    }

    #[test]
    fn supports_optional_old_self() {
        let immutable = json!({"rule": "!oldSelf.hasValue() || oldSelf.value() == self", "optionalOldSelf": true,
            "messageExpression": "'it was ' + oldSelf.orValue('nothing')"});
        let on_create = json!({"rule": "oldSelf.hasValue() || self != 'b'", "optionalOldSelf": true, "message": "not allowed on create"});
        let schema =
            json!({"type": "string", "x-kubernetes-validations": [immutable, {"rule": "self >= oldSelf"}, on_create]});
        for (old, new, expected) in [
            (None, "a", ""),
            (None, "b", "Invalid value: \"b\": not allowed on create"),
            (Some("b"), "b", ""),
            (Some("a"), "b", "Invalid value: \"b\": it was a"),
            (Some("b"), "a", "Invalid value: \"a\": it was b; Invalid value: \"a\": failed rule: self >= oldSelf"),
        ] {
            assert_eq!(messages(&schema, &new.into(), old.map(Value::from).as_ref()), expected, "{old:?} {new}");
        }
    }
}
