//! Resolves NetworkPolicy peers into EndpointSlices owned by the policy, which nodes read. Pure.

pub(crate) mod controller;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use api::net::ip_family::Family;
use client::{DeleteOptions, object};
use k8s_openapi::api::{
    core::v1::ObjectReference,
    discovery::v1::{Endpoint, EndpointSlice},
    networking::v1::NetworkPolicy,
};
use shared::{
    network_policy::{MANAGER, PEER, PeerSelector, defect},
    views::pod::Pod,
};

use crate::{
    endpoints::{
        address, named_port,
        slices::{DesiredEndpoints, MANAGED_BY, Ports, SliceReconciler, deletes_last},
    },
    framework::{
        plan::{EventNote, ObjectRef, Plan, Write, reference},
        pod_util,
    },
};

pub struct Input<'a> {
    pub policy: &'a NetworkPolicy,
    /// Each peer with the pods that it selects.
    pub peers: &'a [(PeerSelector<'a>, Vec<Arc<Pod>>)],
    /// The policy's slices that this controller manages.
    pub slices: &'a [Arc<EndpointSlice>],
    /// The cluster's IP families.
    pub families: &'a [Family],
}

pub fn plan(input: &Input<'_>) -> Plan {
    let Input { policy, peers, slices, families } = input;
    let owner = object::controller_reference(*policy);
    let mut by_peer: BTreeMap<&str, Vec<&Arc<EndpointSlice>>> = BTreeMap::new();
    for slice in *slices {
        by_peer.entry(object::label(&**slice, PEER).unwrap_or_default()).or_default().push(slice);
    }
    let mut writes = Vec::new();
    for (peer_selector, pods) in *peers {
        let labels = BTreeMap::from([(MANAGED_BY, MANAGER), (PEER, &peer_selector.peer_id)]);
        let labels = labels.into_iter().map(|(key, value)| (key.to_owned(), value.to_owned())).collect();
        let peer_slices = by_peer.remove(peer_selector.peer_id.as_str()).unwrap_or_default();
        for &family in *families {
            let mut existing = peer_slices.clone();
            existing.retain(|slice| slice.address_type == family.name());
            let desired = desired_endpoints(peer_selector, family, pods);
            // Only the primary family gets an empty placeholder slice.
            if families.first() == Some(&family) || !(desired.is_empty() && existing.is_empty()) {
                let reconciler =
                    SliceReconciler { owner_meta: &policy.metadata, owner: &owner, family, labels: &labels };
                writes.extend(reconciler.plan(desired, existing));
            }
        }
    }
    let stale = by_peer.into_values().flatten();
    writes.extend(stale.map(|slice| Write::delete(ObjectRef::of(&**slice), DeleteOptions::uid(object::uid(&**slice)))));
    match defect(policy) {
        None => deletes_last(writes),
        Some(defect) => deletes_last(writes)
            .with_event(reference(*policy), EventNote::warning("InvalidNetworkPolicy", defect.to_string())),
    }
}

fn desired_endpoints(peer_selector: &PeerSelector<'_>, family: Family, pods: &[Arc<Pod>]) -> DesiredEndpoints {
    let (mut desired, names) = (DesiredEndpoints::new(), peer_selector.ports.iter().copied().collect::<BTreeSet<_>>());
    for pod in pods {
        let Some(ip) = address(pod, family).filter(|_| has_own_address(pod)) else { continue };
        let port = |(name, protocol): &(&str, &str)| {
            Some(((*name).to_owned(), Some(named_port(pod, name, protocol)?), (*protocol).to_owned(), None))
        };
        // No name or namespace: the policy's author can read the slice, and the pod may be another namespace's.
        let target = ObjectReference { uid: pod.metadata.uid.clone(), ..ObjectReference::default() };
        let endpoint = Endpoint { addresses: vec![ip.to_owned()], target_ref: Some(target), ..Endpoint::default() };
        // Group the ports by protocol, one slice each: port names must be unique within a slice, and a pod may use one
        // name for several protocols. `names` is sorted, so each group compares equal to the sorted ports of an
        // existing slice.
        let mut groups: BTreeMap<&str, Ports> = BTreeMap::new();
        for (protocol, port) in names.iter().filter_map(|name| Some((name.1, port(name)?))) {
            groups.entry(protocol).or_default().push(port);
        }
        let portless = groups.is_empty().then(Ports::new);
        for ports in groups.into_values().chain(portless) {
            desired.entry(ports).or_default().insert(object::uid(&**pod).to_owned(), endpoint.clone());
        }
    }
    desired
}

/// Finished pods have no address, and `hostNetwork` pods are indistinguishable from their node.
fn has_own_address(pod: &Pod) -> bool {
    !pod_util::is_finished(pod) && pod.spec.as_ref().and_then(|spec| spec.host_network) != Some(true)
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use shared::network_policy;

    use super::*;
    use crate::{framework::plan::Action, testing::running};

    #[test]
    fn each_peer_has_its_slices() {
        let policy: NetworkPolicy =
            serde_json::from_value(json!({"metadata": {"name": "web", "namespace": "n"}, "spec": {
            "egress": [{"to": [{"podSelector": {}}], "ports": [{"port": "http"}]}]}}))
            .unwrap();
        let pod = |name: &str, ip: &str, port: Option<i32>| {
            let mut pod = running(name, "n", Some(1));
            let (spec, status) = (pod.spec.as_mut().unwrap(), pod.status.as_mut().unwrap());
            spec.host_network = Some(name == "host-network");
            let ports = port.map(|port| json!({"name": "http", "containerPort": port}));
            let container = json!({"name": "c", "ports": ports.into_iter().collect::<Vec<_>>()});
            spec.containers = [serde_json::from_value(container).unwrap()].into();
            status.pod_ip = Some(ip.to_owned());
            Arc::new(pod)
        };
        let pods = [
            pod("a", "10.0.0.1", Some(80)),
            pod("b", "10.0.0.2", Some(81)),
            pod("c", "10.0.0.3", Some(80)),
            pod("host-network", "192.0.2.1", None),
        ];
        let run_in = |families: &[Family], pods: &[Arc<Pod>], slices: &[Arc<EndpointSlice>]| {
            let peers: Vec<(PeerSelector<'_>, Vec<Arc<Pod>>)> = network_policy::peer_selectors(&policy)
                .into_iter()
                .map(|peer_selector| (peer_selector, pods.to_vec()))
                .collect();
            plan(&Input { policy: &policy, peers: &peers, slices, families })
        };
        let run = |pods: &[Arc<Pod>], slices: &[Arc<EndpointSlice>]| run_in(&[Family::V4], pods, slices);
        let mut slices = Vec::new();
        for write in run(&pods, &[]).writes() {
            let Action::Create { object, .. } = &write.action else { panic!("{write:?}") };
            slices.push(Arc::new(serde_json::from_value::<EndpointSlice>(object.clone()).unwrap()));
        }
        let summarize = |slice: &Arc<EndpointSlice>| {
            let addresses = slice
                .endpoints
                .iter()
                .flatten()
                .map(|endpoint| endpoint.addresses[0].clone())
                .collect::<Vec<_>>()
                .join(" ");
            (slice.ports.as_ref().unwrap()[0].port, addresses)
        };
        assert_eq!(
            slices.iter().map(summarize).collect::<Vec<_>>(),
            [(Some(80), "10.0.0.1 10.0.0.3".into()), (Some(81), "10.0.0.2".into())]
        );
        assert_eq!(
            slices[0].metadata.labels.as_ref().unwrap()[PEER],
            network_policy::peer_selectors(&policy)[0].peer_id
        );
        assert_eq!(run(&pods, &slices).writes().count(), 0, "a second reconcile writes nothing");
        assert_eq!(run(&pods[..1], &slices).writes().count(), 2, "one slice shrinks and one is deleted");
        // A peer that selects no pods gets one placeholder slice, in the primary family.
        for families in [&[Family::V6][..], &[Family::V6, Family::V4], &[Family::V4, Family::V6]] {
            let plan = run_in(families, &[], &[]);
            let address_types = plan.writes().map(|write| match &write.action {
                Action::Create { object, .. } => object["addressType"].clone(),
                other => panic!("{other:?}"),
            });
            assert_eq!(address_types.collect::<Vec<_>>(), [families[0].name()]);
        }
    }

    #[test]
    fn slice_port_names_are_unique_and_sorted() {
        let named_ports = [("web", "TCP"), ("dns", "TCP"), ("web", "TCP"), ("dns", "UDP")];
        let ports = named_ports.map(|(name, protocol)| json!({"port": name, "protocol": protocol}));
        let policy: NetworkPolicy = serde_json::from_value(json!({"spec": {"egress": [{"ports": ports}]}})).unwrap();
        let container = |(name, protocol)| {
            let port = json!({"name": name, "containerPort": 53, "protocol": protocol});
            serde_json::from_value(json!({"name": "c", "ports": [port]})).unwrap()
        };
        let mut pod = running("a", "n", Some(1));
        pod.spec.as_mut().unwrap().containers = named_ports.map(container).into();
        pod.status.as_mut().unwrap().pod_ip = Some("10.0.0.1".to_owned());
        let groups = desired_endpoints(&network_policy::peer_selectors(&policy)[0], Family::V4, &[Arc::new(pod)]);
        let format_ports =
            |ports: &Ports| Vec::from_iter(ports.iter().map(|port| format!("{}/{}", port.0, port.2))).join(" ");
        assert_eq!(Vec::from_iter(groups.keys().map(format_ports)), ["dns/TCP web/TCP", "dns/UDP"]);
    }

    #[test]
    fn slices_do_not_name_pods() {
        let policy = json!({"spec": {"ingress": [{"from": [{"namespaceSelector": {}}]}]}});
        let policy: NetworkPolicy = serde_json::from_value(policy).unwrap();
        let mut pod = running("a", "n", Some(1));
        pod.status.as_mut().unwrap().pod_ip = Some("10.0.0.1".to_owned());
        let groups = desired_endpoints(&network_policy::peer_selectors(&policy)[0], Family::V4, &[Arc::new(pod)]);
        let endpoints: Vec<&Endpoint> = groups.values().flat_map(BTreeMap::values).collect();
        assert_eq!(json!(endpoints), json!([{"addresses": ["10.0.0.1"], "targetRef": {"uid": "a-uid"}}]));
    }

    #[test]
    fn event_names_invalid_policy() {
        let from = json!([{"ipBlock": {"cidr": "10.0.0.0/8", "except": ["10.1.0.0"]}}]);
        let policy = json!({"metadata": {"name": "web", "namespace": "n"}, "spec": {"ingress": [{"from": from}]}});
        let policy: NetworkPolicy = serde_json::from_value(policy).unwrap();
        let events = format!("{:?}", plan(&Input { policy: &policy, peers: &[], slices: &[], families: &[] }).events);
        assert!(events.contains("InvalidNetworkPolicy") && events.contains("10.1.0.0"), "{events}");
    }
}
