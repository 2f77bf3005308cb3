//! Escaping of property names in CEL, and lookup of their schemas.

use std::sync::LazyLock;

use api::validation::names;
use serde_json::{Value, json};

/// Escape sequences for characters that CEL identifiers cannot contain.
const ESCAPED: [(&str, &str); 4] = [("__underscores__", "__"), ("__dot__", "."), ("__dash__", "-"), ("__slash__", "/")];

/// Returns the `additionalProperties` schema.
pub fn additional_properties(schema: &Value) -> Option<&Value> {
    schema.get("additionalProperties").filter(|rest| rest.is_object())
}

/// Escapes a property name: `a-b` becomes `a__dash__b`, and the reserved word `in` becomes `__in__`.
pub fn escaped(name: &str) -> String {
    if is_reserved(name) {
        return format!("__{name}__");
    }
    ESCAPED.iter().fold(name.to_owned(), |name, (escaped, plain)| name.replace(plain, escaped))
}

pub fn is_reserved(name: &str) -> bool {
    names::CEL_RESERVED_WORDS.contains(&name)
}

/// Returns the schema of the property with this escaped name. A reserved word also matches unescaped.
pub fn property_by_cel_name<'s>(schema: &'s Value, name: &str) -> Option<&'s Value> {
    let word = name.strip_prefix("__").and_then(|name| name.strip_suffix("__"));
    let field = match word.filter(|word| is_reserved(word)) {
        Some(word) => word.to_owned(),
        None => ESCAPED.iter().rev().fold(name.to_owned(), |name, (escaped, plain)| name.replace(escaped, plain)),
    };
    schema.get("properties")?.get(&field).filter(|_| is_reserved(name) || escaped(&field) == name)
}

/// Like [`property_by_cel_name`], for a resource. Unless its schema declares all of `apiVersion`, `kind`,
/// `metadata.name` and `metadata.generateName`, they have an implicit schema.
pub fn resource_property<'s>(schema: &'s Value, name: &str) -> Option<&'s Value> {
    static IMPLICIT: LazyLock<Value> = LazyLock::new(|| {
        let text = json!({"type": "string"});
        let name = |length: usize| json!({"type": "string", "maxLength": length});
        let metadata = json!({"type": "object", "properties": {"name": name(253), "generateName": name(252)}});
        json!({"apiVersion": text, "kind": text, "metadata": metadata})
    });
    let (fields, metadata) = (&schema["properties"], &schema["properties"]["metadata"]["properties"]);
    let declared = [&fields["apiVersion"], &fields["kind"], &metadata["name"], &metadata["generateName"]];
    let is_complete = declared.iter().all(|field| field["type"] == "string");
    IMPLICIT.get(name).filter(|_| !is_complete).or_else(|| property_by_cel_name(schema, name))
}
