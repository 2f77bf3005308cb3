//! Decides whether a stored custom resource can be served as it is.
//!
//! A read prunes and defaults the object by its current CRD. That rarely changes anything, and finding out is much
//! cheaper than doing it.

use api::schema::StructuralSchema;

use crate::{Error, scan::Scanner};

/// Returns true only if the object has this version, and pruning and defaulting would leave it unchanged.
pub fn is_current(schema: &StructuralSchema, api_version: &str, text: &[u8]) -> bool {
    let (mut missing_defaults, mut has_version) = (schema.defaulted_field_count(), false);
    let result = Scanner::new(text).object(|scanner, name| match name {
        b"apiVersion" => scanner.string().map(|found| has_version = *found == *api_version.as_bytes()),
        b"kind" | b"metadata" => scanner.skip().map(drop),
        _ => check_member(schema, scanner, name, &mut missing_defaults),
    });
    result.is_ok() && has_version && missing_defaults == 0
}

fn check_member(
    schema: &StructuralSchema,
    scanner: &mut Scanner<'_>,
    name: &[u8],
    missing_defaults: &mut usize,
) -> Result<(), Error> {
    let name = str::from_utf8(name).map_err(|_| scanner.expected("a name"))?;
    if *missing_defaults > 0 && schema.has_default_for(name) {
        *missing_defaults -= 1;
    }
    match schema.field(name) {
        Some(field) => check_value(field, scanner),
        None if schema.preserves_unknown_fields() => scanner.skip().map(drop),
        None => Err(scanner.expected("a known field")),
    }
}

fn check_value(schema: &StructuralSchema, scanner: &mut Scanner<'_>) -> Result<(), Error> {
    match (scanner.peek(), schema.item_schema()) {
        (b'{', _) if !schema.is_embedded_resource() => {
            let mut missing_defaults = schema.defaulted_field_count();
            scanner.object(|scanner, name| check_member(schema, scanner, name, &mut missing_defaults))?;
            if missing_defaults == 0 { Ok(()) } else { Err(scanner.expected("a field that has a default")) }
        }
        // Embedded resources and nulls have rules of their own, and are left to the decoder.
        (b'{' | b'n', _) => Err(scanner.expected("a plain value")),
        (b'[', Some(items)) => scanner.array(|scanner| check_value(items, scanner)),
        // The decoder turns such a number into an integer.
        _ => {
            if scanner.skip()?.ends_with(b".0") {
                Err(scanner.expected("an integer"))
            } else {
                Ok(())
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn detects_what_a_read_would_change() {
        let item = json!({"type": "object", "properties": {"keep": {"type": "integer", "default": 7}}});
        let schema = StructuralSchema::read(&json!({"type": "object", "properties": {
            "status": {"type": "string", "default": "new"},
            "list": {"type": "array", "items": item},
            "map": {"type": "object", "additionalProperties": item},
            "free": {"type": "object", "x-kubernetes-preserve-unknown-fields": true},
        }}));
        for (field, value, expected) in [
            ("list", json!([{"keep": 1}]), true),
            ("list", json!([{"keep": 1}, {}]), false),
            ("list", json!([{"keep": null}]), false),
            ("list", json!([{"keep": 1.0}]), false),
            ("map", json!({"a": {"keep": 1}}), true),
            ("map", json!({"a": {"keep": 1, "removed": 1}}), false),
            ("free", json!({"a": {"b": null}}), true),
            ("removed", json!(1), false),
            ("apiVersion", json!("a.b/v2"), false),
        ] {
            let mut object = json!({"apiVersion": "a.b/v1", "kind": "K", "metadata": {"name": "a"}, "status": "old"});
            object[field] = value;
            assert_eq!(is_current(&schema, "a.b/v1", object.to_string().as_bytes()), expected, "{object}");
        }
        assert!(!is_current(&schema, "a.b/v1", br#"{"apiVersion":"a.b/v1"}"#), "the status has a default");
    }
}
