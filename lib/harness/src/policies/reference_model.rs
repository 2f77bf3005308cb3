//! A reference model of NetworkPolicy, written from the documentation and independent of our implementation.
//!
//! <https://kubernetes.io/docs/concepts/services-networking/network-policies/>

use std::net::IpAddr;

use serde_json::Value;

use super::random::{Labels, PolicyConnection, PolicyPeer, PolicyScenario};

/// Whether both the source's egress policies and the destination's ingress policies allow a connection.
pub fn allows(scenario: &PolicyScenario, connection: &PolicyConnection) -> bool {
    let [from, to] = [connection.from, connection.to]
        .map(|endpoint| (&scenario.peers[endpoint], scenario.ip(endpoint, connection.family)));
    // The policy type, the field with its rules, a rule's field with its peers, the isolated end, and the other end.
    let sides = [("Egress", "egress", "to", from, to), ("Ingress", "ingress", "from", to, from)];
    sides.into_iter().all(|(kind, rules, peers, (subject, _), remote)| {
        // A pod that no policy of this type selects is not isolated. Otherwise one of the rules must match.
        let mut applicable = scenario.policies.iter().filter(|policy| applies_to(policy, kind, subject)).peekable();
        let allows_rule = |rule: &Value, policy: &Value| {
            let is_peer = |peer: &Value| is_peer(scenario, policy, peer, remote);
            is_empty_or_any(&rule[peers], is_peer)
                && is_empty_or_any(&rule["ports"], |port| is_port(port, to.0, connection))
        };
        applicable.peek().is_none()
            || applicable.any(|policy| items(&policy["spec"][rules]).any(|rule| allows_rule(rule, policy)))
    })
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

/// An empty list matches all peers or all ports.
fn is_empty_or_any(list: &Value, predicate: impl FnMut(&Value) -> bool) -> bool {
    items(list).next().is_none() || items(list).any(predicate)
}

fn applies_to(policy: &Value, kind: &str, endpoint: &PolicyPeer) -> bool {
    policy["metadata"]["namespace"].as_str() == endpoint.namespace
        && items(&policy["spec"]["policyTypes"]).any(|policy_type| policy_type == kind)
        && selects(&policy["spec"]["podSelector"], &endpoint.labels)
}

/// A podSelector alone matches pods in the policy's namespace. A namespaceSelector alone matches all pods in those
/// namespaces.
fn is_peer(scenario: &PolicyScenario, policy: &Value, peer: &Value, (remote, ip): (&PolicyPeer, IpAddr)) -> bool {
    if let Some(block) = peer.get("ipBlock") {
        let contains_ip = |range: &Value| contains(range.as_str().expect("a range"), ip);
        return contains_ip(&block["cidr"]) && !items(&block["except"]).any(contains_ip);
    }
    let Some(namespace) = remote.namespace else { return false };
    let in_namespace = match peer.get("namespaceSelector") {
        Some(selector) => selects(selector, &scenario.namespaces[namespace]),
        None => policy["metadata"]["namespace"] == namespace,
    };
    in_namespace && peer.get("podSelector").is_none_or(|selector| selects(selector, &remote.labels))
}

/// A named port refers to a port of the destination pod.
fn is_port(spec: &Value, destination: &PolicyPeer, connection: &PolicyConnection) -> bool {
    spec["protocol"].as_str().unwrap_or("TCP") == connection.protocol
        && match &spec["port"] {
            Value::Null => true,
            Value::String(name) => destination.ports.contains(&(name.as_str(), connection.protocol, connection.port)),
            first => {
                let last = spec.get("endPort").unwrap_or(first);
                first.as_u64() <= Some(connection.port.into()) && Some(connection.port.into()) <= last.as_u64()
            }
        }
}

fn selects(selector: &Value, labels: &Labels) -> bool {
    let mut pairs = selector["matchLabels"].as_object().into_iter().flatten();
    pairs.all(|(key, value)| labels.get(key).map(String::as_str) == value.as_str())
        && items(&selector["matchExpressions"]).all(|requirement| {
            let label_value = labels.get(requirement["key"].as_str().expect("a key"));
            let is_in =
                label_value.is_some_and(|label_value| items(&requirement["values"]).any(|value| value == label_value));
            match requirement["operator"].as_str() {
                Some("In") => is_in,
                // Also matches objects without the label.
                Some("NotIn") => !is_in,
                Some("Exists") => label_value.is_some(),
                Some("DoesNotExist") => label_value.is_none(),
                other => panic!("unknown operator {other:?}"),
            }
        })
}

fn contains(range: &str, ip: IpAddr) -> bool {
    let (base, length) = range.split_once('/').expect("a range");
    let bits = |ip: IpAddr| match ip {
        IpAddr::V4(ip) => (32, u128::from(ip.to_bits())),
        IpAddr::V6(ip) => (128, ip.to_bits()),
    };
    let ((size, base), (ip_size, ip)) = (bits(base.parse().expect("an address")), bits(ip));
    let host_bits = size - length.parse::<u32>().expect("a length");
    // A /0 prefix would shift by the full width, which overflows.
    size == ip_size && (base ^ ip).checked_shr(host_bits).unwrap_or(0) == 0
}
