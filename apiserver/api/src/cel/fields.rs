//! Escaping of property names in CEL, and lookup of their schemas.

use serde_json::Value;

use crate::validation::names;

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
