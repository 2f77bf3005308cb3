//! Each policy's own copy of its peer sets, for nodes that read only slices that the policy owns. Pure. See
//! `api::release_0_3_0`.
//!
//! Such a node's server writes only copies, and leaves the peer sets as they are. So every node prefers a copy, and
//! either form is deleted once the other is up to date.
//!
//! The slices of a copy are created and deleted one by one. Meanwhile one of them has the label [`INCOMPLETE`], and
//! nodes prefer the set. Such a server removes that label, like any that it does not know.

use std::{collections::BTreeMap, sync::Arc};

use api::net::ip_family::Family;
use client::{Key, object};
use k8s_openapi::{
    Resource,
    api::{core::v1::Node, discovery::v1::EndpointSlice, networking::v1::NetworkPolicy},
};
use serde_json::Value;
use shared::{
    network_policy::{INCOMPLETE, MANAGER, PEER, PEER_SETS_FEATURE, PeerSelector},
    views::pod::Pod,
};

use super::desired_endpoints;
use crate::{
    endpoints::slices::{MANAGED_BY, SliceReconciler, delete},
    framework::plan::{Action, ObjectRef, Plan, Step, Write},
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
    let mut steps = Steps::default();
    for (peer_selector, pods) in *peers {
        let labels = BTreeMap::from([(MANAGED_BY, MANAGER), (PEER, &peer_selector.peer_id)]);
        let labels = labels.into_iter().map(|(key, value)| (key.to_owned(), value.to_owned())).collect();
        let peer_slices = by_peer.remove(peer_selector.peer_id.as_str()).unwrap_or_default();
        let mut writes = Vec::new();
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
        steps.update_copy(&peer_slices, writes);
    }
    for peer_slices in by_peer.into_values() {
        steps.delete_copy(peer_slices);
    }
    let Steps { first, creates, deletes, last } = steps;
    [first, creates, deletes, last].into_iter().map(Step::parallel).fold(Plan::nothing(), Plan::then)
}

/// The writes of a plan, in order. Invariant: if any of them fails, a copy that it leaves partly created or partly
/// deleted has a slice with [`INCOMPLETE`].
#[derive(Default)]
struct Steps {
    /// The writes that add the label, and all that need not wait for it.
    first: Vec<Write>,
    /// The other slices of new copies.
    creates: Vec<Write>,
    deletes: Vec<Write>,
    /// The deletion of each copy's last slice.
    last: Vec<Write>,
}

impl Steps {
    /// `writes` bring the `existing` slices of one copy up to date, and remove the label. It stays until a later plan
    /// has no other slice to write.
    fn update_copy(&mut self, existing: &[&Arc<EndpointSlice>], mut writes: Vec<Write>) {
        self.deletes.extend(writes.extract_if(.., |write| matches!(write.action, Action::Delete { .. })));
        if writes.len() > 1 {
            if existing.is_empty() {
                self.creates.extend(writes.drain(1..));
            }
            let marked = existing.iter().filter(|slice| is_marked(slice));
            let marked: Vec<ObjectRef> = marked.map(|slice| ObjectRef::of(&***slice)).collect();
            for write in &mut writes {
                match &mut write.action {
                    Action::Create { object, .. } if existing.is_empty() => mark(object),
                    Action::Replace { target, object, .. } if marked.contains(target) => mark(object),
                    _ => {}
                }
            }
        }
        self.first.extend(writes);
    }

    fn delete_copy(&mut self, mut slices: Vec<&Arc<EndpointSlice>>) {
        slices.sort_by_key(|slice| is_marked(slice));
        let Some(last) = slices.pop() else { return };
        if !slices.is_empty() && !is_marked(last) {
            let mut marked = EndpointSlice::clone(last);
            marked.metadata.labels.get_or_insert_default().insert(INCOMPLETE.to_owned(), "true".to_owned());
            self.first.push(Write::replace(&marked));
        }
        self.deletes.extend(slices.into_iter().map(|slice| delete(slice)));
        self.last.push(delete(last));
    }
}

fn is_marked(slice: &EndpointSlice) -> bool {
    object::label(slice, INCOMPLETE).is_some()
}

fn mark(slice: &mut Value) {
    slice["metadata"]["labels"][INCOMPLETE] = "true".into();
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use shared::network_policy;

    use super::*;
    use crate::testing::running;

    /// Describes each step. A `*` stands for the label.
    fn describe(plan: &Plan) -> Vec<String> {
        let label = |slice: &Value| if slice["metadata"]["labels"][INCOMPLETE].is_string() { "*" } else { "" };
        let describe_write = |write: &Write| match &write.action {
            Action::Create { object, .. } => format!("create{}", label(object)),
            Action::Replace { target, object, .. } => format!("replace {}{}", target.name, label(object)),
            Action::Delete { target, .. } => format!("delete {}", target.name),
            other => panic!("{other:?}"),
        };
        plan.steps.iter().map(|step| Vec::from_iter(step.writes.iter().map(describe_write)).join(", ")).collect()
    }

    #[test]
    fn copy_is_labelled_while_some_of_its_slices_are_missing() {
        let spec = json!({"ingress": [{"from": [{"podSelector": {}}]}]});
        let policy = json!({"metadata": {"name": "web", "namespace": "n", "uid": "u"}, "spec": spec});
        let policy: NetworkPolicy = serde_json::from_value(policy).unwrap();
        let mut pod = running("a", "n", Some(1));
        pod.status.as_mut().unwrap().pod_ip = Some("10.0.0.1".to_owned());
        let peers = [(network_policy::peer_selectors(&policy).remove(0), vec![Arc::new(pod)])];
        let run = |peer_count: usize, slices: &[Arc<EndpointSlice>]| {
            plan(&Input { policy: &policy, peers: &peers[..peer_count], slices, families: &[Family::V6, Family::V4] })
        };
        let creation = run(1, &[]);
        assert_eq!(describe(&creation), ["create*", "create"]);
        let mut slices = Vec::new();
        for (write, name) in creation.writes().zip(["a", "b"]) {
            let Action::Create { object, .. } = &write.action else { panic!("{write:?}") };
            let mut slice: EndpointSlice = serde_json::from_value(object.clone()).unwrap();
            slice.metadata.name = Some(name.to_owned());
            slices.push(Arc::new(slice));
        }
        assert_eq!(describe(&run(1, &slices[..1])), ["replace a*, create"]);
        assert_eq!(describe(&run(1, &slices)), ["replace a"]);
        assert_eq!(describe(&run(0, &slices)), ["delete b", "delete a"]);
        Arc::make_mut(&mut slices[0]).metadata.labels.as_mut().unwrap().remove(INCOMPLETE);
        assert_eq!(run(1, &slices), Plan::nothing());
        assert_eq!(describe(&run(0, &slices)), ["replace b*", "delete a", "delete b"]);
        assert_eq!(describe(&run(0, &slices[..1])), ["delete a"]);
    }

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
            let mut slice: EndpointSlice = serde_json::from_value(object.clone()).unwrap();
            slice.metadata.labels.as_mut().unwrap().remove(INCOMPLETE);
            slices.push(Arc::new(slice));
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
