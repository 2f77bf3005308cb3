//! Gives `minik8s trace` the Service proxy's view of this node.

use std::{collections::BTreeMap, net::IpAddr, sync::Arc};

use api::{components::Component, net::ip_family::HasIpFamily};
use client::object;

use super::ServiceProxy;
use crate::{
    podnet::{
        routes::{self, Peer},
        vxlan,
        wireguard::selection::{LocalNode, Scope},
    },
    trace::{Host, Lookups, NodeNetwork, TraceRequest, TraceResult, Tracer},
};

impl ServiceProxy {
    /// Traces a connection through this node.
    pub fn trace(&self, query: &TraceRequest, host: Host, lookups: Lookups<'_>) -> TraceResult {
        let disabled = self.disabled();
        if disabled.contains(Component::KubeProxy) {
            return TraceResult::failure("with --disable-kube-proxy, connections cannot be traced".to_owned());
        }
        // Work on copies, so that a slow trace blocks neither DNS nor rule syncs.
        let rulesets = self.rulesets().clone();
        let index = self.settings.index.read().clone();
        let Some(index) = &index else {
            return TraceResult::failure("this node has not synced its Services yet".to_owned());
        };
        let configs = self.configs(disabled);
        let mut configs = configs.iter().zip(&rulesets);
        let family = query.family(index, configs.clone().map(|(config, _)| config.proxy.cluster_cidr.family()));
        let config = configs.find(|(config, _)| Some(config.proxy.cluster_cidr.family()) == family);
        let (Some((config, ruleset)), Some(pod_cidr)) = (config, family.and_then(|family| host.pod_cidrs.get(family)))
        else {
            return TraceResult::failure(
                "the source and destination have no IP family in common on this node".to_owned(),
            );
        };
        let nodes = self.nodes.list();
        let others = nodes.iter().filter(|node| object::name(&***node) != self.settings.node_name);
        let others =
            others.filter_map(|node| Some((routes::peer(node, pod_cidr.family())?, object::name(&**node).to_owned())));
        let (peers, names): (Vec<Peer>, Vec<String>) = others.unzip();
        let node_ip = host.node_ips.get(pod_cidr.family()).unwrap_or(pod_cidr.base());
        let mut routes = routes::plan(&peers, node_ip, &host.local_networks);
        if let Some(local_node) = self.nodes.get("", &self.settings.node_name) {
            vxlan::reroute(&mut routes, &local_node, nodes.iter().map(Arc::as_ref));
            let scope = Scope::of_cluster_or_node(&self.namespaces, &local_node);
            let local = LocalNode::of(&local_node, &host.local_networks, scope);
            local.reroute(&mut routes, &local_node, nodes.iter().map(Arc::as_ref));
        }
        let network = NodeNetwork {
            base: &config.base,
            host_ips: host.host_ips,
            node_ip,
            pod_cidr,
            routes,
            encrypted_node_ips: host.other_node_ips,
        };
        let nodes: BTreeMap<IpAddr, String> = peers.iter().map(|peer| peer.ip).zip(names).collect();
        Tracer { network, ruleset, index, nodes: &nodes, firewalls: &host.firewalls, lookups }.trace(query)
    }
}
