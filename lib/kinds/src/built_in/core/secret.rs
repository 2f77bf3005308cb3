//! Secret: sensitive configuration data.

use api::{
    json::{entries, object_mut, str_field},
    meta,
    validation::field::{Errors, Path},
    well_known::{LEGACY_TOKEN_TYPE, SERVICE_ACCOUNT_NAME_ANNOTATION},
};
use base64::{Engine, prelude::BASE64_STANDARD};
use serde_json::Value;

use super::config_map;
use crate::{
    kind::{Kind, Strategy, UpdateScope, cow_strs},
    table::Column,
};

pub fn kind() -> Kind {
    Kind {
        columns: vec![
            Column::name(),
            Column::string("Type", "The type of the secret.").string_at("/type"),
            Column::string("Data", "Number of keys."),
            Column::age(),
        ],
        selectable_fields: cow_strs(&["type"]),
        strategy: &Secrets,
        ..Kind::built_in("", "Secret", "secrets")
    }
}

struct Secrets;

impl Strategy for Secrets {
    fn default(&self, object: &mut Value) {
        merge_string_data(object);
    }

    fn validate(&self, errors: &mut Errors, object: &Value) {
        validate_size(errors, object);
        validate_required_keys(errors, object);
    }

    fn validate_update(&self, errors: &mut Errors, new: &Value, old: &Value, _scope: UpdateScope) {
        config_map::validate_immutable(errors, new, old, &["data"]);
    }

    fn cells(&self, object: &Value, _now: i64) -> Vec<Value> {
        vec![object.get("data").and_then(Value::as_object).map_or(0, serde_json::Map::len).into()]
    }
}

/// Merges the write-only `stringData` into `data`.
fn merge_string_data(object: &mut Value) {
    let Some(Value::Object(string_data)) = object.as_object_mut().and_then(|fields| fields.remove("stringData")) else {
        return;
    };
    for (key, value) in string_data {
        let encoded = BASE64_STANDARD.encode(value.as_str().unwrap_or_default());
        object_mut(object, "data")[&key] = encoded.into();
    }
}

fn validate_size(errors: &mut Errors, object: &Value) {
    let size: usize = entries(object, "data").map(|(_, value)| config_map::decoded_len(value)).sum();
    if size > config_map::MAX_DATA_BYTES {
        errors.too_long(&Path::root("data"), config_map::MAX_DATA_BYTES);
    }
}

/// Validates the keys that each Secret type requires.
fn validate_required_keys(errors: &mut Errors, object: &Value) {
    let path = Path::root("data");
    let has_key = |key: &str| object.get("data").is_some_and(|data| data.get(key).is_some());
    let required_keys: &[&str] = match str_field(object, "type") {
        "kubernetes.io/tls" => &["tls.crt", "tls.key"],
        "kubernetes.io/ssh-auth" => &["ssh-privatekey"],
        "kubernetes.io/dockercfg" => &[".dockercfg"],
        "kubernetes.io/dockerconfigjson" => &[".dockerconfigjson"],
        "kubernetes.io/basic-auth" if !has_key("username") && !has_key("password") => &["username", "password"],
        LEGACY_TOKEN_TYPE => {
            if meta::annotation(object, SERVICE_ACCOUNT_NAME_ANNOTATION).is_none_or(str::is_empty) {
                let path = Path::root("metadata");
                errors.required(&path.child("annotations").key(SERVICE_ACCOUNT_NAME_ANNOTATION), "");
            }
            &[]
        }
        _ => &[],
    };
    let is_missing =
        |key: &&&str| !has_key(key) || **key == "ssh-privatekey" && str_field(&object["data"], key).is_empty();
    for key in required_keys.iter().filter(is_missing) {
        errors.required(&path.key(key), "");
    }
    for key in required_keys.iter().filter(|key| key.starts_with(".docker") && has_key(key)) {
        let decoded = BASE64_STANDARD.decode(str_field(&object["data"], key)).unwrap_or_default();
        if !matches!(serde_json::from_slice(&decoded), Ok(Value::Object(_) | Value::Null)) {
            // Never echo the value, even if it is malformed.
            errors.invalid_str(&path.key(key), "<secret contents redacted>", "must be a JSON object");
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn merges_string_data() {
        let mut object = json!({"data": {"a": "eA=="}, "stringData": {"a": "hi", "b": "ho"}});
        kind().default(&mut object);
        assert_eq!(object, json!({"type": "Opaque", "data": {"a": "aGk=", "b": "aG8="}}));
    }

    #[test]
    fn validates_keys_per_type() {
        let table = [
            (json!({"type": "Opaque"}), ""),
            (json!({"type": "kubernetes.io/tls", "data": {"tls.crt": ""}}), "data[tls.key]"),
            (json!({"type": "kubernetes.io/basic-auth", "data": {"username": ""}}), ""),
            (json!({"type": "kubernetes.io/basic-auth"}), "data[username] data[password]"),
            (
                json!({"type": "kubernetes.io/dockerconfigjson", "data": {".dockerconfigjson": "aGk="}}),
                "data[.dockerconfigjson]",
            ),
            (json!({"type": "kubernetes.io/dockerconfigjson", "data": {".dockerconfigjson": "e30="}}), ""),
            (
                json!({"type": "kubernetes.io/service-account-token"}),
                "metadata.annotations[kubernetes.io/service-account.name]",
            ),
        ];
        for (mut object, expected) in table {
            object["metadata"] = json!({"name": "a", "namespace": "n"});
            let fields: Vec<String> = kind().validate(&object).into_iter().map(|cause| cause.field).collect();
            assert_eq!(fields.join(" "), expected, "{object}");
        }
        let (old, new) = (json!({"type": "Opaque"}), json!({"type": "x"}));
        assert_eq!(kind().validate_update(&new, &old, UpdateScope::Main)[0].field, "type");
        assert_eq!(kind().field(&old, "type").as_deref(), Some("Opaque"));
    }
}
