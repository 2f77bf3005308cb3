//! Explains why a Service has no ready endpoint. Pure.

use std::collections::BTreeSet;

use api::{conditions, json::items, meta, meta::selector::Selector, pod::is_sidecar};
use netdata::nft::frontend::Protocol;
use serde_json::Value;

/// Returns the cause, given the pods that the Service selects. `port` is one of its ports or node ports.
pub fn explain(service: &Value, port: u16, protocol: Protocol, pods: &[Value]) -> Option<String> {
    let Some(selector) = selector(service) else {
        return Some("it has no selector, and no EndpointSlice lists a ready address for this port".to_owned());
    };
    if pods.is_empty() {
        return Some(format!("its selector {selector} matches no pod in namespace {}", meta::namespace(service)));
    }
    let has_protocol = |entry: &&Value| Protocol::parse(entry["protocol"].as_str()) == Some(protocol);
    let find = |field: &str| items(&service["spec"], "ports").iter().filter(has_protocol).find(|it| it[field] == port);
    let target = find("port").or_else(|| find("nodePort")).and_then(|entry| entry["targetPort"].as_str());
    let has_target =
        |pod: &&Value| target.is_none_or(|name| ports(pod).filter(has_protocol).any(|it| it["name"] == name));
    let candidates: Vec<&Value> = pods.iter().filter(has_target).collect();
    let Some(first) = candidates.first() else {
        let names: BTreeSet<&str> =
            pods.iter().flat_map(ports).filter(has_protocol).filter_map(|it| it["name"].as_str()).collect();
        let names = if names.is_empty() { "none".to_owned() } else { Vec::from_iter(names).join(", ") };
        return Some(format!(
            "its targetPort {:?} names no {protocol} port of its pods (named ports: {names})",
            target?
        ));
    };
    let cause =
        format!("0 of {} pods are ready (pod {}: {})", candidates.len(), meta::name(first), unready_reason(first));
    // A pod may have become ready since the node answered.
    (!candidates.into_iter().any(is_ready)).then_some(cause)
}

pub fn selector(service: &Value) -> Option<Selector> {
    let pairs = service["spec"]["selector"].as_object().filter(|pairs| !pairs.is_empty())?;
    Some(Selector::from_pairs(pairs.iter().filter_map(|(key, value)| Some((key.as_str(), value.as_str()?)))))
}

pub fn is_ready(pod: &Value) -> bool {
    pod["metadata"]["deletionTimestamp"].is_null() && conditions::is_ready(pod)
}

/// Returns the ports of a pod's containers and sidecars.
fn ports(pod: &Value) -> impl Iterator<Item = &Value> {
    let sidecars =
        items(&pod["spec"], "initContainers").iter().filter(|init| is_sidecar(init["restartPolicy"].as_str()));
    items(&pod["spec"], "containers").iter().chain(sidecars).flat_map(|container| items(container, "ports"))
}

fn unready_reason(pod: &Value) -> &str {
    if !pod["metadata"]["deletionTimestamp"].is_null() {
        return "Terminating";
    }
    let status = &pod["status"];
    let mut containers = items(status, "initContainerStatuses").iter().chain(items(status, "containerStatuses"));
    let waiting = containers.find_map(|container| container["state"]["waiting"]["reason"].as_str());
    let mut unmet = items(status, "conditions").iter().filter(|condition| condition["status"] == "False");
    waiting.or_else(|| unmet.find_map(|it| it["reason"].as_str())).or(status["phase"].as_str()).unwrap_or("Pending")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn distinguishes_selector_port_name_and_readiness() {
        let service = json!({"metadata": {"namespace": "shop"}, "spec": {"selector": {"app": "web"},
            "ports": [{"port": 80, "nodePort": 30080, "targetPort": "http"}, {"port": 81, "targetPort": 81}]}});
        let pod = |port: &str, ready: &str| {
            json!({"metadata": {"name": port}, "spec": {"containers": [{"ports": [{"name": port}]}]},
                "status": {"conditions": [{"type": "Ready", "status": ready, "reason": "ContainersNotReady"}]}})
        };
        let unknown_name = Some("its targetPort \"http\" names no tcp port of its pods (named ports: web)");
        let unready = Some("0 of 1 pods are ready (pod http: ContainersNotReady)");
        for (port, pods, expected) in [
            (80, vec![], Some("its selector app=web matches no pod in namespace shop")),
            (80, vec![pod("web", "True")], unknown_name),
            (30080, vec![pod("web", "False")], unknown_name),
            (80, vec![pod("web", "True"), pod("http", "False")], unready),
            (81, vec![pod("http", "False")], unready),
            (80, vec![pod("http", "True")], None),
        ] {
            assert_eq!(explain(&service, port, Protocol::Tcp, &pods).as_deref(), expected);
        }
        assert!(explain(&json!({}), 80, Protocol::Tcp, &[]).is_some_and(|cause| cause.contains("no selector")));
    }
}
