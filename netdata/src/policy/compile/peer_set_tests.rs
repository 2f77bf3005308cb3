//! Which slices a policy's peer is read from, and what a change of them costs.

use serde_json::{Value, from_value, json};
use shared::network_policy::{MANAGED_BY, MANAGER, PEER, peer_selectors};

use super::*;

const TABLE: Table<'static> = Table { family: Family::V4, name: "t" };

fn policy(namespace: &str, egress: &Value) -> Arc<NetworkPolicy> {
    let spec = json!({"policyTypes": ["Egress"], "egress": [egress]});
    from_value(json!({"metadata": {"namespace": namespace, "name": "p", "uid": "u"}, "spec": spec})).unwrap()
}

fn to_all_namespaces() -> Value {
    json!({"to": [{"namespaceSelector": {}}]})
}

/// The addresses are 10.0.0.N, with the named port `http`.
fn slice(namespace: &str, peer: &str, numbers: impl IntoIterator<Item = u8>) -> Arc<EndpointSlice> {
    let endpoints: Value = numbers.into_iter().map(|it| json!({"addresses": [format!("10.0.0.{it}")]})).collect();
    let owner = json!({"apiVersion": "v1", "kind": "K", "name": "p", "uid": "u", "controller": true});
    let metadata =
        json!({"namespace": namespace, "labels": {PEER: peer, MANAGED_BY: MANAGER}, "ownerReferences": [owner]});
    let ports = json!([{"name": "http", "port": 80}]);
    from_value(json!({"metadata": metadata, "addressType": "IPv4", "endpoints": endpoints, "ports": ports})).unwrap()
}

/// Compiles for one pod in the namespace of each policy.
fn table(policies: &[Arc<NetworkPolicy>], slices: &[Arc<EndpointSlice>]) -> CompiledPolicies {
    let pod = |(policy, number): (&Arc<NetworkPolicy>, u8)| LocalPod {
        ip: [10, 244, 1, number].into(),
        pod: from_value(json!({"metadata": {"namespace": policy.metadata.namespace}})).unwrap(),
    };
    let pods = Vec::from_iter(policies.iter().zip(1..).map(pod));
    compile(&Names::new("0000000a"), NetworkMode::Bridge, Family::V4, &pods, policies, slices, &IngressPeer::default())
}

fn allowed(policy: &Arc<NetworkPolicy>, slices: &[Arc<EndpointSlice>]) -> String {
    join(table(&[Arc::clone(policy)], slices).peer_sets.values().flatten())
}

#[test]
fn one_more_peer_is_one_element_for_all_policies() {
    let policies = Vec::from_iter((0..100).map(|number| policy(&format!("t{number}"), &to_all_namespaces())));
    let set = peer_selectors(&policies[0]).remove(0).set;
    let with_peers = |numbers| table(&policies, &[slice("kube-system", set.as_str(), numbers)]);
    let (before, after) = (with_peers(1..200), with_peers(2..201));
    assert_eq!(after.peer_sets.len(), 1);
    let expected = "delete element ip t peers-0 { 10.0.0.1 }\nadd element ip t peers-0 { 10.0.0.200 }\n";
    assert_eq!(after.update_of(&before, TABLE).as_deref(), Some(expected));
    assert_eq!(with_peers(0..0).update_of(&before, TABLE), None, "an empty set has no rule");
}

#[test]
fn peer_is_read_from_its_copy_or_else_from_the_namespace_of_its_set() {
    for (egress, home, other) in
        [(to_all_namespaces(), "kube-system", "a"), (json!({"to": [{"podSelector": {}}]}), "a", "b")]
    {
        let policy = policy("a", &egress);
        let peer = peer_selectors(&policy).remove(0);
        let mut slices = vec![slice(other, peer.set.as_str(), [1]), slice("b", &peer.peer_id, [2])];
        assert_eq!(allowed(&policy, &slices), "");
        slices.push(slice(home, peer.set.as_str(), [3]));
        assert_eq!(allowed(&policy, &slices), "10.0.0.3");
        slices.push(slice("a", &peer.peer_id, []));
        assert_eq!(allowed(&policy, &slices), "", "an empty copy hides a stale set");
        let sources = table(&[Arc::clone(&policy)], &slices).sources;
        let is_source =
            |slice: &Arc<EndpointSlice>| PeerSource::of_slice(slice).is_some_and(|it| sources.contains(&it));
        assert_eq!(Vec::from_iter(slices.iter().map(is_source)), [false, false, true, true]);
    }
}

#[test]
fn incomplete_copy_is_read_only_without_the_set() {
    let policy = policy("a", &to_all_namespaces());
    let peer = peer_selectors(&policy).remove(0);
    let mut marked = slice("a", &peer.peer_id, [1]);
    Arc::make_mut(&mut marked).peer.as_mut().unwrap().is_incomplete = true;
    let mut slices = vec![marked, slice("a", &peer.peer_id, [])];
    assert_eq!(allowed(&policy, &slices), "10.0.0.1");
    slices.push(slice("kube-system", peer.set.as_str(), [3]));
    assert_eq!(allowed(&policy, &slices), "10.0.0.3");
}

#[test]
fn ip_block_with_a_named_port_reads_no_set() {
    let to = |peer: Value| policy("a", &json!({"to": [peer], "ports": [{"port": "http"}]}));
    let of_pods = to(json!({"podSelector": {}}));
    let slices = [slice("a", peer_selectors(&of_pods)[0].set.as_str(), [1])];
    assert_eq!(allowed(&of_pods, &slices), "10.0.0.1");
    assert_eq!(allowed(&to(json!({"ipBlock": {"cidr": "192.0.2.0/24"}})), &slices), "");
}
