//! Gathers the node's state for a trace: its addresses, routes, firewalls and listening sockets.

use std::sync::Arc;

use api::net::ip_family::HasIpFamily;
use shared::network_policy::Direction;
use tokio::runtime::Handle;
use utils::spawn_blocking;

use super::{Host, Lookups, Packet, TraceRequest, TraceResult};
use crate::{
    Netdata, dns,
    error::{Error, Result},
    host::{
        self,
        kernel_route::{self, Forwarded},
    },
    podnet::{Network, cni::NetworkMode, route_sync::RouteSyncer},
    proxy::host_firewall,
};

impl Netdata {
    /// Traces a connection that starts or arrives here, without sending packets.
    pub async fn trace(&self, query: TraceRequest) -> Result<TraceResult> {
        if let Some(result) = self.announcer.trace(&query) {
            return Ok(result);
        }
        let network = *self.network.borrow();
        let Some(Network { pod_cidrs, bridge_index, .. }) = network else {
            let reason = match self.config.network_mode() {
                NetworkMode::Bridge => "this node has no pod network yet",
                NetworkMode::Plugins => "this node's pods are connected by CNI plugins, whose routes cannot be traced",
            };
            return Ok(TraceResult::failure(reason.to_owned()));
        };
        let own_addresses = self.links.addresses().await?.into_iter().map(|address| address.ip).collect();
        let local_networks = RouteSyncer::local_networks(&self.links).await?;
        let firewalls = host_firewall::survey::filter_chains().await;
        let other_node_ips = self.verifier.watch_node_ips().borrow().clone();
        let host = Host {
            host_ips: own_addresses,
            local_networks,
            node_ips: self.config.node_ips,
            other_node_ips,
            pod_cidrs,
            firewalls,
        };
        let (services, policies) = (Arc::clone(&self.services), Arc::clone(&self.policies));
        let (addresses, cluster_dns) = (Arc::clone(&self.addresses), self.config.cluster_dns);
        let links = Arc::clone(&self.links);
        let run_trace = move || {
            let evaluate_policy = |direction: Direction, packet: &Packet| policies.evaluate(direction, packet);
            let find_listeners = |packet: &Packet| {
                let to = dns::redirect::destination(cluster_dns, packet.to);
                addresses.find_listeners(pod_cidrs, &Packet { to, ..*packet })
            };
            let find_route = |packet: &Packet| {
                let is_from_pod =
                    pod_cidrs.iter().any(|cidr| cidr.contains(packet.from) && cidr.nth(1) != Some(packet.from));
                let forwarded = is_from_pod.then_some(Forwarded { from: packet.from, interface: bridge_index });
                if is_from_pod && !host::sysctl::is_forwarding(packet.from.family()) {
                    return Err("IP forwarding is turned off on this node".to_owned());
                }
                let route = Handle::current().block_on(kernel_route::lookup(&links, packet.to.ip(), forwarded));
                route.map_err(|error| format!("the kernel cannot {}", utils::with_causes(&error)))
            };
            let lookups =
                Lookups { evaluate_policy: &evaluate_policy, find_listeners: &find_listeners, find_route: &find_route };
            services.trace(&query, host, lookups)
        };
        spawn_blocking(run_trace).await.map_err(|_| Error::Thread { task: "traces a connection" })
    }
}
