//! Compares incremental updates with full table replacements.

use std::collections::BTreeSet;

use client::Key;
use netdata::{
    nft::{
        self,
        batch::{Batch, Table},
        frontend::{Frontend, FrontendKind, Protocol},
        json,
    },
    proxy::{
        base_chains::{self, BaseChains},
        ruleset::{Dedicated, FrontendAction, Owner, Rules, Ruleset},
    },
};

use super::*;

/// Returns the blocks of a table, normalized except for rule order.
fn blocks(host: &Host, table: Table<'_>) -> BTreeSet<Vec<String>> {
    let Output { success, text } = host.netns.exec("nft", &format!("list table {table}"));
    assert!(success, "{text}");
    let body = text.split_once('{').unwrap().1;
    let block = |block: &str| {
        let mut lines: Vec<String> = if block.trim_start().starts_with("chain") {
            block.lines().map(|line| line.trim().to_owned()).collect()
        } else {
            block.split(['\n', ',', '=', '{', '}']).map(|part| part.trim().to_owned()).collect()
        };
        lines.retain(|line| !line.is_empty() && line != "}");
        if !block.trim_start().starts_with("chain") {
            lines[1..].sort();
        }
        lines
    };
    body.split("\n\n").map(block).collect()
}

/// Returns successive rules of one Service with four frontends.
fn steps(family: Family) -> Vec<(&'static str, Rules)> {
    let (pod_cidr, service_cidr) = match family {
        Family::V4 => ("10.244.1.0/24", "10.96.0.0/16"),
        Family::V6 => ("fd00:10:244:1::/64", "fd00:10:96::/112"),
    };
    let (pod_cidr, service_cidr): (Cidr, Cidr) = (pod_cidr.parse().unwrap(), service_cidr.parse().unwrap());
    // An endpoint is given as the index of its address in the pod CIDR.
    let to = |n: u32| SocketAddr::new(pod_cidr.nth(n).unwrap(), 8080);
    let balance = |endpoints: &[u32]| FrontendAction::Balance(endpoints.iter().map(|n| to(*n)).collect());
    let dedicated = |endpoints: &[u32], affinity_seconds, sources: &[&str]| {
        let sources = sources.iter().map(|source| source.parse().unwrap()).collect();
        FrontendAction::Dedicated(Dedicated {
            endpoints: endpoints.iter().map(|n| to(*n)).collect(),
            affinity_seconds,
            sources,
        })
    };
    let rules = |vip: FrontendAction, outside: FrontendAction, node: FrontendAction, local: &[u32]| {
        let ip = service_cidr.nth(1).unwrap();
        let frontend = |kind, protocol| match kind {
            FrontendKind::Vip | FrontendKind::VipOutside => Frontend { kind, ip, protocol, port: 80 },
            FrontendKind::NodePort | FrontendKind::NodePortOutside => {
                Frontend { kind, ip: family.unspecified(), protocol, port: 30080 }
            }
        };
        let frontends = [
            (frontend(FrontendKind::Vip, Protocol::Tcp), vip),
            (frontend(FrontendKind::VipOutside, Protocol::Udp), outside),
            (frontend(FrontendKind::NodePort, Protocol::Sctp), node.clone()),
            (frontend(FrontendKind::NodePortOutside, Protocol::Tcp), node),
        ];
        Rules {
            frontends: frontends.into(),
            local_endpoint_ips: local.iter().map(|n| to(*n).ip()).collect(),
            external_endpoint_ips: local.iter().map(|n| to(*n + 50).ip()).collect(),
            ..Rules::default()
        }
    };
    let sources: [&[&str]; 3] = match family {
        Family::V4 => [&["10.0.0.0/8", "192.0.2.1/32"], &["0.0.0.0/0"], &["198.51.100.0/24"]],
        Family::V6 => [&["fd00::/8", "2001:db8::1/128"], &["::/0"], &["2001:db8:1::/48"]],
    };
    vec![
        ("initial", rules(balance(&[1, 2, 3]), balance(&[1]), balance(&[1, 2]), &[1, 2])),
        ("one replaced", rules(balance(&[1, 9, 3]), balance(&[2]), balance(&[1, 4]), &[2, 3])),
        ("fewer", rules(balance(&[9]), FrontendAction::Drop, FrontendAction::Reject, &[])),
        (
            "affinity",
            rules(dedicated(&[1, 2], Some(10_800), &[]), dedicated(&[1], Some(5), &[]), FrontendAction::Drop, &[1]),
        ),
        (
            "sources",
            rules(
                dedicated(&[1, 2, 3], None, sources[0]),
                dedicated(&[3], None, sources[1]),
                dedicated(&[4, 5], Some(5), sources[2]),
                &[4],
            ),
        ),
        ("no endpoints", rules(FrontendAction::Reject, FrontendAction::Reject, FrontendAction::Drop, &[])),
    ]
}

#[test]
fn json_updates_match_full_text_table() {
    for (family, cluster_cidr, services) in
        [(Family::V4, "10.244.0.0/16", "10.96.0.0/16"), (Family::V6, "fd00:10:244::/56", "fd00:10:96::/112")]
    {
        let services: Cidr = services.parse().unwrap();
        let base = BaseChains {
            names: Names::new("0000000a"),
            cluster_cidr: cluster_cidr.parse().unwrap(),
            service_cidr: services,
            cluster_dns: services.nth(10).unwrap(),
            dns_redirect: netdata::dns::RedirectMode::Stateless,
            network_mode: netdata::podnet::cni::NetworkMode::Bridge,
            disabled: Default::default(),
            node_port_addresses: Default::default(),
            routed_clients: Vec::new(),
            local_only: None,
        };
        assert_matches_full_table(family, &base);
    }
}

fn assert_matches_full_table(family: Family, base: &BaseChains) {
    let (incremental, replaced) = (Host::new("changed"), Host::new("replaced"));
    let table = Table { family, name: "minik8s-0000000a" };
    let mut ruleset = Ruleset::default();
    let replace_table = |host: &Host, ruleset: &Ruleset| {
        let script: String = base_chains::replace(base, ruleset).collect();
        host.block_on(async move { nft::apply_text(&script).await }).unwrap();
    };
    replace_table(&incremental, &ruleset);
    let tables_before = incremental.netns.exec("nft", "-j list tables");
    let key = || Owner::Service(Key::new("default", "web"));
    let mut as_text = Vec::new();
    let steps = steps(family).into_iter().map(|(step, rules)| (step, Some(rules))).chain([("gone", None)]);
    for (step, rules) in steps {
        let change: [(Table<'_>, Batch); 1] = [(table, ruleset.apply([(key(), rules)]).batch)];
        if json::encode(&change).is_none() {
            as_text.push(step);
        }
        incremental.block_on(async move { nft::apply(&change).await }).unwrap_or_else(|e| panic!("{step}: {e}"));
        replace_table(&replaced, &ruleset);
        assert_eq!(blocks(&incremental, table), blocks(&replaced, table), "{step}");
    }
    assert_eq!(as_text, ["initial"], "only batches that declare a map use the text syntax");
    assert_eq!(incremental.netns.exec("nft", "-j list tables"), tables_before);

    // nft's error text is preserved.
    let change = [(table, ruleset.apply([(key(), Some(self::steps(family).remove(2).1))]).batch)];
    incremental.netns.exec("nft", &format!("delete table {table}"));
    let error = incremental.block_on(async move { nft::apply(&change).await }).unwrap_err().to_string();
    assert!(error.contains("No such file or directory"), "{error}");

    let delete_table = async move { nft::delete_table(nft::netlink::AddressFamily::Ip(family), table.name).await };
    incremental.block_on(delete_table).unwrap();
    assert_eq!(incremental.netns.exec("nft", "list ruleset"), Output { success: true, text: String::new() });
}
