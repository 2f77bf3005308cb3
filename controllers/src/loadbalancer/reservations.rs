//! Reserves the ports of Ingresses, Gateways and Services against later host ports. Pure.

use std::{collections::BTreeMap, net::IpAddr, sync::Arc};

use client::object;
use k8s_openapi::api::core::v1::{Namespace, Service};
use serde_json::json;
use shared::{
    port_grant::{
        Grant, Port,
        reservations::{self, Reservations},
    },
    views::pod::Pod,
};

use super::listeners::{HostPortUsers, Listeners};
use crate::framework::plan::{ObjectRef, Plan, Step, Subresource, Write};

/// Keeps the record within the 256 KiB of an object's annotations.
const MAX_RESERVATIONS: usize = 1024;
/// The share of one namespace's Services, and that of all Gateways, so that no tenant fills the record.
const MAX_PER_NAMESPACE: usize = 128;

/// A port in use.
struct Claim<'a> {
    port: Port,
    /// `None` for the addresses of all nodes.
    ip: Option<IpAddr>,
    /// A Service's namespace, whose pods may be its backends.
    namespace: Option<&'a str>,
}

pub fn plan(
    system_namespace: &Namespace,
    listeners: &Listeners<'_>,
    services: &[Arc<Service>],
    host_ports: &HostPortUsers,
) -> Plan {
    let old = reservations::recorded(system_namespace);
    let mut new = reserve(&old, listeners, services, host_ports);
    let is_adopted = object::annotation(system_namespace, reservations::ADOPTED_ANNOTATION).is_some();
    if !is_adopted {
        adopt_running_pods(&mut new, listeners.pods);
    }
    if new == old && (is_adopted || new.is_empty()) {
        return Plan::nothing();
    }
    let record = (!new.is_empty()).then(|| json!(new).to_string());
    let annotations = json!({reservations::ANNOTATION: record, reservations::ADOPTED_ANNOTATION: "true"});
    let patch = json!({"metadata": {"annotations": annotations}});
    Plan::nothing().then(Step::parallel(vec![Write::merge(ObjectRef::of(system_namespace), Subresource::Main, patch)]))
}

/// A running pod with a `nodeName` or on the host network may have been admitted unchecked. Its replacement needs the
/// port too. See `api::release_0_3_0`.
fn adopt_running_pods(reserved: &mut Reservations, pods: &[Arc<Pod>]) {
    let bound = pods.iter().filter(|pod| pod.spec.as_ref().is_some_and(|spec| spec.node_name.is_some()));
    let users = HostPortUsers::of_pods(&Vec::from_iter(bound.cloned()));
    for (key, exempt) in reserved {
        if let Some(port) = key.split(' ').next().and_then(Port::parse) {
            exempt.extend(users.namespaces(port).map(str::to_owned));
        }
    }
}

/// A new reservation exempts the namespaces whose pods or workloads have the port. It stays as it is while the port is
/// in use.
fn reserve(
    old: &Reservations,
    listeners: &Listeners<'_>,
    services: &[Arc<Service>],
    host_ports: &HostPortUsers,
) -> Reservations {
    let at_nodes = |port| Claim { port, ip: None, namespace: None };
    let mut claims: Vec<Claim<'_>> = listeners.gateway_ports().map(at_nodes).collect();
    claims.extend(services.iter().flat_map(|service| service_claims(service)));
    // At the limit, the later claims are left out.
    claims.sort_by_cached_key(|it| (!old.contains_key(&reservations::key(it.port, it.ip)), it.port, it.ip));
    let mut counts = BTreeMap::<Option<&str>, usize>::new();
    claims.retain(|claim| {
        let count = counts.entry(claim.namespace).or_default();
        *count += 1;
        *count <= MAX_PER_NAMESPACE
    });
    let mut new = Reservations::new();
    for claim in listeners.ingress_ports().map(at_nodes).chain(claims).take(MAX_RESERVATIONS) {
        let key = reservations::key(claim.port, claim.ip);
        let earlier = host_ports.namespaces(claim.port);
        let exempt = old.get(&key).cloned().unwrap_or_else(|| earlier.map(str::to_owned).collect());
        new.entry(key).or_insert(exempt).extend(claim.namespace.map(str::to_owned));
    }
    new
}

fn service_claims(service: &Service) -> Vec<Claim<'_>> {
    let Some(grant) = Grant::of(service) else { return Vec::new() };
    let namespace = Some(object::namespace(service));
    let places = grant.at_nodes.then_some(None).into_iter().chain(grant.external_ips.iter().copied().map(Some));
    let claims = places.flat_map(|ip| grant.ports.iter().map(move |port| Claim { port: *port, ip, namespace }));
    claims.take(MAX_PER_NAMESPACE).collect()
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::core::v1::PodTemplateSpec;
    use serde_json::{Value, from_value};
    use shared::port_grant;

    use super::*;
    use crate::{framework::plan::Action, testing::time};

    fn pod_spec() -> Value {
        json!({"containers": [{"name": "c", "ports": [{"containerPort": 1, "hostPort": 80}]}]})
    }

    fn pod(namespace: &str) -> Arc<Pod> {
        from_value(json!({"metadata": {"namespace": namespace}, "spec": pod_spec()})).expect("a pod")
    }

    #[test]
    fn only_earlier_host_ports_are_exempt() {
        let grant = json!({"type": port_grant::CONDITION, "status": "True", "reason": "Granted",
            "message": "UDP/53 at nodes,192.0.2.1", "lastTransitionTime": time(0)});
        let service = json!({"metadata": {"namespace": "dns"}, "status": {"conditions": [grant]}});
        let services = [from_value(service).expect("a Service")];
        let listeners = Listeners { ingresses: &[Arc::default()], classes: &[], slices: &[], pods: &[] };
        let template: PodTemplateSpec = from_value(json!({"spec": pod_spec()})).expect("a template");
        let mut users = HostPortUsers::of_pods(&[pod("first")]);
        users.add("idle", Some(&template));
        let record = reserve(&Reservations::new(), &listeners, &services, &users);
        users.add("later", Some(&template));
        let expected =
            json!({"TCP/80": ["first", "idle"], "TCP/443": [], "UDP/53": ["dns"], "UDP/53 at 192.0.2.1": ["dns"]});
        assert_eq!(json!(record), expected);
        assert_eq!(reserve(&record, &listeners, &services, &users), record);
        assert!(reserve(&record, &Listeners { ingresses: &[], ..listeners }, &[], &users).is_empty());
    }

    #[test]
    fn upgrade_exempts_running_pods_once() {
        let mut spec = pod_spec();
        spec["nodeName"] = "a".into();
        let running = from_value(json!({"metadata": {"namespace": "running"}, "spec": spec})).expect("a pod");
        let pods = [running, pod("pending")];
        let listeners = Listeners { ingresses: &[Arc::default()], classes: &[], slices: &[], pods: &pods };
        let record_after = |annotations: &Value| {
            let namespace = from_value(json!({"metadata": {"annotations": annotations}})).expect("a namespace");
            let plan = plan(&namespace, &listeners, &[], &HostPortUsers::of_pods(&pods));
            let Action::Merge { patch, .. } = &plan.writes().next()?.action else { return None };
            Some(patch["metadata"]["annotations"][reservations::ANNOTATION].clone())
        };
        let mut annotations = json!({reservations::ANNOTATION: r#"{"TCP/443":[],"TCP/80":[]}"#});
        assert_eq!(record_after(&annotations), Some(json!(r#"{"TCP/443":[],"TCP/80":["running"]}"#)));
        annotations[reservations::ADOPTED_ANNOTATION] = "true".into();
        assert_eq!(record_after(&annotations), None);
    }
}
