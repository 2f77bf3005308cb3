//! ConfigMap: non-secret configuration data.

use api::{
    json::{entries, is_true},
    validation::field::{Errors, Path},
};
use serde_json::Value;

use crate::{
    kind::{Kind, Strategy, UpdateScope, cow_strs},
    table::Column,
};

pub fn kind() -> Kind {
    Kind {
        short_names: cow_strs(&["cm"]),
        columns: vec![Column::name(), Column::string("Data", "Number of keys."), Column::age()],
        strategy: &ConfigMaps,
        ..Kind::built_in("", "ConfigMap", "configmaps")
    }
}

struct ConfigMaps;

impl Strategy for ConfigMaps {
    fn validate(&self, errors: &mut Errors, object: &Value) {
        validate_data(errors, object);
    }

    fn validate_update(&self, errors: &mut Errors, new: &Value, old: &Value, _scope: UpdateScope) {
        validate_immutable(errors, new, old, &["data", "binaryData"]);
    }

    fn cells(&self, object: &Value, _now: i64) -> Vec<Value> {
        let count = |key: &str| object.get(key).and_then(Value::as_object).map_or(0, serde_json::Map::len);
        vec![(count("data") + count("binaryData")).into()]
    }
}

/// The limit on the total size of a ConfigMap's or Secret's values.
pub const MAX_DATA_BYTES: usize = 1024 * 1024;

/// Returns the number of bytes that a base64 string encodes.
pub fn decoded_len(base64: &str) -> usize {
    base64.trim_end_matches('=').len() * 3 / 4
}

fn validate_data(errors: &mut Errors, object: &Value) {
    let mut size = 0;
    for field in ["data", "binaryData"] {
        let path = Path::root(field);
        for (key, value) in entries(object, field) {
            size += if field == "data" { value.len() } else { decoded_len(value) };
            if field == "data" && object.get("binaryData").is_some_and(|binary| binary.get(key).is_some()) {
                errors.invalid_str(&path.key(key), key, "duplicate of key present in binaryData");
            }
        }
    }
    if size > MAX_DATA_BYTES {
        errors.too_long(&Path::root("data"), MAX_DATA_BYTES);
    }
}

/// Rejects changes to the data or the flag once `immutable` is set.
pub fn validate_immutable(errors: &mut Errors, new: &Value, old: &Value, data_fields: &[&str]) {
    if !is_true(old, "immutable") {
        return;
    }
    let detail = "field is immutable when `immutable` is set";
    if !is_true(new, "immutable") {
        errors.forbidden(&Path::root("immutable"), detail);
    }
    for field in data_fields {
        if new.get(*field) != old.get(*field) {
            errors.forbidden(&Path::root(field), detail);
        }
    }
}

#[cfg(test)]
mod tests {
    use api::meta::cause::Cause;
    use serde_json::json;

    use super::*;

    fn error_fields(causes: Vec<Cause>) -> String {
        causes.into_iter().map(|cause| cause.field).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn keys_are_file_names() {
        let table = [
            (json!({"data": {"a.conf": "x"}, "binaryData": {"b": "aGk="}}), ""),
            (json!({"data": {"a/b": "x"}}), "data[a/b]"),
            (json!({"data": {"a": "x"}, "binaryData": {"a": "aGk="}}), "data[a]"),
            (json!({"data": {"a": "x".repeat(MAX_DATA_BYTES + 1)}}), "data"),
        ];
        for (mut object, expected) in table {
            object["metadata"] = json!({"name": "a", "namespace": "n"});
            assert_eq!(error_fields(kind().validate(&object)), expected);
        }
    }

    #[test]
    fn immutable_rejects_updates() {
        let old = json!({"metadata": {"name": "a"}, "immutable": true, "data": {"a": "b"}});
        let new = json!({"metadata": {"name": "a"}, "data": {"a": "c"}});
        assert_eq!(error_fields(kind().validate_update(&new, &old, UpdateScope::Main)), "immutable data");
        assert_eq!(error_fields(kind().validate_update(&old, &old, UpdateScope::Main)), "");
        assert_eq!(error_fields(kind().validate_update(&old, &new, UpdateScope::Main)), "");
    }
}
