//! Defaulting for pods and pod templates.

use api::json::{int, is_true, items, items_mut, non_empty_str, object_mut, set_default, set_default_str, str_field};
use serde_json::{Map, Value, json};

use super::pull_policy::pull_policy;

/// Syncs `podIP` with the first of `podIPs`. If they differ, `podIP` wins.
fn sync_pod_ips(status: &mut Value) {
    let first = items(status, "podIPs").first().map(|entry| str_field(entry, "ip").to_owned()).unwrap_or_default();
    match non_empty_str(status, "podIP") {
        Some(pod_ip) if pod_ip != first => status["podIPs"] = json!([{"ip": pod_ip}]),
        None if !first.is_empty() => status["podIP"] = first.into(),
        _ => {}
    }
}

/// Defaults of a pod itself.
pub fn pod(object: &mut Value) {
    if let Some(status) = object.get_mut("status") {
        sync_pod_ips(status);
    }
    let spec = object_mut(object, "spec");
    template(spec);
    set_default(spec, "enableServiceLinks", true);
    if int(spec, "terminationGracePeriodSeconds").is_some_and(|seconds| seconds < 0) {
        // A negative period means the shortest graceful one.
        spec["terminationGracePeriodSeconds"] = 1.into();
    }
    let host_network = is_true(spec, "hostNetwork");
    for key in ["containers", "initContainers"] {
        for container in items_mut(spec, key) {
            requests_from_limits(container);
            if host_network {
                default_host_ports(container);
            }
        }
    }
}

/// Applies the template defaults that are not declared in `data/*.txt`. [`pod`] adds those that only pods get.
pub fn template(spec: &mut Value) {
    sync_service_account(spec);
    for key in ["initContainers", "containers", "ephemeralContainers"] {
        items_mut(spec, key).iter_mut().for_each(default_container);
    }
    items_mut(spec, "volumes").iter_mut().for_each(default_volume);
}

/// Syncs `serviceAccountName` with the deprecated `serviceAccount`.
pub fn sync_service_account(spec: &mut Value) {
    let account =
        non_empty_str(spec, "serviceAccountName").or(non_empty_str(spec, "serviceAccount")).map(str::to_owned);
    if let Some(account) = account {
        spec["serviceAccountName"] = account.as_str().into();
        spec["serviceAccount"] = account.into();
    }
}

fn default_container(container: &mut Value) {
    if str_field(container, "imagePullPolicy").is_empty() {
        let policy = pull_policy(str_field(container, "image"));
        set_default_str(container, "imagePullPolicy", policy);
    }
}

fn default_volume(volume: &mut Value) {
    let Some(fields) = volume.as_object_mut() else { return };
    if fields.keys().all(|key| key == "name") {
        fields.insert("emptyDir".to_owned(), Value::Object(Map::new()));
    }
    if let Some(source) = fields.get_mut("image")
        && str_field(source, "pullPolicy").is_empty()
    {
        let policy = pull_policy(str_field(source, "reference"));
        source["pullPolicy"] = policy.into();
    }
}

/// Defaults each missing request to its limit.
fn requests_from_limits(container: &mut Value) {
    let limits = container.get("resources").and_then(|resources| resources.get("limits")).and_then(Value::as_object);
    let Some(limits) = limits.cloned() else { return };
    let requests = object_mut(&mut container["resources"], "requests");
    for (resource, limit) in limits {
        set_default(requests, &resource, limit);
    }
}

/// Defaults `hostPort` to `containerPort`, for pods on the host network.
fn default_host_ports(container: &mut Value) {
    for port in items_mut(container, "ports") {
        if int(port, "hostPort").unwrap_or_default() == 0 {
            port["hostPort"] = port.get("containerPort").cloned().unwrap_or_else(|| json!(0));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::built_in::core::pod::kind;

    #[test]
    fn defaults_minimal_pod() {
        let mut object = json!({"spec": {"containers": [{"name": "c", "image": "nginx", "ports": [{"containerPort": 80}],
            "resources": {"limits": {"cpu": "1"}, "requests": {"memory": "1Gi"}},
            "readinessProbe": {"httpGet": {"port": 80}, "periodSeconds": 2}}],
            "volumes": [{"name": "a"}, {"name": "b", "configMap": {"name": "x"}}, {"name": "h", "hostPath": {"path": "/"}}]}});
        kind().default(&mut object);
        let expected = json!({"spec": {
            "containers": [{"name": "c", "image": "nginx", "imagePullPolicy": "Always",
                "ports": [{"containerPort": 80, "protocol": "TCP"}],
                "resources": {"limits": {"cpu": "1"}, "requests": {"memory": "1Gi", "cpu": "1"}},
                "readinessProbe": {"httpGet": {"port": 80, "path": "/", "scheme": "HTTP"}, "periodSeconds": 2,
                    "timeoutSeconds": 1, "successThreshold": 1, "failureThreshold": 3},
                "terminationMessagePath": "/dev/termination-log", "terminationMessagePolicy": "File"}],
            "volumes": [{"name": "a", "emptyDir": {}}, {"name": "b", "configMap": {"name": "x", "defaultMode": 420}},
                {"name": "h", "hostPath": {"path": "/", "type": ""}}],
            "dnsPolicy": "ClusterFirst", "restartPolicy": "Always", "schedulerName": "default-scheduler",
            "terminationGracePeriodSeconds": 30, "securityContext": {}, "enableServiceLinks": true}});
        assert_eq!(object, expected);
        let once = object.clone();
        kind().default(&mut object);
        assert_eq!(object, once, "idempotent");
    }

    #[test]
    fn template_omits_pod_only_defaults() {
        let mut spec = json!({"hostNetwork": true, "serviceAccount": "x",
            "containers": [{"name": "c", "ports": [{"containerPort": 80}], "resources": {"limits": {"cpu": "1"}}}]});
        let mut object = json!({"spec": spec});
        template(&mut spec);
        assert_eq!(spec.get("enableServiceLinks"), None);
        assert_eq!(spec["serviceAccountName"], "x");
        assert_eq!(spec["containers"][0]["resources"], json!({"limits": {"cpu": "1"}}));
        pod(&mut object);
        assert_eq!(object["spec"]["containers"][0]["ports"][0]["hostPort"], 80);
    }
}
