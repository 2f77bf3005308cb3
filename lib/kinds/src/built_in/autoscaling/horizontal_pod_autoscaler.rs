//! HorizontalPodAutoscaler (HPA), `autoscaling/v2`.

use api::{
    json::{int, items, object_mut, set_default, str_field},
    validation::field::Errors,
};
use serde_json::{Value, json};

use crate::{
    built_in::printer,
    kind::{GenerateNameCheck, Kind, Strategy, Subresource, cow_strs},
    table::Column,
};

mod v1;
mod validate;

pub use v1::kind as autoscaler_v1;

pub fn kind() -> Kind {
    Kind {
        short_names: cow_strs(&["hpa"]),
        categories: cow_strs(&["all"]),
        subresources: vec![Subresource::status()],
        columns: columns(),
        strategy: &HorizontalPodAutoscalers,
        generate_name_check: GenerateNameCheck::OnCreate,
        ..Kind::built_in_version("autoscaling", "v2", "HorizontalPodAutoscaler", "horizontalpodautoscalers")
    }
}

fn columns() -> Vec<Column> {
    vec![
        Column::name(),
        Column::string("Reference", "The scale target."),
        Column::string("Targets", "Current and target metric values."),
        Column::string("MinPods", "The minimum number of replicas."),
        Column::string("MaxPods", "The maximum number of replicas."),
        Column::string("Replicas", "The current number of replicas."),
        Column::age(),
    ]
}

struct HorizontalPodAutoscalers;

impl Strategy for HorizontalPodAutoscalers {
    fn default(&self, object: &mut Value) {
        // Drop round-trip annotations left by v1 clients.
        v1::drop_annotations(object);
        let Some(behavior) = object.pointer_mut("/spec/behavior") else { return };
        let pods = json!({"type": "Pods", "value": 4, "periodSeconds": 15});
        let percent = json!({"type": "Percent", "value": 100, "periodSeconds": 15});
        let scale_up = object_mut(behavior, "scaleUp");
        set_default(scale_up, "stabilizationWindowSeconds", 0);
        set_default(scale_up, "policies", json!([pods, percent]));
        set_default(object_mut(behavior, "scaleDown"), "policies", json!([percent]));
        for rules in ["scaleUp", "scaleDown"] {
            set_default(&mut behavior[rules], "selectPolicy", "Max");
        }
    }

    fn validate(&self, errors: &mut Errors, object: &Value) {
        validate::spec(errors, &object["spec"]);
    }

    fn cells(&self, object: &Value, _now: i64) -> Vec<Value> {
        let (spec, target) = (&object["spec"], &object["spec"]["scaleTargetRef"]);
        let min_replicas =
            int(spec, "minReplicas").map_or_else(|| printer::UNSET.to_owned(), |min_replicas| min_replicas.to_string());
        vec![
            format!("{}/{}", str_field(target, "kind"), str_field(target, "name")).into(),
            format_targets(items(spec, "metrics"), items(&object["status"], "currentMetrics")).into(),
            min_replicas.into(),
            printer::number(object, "/spec/maxReplicas").into(),
            printer::number(object, "/status/currentReplicas").into(),
        ]
    }
}

/// Metric types and their source fields.
const SOURCES: [(&str, &str); 5] = [
    ("Object", "object"),
    ("External", "external"),
    ("Pods", "pods"),
    ("Resource", "resource"),
    ("ContainerResource", "containerResource"),
];

const MAX_METRICS_SHOWN: usize = 2;

fn format_targets(metrics: &[Value], current: &[Value]) -> String {
    let formatted = metrics
        .iter()
        .enumerate()
        .take(MAX_METRICS_SHOWN)
        .map(|(index, metric)| format_target(metric, current.get(index)));
    let formatted = printer::or_none(formatted.collect::<Vec<_>>().join(", "));
    match metrics.len().saturating_sub(MAX_METRICS_SHOWN) {
        0 => formatted,
        hidden_count => format!("{formatted} + {hidden_count} more..."),
    }
}

/// `cpu: 35%/80%`
fn format_target(metric: &Value, current: Option<&Value>) -> String {
    let Some((kind, field)) = SOURCES.into_iter().find(|(kind, _)| *kind == str_field(metric, "type")) else {
        return "<unknown type>".to_owned();
    };
    let source = &metric[field];
    let amount = |value: Option<&Value>| match value {
        Some(Value::String(quantity)) => Some(quantity.clone()),
        Some(percent) => Some(format!("{percent}%")),
        None => None,
    };
    let target_key =
        ["averageValue", "averageUtilization", "value"].into_iter().find(|key| source["target"].get(key).is_some());
    let target_key = target_key.unwrap_or_default();
    let current_value = amount(current.and_then(|current| current[field]["current"].get(target_key)));
    let desired = amount(source["target"].get(target_key));
    let formatted =
        format!("{}/{}", current_value.as_deref().unwrap_or("<unknown>"), desired.as_deref().unwrap_or("<auto>"));
    match (kind, target_key) {
        ("Resource" | "ContainerResource", _) => format!("{}: {formatted}", str_field(source, "name")),
        ("Object" | "External", "averageValue") => format!("{formatted} (avg)"),
        _ => formatted,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::table;

    /// Returns an HPA with these spec fields.
    pub fn autoscaler(overrides: &Value) -> Value {
        let mut object = json!({"apiVersion": "autoscaling/v2", "metadata": {"name": "a", "namespace": "n"}, "spec": {
            "scaleTargetRef": {"apiVersion": "apps/v1", "kind": "Deployment", "name": "web"}, "maxReplicas": 5}});
        for (key, value) in overrides.as_object().expect("fields of a spec") {
            object["spec"][key] = value.clone();
        }
        kind().default(&mut object);
        object
    }

    #[test]
    fn defaults_metrics_and_behavior() {
        let spec = &autoscaler(&json!({"behavior": {"scaleDown": {"stabilizationWindowSeconds": 60}}}))["spec"];
        let cpu = json!({"name": "cpu", "target": {"type": "Utilization", "averageUtilization": 80}});
        assert_eq!(spec["metrics"], json!([{"type": "Resource", "resource": cpu}]));
        let percent = json!({"type": "Percent", "value": 100, "periodSeconds": 15});
        assert_eq!(
            spec["behavior"]["scaleDown"],
            json!({"stabilizationWindowSeconds": 60, "selectPolicy": "Max", "policies": [percent]})
        );
        assert_eq!(spec["behavior"]["scaleUp"]["policies"][0]["value"], 4);
        assert_eq!(autoscaler(&json!({}))["spec"].get("behavior"), None);
    }

    #[test]
    fn table_shows_targets() {
        let queue = json!({"type": "External", "external": {"metric": {"name": "q"}, "target": {"type": "AverageValue", "averageValue": "30"}}});
        let cpu = json!({"type": "Resource", "resource": {"name": "cpu", "target": {"type": "Utilization", "averageUtilization": 50}}});
        let mut object = autoscaler(&json!({"metrics": [cpu, queue, cpu]}));
        object["status"] = json!({"currentReplicas": 2,
            "currentMetrics": [{"type": "Resource", "resource": {"name": "cpu", "current": {"averageUtilization": 35, "averageValue": "1"}}}]});
        let formatted = "cpu: 35%/50%, <unknown>/30 (avg) + 1 more...";
        assert_eq!(
            json!(table::cells(&kind(), &object, 0)),
            json!(["a", "Deployment/web", formatted, "1", 5, 2, "<unknown>"])
        );
    }
}
