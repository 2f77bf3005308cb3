//! Server-set fields of a new pod: service account, priority, QoS class and initial status.

use api::{
    json::{copy_field, items, object_mut, set_default, set_default_str},
    meta::{self, quantity::Quantity},
    well_known::MIRROR_POD_ANNOTATION,
};
use serde_json::{Value, json};

use super::{defaults, pod_resources};
use crate::built_in::core::resource_names::{amounts, is_pod_resource};

/// Applies what Kubernetes' built-in admission plugins set, before webhooks see the pod.
pub fn admit(object: &mut Value) {
    let is_mirror = meta::annotation(object, MIRROR_POD_ANNOTATION).is_some();
    let spec = object_mut(object, "spec");
    if !is_mirror {
        set_default_str(spec, "serviceAccountName", "default");
    }
    defaults::sync_service_account(spec);
    // Already set if the pod has a PriorityClass.
    set_default(spec, "priority", 0);
    set_default_str(spec, "preemptionPolicy", "PreemptLowerPriority");
}

pub fn prepare_new_pod(object: &mut Value) {
    admit(object);
    let created = meta::creation_timestamp(object).to_owned();
    let spec = object_mut(object, "spec");
    // Pod-level resources are defaulted here, after admission, so that they include the containers' LimitRange
    // defaults.
    pod_resources::default(spec);
    let gated = !items(spec, "schedulingGates").is_empty();
    let mut status = json!({"phase": "Pending", "qosClass": qos_class(spec)});
    if gated {
        status["conditions"] = json!([{"type": "PodScheduled", "status": "False", "reason": "SchedulingGated",
            "lastTransitionTime": created,
            "message": "Scheduling is blocked due to non-empty scheduling gates"}]);
    }
    object["status"] = status;
}

/// Restores server-set fields that an update omits, except the service account.
pub fn restore_server_fields(new: &mut Value, old: &Value) {
    let spec = object_mut(new, "spec");
    for key in ["priority", "preemptionPolicy", "resources"] {
        if spec.get(key).is_none() {
            copy_field(spec, &old["spec"], key);
        }
    }
}

/// Computes the QoS class. Pod-level resources take precedence over the containers'.
pub fn qos_class(spec: &Value) -> &'static str {
    let (mut guaranteed, mut best_effort) = (true, true);
    let pod_level = &spec["resources"];
    let containers = items(spec, "initContainers").iter().chain(items(spec, "containers"));
    let sources: Vec<&Value> =
        match ["requests", "limits"].iter().any(|key| amounts(pod_level, key).any(|(name, _)| is_pod_resource(name))) {
            true => vec![pod_level],
            false => containers.map(|container| &container["resources"]).collect(),
        };
    for resources in sources {
        for resource in ["cpu", "memory"] {
            let amount = |key: &str| {
                let value = resources.get(key)?.get(resource)?;
                Quantity::from_value(value).ok().filter(|quantity| !quantity.is_zero())
            };
            let (request, limit) = (amount("requests"), amount("limits"));
            best_effort &= request.is_none() && limit.is_none();
            guaranteed &= limit.is_some() && request == limit;
        }
    }
    match (best_effort, guaranteed) {
        (true, _) => "BestEffort",
        (false, true) => "Guaranteed",
        (false, false) => "Burstable",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_pod_is_pending_with_defaults() {
        let mut object = json!({"spec": {"containers": [{"name": "c"}]}});
        prepare_new_pod(&mut object);
        assert_eq!(object["status"], json!({"phase": "Pending", "qosClass": "BestEffort"}));
        let spec = &object["spec"];
        assert_eq!(spec["serviceAccountName"], "default");
        assert_eq!((&spec["priority"], &spec["preemptionPolicy"]), (&json!(0), &json!("PreemptLowerPriority")));
        let mut mirror = json!({"metadata": {"annotations": {MIRROR_POD_ANNOTATION: "x"}}, "spec": {}});
        prepare_new_pod(&mut mirror);
        assert_eq!(mirror["spec"].get("serviceAccountName"), None, "mirror pods get no service account");
    }

    #[test]
    fn update_restores_server_set_fields() {
        let mut old =
            json!({"spec": {"containers": [{"name": "c"}], "serviceAccountName": "a", "serviceAccount": "a"}});
        let mut new = old.clone();
        prepare_new_pod(&mut old);
        restore_server_fields(&mut new, &old);
        assert_eq!(new["spec"], old["spec"]);
    }

    #[test]
    fn computes_qos_class() {
        let full = json!({"cpu": "1", "memory": "1Gi"});
        let table = [
            (json!([{}]), "BestEffort"),
            (json!([{"resources": {"requests": full, "limits": full}}]), "Guaranteed"),
            (json!([{"resources": {"requests": full, "limits": full}}, {}]), "Burstable"),
            (json!([{"resources": {"requests": {"cpu": "1"}}}]), "Burstable"),
            (json!([{"resources": {"requests": {"cpu": "500m", "memory": "1Gi"}, "limits": full}}]), "Burstable"),
        ];
        for (containers, class) in table {
            assert_eq!(qos_class(&json!({"containers": containers})), class, "{containers}");
        }
        let pod_level = |resources: Value, container_resources: Value| json!({"resources": resources, "containers": [{"resources": container_resources}]});
        let table = [
            (pod_level(json!({"requests": full, "limits": full}), json!({})), "Guaranteed"),
            (pod_level(json!({"limits": {"cpu": "1"}, "requests": {"cpu": "1"}}), json!({})), "Burstable"),
            (pod_level(json!({"requests": {"cpu": "2"}}), json!({"requests": full, "limits": full})), "Burstable"),
            (pod_level(json!({}), json!({"requests": full, "limits": full})), "Guaranteed"),
        ];
        for (spec, class) in table {
            assert_eq!(qos_class(&spec), class, "{spec}");
        }
    }
}
