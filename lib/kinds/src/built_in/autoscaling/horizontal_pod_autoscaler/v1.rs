//! HPA conversion for `autoscaling/v1`, which has only a CPU target. Other v2 fields round-trip through annotations.

use std::sync::Arc;

use api::{
    json::{object_mut, set_default, str_field},
    meta, schema,
};
use serde_json::{Map, Value, json};

use crate::{
    kind::{Alias, Kind, Subresource, cow_strs},
    rules,
};

pub fn kind() -> Kind {
    Kind {
        short_names: cow_strs(&["hpa"]),
        categories: cow_strs(&["all"]),
        subresources: vec![Subresource::status()],
        columns: super::columns(),
        alias: Some(Alias {
            stored: Arc::new(super::kind()),
            renamed_fields: &[],
            to_stored: Some(to_stored),
            from_stored: Some(from_stored),
        }),
        ..Kind::built_in("autoscaling", "HorizontalPodAutoscaler", "horizontalpodautoscalers")
    }
}

/// The round-trip annotations: key, `spec` or `status`, stored field, and its type.
const ROUND_TRIP_ANNOTATIONS: [(&str, &str, &str, &str); 4] = [
    ("autoscaling.alpha.kubernetes.io/metrics", "spec", "metrics", "MetricSpec"),
    ("autoscaling.alpha.kubernetes.io/behavior", "spec", "behavior", "HorizontalPodAutoscalerBehavior"),
    ("autoscaling.alpha.kubernetes.io/current-metrics", "status", "currentMetrics", "MetricStatus"),
    ("autoscaling.alpha.kubernetes.io/conditions", "status", "conditions", "HorizontalPodAutoscalerCondition"),
];

/// Kubernetes reserves these and drops them. The tolerances round-trip in the behavior annotation.
const TOLERANCE_ANNOTATIONS: [&str; 2] =
    ["autoscaling.alpha.kubernetes.io/scale-down-tolerance", "autoscaling.alpha.kubernetes.io/scale-up-tolerance"];

/// Removes the round-trip annotations.
pub fn drop_annotations(object: &mut Value) {
    let Some(annotations) = object.pointer_mut("/metadata/annotations").and_then(Value::as_object_mut) else { return };
    annotations.retain(|key, _| ROUND_TRIP_ANNOTATIONS.iter().all(|(annotation, ..)| annotation != key));
    annotations.retain(|key, _| !TOLERANCE_ANNOTATIONS.contains(&key.as_str()));
    if annotations.is_empty() {
        meta::unset(object, "annotations");
    }
}

fn from_stored(object: &mut Value) {
    if let Some(metrics) = object.pointer_mut("/spec/metrics").and_then(Value::as_array_mut) {
        let percent = metrics.iter().find_map(|metric| MetricRole::Target.utilization(metric)).cloned();
        metrics.retain(|metric| MetricRole::Target.utilization(metric).is_none());
        if let Some(percent) = percent {
            object["spec"]["targetCPUUtilizationPercentage"] = percent;
        }
    }
    let status = object_mut(object, "status");
    set_default(status, "currentReplicas", 0);
    let current = status.get("currentMetrics").and_then(Value::as_array).into_iter().flatten();
    if let Some(percent) = current.filter_map(|metric| MetricRole::Current.utilization(metric)).next_back().cloned() {
        status["currentCPUUtilizationPercentage"] = percent;
    }
    for (annotation, section, field, _) in ROUND_TRIP_ANNOTATIONS {
        let value = object.get_mut(section).and_then(Value::as_object_mut).and_then(|fields| fields.remove(field));
        let value = match (field, value) {
            (_, None) => continue,
            (_, Some(Value::Array(items))) if items.is_empty() => continue,
            ("metrics", Some(metrics)) => map_items(metrics, |metric| MetricRole::Target.v1_metric(&metric)),
            ("currentMetrics", Some(metrics)) => map_items(metrics, |metric| MetricRole::Current.v1_metric(&metric)),
            ("behavior", Some(behavior)) => recase_keys(behavior, char::to_ascii_uppercase),
            (_, Some(value)) => value,
        };
        meta::set_annotation(object, annotation, &value.to_string());
    }
}

fn to_stored(object: &mut Value) {
    for (section, v1_field, stored, role) in [
        ("spec", "targetCPUUtilizationPercentage", "metrics", MetricRole::Target),
        ("status", "currentCPUUtilizationPercentage", "currentMetrics", MetricRole::Current),
    ] {
        let fields = object.get_mut(section).and_then(Value::as_object_mut);
        if let Some(fields) = fields
            && let Some(percent) = fields.remove(v1_field)
        {
            fields.insert(stored.to_owned(), json!([role.cpu_metric(&percent)]));
        }
    }
    for (annotation, section, field, ty) in ROUND_TRIP_ANNOTATIONS {
        let Some(value) = meta::annotation(object, annotation).and_then(|text| serde_json::from_str(text).ok()) else {
            continue;
        };
        if Value::is_array(&value) == (field == "behavior") {
            continue;
        }
        let value = match field {
            "metrics" => map_items(value, |metric| MetricRole::Target.to_stored(&metric)),
            "currentMetrics" => map_items(value, |metric| MetricRole::Current.to_stored(&metric)),
            "behavior" => recase_keys(value, char::to_ascii_lowercase),
            _ => value,
        };
        let Some(mut value) = decode_checked(value, ty) else { continue };
        let stored_value = &mut object_mut(object, section)[field];
        // The CPU metric from the v1 field comes last.
        if let ("metrics", Some(metrics), Some(cpu)) = (field, value.as_array_mut(), stored_value.as_array_mut()) {
            metrics.append(cpu);
        }
        *stored_value = value;
    }
    drop_annotations(object);
}

/// Returns the value if it decodes as `ty`. Annotations are untrusted input.
fn decode_checked(mut value: Value, ty: &str) -> Option<Value> {
    let message = schema::message(&format!("io.k8s.api.autoscaling.v2.{ty}"))?;
    let decodes = |value: &mut Value| rules::decode(message, value).is_ok();
    let is_valid = match &mut value {
        Value::Array(items) => items.iter_mut().all(decodes),
        // Ignore an empty behavior annotation: defaulting would fill `behavior: {}` with scaling policies.
        object => *object != json!({}) && decodes(object),
    };
    is_valid.then_some(value)
}

fn map_items(list: Value, change: impl FnMut(Value) -> Value) -> Value {
    match list {
        Value::Array(items) => items.into_iter().map(change).collect(),
        other => other,
    }
}

/// Changes the case of each key's first letter: Kubernetes writes the behavior annotation with Go field names.
fn recase_keys(value: Value, recase: fn(&char) -> char) -> Value {
    match value {
        Value::Object(fields) => {
            let name = |name: &str| {
                let mut letters = name.chars();
                letters.next().map(|first| recase(&first)).into_iter().chain(letters).collect()
            };
            let fields = fields.into_iter().map(|(key, value)| (name(&key), recase_keys(value, recase)));
            Value::Object(fields.collect::<Map<String, Value>>())
        }
        list => map_items(list, |item| recase_keys(item, recase)),
    }
}

/// Maps v1 metric fields to their stored paths. `@` is `target` in a spec and `current` in a status.
const METRIC_FIELD_PATHS: [(&str, &[(&str, &str)]); 5] = [
    (
        "object",
        &[
            ("target", "/describedObject"),
            ("metricName", "/metric/name"),
            ("selector", "/metric/selector"),
            ("@Value", "/@/value"),
            ("averageValue", "/@/averageValue"),
        ],
    ),
    (
        "external",
        &[
            ("metricName", "/metric/name"),
            ("metricSelector", "/metric/selector"),
            ("@Value", "/@/value"),
            ("@AverageValue", "/@/averageValue"),
        ],
    ),
    ("pods", &[("metricName", "/metric/name"), ("selector", "/metric/selector"), ("@AverageValue", "/@/averageValue")]),
    ("resource", RESOURCE_FIELD_PATHS),
    ("containerResource", RESOURCE_FIELD_PATHS),
];

const RESOURCE_FIELD_PATHS: &[(&str, &str)] = &[
    ("name", "/name"),
    ("container", "/container"),
    ("@AverageUtilization", "/@/averageUtilization"),
    ("@AverageValue", "/@/averageValue"),
];

/// Whether a metric is a target or a current value.
#[derive(Clone, Copy, PartialEq, Eq)]
enum MetricRole {
    Target,
    Current,
}

impl MetricRole {
    fn expand(self, name: &str) -> String {
        name.replace('@', if self == MetricRole::Target { "target" } else { "current" })
    }

    /// Returns the CPU utilization, if this is such a metric.
    fn utilization(self, metric: &Value) -> Option<&Value> {
        let resource = metric.get("resource").filter(|resource| str_field(resource, "name") == "cpu")?;
        resource.pointer(&self.expand("/@/averageUtilization"))
    }

    /// The inverse of [`MetricRole::utilization`].
    fn cpu_metric(self, percent: &Value) -> Value {
        let metric =
            json!({"type": "Resource", "resource": {"name": "cpu", self.expand("@AverageUtilization"): percent}});
        self.to_stored(&metric)
    }

    fn v1_metric(self, metric: &Value) -> Value {
        let mut out = json!({"type": metric["type"]});
        for (source, names) in METRIC_FIELD_PATHS.iter().filter(|(source, _)| metric.get(source).is_some()) {
            let value = |stored: &str| metric[*source].pointer(&self.expand(stored)).cloned();
            out[*source] =
                names.iter().filter_map(|(v1_field, stored)| Some((self.expand(v1_field), value(stored)?))).collect();
            if self == MetricRole::Current && ["pods", "resource", "containerResource"].contains(source) {
                set_default(&mut out[*source], "currentAverageValue", "0");
            }
        }
        out
    }

    fn to_stored(self, metric: &Value) -> Value {
        let mut out = json!({"type": metric["type"]});
        for (source, names) in METRIC_FIELD_PATHS.iter().filter(|(source, _)| metric.get(source).is_some()) {
            let stored_source = object_mut(&mut out, source);
            for (v1_field, stored) in *names {
                if let Some(value) = metric[*source].get(self.expand(v1_field)) {
                    *self
                        .expand(stored)
                        .split('/')
                        .skip(1)
                        .fold(&mut *stored_source, |parent, name| &mut parent[name]) = value.clone();
                }
            }
            if self == MetricRole::Target {
                set_target_type(object_mut(stored_source, "target"));
            }
        }
        out
    }
}

/// Infers a target's `type`.
fn set_target_type(target: &mut Value) {
    // Typed v1 clients cannot omit `targetValue`, so zero beside an average means unset.
    if target.get("averageValue").is_some() && target["value"] == "0" {
        let fields = target.as_object_mut();
        fields.and_then(|fields| fields.remove("value"));
    }
    let kinds = [("averageUtilization", "Utilization"), ("averageValue", "AverageValue")];
    let kind = kinds.into_iter().find(|(key, _)| target.get(key).is_some()).map_or("Value", |(_, kind)| kind);
    target["type"] = kind.into();
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::built_in::autoscaling::horizontal_pod_autoscaler::tests::autoscaler;

    #[test]
    fn converts_cpu_target() {
        let mut object = autoscaler(&json!({}));
        let (stored, v1) = (object.clone(), kind());
        v1.from_stored(&mut object);
        assert_eq!(object["apiVersion"], "autoscaling/v1");
        assert_eq!(
            (&object["spec"]["targetCPUUtilizationPercentage"], object["spec"].get("metrics")),
            (&json!(80), None)
        );
        assert_eq!(meta::annotations(&object), None);
        v1.to_stored(&mut object);
        assert_eq!((&object["apiVersion"], &object["spec"]), (&stored["apiVersion"], &stored["spec"]));
    }

    #[test]
    fn round_trips_through_annotations() {
        let metric = |kind: &str, field: &str, source: Value| json!({"type": kind, field: source});
        let queue = json!({"name": "q", "selector": {"matchLabels": {"a": "b"}}});
        let cpu = |target: Value| json!({"name": "cpu", "target": target});
        let average = json!({"type": "AverageValue", "averageValue": "2"});
        let value = json!({"type": "Value", "value": "3"});
        let mut object = autoscaler(&json!({
        "behavior": {"scaleDown": {"selectPolicy": "Disabled"}},
        "metrics": [
            metric("Pods", "pods", json!({"metric": queue, "target": average})),
            metric("External", "external", json!({"metric": queue, "target": value})),
            metric("Object", "object", json!({"metric": queue, "target": value, "describedObject": {"kind": "Service", "name": "s"}})),
            metric("Resource", "resource", cpu(average.clone())),
            metric("Resource", "resource", cpu(json!({"type": "Utilization", "averageUtilization": 70}))),
        ]}));
        object["status"] = json!({"currentReplicas": 1, "desiredReplicas": 2,
            "conditions": [{"type": "AbleToScale", "status": "True"}],
            "currentMetrics": [metric("Resource", "resource", json!({"name": "cpu", "current": {"averageUtilization": 30, "averageValue": "1"}}))]});
        meta::set_annotation(&mut object, "example.com/unrelated", "kept");
        let (stored, v1) = (object.clone(), kind());
        v1.from_stored(&mut object);
        assert_eq!(object["spec"]["targetCPUUtilizationPercentage"], 70);
        assert_eq!(
            object["status"],
            json!({"currentReplicas": 1, "desiredReplicas": 2, "currentCPUUtilizationPercentage": 30})
        );
        // The four round-trip annotations and the unrelated one.
        assert_eq!(meta::annotations(&object).map(Map::len), Some(5));
        assert!(
            meta::annotation(&object, ROUND_TRIP_ANNOTATIONS[1].0)
                .is_some_and(|text| text.contains("\"SelectPolicy\":\"Disabled\""))
        );
        v1.to_stored(&mut object);
        assert_eq!(object, stored);
        meta::set_annotation(&mut object, ROUND_TRIP_ANNOTATIONS[0].0, "[{\"type\": 5}]");
        v1.to_stored(&mut object);
        assert_eq!(object["spec"], stored["spec"], "an invalid annotation is ignored");
    }
}
