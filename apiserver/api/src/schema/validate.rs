//! Applies the declarative rules to objects: defaulting, validation and immutability. Subtrees without rules are
//! skipped.

use std::collections::HashSet;

use serde_json::{Map, Value};

use super::{
    Field, Message, Presence, Type, is_empty,
    rules::{RuledField, hint},
    zero,
};
use crate::validation::{
    field::{Errors, Path, get, str_field},
    names,
};

/// An object with a filter of its field names.
#[derive(Clone, Copy)]
struct HintedObject<'v> {
    object: &'v Value,
    hints: u64,
}

impl<'v> HintedObject<'v> {
    fn new(object: &'v Value) -> HintedObject<'v> {
        HintedObject { object, hints: object.as_object().map_or(0, hints) }
    }

    fn get(self, ruled: &RuledField) -> Option<&'v Value> {
        if self.hints & ruled.hint == 0 { None } else { get(self.object, &ruled.name) }
    }
}

fn hints(fields: &Map<String, Value>) -> u64 {
    fields.keys().fold(0, |hints, name| hints | hint(name))
}

/// Applies defaults and drops disabled fields.
pub fn apply_defaults(message: &Message, object: &mut Value) {
    let Value::Object(fields) = object else { return };
    let hints = hints(fields);
    for ruled in message.ruled() {
        let mut may_be_there = hints & ruled.hint != 0;
        if ruled.rules.disabled {
            if may_be_there {
                fields.remove(&*ruled.name);
            }
            continue;
        }
        let excluded = |(key, other): (&str, &str)| fields.get(key).is_some_and(|value| value == other);
        if let Some(default) = &ruled.rules.default
            && (!may_be_there || is_unset(&ruled.ty, ruled.presence, fields.get(&*ruled.name)))
            && !ruled.rules.not.is_some_and(excluded)
        {
            fields.insert(ruled.name.to_string(), default.clone());
            may_be_there = true;
        }
        if may_be_there
            && let Some(message) = ruled.ty.message()
            && let Some(value) = fields.get_mut(&*ruled.name)
        {
            fill_each(message, &ruled.ty, value);
        }
    }
    if let Some(structure) = message.structure() {
        structure.apply_defaults(object);
    }
}

fn fill_each(message: &Message, ty: &Type, value: &mut Value) {
    match (ty, value) {
        (Type::List(inner), Value::Array(items)) => items.iter_mut().for_each(|item| fill_each(message, inner, item)),
        (Type::Map(inner), Value::Object(entries)) => {
            entries.values_mut().for_each(|item| fill_each(message, inner, item));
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
    for ruled in message.ruled().iter().filter(|ruled| skipped != Some(&ruled.name)) {
        field(errors, &Path::root(&ruled.name), ruled, hinted);
    }
    if let Some(structure) = message.structure() {
        structure.check(errors, object);
    }
}

/// Runs a custom resource's CEL rules for a create, or an update from `old`.
pub fn check_rules(errors: &mut Errors, message: &Message, object: &Value, old: Option<&Value>) {
    if let Some(structure) = message.structure() {
        structure.check_rules(errors, object, old);
    }
}

/// Returns whether a value is valid for the type with this OpenAPI name.
pub fn is_valid_for(name: &str, value: &Value) -> bool {
    let mut errors = Errors::new();
    if let Some(message) = super::message(name) {
        check(&mut errors, message, value);
    }
    errors.0.is_empty()
}

/// Reports changes to immutable fields.
pub fn check_update(errors: &mut Errors, message: &Message, new: &Value, old: &Value) {
    for ruled in message.ruled() {
        check_immutable(errors, &Path::root(&ruled.name), ruled, new, old);
    }
}

/// Checks one field's immutability, recursively.
fn check_immutable(errors: &mut Errors, at: &Path<'_>, ruled: &RuledField, new: &Value, old: &Value) {
    if ruled.rules.immutable {
        return errors.immutable(at, get(new, &ruled.name), get(old, &ruled.name));
    }
    if let Type::Message(message) = &ruled.ty
        && let Some((new, old)) = get(new, &ruled.name).zip(get(old, &ruled.name))
    {
        for ruled in message.ruled() {
            check_immutable(errors, &at.child(&ruled.name), ruled, new, old);
        }
    }
}

/// An empty value counts as unset unless the field is optional.
fn is_unset(ty: &Type, presence: Presence, value: Option<&Value>) -> bool {
    // An empty IntOrString string is a value.
    let is_text = |value: &Value| matches!(ty, Type::IntOrString) && value.is_string();
    value
        .is_none_or(|value| value.is_null() || presence != Presence::Optional && is_empty(ty, value) && !is_text(value))
}

/// Validates one field of an object.
fn field(errors: &mut Errors, at: &Path<'_>, ruled: &RuledField, hinted: HintedObject<'_>) {
    let (rules, value) = (&ruled.rules, hinted.get(ruled));
    if let Some((key, other)) = rules.not
        && value.is_some()
        && str_field(hinted.object, key) == other
    {
        return errors.forbidden(at, &format!("may not be set when `{key}` is {other}"));
    }
    let unset = is_unset(&ruled.ty, ruled.presence, value);
    let is_blank = |value: &Value| value.as_str().is_some_and(|text| text.trim().is_empty());
    if rules.required && (unset || rules.cel && value.is_some_and(is_blank)) {
        errors.required(at, "");
        if !rules.validate_if_unset {
            return;
        }
    }
    match value.filter(|_| !unset) {
        Some(given) => check_value(errors, at, ruled, &ruled.ty, given),
        // An absent non-pointer field has its zero value, which may be invalid.
        None if ruled.presence == Presence::Always || rules.validate_if_unset => {
            check_value(errors, at, ruled, &ruled.ty, &zero(&ruled.ty));
        }
        None if ruled.presence == Presence::UnlessEmpty && matches!(ruled.ty, Type::Message(_)) => {
            check_value(errors, at, ruled, &ruled.ty, &Value::Null);
        }
        None => {}
    }
}

fn check_value(errors: &mut Errors, at: &Path<'_>, ruled: &RuledField, ty: &Type, value: &Value) {
    let count = match (ty, value) {
        (Type::List(_), Value::Array(items)) => items.len(),
        (Type::Map(_), Value::Object(entries)) => entries.len(),
        _ => 0,
    };
    if let Some(limit) = ruled.rules.max_items.filter(|limit| count > *limit) {
        // Skip the items of an oversized list.
        return errors.too_many(at, count, limit);
    }
    match (ty, value) {
        (Type::Message(message), _) => {
            run_check(errors, at, ruled, value);
            let hinted = HintedObject::new(value);
            one_member(errors, at, message, hinted);
            for ruled in message.ruled() {
                if ruled.counts_unset || hinted.hints & ruled.hint != 0 {
                    field(errors, &at.child(&ruled.name), ruled, hinted);
                }
            }
        }
        (Type::List(inner), Value::Array(items)) => {
            for (index, item) in items.iter().enumerate() {
                check_value(errors, &at.index(index), ruled, inner, item);
            }
            duplicates(errors, at, ruled, items);
        }
        (Type::Map(inner), Value::Object(entries)) => map(errors, at, ruled, inner, entries),
        (Type::Raw, _) => run_check(errors, at, ruled, value),
        (_, Value::String(text)) => {
            run_check(errors, at, ruled, value);
            check_text(errors, at, ruled, text);
        }
        (_, Value::Number(number)) => check_number(errors, at, ruled, number.as_i64().unwrap_or_default()),
        _ => {}
    }
}

fn run_check(errors: &mut Errors, at: &Path<'_>, ruled: &RuledField, value: &Value) {
    if let Some(check) = ruled.rules.check {
        check(errors, at, value);
    }
}

fn check_text(errors: &mut Errors, at: &Path<'_>, ruled: &RuledField, text: &str) {
    let rules = &ruled.rules;
    match text {
        "" if rules.non_empty => return errors.required(at, ""),
        _ if rules.closed => errors.one_of(at, Some(text), &rules.values),
        _ => {}
    }
    if let Some(limit) = rules.max_bytes.filter(|limit| text.len() > *limit) {
        errors.too_long(at, limit);
    }
    if let Some(format) = rules.format {
        errors.invalid_each(at, text, format(text));
    }
}

fn check_number(errors: &mut Errors, at: &Path<'_>, ruled: &RuledField, number: i64) {
    let detail = match (ruled.rules.min, ruled.rules.max) {
        (Some(min), Some(max)) if !(min..=max).contains(&number) => format!("must be between {min} and {max}"),
        (Some(min), None) if number < min => format!("must be greater than or equal to {min}"),
        (None, Some(max)) if number > max => format!("must be less than or equal to {max}"),
        _ => return,
    };
    errors.invalid(at, &number.into(), &detail);
}

fn map(errors: &mut Errors, at: &Path<'_>, ruled: &RuledField, inner: &Type, entries: &Map<String, Value>) {
    for (key, value) in entries {
        if let Some(format) = ruled.rules.format {
            errors.invalid_each(&at.key(key), key, format(key));
        }
        if let Some(format) = ruled.rules.keys {
            errors.invalid_each(at, key, format(key));
        }
        if ruled.rules.labels {
            let value = value.as_str().unwrap_or_default();
            errors.invalid_each(at, key, names::qualified_name(key));
            errors.invalid_each(at, value, names::label_value(value));
        }
        if let Type::Message(_) = inner {
            check_value(errors, &at.key(key), ruled, inner, value);
        }
    }
}

fn one_member(errors: &mut Errors, at: &Path<'_>, message: &Message, hinted: HintedObject<'_>) {
    let mut members = message.ruled().iter().filter(|ruled| ruled.rules.exactly_one).peekable();
    if members.peek().is_some() && members.filter(|member| hinted.get(member).is_some()).count() != 1 {
        errors.invalid_str(at, "", "must have exactly one of its members");
    }
}

/// Reports duplicates at their key field if there is a single one, otherwise at the item.
fn duplicates(errors: &mut Errors, at: &Path<'_>, ruled: &RuledField, items: &[Value]) {
    let keys = &*ruled.rules.unique;
    if keys.is_empty() || items.len() < 2 {
        return;
    }
    let mut seen = HashSet::new();
    for (index, item) in items.iter().enumerate() {
        let key_of = |key: &&str| if key.is_empty() { item.as_str().unwrap_or_default() } else { str_field(item, key) };
        if seen.insert(keys.iter().map(key_of).collect::<Vec<&str>>()) {
            continue;
        }
        let at = at.index(index);
        match (keys, ruled.ty.message()) {
            ([key], Some(message)) if !ruled.rules.report_item => {
                // Items that omit an optional key are not duplicates.
                let has_key = |field: &Field| field.presence == Presence::Always || item.get(*key).is_some();
                if let Some(field) = message.field(key).filter(|field| has_key(field)) {
                    errors.duplicate(&at.child(key), item.get(*key).unwrap_or(&zero(&field.ty)));
                }
            }
            _ => errors.duplicate(&at, item),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use serde_json::json;

    use crate::{
        catalog::{built_in, core},
        kind::{Kind, UpdateScope},
        meta::cause::Cause,
    };

    fn shown(causes: &[Cause]) -> Vec<String> {
        causes.iter().map(|cause| format!("{:?} {}", cause.reason, cause.field)).collect()
    }

    fn slices() -> &'static Arc<Kind> {
        built_in().by_plural("discovery.k8s.io", "v1", "endpointslices").expect("slices are served")
    }

    #[test]
    fn each_mark_has_its_cause() {
        let container = |more: &str, value| json!({"spec": {"containers": [{"name": "c", "image": "i", more: value}]}});
        let taint = json!({"key": "a", "effect": "NoSchedule"});
        let address: Vec<String> = (0..101).map(|last| format!("10.0.0.{last}")).collect();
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
                json!({"addressType": "IPv4", "endpoints": [{"addresses": address}]}),
                "TooMany endpoints[0].addresses",
            ),
        ];
        for (kind, mut object, expected) in table {
            object["metadata"] = json!({"name": "a"});
            if kind.namespaced() {
                object["metadata"]["namespace"] = "n".into();
            }
            kind.default(&mut object);
            assert_eq!(shown(&kind.validate(&object)), [format!("FieldValue{expected}")], "{object}");
        }
    }

    #[test]
    fn forbidden_field_hides_nested_errors() {
        let mut object = json!({"metadata": {"name": "a", "namespace": "n"}, "spec": {
            "containers": [{"name": "c", "image": "i"}], "volumes": [{"name": "v", "emptyDir": {}, "nfs": {}}]}});
        core("pods").default(&mut object);
        assert_eq!(shown(&core("pods").validate(&object)), ["FieldValueForbidden spec.volumes[0].nfs"]);
    }

    #[test]
    fn rejects_changes_to_immutable_fields() {
        let deployments = built_in().by_plural("apps", "v1", "deployments").expect("deployments are served");
        let object = |label: &str| json!({"spec": {"replicas": 1, "selector": {"matchLabels": {"a": label}}}});
        assert_eq!(deployments.validate_update(&object("b"), &object("b"), UpdateScope::Main), []);
        let causes = deployments.validate_update(&object("c"), &object("b"), UpdateScope::Main);
        assert_eq!(shown(&causes), ["FieldValueInvalid spec.selector"]);
    }
}
