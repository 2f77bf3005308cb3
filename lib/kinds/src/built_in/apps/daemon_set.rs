//! DaemonSet: one pod on every eligible node.

use api::{
    json::{object_mut, set_default, str_field},
    meta,
    validation::field::{Errors, NestedErrors, Path},
};
use serde_json::Value;

use super::{replica_set, workload};
use crate::{
    built_in::printer,
    kind::{Context, GenerateNameCheck, Kind, Strategy, Subresource, UpdateScope, cow_strs},
    table::Column,
};

pub fn kind() -> Kind {
    Kind {
        short_names: cow_strs(&["ds"]),
        categories: cow_strs(&["all"]),
        subresources: vec![Subresource::status()],
        columns: vec![
            Column::name(),
            Column::integer("Desired", "Nodes that should run the pod.").integer_at("/status/desiredNumberScheduled"),
            Column::integer("Current", "Nodes that run the pod.").integer_at("/status/currentNumberScheduled"),
            Column::integer("Ready", "Nodes with a ready pod.").integer_at("/status/numberReady"),
            Column::integer("Up-to-date", "Nodes with a pod of the current template.")
                .integer_at("/status/updatedNumberScheduled"),
            Column::integer("Available", "Nodes with an available pod.").integer_at("/status/numberAvailable"),
            Column::string("Node Selector", "The node selector of the pod template."),
            Column::age(),
            Column::string("Containers", "Names of the containers.").wide(),
            Column::string("Images", "Images of the containers.").wide(),
            Column::string("Selector", "The pod selector.").wide(),
        ],
        strategy: &DaemonSets,
        generate_name_check: GenerateNameCheck::OnCreate,
        validates_only_spec: true,
        ..Kind::built_in("apps", "DaemonSet", "daemonsets")
    }
}

/// The annotation that counts template changes. It was `spec.templateGeneration` in `extensions/v1beta1`.
const TEMPLATE_GENERATION: &str = "deprecated.daemonset.template.generation";

fn template_generation(object: &Value) -> i64 {
    meta::annotation(object, TEMPLATE_GENERATION).and_then(|text| text.parse().ok()).unwrap_or_default()
}

struct DaemonSets;

impl Strategy for DaemonSets {
    fn default(&self, object: &mut Value) {
        workload::default(object);
        let strategy = object_mut(object_mut(object, "spec"), "updateStrategy");
        let is_rolling_update = str_field(strategy, "type") == "RollingUpdate";
        if is_rolling_update || strategy.get("rollingUpdate").is_some() {
            let update = object_mut(strategy, "rollingUpdate");
            // 1 for RollingUpdate. Under any other type, `rollingUpdate` is unused and is filled with zeros.
            set_default(update, "maxUnavailable", i64::from(is_rolling_update));
            set_default(update, "maxSurge", 0);
        }
    }

    fn prepare_create(&self, object: &mut Value, _context: &Context<'_>) {
        let generation = template_generation(object).max(1);
        meta::set_annotation(object, TEMPLATE_GENERATION, &generation.to_string());
    }

    fn prepare_update(&self, new: &mut Value, old: &Value, _scope: UpdateScope, _context: &Context<'_>) {
        let changed = new["spec"]["template"] != old["spec"]["template"];
        let generation = template_generation(old) + i64::from(changed);
        meta::set_annotation(new, TEMPLATE_GENERATION, &generation.to_string());
    }

    fn validate(&self, errors: &mut Errors, object: &Value) {
        workload::validate(errors, object, workload::selector(&object["spec"]));
        let path = Path::root("spec.updateStrategy");
        let path = path.child("rollingUpdate");
        let strategy = &object["spec"]["updateStrategy"];
        let Some(update) = strategy.get("rollingUpdate").filter(|_| str_field(strategy, "type") == "RollingUpdate")
        else {
            return errors.nested_errors(&path, NestedErrors::Suppress);
        };
        match (workload::int_or_percent(update, "maxUnavailable"), workload::int_or_percent(update, "maxSurge")) {
            (0, 0) => errors.required(&path.child("maxUnavailable"), "may not be 0 when `maxSurge` is 0"),
            (0, _) | (_, 0) => {}
            _ => errors.invalid(
                &path.child("maxSurge"),
                &update["maxSurge"],
                "must be 0 when `maxUnavailable` is non-zero",
            ),
        }
    }

    fn validate_update(&self, errors: &mut Errors, new: &Value, old: &Value, scope: UpdateScope) {
        if scope == UpdateScope::Status {
            workload::validate_status(errors, new, old, &[]);
        }
    }

    fn warnings(&self, object: &Value, old: Option<&Value>) -> Vec<String> {
        workload::warnings(object, old)
    }

    fn cell_fields(&self) -> Option<&'static [&'static str]> {
        Some(printer::WORKLOAD_CELL_FIELDS)
    }

    fn cells(&self, object: &Value, _now: i64) -> Vec<Value> {
        let template = &object["spec"]["template"];
        let (containers, images) = printer::containers_and_images(template);
        let node_selector = printer::labels(&template["spec"], "nodeSelector");
        vec![node_selector.into(), containers.into(), images.into(), replica_set::selector(object).into()]
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::table;

    const CONTEXT: Context<'static> = Context { now: 0, user: "", uid: "", groups: &[], extra: &[] };

    fn daemon_set(strategy: Value) -> Value {
        let mut object = json!({"metadata": {"name": "a", "namespace": "n"}, "spec": {
            "selector": {"matchLabels": {"a": "b"}}, "updateStrategy": strategy,
            "template": {"metadata": {"labels": {"a": "b"}}, "spec": {"containers": [{"name": "c", "image": "i"}]}}}});
        kind().default(&mut object);
        object
    }

    #[test]
    fn validates_update_strategy() {
        let rolling = |unavailable: Value, surge: Value| json!({"rollingUpdate": {"maxUnavailable": unavailable, "maxSurge": surge}});
        let path = "spec.updateStrategy.rollingUpdate";
        let table = [
            (json!({}), String::new()),
            (json!({"type": "OnDelete"}), String::new()),
            (rolling(json!(0), json!("20%")), String::new()),
            (rolling(json!(0), json!("0%")), format!("{path}.maxUnavailable")),
            (rolling(json!(1), json!(1)), format!("{path}.maxSurge")),
            (rolling(json!(0), json!("101%")), format!("{path}.maxSurge")),
            (json!({"type": "Recreate"}), "spec.updateStrategy".to_owned()),
        ];
        for (strategy, expected) in table {
            let fields: Vec<String> =
                kind().validate(&daemon_set(strategy.clone())).into_iter().map(|cause| cause.field).collect();
            assert_eq!(fields.join(" "), expected, "{strategy}");
        }
        assert_eq!(
            daemon_set(json!({}))["spec"]["updateStrategy"]["rollingUpdate"],
            json!({"maxUnavailable": 1, "maxSurge": 0})
        );
        assert_eq!(daemon_set(json!({"type": "OnDelete"}))["spec"]["updateStrategy"], json!({"type": "OnDelete"}));
    }

    #[test]
    fn template_change_bumps_generation() {
        let mut old = daemon_set(json!({}));
        DaemonSets.prepare_create(&mut old, &CONTEXT);
        assert_eq!(meta::annotation(&old, TEMPLATE_GENERATION), Some("1"));
        let mut new = daemon_set(json!({"type": "OnDelete"}));
        DaemonSets.prepare_update(&mut new, &old, UpdateScope::Main, &CONTEXT);
        assert_eq!(meta::annotation(&new, TEMPLATE_GENERATION), Some("1"));
        new["spec"]["template"]["spec"]["hostPID"] = true.into();
        DaemonSets.prepare_update(&mut new, &old, UpdateScope::Main, &CONTEXT);
        assert_eq!(meta::annotation(&new, TEMPLATE_GENERATION), Some("2"));
    }

    #[test]
    fn table_counts_nodes() {
        let mut object = daemon_set(json!({}));
        object["status"] = json!({"desiredNumberScheduled": 3, "currentNumberScheduled": 2, "numberReady": 1});
        assert_eq!(
            json!(table::cells(&kind(), &object, 0)),
            json!(["a", 3, 2, 1, 0, 0, "<none>", "<unknown>", "c", "i", "a=b"])
        );
    }
}
