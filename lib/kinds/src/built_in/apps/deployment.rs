//! Deployment: declarative rollouts of ReplicaSets.

use api::{
    json::{int, str_field},
    validation::field::{Errors, NestedErrors, Path},
};
use serde_json::Value;

use super::{replica_set, workload};
use crate::{
    built_in::printer,
    kind::{GenerateNameCheck, Kind, Scale, Strategy, Subresource, UpdateScope, cow_strs},
    table::Column,
};

pub fn kind() -> Kind {
    Kind {
        short_names: cow_strs(&["deploy"]),
        categories: cow_strs(&["all"]),
        subresources: vec![Subresource::status(), Subresource::scale(Scale::STANDARD)],
        columns: vec![
            Column::name(),
            Column::string("Ready", "Ready pods out of the desired number."),
            Column::string("Up-to-date", "Pods of the current template.").integer_at("/status/updatedReplicas"),
            Column::string("Available", "Available pods.").integer_at("/status/availableReplicas"),
            Column::age(),
            Column::string("Containers", "Names of the containers.").wide(),
            Column::string("Images", "Images of the containers.").wide(),
            Column::string("Selector", "The pod selector.").wide(),
        ],
        // An annotation change also increments the generation, because the controller must copy annotations to the
        // ReplicaSet.
        generation_fields: &["spec", "metadata.annotations"],
        strategy: &Deployments,
        generate_name_check: GenerateNameCheck::OnCreate,
        validates_only_spec: true,
        status_metadata_fields: &["annotations", "finalizers", "ownerReferences"],
        ..Kind::built_in("apps", "Deployment", "deployments")
    }
}

struct Deployments;

/// Status counts that may not exceed `replicas`.
const STATUS_COUNT_FIELDS: &[&str] = &["updatedReplicas", "readyReplicas", "availableReplicas"];

impl Strategy for Deployments {
    fn default(&self, object: &mut Value) {
        workload::default(object);
    }

    fn validate(&self, errors: &mut Errors, object: &Value) {
        workload::validate_with_selector(errors, object, workload::selector(&object["spec"]));
        validate_rollout(errors, object.get("spec").unwrap_or(&Value::Null));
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
        let ready = printer::number(object, "/status/readyReplicas");
        let ready = format!("{ready}/{}", printer::number(object, "/spec/replicas"));
        let (containers, images) = printer::containers_and_images(&object["spec"]["template"]);
        vec![ready.into(), containers.into(), images.into(), replica_set::selector(object).into()]
    }
}

/// Validates the progress deadline and rolling update parameters.
fn validate_rollout(errors: &mut Errors, spec: &Value) {
    let path = Path::root("spec");
    if let Some(deadline) = int(spec, "progressDeadlineSeconds") {
        let deadline_path = path.child("progressDeadlineSeconds");
        if deadline <= int(spec, "minReadySeconds").unwrap_or_default() {
            errors.invalid(&deadline_path, &deadline.into(), "must exceed minReadySeconds");
        }
    }
    let path = path.child("strategy");
    let path = path.child("rollingUpdate");
    match str_field(&spec["strategy"], "type") {
        "RollingUpdate" => {}
        "Recreate" => return,
        _ => return errors.nested_errors(&path, NestedErrors::Suppress),
    }
    if let Some(update) = spec.pointer("/strategy/rollingUpdate")
        && workload::int_or_percent(update, "maxUnavailable") == 0
        && workload::int_or_percent(update, "maxSurge") == 0
    {
        errors.invalid(&path.child("maxUnavailable"), &0.into(), "may not be 0 when `maxSurge` is 0");
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::table;

    fn deployment(strategy: Value) -> Value {
        json!({"metadata": {"name": "a", "namespace": "n"}, "spec": {"selector": {"matchLabels": {"a": "b"}},
            "strategy": strategy,
            "template": {"metadata": {"labels": {"a": "b"}}, "spec": {"containers": [{"name": "c", "image": "i"}]}}}})
    }

    #[test]
    fn defaults_to_rolling_update() {
        let mut object = deployment(json!({}));
        kind().default(&mut object);
        let spec = &object["spec"];
        assert_eq!(
            spec["strategy"],
            json!({"type": "RollingUpdate", "rollingUpdate": {"maxUnavailable": "25%", "maxSurge": "25%"}})
        );
        assert_eq!(
            (&spec["replicas"], &spec["revisionHistoryLimit"], &spec["progressDeadlineSeconds"]),
            (&json!(1), &json!(10), &json!(600))
        );
        assert_eq!(spec["template"]["spec"]["dnsPolicy"], "ClusterFirst");
        assert_eq!(kind().validate(&object), []);
    }

    #[test]
    fn validates_strategy() {
        let rolling = |unavailable: Value, surge: Value| json!({"type": "RollingUpdate", "rollingUpdate": {"maxUnavailable": unavailable, "maxSurge": surge}});
        let table = [
            (rolling(json!(1), json!("0%")), ""),
            (json!({"type": "Recreate"}), ""),
            (rolling(json!(0), json!("0%")), "spec.strategy.rollingUpdate.maxUnavailable"),
            (rolling(json!("101%"), json!(0)), "spec.strategy.rollingUpdate.maxUnavailable"),
            (rolling(json!("half"), json!(1)), "spec.strategy.rollingUpdate.maxUnavailable"),
            (rolling(json!(1), json!(-1)), "spec.strategy.rollingUpdate.maxSurge"),
            (json!({"type": "Recreate", "rollingUpdate": {}}), "spec.strategy.rollingUpdate"),
            (json!({"type": "Slow"}), "spec.strategy"),
        ];
        for (strategy, field) in table {
            let mut object = deployment(strategy.clone());
            kind().default(&mut object);
            let fields: Vec<String> = kind().validate(&object).into_iter().map(|c| c.field).collect();
            assert_eq!(fields.join(" "), field, "{strategy}");
        }
    }

    #[test]
    fn table_shows_progress() {
        let object = json!({"metadata": {"name": "a"},
            "status": {"replicas": 4, "readyReplicas": 2, "updatedReplicas": 1, "availableReplicas": 2},
            "spec": {"replicas": 3, "selector": {"matchLabels": {"a": "b"}}, "template": {"spec": {"containers": [
                {"name": "c", "image": "i"}]}}}});
        assert_eq!(json!(table::cells(&kind(), &object, 0)), json!(["a", "2/3", 1, 2, "<unknown>", "c", "i", "a=b"]));
    }
}
