//! Invalid and very large NetworkPolicies allow no more than they say, and give rules of a bounded size.

use serde_json::{Value, from_value, json};

use super::*;

const DENY_ALL: &str = "chain entering-0 {\n    counter name entering-0 drop\n";

/// The nftables script for one pod under these ingress policies.
fn script(specs: &[Value]) -> String {
    let policy = |(index, spec): (usize, &Value)| {
        let mut policy = json!({"metadata": {"name": format!("p{index}"), "namespace": "n"}, "spec": spec});
        policy["spec"]["policyTypes"] = json!(["Ingress"]);
        Arc::new(from_value(policy).unwrap())
    };
    let policies: Vec<Arc<NetworkPolicy>> = specs.iter().enumerate().map(policy).collect();
    let pod = Arc::new(from_value(json!({"metadata": {"name": "p", "namespace": "n"}})).unwrap());
    let local_pod = LocalPod { ip: [10, 244, 1, 2].into(), pod };
    compile(&Names::new("0000000a"), NetworkMode::Bridge, Family::V4, &[local_pod], &policies, &[], &Default::default())
        .script
}

/// Addresses in 10.0.0.0/8 of which no two are adjacent.
fn hosts(count: u16) -> Vec<String> {
    (0..count).map(|n| format!("10.{}.{}.1/32", n / 256, n % 256)).collect()
}

fn blocks(cidrs: &[String]) -> Vec<Value> {
    cidrs.iter().map(|cidr| json!({"ipBlock": {"cidr": cidr}})).collect()
}

fn ports(count: u16) -> Vec<Value> {
    (0..count).map(|n| json!({"port": 2 * n + 1})).collect()
}

#[test]
fn invalid_except_does_not_allow_the_whole_block() {
    let from = json!([{"ipBlock": {"cidr": "10.0.0.0/8", "except": ["10.1.0.0"]}}]);
    assert!(script(&[json!({"ingress": [{"from": from}]})]).contains(DENY_ALL));
}

#[test]
fn invalid_pod_selector_isolates_the_namespace() {
    let selector = json!({"matchExpressions": [{"key": "app", "operator": "in", "values": ["db"]}]});
    assert!(script(&[json!({"podSelector": selector, "ingress": [{}]})]).contains(DENY_ALL));
}

#[test]
fn many_excepts_fit_in_one_rule() {
    let from = json!([{"ipBlock": {"cidr": "10.0.0.0/8", "except": hosts(200)}}]);
    let script = script(&[json!({"ingress": [{"from": from}]})]);
    assert_eq!((script.matches("!=").count(), script.contains("10.0.199.1")), (1, true));
}

#[test]
fn oversized_policy_allows_nothing() {
    // 90,000 combinations exceed `MAX_PEERS_TIMES_PORTS` in `shared::network_policy`.
    let rule = json!({"from": blocks(&hosts(300)), "ports": ports(300)});
    assert!(script(&[json!({"ingress": [rule]})]).contains(DENY_ALL));
}

#[test]
fn overlapping_peers_do_not_multiply() {
    let wide = json!({"from": [{"ipBlock": {"cidr": "10.0.0.0/8"}}], "ports": ports(600)});
    // These sort first and take all `MAX_INLINE_PEERS` places, so the wide block and the hosts would share spans.
    let first = ["1.0.0.0/8", "2.0.0.0/8", "3.0.0.0/8"].map(str::to_owned);
    let narrow = json!({"from": blocks(&[first.to_vec(), hosts(600)].concat()), "ports": [{"port": 2}]});
    let script = script(&[json!({"ingress": [wide]}), json!({"ingress": [narrow]})]);
    // 10.2.87.1 is the last of the 600 hosts.
    assert!(script.len() < 100_000 && script.contains("10.2.87.1"), "{} bytes", script.len());
}
