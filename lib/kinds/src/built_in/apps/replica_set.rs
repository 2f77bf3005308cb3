//! ReplicaSet: a number of pods from one template.

use api::validation::field::Errors;
use serde_json::Value;

use super::workload;
use crate::{
    built_in::printer,
    kind::{GenerateNameCheck, Kind, Scale, Strategy, Subresource, UpdateScope, cow_strs},
    table::Column,
};

pub fn kind() -> Kind {
    Kind {
        short_names: cow_strs(&["rs"]),
        categories: cow_strs(&["all"]),
        subresources: vec![Subresource::status(), Subresource::scale(Scale::STANDARD)],
        columns: columns(),
        selectable_fields: cow_strs(&["status.replicas"]),
        strategy: &ReplicaSets,
        generate_name_check: GenerateNameCheck::OnCreate,
        validates_only_spec: true,
        ..Kind::built_in("apps", "ReplicaSet", "replicasets")
    }
}

/// The columns of replica sets and of replication controllers.
pub fn columns() -> Vec<Column> {
    vec![
        Column::name(),
        Column::integer("Desired", "The desired number of pods.").integer_at("/spec/replicas"),
        Column::integer("Current", "Pods that exist.").integer_at("/status/replicas"),
        Column::integer("Ready", "Pods that are ready.").integer_at("/status/readyReplicas"),
        Column::age(),
        Column::string("Containers", "Names of the containers.").wide(),
        Column::string("Images", "Images of the containers.").wide(),
        Column::string("Selector", "The pod selector.").wide(),
    ]
}

/// Status counts that may not exceed `replicas`.
pub const STATUS_COUNT_FIELDS: &[&str] = &["fullyLabeledReplicas", "readyReplicas", "availableReplicas"];

struct ReplicaSets;

impl Strategy for ReplicaSets {
    fn default(&self, object: &mut Value) {
        workload::default(object);
    }

    fn validate(&self, errors: &mut Errors, object: &Value) {
        workload::validate_with_selector(errors, object, workload::selector(&object["spec"]));
    }

    fn validate_update(&self, errors: &mut Errors, new: &Value, old: &Value, scope: UpdateScope) {
        if scope == UpdateScope::Status {
            workload::validate_status(errors, new, old, STATUS_COUNT_FIELDS);
        }
    }

    fn warnings(&self, object: &Value, old: Option<&Value>) -> Vec<String> {
        workload::warnings(object, old)
    }

    fn cell_fields(&self) -> Option<&'static [&'static str]> {
        Some(printer::WORKLOAD_CELL_FIELDS)
    }

    fn cells(&self, object: &Value, _now: i64) -> Vec<Value> {
        cells(object, selector(object))
    }
}

/// Returns the computed cells of [`columns`].
pub fn cells(object: &Value, selector: String) -> Vec<Value> {
    let (containers, images) = printer::containers_and_images(&object["spec"]["template"]);
    vec![containers.into(), images.into(), selector.into()]
}

/// Formats the pod selector in `kubectl -l` syntax.
pub fn selector(object: &Value) -> String {
    object.pointer("/spec/selector").map_or_else(|| printer::NONE.to_owned(), printer::selector)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::table;

    fn replica_set(selector: Value, labels: Value) -> Value {
        json!({"metadata": {"name": "a", "namespace": "n"}, "spec": {"selector": selector,
            "template": {"metadata": {"labels": labels}, "spec": {"containers": [{"name": "c", "image": "i"}]}}}})
    }

    #[test]
    fn selector_must_match_template() {
        let table = [
            (replica_set(json!({"matchLabels": {"a": "b"}}), json!({"a": "b"})), ""),
            (
                replica_set(json!({"matchLabels": {"a": "b"}}), json!({"a": "c"})),
                "spec.template.metadata.labels: Invalid value: {\"a\":\"c\"}: `selector` does not match template `labels`",
            ),
            (replica_set(json!({}), json!({"a": "c"})), "spec.selector: Invalid value: {}: empty selector is invalid"),
            (
                replica_set(Value::Null, json!({"a": "c"})),
                "spec.template.metadata.labels: Invalid value: {\"a\":\"c\"}: `selector` does not match template `labels`; \
                 spec.selector: Required value",
            ),
        ];
        for (mut object, expected) in table {
            kind().default(&mut object);
            assert_eq!(object["spec"]["replicas"], 1);
            let errors: Vec<String> = kind().validate(&object).iter().map(ToString::to_string).collect();
            assert_eq!(errors.join("; "), expected);
        }
        let old = replica_set(json!({"matchLabels": {"a": "b"}}), json!({}));
        let new = replica_set(json!({"matchLabels": {"a": "c"}}), json!({}));
        let errors = kind().validate_update(&new, &old, UpdateScope::Main);
        assert_eq!(
            errors[0].to_string(),
            "spec.selector: Invalid value: {\"matchLabels\":{\"a\":\"c\"}}: field is immutable"
        );
    }

    #[test]
    fn table_counts_pods() {
        let object = json!({"metadata": {"name": "a"}, "status": {"replicas": 2, "readyReplicas": 1},
            "spec": {"replicas": 3, "selector": {"matchLabels": {"a": "b"}}, "template": {"spec": {"containers": [
                {"name": "c", "image": "i"}, {"name": "d", "image": "j"}]}}}});
        let row = table::cells(&kind(), &object, 0);
        assert_eq!(json!(row), json!(["a", 3, 2, 1, "<unknown>", "c,d", "i,j", "a=b"]));
        assert_eq!(kind().field(&object, "status.replicas").as_deref(), Some("2"));
    }
}
