//! A reference model of NetworkPolicy, written from the documentation and independent of our implementation.
//!
//! <https://kubernetes.io/docs/concepts/services-networking/network-policies/>

use std::net::IpAddr;

use serde_json::Value;

use super::random::{Labels, PolicyConnection, PolicyPeer, PolicyScenario};

/// Whether both the source's egress policies and the destination's ingress policies allow a connection.
pub fn allows(scenario: &PolicyScenario, call: &PolicyConnection) -> bool {
    let [from, to] = [call.from, call.to].map(|party| (&scenario.peers[party], scenario.ip(party, call.family)));
    let sides = [("Egress", "egress", "to", from, to), ("Ingress", "ingress", "from", to, from)];
    sides.into_iter().all(|(kind, rules, peers, (own, _), other)| {
        // A pod that no policy of this type selects is not isolated. Otherwise one of the rules must match.
        let mut applicable = scenario.policies.iter().filter(|policy| applies_to(policy, kind, own)).peekable();
        let allows_rule = |rule: &Value, policy: &Value| {
            let is_peer = |peer: &Value| is_peer(scenario, policy, peer, other);
            any_or_none(&rule[peers], is_peer) && any_or_none(&rule["ports"], |port| is_port(port, to.0, call))
        };
        applicable.peek().is_none()
            || applicable.any(|policy| all(&policy["spec"][rules]).any(|rule| allows_rule(rule, policy)))
    })
}

fn all(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

/// An empty list matches all peers or all ports.
fn any_or_none(list: &Value, is: impl FnMut(&Value) -> bool) -> bool {
    all(list).next().is_none() || all(list).any(is)
}

fn applies_to(policy: &Value, kind: &str, party: &PolicyPeer) -> bool {
    policy["metadata"]["namespace"].as_str() == party.namespace
        && all(&policy["spec"]["policyTypes"]).any(|spec| spec == kind)
        && selects(&policy["spec"]["podSelector"], &party.labels)
}

/// A podSelector alone matches pods in the policy's namespace. A namespaceSelector alone matches all pods in those
/// namespaces.
fn is_peer(scenario: &PolicyScenario, policy: &Value, peer: &Value, (other, ip): (&PolicyPeer, IpAddr)) -> bool {
    if let Some(block) = peer.get("ipBlock") {
        let has = |range: &Value| contains(range.as_str().expect("a range"), ip);
        return has(&block["cidr"]) && !all(&block["except"]).any(has);
    }
    let Some(namespace) = other.namespace else { return false };
    let in_namespace = match peer.get("namespaceSelector") {
        Some(selector) => selects(selector, &scenario.namespaces[namespace]),
        None => policy["metadata"]["namespace"] == namespace,
    };
    in_namespace && peer.get("podSelector").is_none_or(|selector| selects(selector, &other.labels))
}

/// A named port refers to a port of the destination pod.
fn is_port(spec: &Value, destination: &PolicyPeer, call: &PolicyConnection) -> bool {
    spec["protocol"].as_str().unwrap_or("TCP") == call.protocol
        && match &spec["port"] {
            Value::Null => true,
            Value::String(name) => destination.ports.contains(&(name.as_str(), call.protocol, call.port)),
            first => {
                let last = spec.get("endPort").unwrap_or(first);
                first.as_u64() <= Some(call.port.into()) && Some(call.port.into()) <= last.as_u64()
            }
        }
}

fn selects(selector: &Value, labels: &Labels) -> bool {
    let mut pairs = selector["matchLabels"].as_object().into_iter().flatten();
    pairs.all(|(key, value)| labels.get(key).map(String::as_str) == value.as_str())
        && all(&selector["matchExpressions"]).all(|one| {
            let has = labels.get(one["key"].as_str().expect("a key"));
            let is_in = has.is_some_and(|has| all(&one["values"]).any(|value| value == has));
            match one["operator"].as_str() {
                Some("In") => is_in,
                // Also matches objects without the label.
                Some("NotIn") => !is_in,
                Some("Exists") => has.is_some(),
                Some("DoesNotExist") => has.is_none(),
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
    let ((size, base), (other, ip)) = (bits(base.parse().expect("an address")), bits(ip));
    let rest = size - length.parse::<u32>().expect("a length");
    // A /0 prefix would shift by the full width, which overflows.
    size == other && (base ^ ip).checked_shr(rest).unwrap_or(0) == 0
}
