//! For release 0.3.0, whose nodes read only slices that the policy owns: each policy's own copy of its peer sets. Pure.
//!
//! A server of 0.3.0 writes only such copies, and leaves the peer sets as they are. So every node prefers a copy, and
//! either form is deleted once the other is up to date.

use std::{collections::BTreeMap, sync::Arc};

use api::net::ip_family::Family;
use client::{Key, object};
use k8s_openapi::{
    Resource,
    api::{core::v1::Node, discovery::v1::EndpointSlice, networking::v1::NetworkPolicy},
};
use shared::{
    network_policy::{MANAGER, PEER, PEER_SETS_FEATURE, PeerSelector},
    views::pod::Pod,
};

use super::desired_endpoints;
use crate::{
    endpoints::slices::{MANAGED_BY, SliceReconciler, delete, deletes_last},
    framework::plan::Plan,
};

/// Whether a Node has an agent that needs the copies.
pub fn are_read_by(node: &Node) -> bool {
    let Some(status) = &node.status else { return false };
    status.node_info.as_ref().is_some_and(|info| info.container_runtime_version.starts_with("minik8s://"))
        && !status.declared_features.iter().flatten().any(|feature| feature == PEER_SETS_FEATURE)
}

/// Returns the NetworkPolicy that owns a slice.
pub fn policy_of(slice: &EndpointSlice) -> Option<Key> {
    let is_managed = object::label(slice, MANAGED_BY) == Some(MANAGER);
    let owner = object::controller(slice).filter(|owner| is_managed && owner.kind == NetworkPolicy::KIND)?;
    Some(Key::new(object::namespace(slice), &owner.name))
}

pub struct Input<'a> {
    pub policy: &'a NetworkPolicy,
    /// Each peer that needs a copy, with the pods that it selects.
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
            let desired = desired_endpoints(&peer_selector.ports, family, pods);
            // Only the primary family gets an empty placeholder slice.
            if families.first() == Some(&family) || !(desired.is_empty() && existing.is_empty()) {
                let reconciler =
                    SliceReconciler { owner_meta: &policy.metadata, owner: &owner, family, labels: &labels };
                writes.extend(reconciler.plan(desired, existing));
            }
        }
    }
    writes.extend(by_peer.into_values().flatten().map(|slice| delete(slice)));
    deletes_last(writes)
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
}
