//! The legacy `Endpoints` object of a Service, which holds all addresses.

use std::{collections::BTreeMap, sync::Arc};

use api::net::ip_family::Family;
use client::{DeleteOptions, object};
use k8s_openapi::{
    api::core::v1::{EndpointAddress, EndpointPort, EndpointSubset, Endpoints, Service},
    apimachinery::pkg::apis::meta::v1::ObjectMeta,
};
use shared::views::pod::Pod;

use super::{address, families, hostname, labels, publishes_unready, selector, service_ports, target_port, target_ref};
use crate::framework::{
    plan::{ObjectRef, Plan, Step, Write},
    pod_util,
};

/// The key and value of the label on Endpoints that this controller manages.
const MANAGED_BY: (&str, &str) = ("endpoints.kubernetes.io/managed-by", "endpoint-controller");
const OVER_CAPACITY: &str = "endpoints.kubernetes.io/over-capacity";

/// Every change resends the whole object, so it is truncated here. Only EndpointSlices are complete.
const MAX_ADDRESSES: usize = 1000;

pub struct Input<'a> {
    /// None when the service is gone.
    pub service: Option<&'a Service>,
    pub pods: &'a [Arc<Pod>],
    pub current: Option<&'a Endpoints>,
}

/// Returns whether this controller manages the Endpoints.
fn is_managed(endpoints: &Endpoints) -> bool {
    object::label(endpoints, MANAGED_BY.0) == Some(MANAGED_BY.1)
}

pub fn plan(input: &Input<'_>) -> Plan {
    let Some(service) = input.service else {
        // Keep user-created Endpoints, whose Service may not exist yet.
        let managed = input.current.filter(|e| is_managed(e));
        let delete = managed.map(|e| Write::delete(ObjectRef::of(e), DeleteOptions::uid(object::uid(e))));
        return Plan::nothing().then(Step::parallel(delete.into_iter().collect()));
    };
    let Some(selector) = selector(service) else { return Plan::nothing() };
    if object::is_deleting(service) {
        return Plan::nothing();
    }
    let pods = input.pods.iter().filter(|p| selector.matches(p.metadata.labels.as_ref()));
    let Subsets { subsets, is_truncated } = subsets(service, pods.map(|p| &**p));
    let desired_labels = labels(service, &[MANAGED_BY]);
    let write = match input.current {
        None => Some(Write::create(&Endpoints {
            metadata: ObjectMeta {
                name: service.metadata.name.clone(),
                namespace: service.metadata.namespace.clone(),
                labels: Some(desired_labels),
                annotations: is_truncated.then(|| [(OVER_CAPACITY.to_owned(), "truncated".to_owned())].into()),
                ..ObjectMeta::default()
            },
            subsets,
        })),
        Some(current) => {
            let mut desired = current.clone();
            desired.metadata.labels = Some(desired_labels);
            desired.subsets = subsets;
            if is_truncated {
                let annotations = desired.metadata.annotations.get_or_insert_default();
                annotations.insert(OVER_CAPACITY.to_owned(), "truncated".to_owned());
            } else if let Some(annotations) = &mut desired.metadata.annotations {
                annotations.remove(OVER_CAPACITY);
            }
            let empty = |e: &Endpoints| e.subsets.as_ref().is_none_or(Vec::is_empty);
            let same = (desired.subsets == current.subsets || empty(&desired) && empty(current))
                && desired.metadata == current.metadata;
            (!same).then(|| Write::replace(&desired))
        }
    };
    Plan::nothing().then(Step::parallel(write.into_iter().collect()))
}

/// Ports as a key: name, number, protocol, application protocol.
type Ports = Vec<(Option<String>, i32, String, Option<String>)>;

struct Subsets {
    subsets: Option<Vec<EndpointSubset>>,
    /// Whether addresses beyond [`MAX_ADDRESSES`] were dropped.
    is_truncated: bool,
}

/// Groups pods with the same resolved ports into subsets.
fn subsets<'a>(service: &Service, pods: impl Iterator<Item = &'a Pod>) -> Subsets {
    let family = families(service).first().copied().unwrap_or(Family::V4);
    let mut groups: BTreeMap<Ports, (Vec<EndpointAddress>, Vec<EndpointAddress>)> = BTreeMap::new();
    for pod in pods {
        let is_excluded = object::is_deleting(pod) && !publishes_unready(service);
        let Some(ip) = address(pod, family).filter(|_| !is_excluded && !pod_util::is_finished(pod)) else { continue };
        let ports = ports(service, pod);
        // Skip a pod that has none of the ports, unless the Service has no ports.
        if ports.is_empty() && !service_ports(service).is_empty() {
            continue;
        }
        let entry = EndpointAddress {
            ip: ip.to_owned(),
            node_name: Some(pod_util::node(pod).to_owned()).filter(|n| !n.is_empty()),
            hostname: hostname(pod, service),
            target_ref: Some(target_ref(pod)),
        };
        let (ready, unready) = groups.entry(ports).or_default();
        if pod_util::is_ready(pod) || publishes_unready(service) { ready.push(entry) } else { unready.push(entry) }
    }
    let total: usize = groups.values().map(|(ready, unready)| ready.len() + unready.len()).sum();
    let mut capacity = MAX_ADDRESSES;
    let mut subsets = Vec::new();
    for (ports, (ready, unready)) in groups {
        let (ready, unready) = (take(ready, &mut capacity), take(unready, &mut capacity));
        if ready.is_some() || unready.is_some() {
            subsets.push(EndpointSubset {
                addresses: ready,
                not_ready_addresses: unready,
                ports: endpoint_ports(ports),
            });
        }
    }
    Subsets { subsets: (!subsets.is_empty()).then_some(subsets), is_truncated: total > MAX_ADDRESSES }
}

/// Sorts the addresses, keeps as many as `capacity` allows, and deducts those from it.
fn take(mut addresses: Vec<EndpointAddress>, capacity: &mut usize) -> Option<Vec<EndpointAddress>> {
    addresses.sort_by(|a, b| a.ip.cmp(&b.ip).then_with(|| uid(a).cmp(&uid(b))));
    addresses.truncate(*capacity);
    *capacity -= addresses.len();
    (!addresses.is_empty()).then_some(addresses)
}

fn uid(address: &EndpointAddress) -> Option<&str> {
    address.target_ref.as_ref()?.uid.as_deref()
}

fn ports(service: &Service, pod: &Pod) -> Ports {
    let mut ports: Ports = service_ports(service)
        .iter()
        .filter_map(|p| {
            let protocol = p.protocol.clone().unwrap_or_else(|| "TCP".to_owned());
            Some((p.name.clone(), target_port(p, pod)?, protocol, p.app_protocol.clone()))
        })
        .collect();
    ports.sort();
    ports
}

fn endpoint_ports(ports: Ports) -> Option<Vec<EndpointPort>> {
    let ports = ports.into_iter().map(|(name, port, protocol, app_protocol)| EndpointPort {
        name,
        port,
        protocol: Some(protocol),
        app_protocol,
    });
    Some(ports.collect::<Vec<_>>()).filter(|p| !p.is_empty())
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::core::v1::{ServicePort, ServiceSpec};
    use serde_json::json;

    use super::*;
    use crate::{
        framework::plan::{Action, value},
        testing::{labels as pairs, meta, running, time},
    };

    pub fn service() -> Service {
        Service {
            metadata: meta("web"),
            spec: Some(ServiceSpec {
                selector: Some(pairs(&[("app", "web")])),
                cluster_ip: Some("10.96.0.7".into()),
                ports: Some(vec![ServicePort { port: 80, ..ServicePort::default() }]),
                ..ServiceSpec::default()
            }),
            status: None,
        }
    }

    fn web_pod(name: &str, ip: &str, ready: bool) -> Arc<Pod> {
        let mut pod = running(name, "n", ready.then_some(1));
        pod.metadata.labels = Some(pairs(&[("app", "web")]));
        pod.status.as_mut().expect("a status").pod_ip = Some(ip.into());
        Arc::new(pod)
    }

    fn written(plan: &Plan) -> Endpoints {
        let object = match &plan.steps[0].writes[0].action {
            Action::Create { object, .. } | Action::Replace { object, .. } => object.clone(),
            other => panic!("expected a create or replace: {other:?}"),
        };
        serde_json::from_value(object).expect("endpoints")
    }

    #[test]
    fn separates_ready_and_not_ready_addresses() {
        let mut terminating = (*web_pod("d", "10.0.0.4", true)).clone();
        terminating.metadata.deletion_timestamp = Some(time(1));
        let pods = [
            web_pod("b", "10.0.0.2", true),
            web_pod("a", "10.0.0.1", true),
            web_pod("c", "10.0.0.3", false),
            Arc::new(terminating),
        ];
        let service = service();
        let plan = plan(&Input { service: Some(&service), pods: &pods, current: None });
        let written = written(&plan);
        let subset = value(&written.subsets.as_ref().expect("subsets")[0]);
        let ips = |key: &str| -> Vec<String> {
            subset[key].as_array().expect("a list").iter().map(|a| a["ip"].as_str().expect("an ip").into()).collect()
        };
        assert_eq!(ips("addresses"), ["10.0.0.1", "10.0.0.2"]);
        assert_eq!(ips("notReadyAddresses"), ["10.0.0.3"]);
        assert_eq!(subset["ports"], json!([{"port": 80, "protocol": "TCP"}]));
        assert_eq!(written.metadata.labels, Some(pairs(&[MANAGED_BY])));
        let again = super::plan(&Input { service: Some(&service), pods: &pods, current: Some(&written) });
        assert_eq!(again, Plan::nothing());
    }

    #[test]
    fn ignores_selectorless_services() {
        let mut service = service();
        service.spec.as_mut().expect("a spec").selector = None;
        assert_eq!(plan(&Input { service: Some(&service), pods: &[], current: None }), Plan::nothing());
        let manual = Endpoints { metadata: meta("web"), subsets: None };
        assert_eq!(plan(&Input { service: None, pods: &[], current: Some(&manual) }), Plan::nothing());
        let mut managed = manual;
        managed.metadata.labels = Some(pairs(&[MANAGED_BY]));
        assert_eq!(plan(&Input { service: None, pods: &[], current: Some(&managed) }).steps.len(), 1);
    }

    #[test]
    fn truncates_and_annotates_over_capacity() {
        let pods: Vec<Arc<Pod>> =
            (0..1200).map(|i| web_pod(&format!("p{i}"), &format!("10.1.{}.{}", i / 250, i % 250), true)).collect();
        let service = service();
        let written = written(&plan(&Input { service: Some(&service), pods: &pods, current: None }));
        let subsets = written.subsets.expect("subsets");
        assert_eq!(subsets[0].addresses.as_ref().map(Vec::len), Some(MAX_ADDRESSES));
        assert_eq!(written.metadata.annotations, Some(pairs(&[(OVER_CAPACITY, "truncated")])));
    }
}
