//! Generates objects of the Gateway API, without their metadata. Pure.

use serde_json::{Value, json};

use crate::{draw::Draw, generators::BACKEND, manual::NAMESPACE};

pub const GROUP: &str = "gateway.networking.k8s.io";

/// Adds these kinds to the role `edit`, as an administrator would.
pub const ROLE: &str = "
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: gateway-editor
  labels: {rbac.authorization.k8s.io/aggregate-to-edit: 'true'}
rules:
  - apiGroups: [gateway.networking.k8s.io]
    resources: [gateways, httproutes, listenersets, tcproutes, udproutes]
    verbs: [get, list, watch, create, update, patch, delete]
";

pub fn gateway(draw: &mut Draw<'_>) -> Value {
    json!({"spec": {"gatewayClassName": "minik8s", "listeners": listeners(draw)}})
}

pub fn listener_set(draw: &mut Draw<'_>) -> Value {
    json!({"spec": {"parentRef": gateway_reference(draw), "listeners": listeners(draw)}})
}

/// A TCPRoute or UDPRoute.
pub fn route(draw: &mut Draw<'_>) -> Value {
    let sets =
        ["old-0".to_owned(), draw.name_of("ListenerSet")].map(|name| json!({"kind": "ListenerSet", "name": name}));
    let parents = [&[gateway_reference(draw), json!({"name": "old-0"})][..], &sets].concat();
    let service = if draw.chance(70) { BACKEND.to_owned() } else { draw.name_of("Service") };
    json!({"spec": {"parentRefs": parents, "rules": [{"backendRefs": [{"name": service, "port": 80}]}]}})
}

pub fn http_route(draw: &mut Draw<'_>) -> Value {
    let mut route = route(draw);
    route["spec"]["hostnames"] = draw.list(16, |draw, _| draw.host()).into();
    route["spec"]["rules"][0]["matches"] = json!([{"path": {"type": "PathPrefix", "value": draw.path()}}]);
    route
}

fn gateway_reference(draw: &mut Draw<'_>) -> Value {
    match (draw.chance(70), draw.object("Gateway")) {
        (true, Some(gateway)) => json!({"namespace": gateway.namespace, "name": gateway.name}),
        _ => json!({"namespace": NAMESPACE, "name": draw.name_of("Gateway")}),
    }
}

fn listeners(draw: &mut Draw<'_>) -> Vec<Value> {
    draw.list(16, |draw, index| {
        let (name, endpoint) = (format!("l{index}"), draw.endpoint());
        match draw.rng.u32(..4) {
            0 => json!({"name": name, "protocol": "HTTP", "port": endpoint.port, "hostname": draw.host()}),
            _ => json!({"name": name, "protocol": endpoint.protocol, "port": endpoint.port}),
        }
    })
}
