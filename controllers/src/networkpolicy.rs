//! Resolves NetworkPolicy peers into EndpointSlices, which nodes read. Pure.
//!
//! Equal peers share one peer set. Each slice of a set lists the pods of one namespace, and those are planned together,
//! so a new pod costs the same however many policies and namespaces there are.

pub(crate) mod controller;
pub(crate) mod copies;
mod peer_sets;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use api::net::ip_family::Family;
use client::object;
use k8s_openapi::{
    api::{
        core::v1::{Namespace, ObjectReference},
        discovery::v1::{Endpoint, EndpointConditions, EndpointSlice},
        networking::v1::NetworkPolicy,
    },
    apimachinery::pkg::apis::meta::v1::ObjectMeta,
};
use shared::{
    network_policy::{MANAGER, PEER, PeerSetId, PortName, defect},
    views::pod::Pod,
};

use crate::{
    endpoints::{
        address, canonical, named_port,
        slices::{DesiredEndpoints, MANAGED_BY, Ports, SliceReconciler, delete, deletes_last},
    },
    framework::{
        plan::{EventNote, Plan, reference},
        pod_util,
    },
};

/// The label with the namespace of the pods that a slice of a peer set lists.
const POD_NAMESPACE: &str = "networkpolicy.minik8s.io/pod-namespace";
/// What the names of those slices begin with. The API server gives them their own share of the store's headroom.
const SLICE_NAME: &str = "network-policy-peers";

/// The part of a peer set that is in one namespace.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Shard {
    /// That of the pods.
    pub namespace: String,
    pub set: PeerSetId,
}

impl Shard {
    /// Returns the shard that a slice belongs to, if nodes would read it as one of a peer set.
    fn of_slice(slice: &EndpointSlice) -> Option<Shard> {
        let label = object::label(slice, PEER).filter(|_| object::label(slice, MANAGED_BY) == Some(MANAGER))?;
        let set = PeerSetId::parse(label)?;
        let own = object::namespace(slice);
        let namespace = if set.is_local() { own } else { object::label(slice, POD_NAMESPACE).unwrap_or_default() };
        (set.slice_namespace(namespace) == own).then(|| Shard { namespace: namespace.to_owned(), set })
    }
}

pub struct Input<'a> {
    pub shard: &'a Shard,
    /// The namespace of the slices. It owns them, which marks them as derived for backups and the trash.
    pub owner: &'a Namespace,
    /// None if no policy has the peer.
    pub pods: &'a [Arc<Pod>],
    pub ports: &'a [PortName<'a>],
    pub slices: &'a [Arc<EndpointSlice>],
    /// The cluster's IP families.
    pub families: &'a [Family],
}

/// Plans the slices of one shard. Without pods it has none.
pub fn plan(input: &Input<'_>) -> Plan {
    let Input { shard, owner, pods, ports, slices, families } = *input;
    let labels = [(MANAGED_BY, MANAGER), (PEER, shard.set.as_str()), (POD_NAMESPACE, shard.namespace.as_str())];
    let labels = BTreeMap::from(labels.map(|(key, value)| (key.to_owned(), value.to_owned())));
    let name = Some(SLICE_NAME.to_owned());
    let owner_meta = &ObjectMeta { name, namespace: owner.metadata.name.clone(), ..ObjectMeta::default() };
    let owner = &object::controller_reference(owner);
    let mut stale = Vec::from_iter(slices);
    let mut writes = Vec::new();
    for &family in families {
        let desired = desired_endpoints(ports, family, pods);
        if !desired.is_empty() {
            let existing = stale.extract_if(.., |slice| slice.address_type == family.name()).collect();
            writes.extend(SliceReconciler { owner_meta, owner, family, labels: &labels }.plan(desired, existing));
        }
    }
    writes.extend(stale.into_iter().map(|slice| delete(slice)));
    deletes_last(writes)
}

/// Adds a warning if nodes allow less than the policy appears to say.
fn report_defect(plan: Plan, policy: &NetworkPolicy) -> Plan {
    let Some(defect) = defect(policy) else { return plan };
    plan.with_event(reference(policy), EventNote::warning("InvalidNetworkPolicy", defect.to_string()))
}

/// Adds a warning that some of the policy's peers have no slices.
fn report_refused_sets(plan: Plan, policy: &NetworkPolicy) -> Plan {
    let message = format!(
        "Some peers allow no traffic: the policies of this namespace have more than {} different peers that may select \
         several namespaces. Combine peers with matchExpressions, or select namespaces only by their label \
         kubernetes.io/metadata.name",
        peer_sets::MAX_SPANNING_SETS
    );
    plan.with_event(reference(policy), EventNote::warning("InvalidNetworkPolicy", message))
}

fn desired_endpoints(ports: &[PortName<'_>], family: Family, pods: &[Arc<Pod>]) -> DesiredEndpoints {
    let (mut desired, names) = (DesiredEndpoints::new(), ports.iter().copied().collect::<BTreeSet<_>>());
    for pod in pods {
        let Some(ip) = address(pod, family).filter(|_| has_own_address(pod)) else { continue };
        let port = |(name, protocol): &(&str, &str)| {
            Some(((*name).to_owned(), Some(named_port(pod, name, protocol)?), (*protocol).to_owned(), None))
        };
        // No name: a policy's author can read its copy of the slice, and the pod may be another namespace's.
        let target = ObjectReference { uid: pod.metadata.uid.clone(), ..ObjectReference::default() };
        let endpoint = Endpoint {
            addresses: vec![canonical(ip)],
            // As the API server stores it. Otherwise no slice would ever seem up to date.
            conditions: Some(EndpointConditions::default()),
            target_ref: Some(target),
            ..Endpoint::default()
        };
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
    use crate::{
        framework::plan::Action,
        testing::{meta, running},
    };

    #[test]
    fn shard_has_slices_only_while_it_has_pods() {
        let policy = json!({"spec": {"ingress": [{"from": [{"namespaceSelector": {}}]}]}});
        let policy: NetworkPolicy = serde_json::from_value(policy).unwrap();
        let shard = &Shard { namespace: "shop".to_owned(), set: network_policy::peer_selectors(&policy).remove(0).set };
        let owner = &Namespace { metadata: meta("kube-system"), ..Namespace::default() };
        let run = |pods: &[Arc<Pod>], slices: &[Arc<EndpointSlice>]| {
            plan(&Input { shard, owner, pods, ports: &[], slices, families: &[Family::V6, Family::V4] })
        };
        let mut pod = running("a", "n", Some(1));
        pod.status.as_mut().unwrap().pod_ip = Some("10.0.0.1".to_owned());
        let pods = [Arc::new(pod)];
        let [write] = Vec::from_iter(run(&pods, &[]).writes().cloned()).try_into().expect("one write");
        let Action::Create { object, .. } = write.action else { panic!("no create") };
        let slice: EndpointSlice = serde_json::from_value(object).unwrap();
        assert_eq!(Shard::of_slice(&slice).as_ref(), Some(shard));
        let mut forged = slice.clone();
        forged.metadata.namespace = Some("tenant".to_owned());
        assert_eq!(Shard::of_slice(&forged), None);
        let slices = [Arc::new(slice)];
        assert_eq!(run(&pods, &slices).writes().count(), 0);
        assert!(matches!(*Vec::from_iter(run(&[], &slices).writes().map(|it| &it.action)), [Action::Delete { .. }]));
        assert_eq!(run(&[], &[]).writes().count(), 0);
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
        let groups = desired_endpoints(&network_policy::peer_selectors(&policy)[0].ports, Family::V4, &[Arc::new(pod)]);
        let format_ports =
            |ports: &Ports| Vec::from_iter(ports.iter().map(|port| format!("{}/{}", port.0, port.2))).join(" ");
        assert_eq!(Vec::from_iter(groups.keys().map(format_ports)), ["dns/TCP web/TCP", "dns/UDP"]);
    }

    #[test]
    fn endpoints_are_as_stored_and_do_not_name_pods() {
        let policy = json!({"spec": {"ingress": [{"from": [{"namespaceSelector": {}}]}]}});
        let policy: NetworkPolicy = serde_json::from_value(policy).unwrap();
        let mut pod = running("a", "n", Some(1));
        pod.status.as_mut().unwrap().pod_ip = Some("10.0.0.1".to_owned());
        let groups = desired_endpoints(&network_policy::peer_selectors(&policy)[0].ports, Family::V4, &[Arc::new(pod)]);
        let endpoints: Vec<&Endpoint> = groups.values().flat_map(BTreeMap::values).collect();
        assert_eq!(
            json!(endpoints),
            json!([{"addresses": ["10.0.0.1"], "conditions": {}, "targetRef": {"uid": "a-uid"}}])
        );
    }

    #[test]
    fn event_names_invalid_policy() {
        let from = json!([{"ipBlock": {"cidr": "10.0.0.0/8", "except": ["10.1.0.0"]}}]);
        let policy = json!({"metadata": {"name": "web", "namespace": "n"}, "spec": {"ingress": [{"from": from}]}});
        let policy: NetworkPolicy = serde_json::from_value(policy).unwrap();
        let events = format!("{:?}", report_defect(Plan::nothing(), &policy).events);
        assert!(events.contains("InvalidNetworkPolicy") && events.contains("10.1.0.0"), "{events}");
    }
}
