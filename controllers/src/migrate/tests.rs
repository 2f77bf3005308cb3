use std::collections::BTreeSet;

use shared::port_grant::Port;

use super::*;
use crate::loadbalancer::grants::tests::{
    API_VIP, NODE, POOL_IP, Rules, UNUSED, assert_refusal, claim, granted, published, refusal_by, reviewed,
    reviewed_by, with,
};

const MIGRATION: Rules = PortGrantMigration::review;

#[test]
fn upgrade_keeps_only_legitimate_ports() {
    for (port, place, expected) in [
        ("TCP/80", "nodes", ""),
        ("TCP/443", NODE, ""),
        ("TCP/6443", UNUSED, ""),
        ("TCP/1", POOL_IP, ""),
        ("UDP/8472", "nodes", "the pod network"),
        ("TCP/30080", "nodes", "a node port"),
        ("TCP/6443", API_VIP, "the API server"),
        ("TCP/10300", NODE, "kubelet"),
        ("TCP/8443", NODE, "another namespace"),
        ("TCP/5432", POOL_IP, "another namespace"),
        ("TCP/3306", "nodes", "another namespace"),
    ] {
        assert_refusal(&refusal_by(MIGRATION, claim(port, place), "tenant"), expected, &format!("{port} at {place}"));
    }
}

#[test]
fn upgrade_takes_only_the_contested_port_of_a_load_balancer() {
    let service = json!({"spec": {"type": "LoadBalancer", "ports": [{"port": 443}, {"port": 30080}]}});
    let before = with(service, &published(NODE));
    let after = with(before.clone(), &granted("TCP/443 at nodes"));
    for (_, review) in [reviewed_by(MIGRATION, before, "tenant"), reviewed(after, "tenant")] {
        let expected = Grant { ports: [Port::tcp(443)].into(), at_nodes: true, external_ips: BTreeSet::new() };
        assert_eq!(review.grant, Some(expected));
        assert_eq!(Vec::from_iter(review.refused_ports.into_keys()), [Port::tcp(30080)]);
    }
}

#[test]
fn upgrade_skips_node_whose_program_has_the_port() {
    let (_, review) = reviewed_by(MIGRATION, claim("TCP/2022", "nodes"), "tenant");
    assert!(review.skipped_nodes.contains_key("a"));
}
