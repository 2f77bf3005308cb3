//! Errors and warnings for request bodies that do not match their kind.

use crate::schema;

/// A field whose value cannot be read as its type.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{path}: {message}")]
pub struct DecodeError {
    /// `spec.replicas`
    pub path: String,
    /// `expected int32, got string "three"`
    pub message: String,
}

impl From<schema::Mismatch> for DecodeError {
    fn from(mismatch: schema::Mismatch) -> Self {
        let message = format!("expected {}, got {}", mismatch.expected, mismatch.found);
        Self { path: mismatch.path, message }
    }
}

/// Returns the `fieldValidation=Strict` error, if any. `duplicates` are already formatted by the body's parser.
pub fn strict_message(unknown: &[String], duplicates: &[String]) -> Option<String> {
    if unknown.is_empty() && duplicates.is_empty() {
        return None;
    }
    Some(format!("strict decoding error: {}", strict_warnings(unknown, duplicates).join(", ")))
}

/// Returns the `fieldValidation=Warn` warnings.
pub fn strict_warnings(unknown: &[String], duplicates: &[String]) -> Vec<String> {
    let unknown = unknown.iter().map(|path| format!("unknown field \"{path}\""));
    unknown.chain(duplicates.iter().cloned()).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn type_error_includes_field_path() {
        let table = [
            (json!({"spec": {"replicas": "3"}}), "spec.replicas: expected int32, got string \"3\""),
            (
                json!({"spec": {"template": {"spec": {"containers": [{"name": 1}]}}}}),
                "spec.template.spec.containers[0].name: expected string, got number 1",
            ),
            (json!({"metadata": {"labels": ["a"]}}), "metadata.labels: expected map, got array"),
            (
                json!({"spec": {"template": {"spec": {"containers": [{"resources": {"limits": {"cpu": "lots"}}}]}}}}),
                "spec.template.spec.containers[0].resources.limits.cpu: expected quantity, got string \"lots\"",
            ),
        ];
        let kind = schema::by_kind("apps/v1", "Deployment").expect("deployments are served");
        for (mut object, message) in table {
            let error = DecodeError::from(schema::decode(kind, &mut object).expect_err("the type is wrong"));
            assert_eq!(error.to_string(), message);
        }
    }

    #[test]
    fn kind_of_a_nested_object_must_be_a_string() {
        let kind = schema::by_kind("apps/v1", "StatefulSet").expect("StatefulSets are served");
        for (value, is_valid) in [(json!("PersistentVolumeClaim"), true), (json!({"a": "b"}), false)] {
            let mut object = json!({"spec": {"volumeClaimTemplates": [{"kind": value}]}});
            assert_eq!(schema::decode(kind, &mut object).is_ok(), is_valid, "{value}");
        }
    }

    #[test]
    fn unknown_fields_are_named_and_removed() {
        let kind = schema::by_kind("v1", "Pod").expect("pods are served");
        let mut object = json!({"kind": "Pod", "apiVersion": "v1", "metadata": {"name": "a", "creationTimestamp": null},
            "spec": {"foo": 1, "volumes": null, "containers": [{"name": "c", "imagee": "x",
                "resources": {"limits": {"cpu": 0.5, "memory": "1024Mi"}}}]}});
        let unknown = schema::decode(kind, &mut object).expect("decodes");
        assert_eq!(unknown, ["spec.containers[0].imagee", "spec.foo"]);
        assert_eq!(
            object,
            json!({"kind": "Pod", "apiVersion": "v1", "metadata": {"name": "a"}, "spec": {"containers": [{"name": "c",
                "resources": {"limits": {"cpu": "500m", "memory": "1Gi"}}}]}, "status": {}})
        );
        assert_eq!(
            strict_message(&unknown, &[]).as_deref(),
            Some("strict decoding error: unknown field \"spec.containers[0].imagee\", unknown field \"spec.foo\"")
        );
        assert_eq!(strict_message(&[], &[]), None);
    }
}
