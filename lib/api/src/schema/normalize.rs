//! Normalizes nulls and absent fields to Go's zero values, so that typed Rust structs can deserialize any object.

use serde_json::{Map, Value};

use super::{Form, Message, Presence, Type, decode::zero};

/// Go's zero time, as written where null is not possible.
pub const ZERO_TIME: &str = "0001-01-01T00:00:00Z";

/// Fills in missing required times, drops null fields, and replaces null list items and map values with zero values.
/// Wrongly typed values are left alone.
pub fn normalize_nulls(message: &Message, value: &mut Value) {
    match (message.form, value) {
        (Form::Object, Value::Object(object)) => normalize_fields(message, object),
        (Form::List, value) => normalize_value(&message.fields()[0].ty, value),
        _ => {}
    }
}

fn normalize_fields(message: &Message, object: &mut Map<String, Value>) {
    object.retain(|_, value| !value.is_null());
    for field in message.json_fields() {
        match (object.get_mut(&*field.name), &field.ty) {
            (Some(value), ty) => normalize_value(ty, value),
            (None, Type::Time | Type::MicroTime) if field.presence == Presence::Always => {
                object.insert(field.name.to_string(), ZERO_TIME.into());
            }
            (None, _) => {}
        }
    }
}

fn normalize_value(ty: &Type, value: &mut Value) {
    let element = |inner: &Type, item: &mut Value| {
        if item.is_null() {
            let is_time = matches!(inner, Type::Time | Type::MicroTime);
            *item = if is_time { ZERO_TIME.into() } else { zero(inner) };
        }
        normalize_value(inner, item);
    };
    match (ty, value) {
        (Type::Message(message), value) => normalize_nulls(message, value),
        (Type::List(inner), Value::Array(items)) => items.iter_mut().for_each(|item| element(inner, item)),
        (Type::Map(inner), Value::Object(entries)) => entries.values_mut().for_each(|item| element(inner, item)),
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::schema;

    #[test]
    fn replaces_nulls_with_zero_values() {
        let cases = [
            (
                "io.k8s.api.policy.v1.PodDisruptionBudget",
                json!({"status": {"disruptedPods": {"a": null}}}),
                json!({"status": {"disruptedPods": {"a": schema::ZERO_TIME}}}),
            ),
            (
                "io.k8s.api.core.v1.Service",
                json!({"status": {"conditions": [{"type": "A"}, {"type": "B", "lastTransitionTime": null}, null], "loadBalancer": null}}),
                json!({"status": {"conditions": [
                    {"type": "A", "lastTransitionTime": ZERO_TIME}, {"type": "B", "lastTransitionTime": ZERO_TIME},
                    {"lastTransitionTime": ZERO_TIME}]}}),
            ),
            (
                "io.k8s.api.core.v1.Pod",
                json!({"metadata": {"labels": {"a": null}, "creationTimestamp": null}, "spec": {"containers": null, "priority": "high"}}),
                json!({"metadata": {"labels": {"a": ""}}, "spec": {"priority": "high"}}),
            ),
            ("io.k8s.api.core.v1.Pod", json!([1]), json!([1])),
        ];
        for (name, mut value, expected) in cases {
            normalize_nulls(schema::message(name).unwrap(), &mut value);
            assert_eq!(value, expected, "{name}");
        }
    }
}
