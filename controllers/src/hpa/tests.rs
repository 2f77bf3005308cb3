use std::time::Duration;

use k8s_openapi::api::{apps::v1::Deployment, autoscaling::v2::HorizontalPodAutoscalerSpec};
use serde_json::{Value, from_value};

use super::*;
use crate::{
    framework::plan::{Action, Resource},
    testing::{at, meta, running, time},
};

fn autoscaler(overrides: Value) -> HorizontalPodAutoscaler {
    let mut spec = json!({"scaleTargetRef": {"kind": "Deployment", "name": "web"}, "minReplicas": 1, "maxReplicas": 9,
        "metrics": [{"type": "Resource", "resource": {"name": "cpu", "target": {"type": "Utilization", "averageUtilization": 50}}}]});
    spec.as_object_mut().expect("an object").extend(overrides.as_object().expect("an object").clone());
    let spec: HorizontalPodAutoscalerSpec = from_value(spec).expect("a spec");
    HorizontalPodAutoscaler { metadata: meta("web"), spec, status: None }
}

/// Builds one pod per entry of `used`, its CPU usage in millicores. Zero means no metrics, and `None` means unready.
/// Each pod requests 100m CPU, alternately in its container and in the pod-level `spec.resources`.
fn pods(used: &[Option<f64>]) -> (Vec<Arc<Pod>>, HashMap<String, PodUsage>) {
    let (mut pods, mut usage) = (Vec::new(), HashMap::new());
    for (number, used) in used.iter().enumerate() {
        let name = format!("p{number}");
        let mut pod = running(&name, "n", used.map(|_| 0));
        let cpu_request = json!({"requests": {"cpu": "100m"}});
        let (container_resources, pod_resources) =
            if number % 2 == 0 { (cpu_request, Value::Null) } else { (Value::Null, cpu_request) };
        let spec = pod.spec.get_or_insert_default();
        spec.containers = from_value(json!([{"name": "c", "resources": container_resources}])).expect("containers");
        spec.resources = from_value(pod_resources).expect("resources");
        pod.status.get_or_insert_default().start_time = Some(time(0));
        pods.push(Arc::new(pod));
        if let Some(used) = used.filter(|used| *used > 0.0) {
            usage.insert(name, PodUsage { containers: [("c".to_owned(), (used, 0.0))].into(), window: None });
        }
    }
    (pods, usage)
}

/// Returns the new target size, if it changes.
fn reconcile(
    autoscaler: &HorizontalPodAutoscaler,
    used: &[Option<f64>],
    history: &mut History,
    now: i64,
) -> Option<i64> {
    size(&reconcile_with_metrics(autoscaler, used, Vec::new(), history, now))
}

fn size(written: &[(Subresource, Value)]) -> Option<i64> {
    written.iter().find_map(|(subresource, patch)| {
        patch["spec"]["replicas"].as_i64().filter(|_| *subresource == Subresource::Scale)
    })
}

/// Returns the writes in order. Custom metric values are in thousandths, and `now` is in seconds.
fn reconcile_with_metrics(
    autoscaler: &HorizontalPodAutoscaler,
    used: &[Option<f64>],
    custom_metrics: Vec<Option<MetricValues>>,
    history: &mut History,
    now: i64,
) -> Vec<(Subresource, Value)> {
    let (pods, used) = pods(used);
    let replicas = i32::try_from(pods.len()).expect("a small pod count");
    let resource = ObjectRef::named(Resource::of::<Deployment>(), "default", "web");
    let target = Ok(Target { resource, resource_version: "7".into(), replicas });
    let input = Input {
        hpa: autoscaler,
        target,
        pods: &pods,
        selector_error: None,
        usage: Ok(used),
        custom_metrics,
        now: at(now),
    };
    let plan = plan(&input, history);
    assert_eq!(plan.after, Some(Duration::from_secs(15)));
    let merge = |write: &Write| match &write.action {
        Action::Merge { subresource, patch, .. } => (*subresource, patch.clone()),
        other => panic!("expected a merge patch: {other:?}"),
    };
    plan.writes().map(merge).collect()
}

/// Returns a condition's status.
fn condition_is(status: &Value, kind: &str) -> Option<bool> {
    let conditions = status["status"]["conditions"].as_array()?;
    conditions.iter().find(|condition| condition["type"] == kind).map(|condition| condition["status"] == "True")
}

#[test]
fn scales_with_cpu_usage() {
    let default_hpa = autoscaler(json!({}));
    let no_window = autoscaler(json!({"behavior": {"scaleDown": {"stabilizationWindowSeconds": 0}}}));
    let high_tolerance = autoscaler(json!({"behavior": {"scaleUp": {"tolerance": "1.5"}}}));
    for (autoscaler, used, expected) in [
        (&default_hpa, &[Some(50.0), Some(52.0)][..], None),
        (&default_hpa, &[Some(100.0), Some(100.0)], Some(4)),
        // At most twice as many, or four; with a `behavior`, four more.
        (&default_hpa, &[Some(900.0)], Some(4)),
        (&no_window, &[Some(900.0)], Some(5)),
        (&default_hpa, &[Some(900.0), Some(900.0), Some(900.0), Some(900.0), Some(900.0)], Some(9)),
        // An initializing pod is assumed to use nothing.
        (&default_hpa, &[Some(100.0), None], None),
        // A pod without metrics is assumed to use its request on scale-down.
        (&no_window, &[Some(10.0), Some(0.0)], None),
        // The default stabilization window delays a scale-down.
        (&default_hpa, &[Some(10.0), Some(10.0)], None),
        (&high_tolerance, &[Some(100.0), Some(100.0)], None),
        (&no_window, &[Some(10.0), Some(10.0), Some(10.0)], Some(1)),
    ] {
        assert_eq!(reconcile(autoscaler, used, &mut History::default(), 1000), expected, "{used:?}");
    }
}

#[test]
fn a_new_pod_with_a_short_window_counts_as_one_without_metrics() {
    let hpa = autoscaler(json!({}));
    for (millicores, window_seconds, expected) in [
        ([125.0, 42.0, 42.0], [15, 1, 1], 3),
        ([125.0, 42.0, 42.0], [15, 15, 15], 5),
        ([125.0, 42.0, 42.0], [1, 1, 1], 5),
        ([40.0, 60.0, 60.0], [15, 1, 1], 3),
    ] {
        let (pods, mut used) = pods(&millicores.map(Some));
        for (pod, seconds) in pods.iter().zip(window_seconds) {
            let usage = used.get_mut(client::object::name(&**pod)).unwrap();
            usage.window = Some(MetricWindow { start: at(60 - seconds), length: SignedDuration::from_secs(seconds) });
        }
        let resource = ObjectRef::named(Resource::of::<Deployment>(), "default", "web");
        let target = Ok(Target { resource, resource_version: "7".into(), replicas: 3 });
        let input = Input {
            hpa: &hpa,
            target,
            pods: &pods,
            selector_error: None,
            usage: Ok(used),
            custom_metrics: Vec::new(),
            now: at(60),
        };
        let metric = &hpa.spec.metrics.as_ref().unwrap()[0];
        let proposal = replica_calculator::propose(&input, input.target.as_ref().ok().unwrap(), 0, metric).unwrap();
        assert_eq!(proposal.replicas, expected, "{millicores:?} {window_seconds:?}");
    }
}

#[test]
fn rescale_has_resource_version_precondition() {
    let written =
        reconcile_with_metrics(&autoscaler(json!({})), &[Some(900.0)], Vec::new(), &mut History::default(), 1000);
    let (_, rescale) =
        written.iter().find(|(subresource, _)| *subresource == Subresource::Scale).expect("a scale write");
    assert_eq!(rescale["metadata"]["resourceVersion"], "7");
}

#[test]
fn failed_rescale_does_not_count_against_limit() {
    let (autoscaler, mut history) = (autoscaler(json!({"behavior": {}})), History::default());
    let sizes = [1000, 1001].map(|now| reconcile(&autoscaler, &[Some(900.0)], &mut history, now));
    assert_eq!(sizes, [Some(5), Some(5)]);
}

#[test]
fn scales_on_custom_and_external_metrics() {
    let two = [Some(50.0), Some(50.0)];
    let desired_size = |metric: Value, metric_values: &[(&str, f64)]| {
        let metric_values = metric_values.iter().map(|(pod, value)| ((*pod).to_owned(), *value)).collect();
        let autoscaler = autoscaler(json!({"metrics": [metric]}));
        size(&reconcile_with_metrics(&autoscaler, &two, vec![Some(Ok(metric_values))], &mut History::default(), 1000))
    };
    let external =
        |target: Value| json!({"type": "External", "external": {"metric": {"name": "queue"}, "target": target}});
    let average = || json!({"type": "AverageValue", "averageValue": "10"});
    assert_eq!(desired_size(external(average()), &[("", 20_000.0), ("", 13_000.0)]), Some(4));
    assert_eq!(desired_size(external(average()), &[("", 21_000.0)]), None, "within the tolerance");
    assert_eq!(desired_size(external(json!({"type": "Value", "value": "10"})), &[("", 15_000.0)]), Some(3));
    let object =
        json!({"describedObject": {"kind": "Ingress", "name": "i"}, "metric": {"name": "hits"}, "target": average()});
    assert_eq!(desired_size(json!({"type": "Object", "object": object}), &[("i", 30_000.0)]), Some(3));
    let pods = json!({"type": "Pods", "pods": {"metric": {"name": "hits"}, "target": average()}});
    assert_eq!(desired_size(pods, &[("p0", 10_000.0), ("p1", 20_000.0)]), Some(3));
}

#[test]
fn scale_down_is_stabilized() {
    let (autoscaler, mut history) = (autoscaler(json!({})), History::default());
    let (busy, idle) = ([Some(50.0), Some(50.0)], [Some(5.0), Some(5.0)]);
    assert_eq!(reconcile(&autoscaler, &busy, &mut history, 0), None);
    assert_eq!(reconcile(&autoscaler, &idle, &mut history, 15), None);
    assert_eq!(reconcile(&autoscaler, &idle, &mut history, 310), Some(1));
}

#[test]
fn policies_limit_rate_and_never_reverse() {
    let doubling = json!({"scaleUp": {"policies": [{"type": "Percent", "value": 100, "periodSeconds": 60}]}});
    let (autoscaler, mut history) = (autoscaler(json!({"behavior": doubling})), History::default());
    let busy = [Some(900.0); 4];
    assert_eq!(reconcile(&autoscaler, &busy[..2], &mut history, 1000), Some(4));
    assert_eq!(reconcile(&autoscaler, &busy, &mut history, 1015), None);
    // A user scaled the target down.
    assert_eq!(reconcile(&autoscaler, &busy[..2], &mut history, 1030), None);
    assert_eq!(reconcile(&autoscaler, &busy, &mut history, 1061), Some(8));
}

#[test]
fn scales_from_zero_only_after_own_scale_down() {
    let external = json!({"metric": {"name": "queue"}, "target": {"type": "AverageValue", "averageValue": "10"}});
    let metrics = json!([{"type": "External", "external": external}]);
    let mut autoscaler = autoscaler(json!({"minReplicas": 0, "metrics": metrics,
        "behavior": {"scaleDown": {"stabilizationWindowSeconds": 0}}}));
    let metric_values = |queue: f64| vec![Some(Ok(vec![(String::new(), queue)]))];
    let reconcile = |autoscaler: &HorizontalPodAutoscaler, pods: usize, queue: f64| {
        size(&reconcile_with_metrics(
            autoscaler,
            &vec![Some(1.0); pods],
            metric_values(queue),
            &mut History::default(),
            1000,
        ))
    };
    let written = reconcile_with_metrics(&autoscaler, &[Some(1.0)], metric_values(0.0), &mut History::default(), 1000);
    let [(Subresource::Status, status), (Subresource::Scale, scale_patch)] = &written[..] else {
        panic!("expected status before scale: {written:?}")
    };
    assert_eq!((&scale_patch["spec"]["replicas"], condition_is(status, SCALED_TO_ZERO)), (&json!(0), Some(true)));
    assert_eq!(reconcile(&autoscaler, 0, 20_000.0), None, "a user scaled it to zero");
    let scaled_to_zero = json!({"conditions": [{"type": "ScaledToZero", "status": "True"}], "desiredReplicas": 0});
    autoscaler.status = Some(from_value(scaled_to_zero).expect("a status"));
    assert_eq!((reconcile(&autoscaler, 0, 20_000.0), reconcile(&autoscaler, 0, 0.0)), (Some(2), None));
    // Without a `ScaledToZero` condition, the reason of `ScalingActive` tells who scaled the target to zero.
    for (reason, expected) in [("ValidMetricFound", Some(2)), ("ScalingDisabled", None)] {
        let legacy_status = json!({"conditions": [{"type": "ScalingActive", "status": "True", "reason": reason}],
            "desiredReplicas": 0});
        autoscaler.status = Some(from_value(legacy_status).expect("a status"));
        assert_eq!(reconcile(&autoscaler, 0, 20_000.0), expected, "{reason}");
    }
}

#[test]
fn missing_metric_blocks_scale_down() {
    let missing = json!({"type": "External", "external": {"metric": {"name": "queue"},
        "target": {"type": "AverageValue", "averageValue": "10"}}});
    let mut both = autoscaler(json!({}));
    both.spec.metrics.get_or_insert_default().push(from_value(missing).expect("a metric"));
    for (used, expected) in [(50.0, true), (10.0, false)] {
        let custom_metrics = vec![None, Some(Err("no adapter".to_owned()))];
        let written = reconcile_with_metrics(&both, &[Some(used); 2], custom_metrics, &mut History::default(), 1000);
        let [(Subresource::Status, status)] = &written[..] else { panic!("expected only a status write: {written:?}") };
        assert_eq!(condition_is(status, "ScalingActive"), Some(expected), "{used}");
    }
}

#[test]
fn current_metrics_keep_their_positions_and_are_cleared_at_zero() {
    let missing = json!({"type": "External", "external": {"metric": {"name": "queue"},
        "target": {"type": "AverageValue", "averageValue": "10"}}});
    let mut both = autoscaler(json!({}));
    both.spec.metrics.get_or_insert_default().insert(0, from_value(missing).expect("a metric"));
    let written = reconcile_with_metrics(&both, &[Some(50.0)], Vec::new(), &mut History::default(), 1000);
    let status = &written[0].1["status"];
    assert_eq!(status["currentMetrics"][0], json!({"type": ""}));
    assert_eq!(status["currentMetrics"][1]["type"], "Resource");

    both.status = Some(from_value(status.clone()).expect("a status"));
    assert!(stays_at_zero(&both));
    let written = reconcile_with_metrics(&both, &[], Vec::new(), &mut History::default(), 1015);
    assert_eq!(written[0].1["status"].get("currentMetrics"), Some(&Value::Null));
}

#[test]
fn container_resource_failure_has_its_own_reason() {
    let source = json!({"name": "cpu", "container": "absent", "target": {"type": "AverageValue", "averageValue": "1"}});
    let autoscaler = autoscaler(json!({"metrics": [{"type": "ContainerResource", "containerResource": source}]}));
    let written = reconcile_with_metrics(&autoscaler, &[Some(50.0)], Vec::new(), &mut History::default(), 1000);
    let [(Subresource::Status, patch)] = &written[..] else { panic!("expected one status write: {written:?}") };
    let conditions = patch["status"]["conditions"].as_array().expect("conditions");
    let active = conditions.iter().find(|condition| condition["type"] == "ScalingActive").expect("the condition");
    assert_eq!(active["reason"], "FailedGetContainerResourceMetric");
}

#[test]
fn records_events_for_failures() {
    let autoscaler = autoscaler(json!({}));
    let input = Input {
        hpa: &autoscaler,
        target: Err("gone".to_owned()),
        pods: &[],
        selector_error: None,
        usage: Err("no".into()),
        custom_metrics: Vec::new(),
        now: at(0),
    };
    let reasons = |input: &Input<'_>| {
        let events = plan(input, &mut History::default()).events;
        events.iter().filter_map(|event| Some(event.on_success.as_ref()?.reason)).collect::<Vec<_>>()
    };
    assert_eq!(reasons(&input), ["FailedGetScale"]);
    let resource = ObjectRef::named(Resource::of::<Deployment>(), "default", "web");
    let target = |replicas| Ok(Target { resource: resource.clone(), resource_version: "7".into(), replicas });
    let ambiguous = Some(("AmbiguousSelector", "two HPAs select these pods".to_owned()));
    let mut ambiguous = Input { target: target(2), selector_error: ambiguous, ..input };
    assert_eq!(reasons(&ambiguous), ["AmbiguousSelector"]);
    // The replica bounds apply regardless of metrics.
    ambiguous.target = target(1000);
    let bounded = plan(&ambiguous, &mut History::default());
    let is_scaled = |write: &Write| matches!(write.action, Action::Merge { subresource: Subresource::Scale, .. });
    assert!(bounded.writes().any(is_scaled), "{bounded:?}");
    let no_metrics = Input { target: target(2), selector_error: None, ..ambiguous };
    assert_eq!(reasons(&no_metrics), ["FailedGetResourceMetric", "FailedComputeMetricsReplicas"]);
}

#[test]
fn scaling_history_saturates() {
    for change in [i32::MAX, -i32::MAX] {
        let history = History { changes: vec![(at(0), change); 3], ..History::default() };
        assert!(scale_limit(None, &history, 5, at(1), true) >= 5);
        assert!((0..=5).contains(&scale_limit(None, &history, 5, at(1), false)));
    }
}
