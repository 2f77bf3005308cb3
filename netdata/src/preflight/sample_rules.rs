//! A Service and a NetworkPolicy whose rules have each form that a node uses. Pure.

use std::{net::SocketAddr, sync::Arc};

use api::net::ip_family::HasIpFamily;
use client::Key;
use serde_json::{from_value, json};

use crate::{
    nft::frontend::{Frontend, FrontendKind, Protocol},
    policy::{
        compile::{self, LocalPod},
        ingress_peer::IngressPeer,
    },
    proxy::{
        base_chains::BaseChains,
        ruleset::{Dedicated, FrontendAction, Owner, Rules},
    },
};

/// Returns the rules of a Service with two endpoints at `target_port`.
pub fn service(base: &BaseChains, target_port: u16) -> (Owner, Option<Rules>) {
    let ips = [2, 3].into_iter().filter_map(|offset| base.cluster_cidr.nth(offset));
    let endpoints: Vec<SocketAddr> = ips.map(|ip| SocketAddr::new(ip, target_port)).collect();
    let dedicated = |affinity_seconds| {
        let sources = vec![base.cluster_cidr];
        FrontendAction::Dedicated(Dedicated { endpoints: endpoints.clone(), affinity_seconds, sources })
    };
    let frontend = |kind, ip, port| Frontend { kind, ip, protocol: Protocol::Tcp, port };
    let cluster_ip = base.service_cidr.base();
    let any_ip = cluster_ip.family().unspecified();
    let frontends = [
        (frontend(FrontendKind::Vip, cluster_ip, 1), FrontendAction::Balance(endpoints.clone())),
        (frontend(FrontendKind::Vip, cluster_ip, 2), dedicated(None)),
        (frontend(FrontendKind::Vip, cluster_ip, 3), dedicated(Some(1))),
        (frontend(FrontendKind::NodePort, any_ip, 4), FrontendAction::Balance(endpoints.clone())),
    ];
    let local_endpoint_ips = endpoints.iter().map(SocketAddr::ip).collect();
    let rules = Rules { frontends: frontends.into(), local_endpoint_ips, ..Rules::default() };
    (Owner::Service(Key::new("default", "check")), Some(rules))
}

/// Returns the table of a policy with so many peers that some of them go into a set of ranges.
pub fn policies(base: &BaseChains) -> String {
    let family = base.cluster_cidr.family();
    let metadata = json!({"namespace": "default", "name": "check", "uid": "check"});
    let ips = (2..7).filter_map(|offset| base.cluster_cidr.nth(offset));
    let peers = Vec::from_iter(ips.map(|ip| json!({"ipBlock": {"cidr": format!("{ip}/{}", family.bits())}})));
    let spec = json!({"podSelector": {}, "policyTypes": ["Ingress", "Egress"],
        "ingress": [{"from": peers, "ports": [{"protocol": "TCP", "port": 1, "endPort": 9}]}]});
    let policy = from_value(json!({"metadata": metadata, "spec": spec})).unwrap_or_default();
    let pod = from_value(json!({"metadata": metadata, "spec": {"containers": []}})).unwrap_or_default();
    let pods = [LocalPod { ip: base.cluster_cidr.last(), pod: Arc::new(pod) }];
    let ingress = IngressPeer::default();
    compile::compile(&base.names, base.network_mode, family, &pods, &[Arc::new(policy)], &[], &ingress).script
}
