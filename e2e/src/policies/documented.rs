//! What the documentation says of network policies, and nothing of how we do it.
//!
//! <https://kubernetes.io/docs/concepts/services-networking/network-policies/>

use std::net::IpAddr;

use serde_json::Value;

use super::random::{Call, Labels, Party, World};

/// Both sides have to allow a connection: policies about what the caller sends, and those about what the other one gets.
pub fn allows(world: &World, call: &Call) -> bool {
    let [from, to] = [call.from, call.to].map(|party| (&world.parties[party], world.ip(party, call.family)));
    let sides = [("Egress", "egress", "to", from, to), ("Ingress", "ingress", "from", to, from)];
    sides.into_iter().all(|(kind, rules, peers, (own, _), other)| {
        // Who is selected by no policy of that type sends or gets everything; others what any such policy has a rule for.
        let mut about = world.policies.iter().filter(|policy| is_about(policy, kind, own)).peekable();
        let is_let = |rule: &Value, policy: &Value| {
            let is_peer = |peer: &Value| is_peer(world, policy, peer, other);
            any_or_none(&rule[peers], is_peer) && any_or_none(&rule["ports"], |port| is_port(port, to.0, call))
        };
        about.peek().is_none() || about.any(|policy| all(&policy["spec"][rules]).any(|rule| is_let(rule, policy)))
    })
}

fn all(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

/// An empty list means everybody, or every port.
fn any_or_none(list: &Value, is: impl FnMut(&Value) -> bool) -> bool {
    all(list).next().is_none() || all(list).any(is)
}

fn is_about(policy: &Value, kind: &str, party: &Party) -> bool {
    policy["metadata"]["namespace"].as_str() == party.namespace
        && all(&policy["spec"]["policyTypes"]).any(|given| given == kind)
        && selects(&policy["spec"]["podSelector"], &party.labels)
}

/// A selector of pods alone means those of the policy's namespace, and one of namespaces alone all pods there.
fn is_peer(world: &World, policy: &Value, peer: &Value, (other, ip): (&Party, IpAddr)) -> bool {
    if let Some(block) = peer.get("ipBlock") {
        let has = |range: &Value| contains(range.as_str().expect("a range"), ip);
        return has(&block["cidr"]) && !all(&block["except"]).any(has);
    }
    let Some(namespace) = other.namespace else { return false };
    let is_there = match peer.get("namespaceSelector") {
        Some(selector) => selects(selector, &world.namespaces[namespace]),
        None => policy["metadata"]["namespace"] == namespace,
    };
    is_there && peer.get("podSelector").is_none_or(|selector| selects(selector, &other.labels))
}

/// A name is that of a port of the pod that is called.
fn is_port(given: &Value, called: &Party, call: &Call) -> bool {
    given["protocol"].as_str().unwrap_or("TCP") == call.protocol
        && match &given["port"] {
            Value::Null => true,
            Value::String(name) => called.ports.contains(&(name.as_str(), call.protocol, call.port)),
            first => {
                let last = given.get("endPort").unwrap_or(first);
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
                // Whoever has no such label is meant, too.
                Some("NotIn") => !is_in,
                Some("Exists") => has.is_some(),
                Some("DoesNotExist") => has.is_none(),
                other => panic!("{other:?} is no operator"),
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
    // All bits of an address may be the rest, which is one more than can be shifted away.
    size == other && (base ^ ip).checked_shr(rest).unwrap_or(0) == 0
}
