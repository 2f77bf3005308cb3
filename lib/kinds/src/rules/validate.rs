//! Applies the declarative rules to objects: defaulting, validation and immutability. Subtrees without rules are
//! skipped.

use std::collections::HashSet;

use api::{
    json::{get, str_field},
    schema::{self, Field, Message, Presence, Type, is_empty, zero},
    validation::{
        field::{Errors, Path},
        names,
    },
};
use serde_json::{Map, Value};

use super::{FieldRules, fields_with_rules, hint};

/// An object with a bit filter of its field names, which skips the lookup of most absent fields: see [`hint`].
#[derive(Clone, Copy)]
struct HintedObject<'v> {
    object: &'v Value,
    hints: u64,
}

impl<'v> HintedObject<'v> {
    fn new(object: &'v Value) -> HintedObject<'v> {
        HintedObject { object, hints: object.as_object().map_or(0, hints) }
    }

    fn get(self, field_rules: &FieldRules) -> Option<&'v Value> {
        if self.hints & field_rules.hint == 0 { None } else { get(self.object, &field_rules.name) }
    }
}

fn hints(fields: &Map<String, Value>) -> u64 {
    fields.keys().fold(0, |hints, name| hints | hint(name))
}

/// Applies defaults and drops disabled fields.
pub fn apply_defaults(message: &Message, object: &mut Value) {
    let Value::Object(fields) = object else { return };
    let hints = hints(fields);
    for field_rules in fields_with_rules(message) {
        let mut may_be_present = hints & field_rules.hint != 0;
        if field_rules.rules.disabled {
            if may_be_present {
                fields.remove(&*field_rules.name);
            }
            continue;
        }
        let excluded =
            |(key, forbidding_value): (&str, &str)| fields.get(key).is_some_and(|value| value == forbidding_value);
        if let Some(default) = &field_rules.rules.default
            && (!may_be_present || is_unset(&field_rules.ty, field_rules.presence, fields.get(&*field_rules.name)))
            && !field_rules.rules.forbidden_if.is_some_and(excluded)
        {
            fields.insert(field_rules.name.to_string(), default.clone());
            may_be_present = true;
        }
        if may_be_present
            && let Some(message) = field_rules.ty.message()
            && let Some(value) = fields.get_mut(&*field_rules.name)
        {
            apply_defaults_to_each(message, &field_rules.ty, value);
        }
    }
    if let Some(structure) = message.structure() {
        structure.apply_defaults(object);
    }
}

fn apply_defaults_to_each(message: &Message, ty: &Type, value: &mut Value) {
    match (ty, value) {
        (Type::List(inner), Value::Array(items)) => {
            items.iter_mut().for_each(|item| apply_defaults_to_each(message, inner, item))
        }
        (Type::Map(inner), Value::Object(entries)) => {
            entries.values_mut().for_each(|item| apply_defaults_to_each(message, inner, item));
        }
        (_, value) => apply_defaults(message, value),
    }
}

/// Validates an object.
pub fn check(errors: &mut Errors, message: &Message, object: &Value) {
    check_except(errors, message, object, None);
}

/// Validates an object except for one field.
pub fn check_except(errors: &mut Errors, message: &Message, object: &Value, skipped: Option<&str>) {
    let hinted = HintedObject::new(object);
    for field_rules in fields_with_rules(message).iter().filter(|field_rules| skipped != Some(&field_rules.name)) {
        check_field(errors, &Path::root(&field_rules.name), field_rules, hinted);
    }
}

/// Decodes and validates JSON text, as in an annotation, with the type and rules of a field. `parent` is the OpenAPI
/// name of the field's struct. Returns `None` if the text cannot be decoded.
pub fn check_as_field(errors: &mut Errors, path: &Path<'_>, parent: &str, field: &str, text: &str) -> Option<()> {
    let message = schema::message(parent)?;
    let mut object = Value::from_iter([(field, text.parse::<Value>().ok()?)]);
    super::decode(message, &mut object).ok()?;
    for field_rules in fields_with_rules(message).iter().filter(|field_rules| field_rules.name == field) {
        check_field(errors, path, field_rules, HintedObject::new(&object));
    }
    Some(())
}

/// Returns whether a value is valid for the type with this OpenAPI name.
pub fn is_valid_for(name: &str, value: &Value) -> bool {
    let mut errors = Errors::new();
    if let Some(message) = schema::message(name) {
        check(&mut errors, message, value);
    }
    errors.causes.is_empty()
}

/// Reports changes to immutable fields.
pub fn check_update(errors: &mut Errors, message: &Message, new: &Value, old: &Value) {
    for field_rules in fields_with_rules(message) {
        check_immutable(errors, &Path::root(&field_rules.name), field_rules, new, old);
    }
}

/// Checks one field's immutability, recursively.
fn check_immutable(errors: &mut Errors, field_path: &Path<'_>, field_rules: &FieldRules, new: &Value, old: &Value) {
    if field_rules.rules.immutable {
        return errors.immutable(field_path, get(new, &field_rules.name), get(old, &field_rules.name));
    }
    if let Type::Message(message) = &field_rules.ty
        && let Some((new, old)) = get(new, &field_rules.name).zip(get(old, &field_rules.name))
    {
        for field_rules in fields_with_rules(message) {
            check_immutable(errors, &field_path.child(&field_rules.name), field_rules, new, old);
        }
    }
}

/// An empty value counts as unset unless the field is a pointer in Go ([`Presence::Optional`]).
fn is_unset(ty: &Type, presence: Presence, value: Option<&Value>) -> bool {
    // For an IntOrString, the empty string counts as set.
    let is_string = |value: &Value| matches!(ty, Type::IntOrString) && value.is_string();
    value.is_none_or(|value| {
        value.is_null() || presence != Presence::Optional && is_empty(ty, value) && !is_string(value)
    })
}

/// Validates one field of an object.
fn check_field(errors: &mut Errors, field_path: &Path<'_>, field_rules: &FieldRules, hinted: HintedObject<'_>) {
    let (rules, value) = (&field_rules.rules, hinted.get(field_rules));
    if let Some((key, forbidding_value)) = rules.forbidden_if
        && value.is_some()
        && str_field(hinted.object, key) == forbidding_value
    {
        return errors.forbidden(field_path, &format!("may not be set when `{key}` is {forbidding_value}"));
    }
    let unset = is_unset(&field_rules.ty, field_rules.presence, value);
    let is_blank = |value: &Value| value.as_str().is_some_and(|text| text.trim().is_empty());
    if rules.required && (unset || rules.cel && value.is_some_and(is_blank)) {
        errors.required(field_path, "");
        if !rules.validate_if_unset {
            return;
        }
    }
    match value.filter(|_| !unset) {
        Some(set_value) => check_value(errors, field_path, field_rules, &field_rules.ty, set_value),
        // An absent non-pointer field has its zero value, which may be invalid.
        None if field_rules.presence == Presence::Always || rules.validate_if_unset => {
            check_value(errors, field_path, field_rules, &field_rules.ty, &zero(&field_rules.ty));
        }
        // Go's `omitempty` does not omit a non-pointer struct, so its fields' rules apply even if it is absent.
        None if field_rules.presence == Presence::UnlessEmpty && matches!(field_rules.ty, Type::Message(_)) => {
            check_value(errors, field_path, field_rules, &field_rules.ty, &Value::Null);
        }
        None => {}
    }
}

fn check_value(errors: &mut Errors, field_path: &Path<'_>, field_rules: &FieldRules, ty: &Type, value: &Value) {
    let count = match (ty, value) {
        (Type::List(_), Value::Array(items)) => items.len(),
        (Type::Map(_), Value::Object(entries)) => entries.len(),
        _ => 0,
    };
    if let Some(limit) = field_rules.rules.max_items.filter(|limit| count > *limit) {
        // Skip the items of an oversized list.
        return errors.too_many(field_path, count, limit);
    }
    match (ty, value) {
        (Type::Message(message), _) => {
            run_check(errors, field_path, field_rules, value);
            let hinted = HintedObject::new(value);
            check_exactly_one(errors, field_path, message, hinted);
            for field_rules in fields_with_rules(message) {
                if field_rules.check_when_absent || hinted.hints & field_rules.hint != 0 {
                    check_field(errors, &field_path.child(&field_rules.name), field_rules, hinted);
                }
            }
        }
        (Type::List(inner), Value::Array(items)) => {
            for (index, item) in items.iter().enumerate() {
                check_value(errors, &field_path.index(index), field_rules, inner, item);
            }
            check_duplicates(errors, field_path, field_rules, items);
        }
        (Type::Map(inner), Value::Object(entries)) => check_map(errors, field_path, field_rules, inner, entries),
        (Type::Raw, _) => run_check(errors, field_path, field_rules, value),
        (_, Value::String(text)) => {
            run_check(errors, field_path, field_rules, value);
            check_string(errors, field_path, field_rules, text);
        }
        (_, Value::Number(number)) => {
            check_number(errors, field_path, field_rules, number.as_i64().unwrap_or_default())
        }
        _ => {}
    }
}

fn run_check(errors: &mut Errors, field_path: &Path<'_>, field_rules: &FieldRules, value: &Value) {
    if let Some(check) = field_rules.rules.check {
        check(errors, field_path, value);
    }
}

fn check_string(errors: &mut Errors, field_path: &Path<'_>, field_rules: &FieldRules, text: &str) {
    let rules = &field_rules.rules;
    match text {
        "" if rules.non_empty => return errors.required(field_path, ""),
        _ if rules.is_closed_enum => errors.one_of(field_path, Some(text), &rules.enum_values),
        _ => {}
    }
    if let Some(limit) = rules.max_bytes.filter(|limit| text.len() > *limit) {
        errors.too_long(field_path, limit);
    }
    if let Some(format) = rules.format {
        errors.invalid_each(field_path, text, format(text));
    }
}

fn check_number(errors: &mut Errors, field_path: &Path<'_>, field_rules: &FieldRules, number: i64) {
    let detail = match (field_rules.rules.min, field_rules.rules.max) {
        (Some(min), Some(max)) if !(min..=max).contains(&number) => format!("must be between {min} and {max}"),
        (Some(min), None) if number < min => format!("must be greater than or equal to {min}"),
        (None, Some(max)) if number > max => format!("must be less than or equal to {max}"),
        _ => return,
    };
    errors.invalid(field_path, &number.into(), &detail);
}

fn check_map(
    errors: &mut Errors,
    field_path: &Path<'_>,
    field_rules: &FieldRules,
    inner: &Type,
    entries: &Map<String, Value>,
) {
    for (key, value) in entries {
        if let Some(format) = field_rules.rules.format {
            errors.invalid_each(&field_path.key(key), key, format(key));
        }
        if let Some(format) = field_rules.rules.key_format {
            errors.invalid_each(field_path, key, format(key));
        }
        if field_rules.rules.labels {
            let value = value.as_str().unwrap_or_default();
            errors.invalid_each(field_path, key, names::qualified_name(key));
            errors.invalid_each(field_path, value, names::label_value(value));
        }
        if let Type::Message(_) = inner {
            check_value(errors, &field_path.key(key), field_rules, inner, value);
        }
    }
}

fn check_exactly_one(errors: &mut Errors, field_path: &Path<'_>, message: &Message, hinted: HintedObject<'_>) {
    let mut members = fields_with_rules(message).iter().filter(|field_rules| field_rules.rules.exactly_one).peekable();
    if members.peek().is_some() && members.filter(|member| hinted.get(member).is_some()).count() != 1 {
        errors.invalid_str(field_path, "", "must have exactly one of its members");
    }
}

/// Reports duplicates at their key field if there is a single one, otherwise at the item.
fn check_duplicates(errors: &mut Errors, field_path: &Path<'_>, field_rules: &FieldRules, items: &[Value]) {
    let keys = &*field_rules.rules.unique;
    if keys.is_empty() || items.len() < 2 {
        return;
    }
    let mut seen = HashSet::new();
    for (index, item) in items.iter().enumerate() {
        let key_of = |key: &&str| if key.is_empty() { item.as_str().unwrap_or_default() } else { str_field(item, key) };
        if seen.insert(keys.iter().map(key_of).collect::<Vec<&str>>()) {
            continue;
        }
        let field_path = field_path.index(index);
        match (keys, field_rules.ty.message()) {
            ([key], Some(message)) if !field_rules.rules.report_item => {
                // Items that omit an optional key are not duplicates.
                let has_key = |field: &Field| field.presence == Presence::Always || item.get(*key).is_some();
                if let Some(field) = message.field(key).filter(|field| has_key(field)) {
                    errors.duplicate(&field_path.child(key), item.get(*key).unwrap_or(&zero(&field.ty)));
                }
            }
            _ => errors.duplicate(&field_path, item),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use api::meta::cause::Cause;
    use serde_json::json;

    use crate::{
        catalog::{built_in, core},
        kind::{Kind, UpdateScope},
    };

    fn summarize(causes: &[Cause]) -> Vec<String> {
        causes.iter().map(|cause| format!("{:?} {}", cause.reason, cause.field)).collect()
    }

    fn slices() -> &'static Arc<Kind> {
        built_in().by_plural("discovery.k8s.io", "v1", "endpointslices").expect("slices are served")
    }

    #[test]
    fn each_mark_has_its_cause() {
        let container = |key: &str, value| json!({"spec": {"containers": [{"name": "c", "image": "i", key: value}]}});
        let taint = json!({"key": "a", "effect": "NoSchedule"});
        // One more than an endpoint may have.
        let addresses: Vec<String> = (0..101).map(|last| format!("10.0.0.{last}")).collect();
        let table = [
            (core("pods"), container("ports", json!([{}])), "Required spec.containers[0].ports[0].containerPort"),
            (
                core("pods"),
                container("terminationMessagePolicy", json!("x")),
                "NotSupported spec.containers[0].terminationMessagePolicy",
            ),
            (
                core("pods"),
                container("env", json!([{"name": "A", "valueFrom": {}}])),
                "Invalid spec.containers[0].env[0].valueFrom",
            ),
            (core("pods"), container("env", json!([{"name": "="}])), "Invalid spec.containers[0].env[0].name"),
            (
                core("services"),
                json!({"spec": {"ports": [{"port": 65536, "targetPort": "a"}]}}),
                "Invalid spec.ports[0].port",
            ),
            (core("services"), json!({"spec": {"clusterIP": "None", "selector": {"a": "-"}}}), "Invalid spec.selector"),
            (core("configmaps"), json!({"data": {"/": ""}}), "Invalid data[/]"),
            (core("nodes"), json!({"spec": {"taints": [taint, taint]}}), "Duplicate spec.taints[1]"),
            (slices(), json!({"addressType": "IPv4", "ports": [{"port": 1}, {"port": 2}]}), "Duplicate ports[1].name"),
            (
                slices(),
                json!({"addressType": "IPv4", "endpoints": [{"addresses": addresses}]}),
                "TooMany endpoints[0].addresses",
            ),
        ];
        for (kind, mut object, expected) in table {
            object["metadata"] = json!({"name": "a"});
            if kind.namespaced() {
                object["metadata"]["namespace"] = "n".into();
            }
            kind.default(&mut object);
            assert_eq!(summarize(&kind.validate(&object)), [format!("FieldValue{expected}")], "{object}");
        }
    }

    #[test]
    fn forbidden_field_hides_nested_errors() {
        let mut object = json!({"metadata": {"name": "a", "namespace": "n"}, "spec": {
            "containers": [{"name": "c", "image": "i"}], "volumes": [{"name": "v", "emptyDir": {}, "nfs": {}}]}});
        core("pods").default(&mut object);
        assert_eq!(summarize(&core("pods").validate(&object)), ["FieldValueForbidden spec.volumes[0].nfs"]);
    }

    #[test]
    fn rejects_changes_to_immutable_fields() {
        let deployments = built_in().by_plural("apps", "v1", "deployments").expect("deployments are served");
        let object = |label: &str| json!({"spec": {"replicas": 1, "selector": {"matchLabels": {"a": label}}}});
        assert_eq!(deployments.validate_update(&object("b"), &object("b"), UpdateScope::Main), []);
        let causes = deployments.validate_update(&object("c"), &object("b"), UpdateScope::Main);
        assert_eq!(summarize(&causes), ["FieldValueInvalid spec.selector"]);
    }
}
