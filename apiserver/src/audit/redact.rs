//! Removes a Secret's values from the request and response bodies in audit events. Pure.

use api::json::str_field;
use serde_json::Value;

const REDACTED: &str = "[redacted]";

/// Fields that cannot hold secret data, in a Secret, a Table, a JSON patch operation or DeleteOptions. This is an
/// allowlist, so that a misspelled `stringData` is redacted too.
const UNREDACTED_FIELDS: [&str; 13] = [
    "apiVersion",
    "kind",
    "type",
    "immutable",
    "columnDefinitions",
    "cells",
    "op",
    "path",
    "from",
    "dryRun",
    "gracePeriodSeconds",
    "preconditions",
    "propagationPolicy",
];

/// Redacts any body that is sent to or returned by the `secrets` resource. Keys stay.
pub fn secret(body: &mut Value) {
    if str_field(body, "kind") == "Status" {
        return;
    }
    match body {
        Value::Array(items) => items.iter_mut().for_each(secret),
        Value::Object(fields) => {
            for (name, value) in fields {
                match name.as_str() {
                    name if UNREDACTED_FIELDS.contains(&name) => {}
                    "items" | "rows" | "object" => secret(value),
                    // kubectl and other tools keep a copy of the whole object in an annotation.
                    "metadata" => value.get_mut("annotations").into_iter().for_each(redact_leaves),
                    _ => redact_leaves(value),
                }
            }
        }
        scalar => redact_leaves(scalar),
    }
}

fn redact_leaves(value: &mut Value) {
    match value {
        Value::Null => {}
        Value::Array(items) => items.iter_mut().for_each(redact_leaves),
        Value::Object(fields) => fields.values_mut().for_each(redact_leaves),
        scalar => *scalar = REDACTED.into(),
    }
}
