//! Evaluates a CRD's CEL validation rules (`x-kubernetes-validations`).

#[cfg(test)]
mod update_tests;
mod values;

use std::{cell::RefCell, collections::BTreeMap, ops::ControlFlow};

use api::{
    json::{is_true, items, non_empty_str, str_field},
    meta::cause::{Cause, CauseReason},
    schema::{JsonType, StructuralSchema},
    util::json_path::JsonPath,
    validation::field::{Errors, Path},
};
use serde_json::Value;

use self::values::cel_value;
use super::{Activation, Cel, EvalError, Program, Type};

/// A longer result of a `messageExpression` is replaced by the rule's `message`, as in Kubernetes.
const MAX_MESSAGE_BYTES: usize = 5 << 10;
const RULES: &str = "x-kubernetes-validations";
const SELF: &str = "self";
const OLD_SELF: &str = "oldSelf";

/// Errors that prevent CEL rules from running, since the values may not match their types.
const BLOCKING_REASONS: [CauseReason; 5] = [
    CauseReason::FieldValueNotSupported,
    CauseReason::FieldValueRequired,
    CauseReason::FieldValueTooLong,
    CauseReason::FieldValueTooMany,
    CauseReason::FieldValueTypeInvalid,
];

thread_local! {
    /// Reused, because setting one up takes longer than most rules run.
    static ACTIVATION: RefCell<Activation> = RefCell::new(Activation::new([]));
}

/// The rules of a schema's node and its descendants, ready to run. It has only the branches that lead to a rule, and
/// its methods take the [`StructuralSchema`] of the same node.
#[derive(Debug, Default)]
pub struct CrdRules {
    own: Vec<Rule>,
    fields: BTreeMap<String, CrdRules>,
    /// Those of `additionalProperties`.
    additional: Option<Box<CrdRules>>,
    items: Option<Box<CrdRules>>,
}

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

/// Which rules a walk evaluates. Each walk has its own cost budget, so warnings cannot make a write fail.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Selection {
    /// Transition rules, and all rules of new and changed values.
    Enforced,
    /// The other rules.
    Ratcheted,
}

/// A value with its schema, its rules and its correlated old value.
#[derive(Clone, Copy)]
struct Node<'a> {
    schema: &'a StructuralSchema,
    rules: &'a CrdRules,
    value: &'a Value,
    old: Option<&'a Value>,
}

impl CrdRules {
    /// Compiles the rules of a schema that was validated with its CRD.
    pub fn read(schema: &Value) -> CrdRules {
        let branch = |child: &Value| Some(CrdRules::read(child)).filter(|rules| !rules.is_empty());
        let fields = schema.get("properties").and_then(Value::as_object).into_iter().flatten();
        CrdRules {
            own: items(schema, RULES).iter().map(|rule| Rule::read(rule, schema)).collect(),
            fields: fields.filter_map(|(name, child)| Some((name.clone(), branch(child)?))).collect(),
            additional: schema.get("additionalProperties").and_then(branch).map(Box::new),
            items: schema.get("items").and_then(branch).map(Box::new),
        }
    }

    /// Runs the rules for a create, or an update from `old`. `errors` must have those of [`StructuralSchema::check`].
    pub fn check(&self, errors: &mut Errors, schema: &StructuralSchema, value: &Value, old: Option<&Value>) {
        if !self.is_empty() && errors.causes.iter().any(|cause| BLOCKING_REASONS.contains(&cause.reason)) {
            let detail = "some validation rules were not checked because of the other errors; correct these first";
            errors.invalid(&Path::whole(), &Value::Null, detail);
        } else {
            Walk::run(errors, Selection::Enforced, &Path::whole(), Node { schema, rules: self, value, old });
        }
    }

    /// Returns a warning for each rule that an unchanged value fails.
    pub fn ratcheting_warnings(&self, schema: &StructuralSchema, value: &Value, old: &Value) -> Vec<String> {
        let mut errors = Errors::new();
        let node = Node { schema, rules: self, value, old: Some(old) };
        Walk::run(&mut errors, Selection::Ratcheted, &Path::whole(), node);
        errors.causes.iter().map(Cause::to_string).collect()
    }

    /// A default must pass the rules both when it is first set and when it stays.
    pub fn check_default(&self, errors: &mut Errors, schema: &StructuralSchema, path: &Path<'_>, value: &Value) {
        for old in [None, Some(value)] {
            if errors.causes.is_empty() {
                Walk::run(errors, Selection::Enforced, path, Node { schema, rules: self, value, old });
            }
        }
    }

    fn is_empty(&self) -> bool {
        self.own.is_empty() && self.fields.is_empty() && self.additional.is_none() && self.items.is_none()
    }
}

/// One pass over an object. It breaks off when a rule exceeds a cost limit.
struct Walk<'a> {
    activation: &'a mut Activation,
    errors: &'a mut Errors,
    selection: Selection,
}

impl Walk<'_> {
    fn run(errors: &mut Errors, selection: Selection, path: &Path<'_>, node: Node<'_>) {
        ACTIVATION.with_borrow_mut(|activation| {
            activation.reset_cost();
            let _ = Walk { activation, errors, selection }.visit(path, node, false);
            // Do not retain the object.
            activation.set(SELF, Cel::Null);
            activation.set(OLD_SELF, Cel::Null);
        });
    }

    fn visit(&mut self, path: &Path<'_>, node: Node<'_>, is_parent_unchanged: bool) -> ControlFlow<()> {
        let Node { schema, rules, value, old } = node;
        if rules.is_empty() || value.is_null() {
            return ControlFlow::Continue(());
        }
        let is_unchanged = is_parent_unchanged || schema.is_unchanged(value, old);
        self.evaluate_rules(path, node, is_unchanged)?;
        match (value, schema.item().zip(rules.items.as_deref())) {
            (Value::Object(fields), _) => {
                for (name, value) in fields {
                    let is_declared = schema.declares(name);
                    let field_rules = if is_declared { rules.fields.get(name) } else { rules.additional.as_deref() };
                    let Some((field, rules)) = schema.field(name).zip(field_rules) else { continue };
                    let path = if is_declared { path.child(name) } else { path.key(name) };
                    let old = old.and_then(|old| old.get(name));
                    self.visit(&path, Node { schema: field, rules, value, old }, is_unchanged)?;
                }
            }
            (Value::Array(values), Some((item, rules))) => {
                for (index, (value, old)) in schema.correlate_items(values, old).enumerate() {
                    self.visit(&path.index(index), Node { schema: item, rules, value, old }, is_unchanged)?;
                }
            }
            _ => {}
        }
        ControlFlow::Continue(())
    }

    fn evaluate_rules(&mut self, path: &Path<'_>, node: Node<'_>, is_unchanged: bool) -> ControlFlow<()> {
        let selection = self.selection;
        let old = node.old.filter(|old| !old.is_null());
        let is_selected = |rule: &&Rule| match rule.old_self {
            OldSelf::Required if old.is_none() => false,
            OldSelf::Unused if is_unchanged => selection == Selection::Ratcheted,
            _ => selection == Selection::Enforced,
        };
        let mut rules = node.rules.own.iter().filter(is_selected).peekable();
        if rules.peek().is_some() {
            self.activation.set(SELF, cel_value(node.schema, node.value));
            let old = old.map(|old| cel_value(node.schema, old));
            for rule in rules {
                self.activation.set(OLD_SELF, rule.old_self.binding(old.as_ref()));
                self.evaluate(rule, path, node)?;
            }
        }
        ControlFlow::Continue(())
    }

    fn evaluate(&mut self, rule: &Rule, path: &Path<'_>, node: Node<'_>) -> ControlFlow<()> {
        let type_name = node.schema.json_type().map_or("", JsonType::name);
        let name = if rule.message.is_empty() { &rule.text } else { &rule.message };
        match rule.failure_message(self.activation) {
            Ok(None) => {}
            Ok(Some(message)) => self.errors.extend([rule.cause(path, node, &message)]),
            Err(error @ EvalError::CostLimitExceeded) => {
                let detail =
                    format!("call cost exceeds limit for rule: {name}; no further validation rules will be run");
                self.errors.invalid_str(path, type_name, &format!("'{error}': {detail}"));
                return ControlFlow::Break(());
            }
            Err(error) => self.errors.invalid_str(path, type_name, &format!("{error} evaluating rule: {name}")),
        }
        ControlFlow::Continue(())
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
    fn read(rule: &Value, schema: &Value) -> Rule {
        let self_type = Type::from_schema(schema, false);
        let old_type =
            if is_true(rule, "optionalOldSelf") { Type::optional(self_type.clone()) } else { self_type.clone() };
        let scope = [(SELF, self_type), (OLD_SELF, old_type)];
        let program = Program::parse_in(str_field(rule, "rule"), &scope);
        let uses_old_self = program.as_ref().is_ok_and(|program| program.references(OLD_SELF));
        Rule {
            text: str_field(rule, "rule").trim().to_owned(),
            program,
            message: str_field(rule, "message").trim().to_owned(),
            message_expression: non_empty_str(rule, "messageExpression")
                .and_then(|text| Program::parse_in(text, &scope).ok()),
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

    /// Evaluates the rule. Returns `None` if it holds.
    fn failure_message(&self, activation: &Activation) -> Result<Option<String>, EvalError> {
        if activation.eval_bool(self.program.as_ref()?)? {
            return Ok(None);
        }
        let is_usable = |text: &str| (1..=MAX_MESSAGE_BYTES).contains(&text.len()) && !text.contains('\n');
        Ok(Some(match self.message_expression.as_ref().map(|program| activation.eval_string(program)) {
            Some(Ok(computed)) if is_usable(computed.trim()) => computed.trim().to_owned(),
            Some(Err(error @ EvalError::CostLimitExceeded)) => return Err(error),
            _ if self.message.is_empty() => format!("failed rule: {}", self.text),
            _ => self.message.clone(),
        }))
    }

    fn cause(&self, path: &Path<'_>, node: Node<'_>, message: &str) -> Cause {
        let value = match node.value {
            Value::Object(_) | Value::Array(_) => String::new(),
            scalar => format!(": {scalar}"),
        };
        let message = match self.reason {
            CauseReason::FieldValueRequired => format!("Required value: {message}"),
            CauseReason::FieldValueForbidden => format!("Forbidden: {message}"),
            CauseReason::FieldValueDuplicate => format!("Duplicate value{value}"),
            _ => format!("Invalid value{value}: {message}"),
        };
        let field = match &*self.relative_path(node.schema) {
            "" => path.to_string(),
            relative => path.child(relative).to_string(),
        };
        Cause { reason: self.reason, message, field }
    }

    /// Spells `fieldPath` as errors do: `a[b]` for a key of a map, and `a.b` for a property.
    fn relative_path(&self, mut schema: &StructuralSchema) -> String {
        let parsed = JsonPath::parse(&self.path);
        let mut path = String::new();
        for name in parsed.as_ref().and_then(JsonPath::fields).unwrap_or_default() {
            path += &if schema.has_additional_properties() {
                format!("[{name}]")
            } else if path.is_empty() {
                name.to_owned()
            } else {
                format!(".{name}")
            };
            schema = schema.field(name).unwrap_or(schema);
        }
        path
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn messages(schema: &Value, value: &Value, old: Option<&Value>) -> String {
        let mut errors = Errors::new();
        CrdRules::read(schema).check(&mut errors, &StructuralSchema::read(schema), value, old);
        errors.causes.iter().map(|cause| cause.message.as_str()).collect::<Vec<_>>().join("; ")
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
            let expected = format!("Invalid value: failed rule: {rule}");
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

    #[test]
    fn formats_failures_like_kubernetes() {
        for (rule, expected) in [
            (json!({"rule": "false", "fieldPath": ".map['a.b']"}), "map[a.b]: Invalid value: failed rule: false"),
            (json!({"rule": "false", "message": "m", "messageExpression": "'a\\nb'"}), "<nil>: Invalid value: m"),
            (json!({"rule": "false", "messageExpression": "' a '"}), "<nil>: Invalid value: a"),
            (
                json!({"rule": "self.map.a == 1", "message": "m", "fieldPath": ".map"}),
                "<nil>: Invalid value: \"object\": no such key: a evaluating rule: m",
            ),
        ] {
            let schema = json!({"type": "object", "x-kubernetes-validations": [rule],
                "properties": {"map": {"type": "object", "additionalProperties": {"type": "integer"}}}});
            let mut errors = Errors::new();
            CrdRules::read(&schema).check(&mut errors, &StructuralSchema::read(&schema), &json!({"map": {}}), None);
            assert_eq!(errors.causes.iter().map(Cause::to_string).collect::<Vec<_>>(), [expected]);
        }
    }

    #[test]
    fn stops_at_the_runtime_cost_limit() {
        let rules = json!([{"rule": "self.all(x, self.all(y, x == y))"}, {"rule": "false"}]);
        let schema = json!({"type": "array", "items": {"type": "integer"}, "x-kubernetes-validations": rules});
        let messages = messages(&schema, &json!(vec![20; 725]), None);
        assert!(messages.contains("call cost exceeds limit") && !messages.contains("failed rule"), "{messages}");
    }
}
