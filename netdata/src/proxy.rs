//! The kube-proxy equivalent: turns Services and EndpointSlices into nftables rules.

pub mod affinity;
pub mod base_chains;
pub mod compile;
pub mod conntrack;
pub mod healthcheck;
pub mod healthz;
pub mod host_firewall;
mod http;
pub mod index;
pub(crate) mod local_clients;
pub mod local_inputs;
pub mod metrics;
pub mod node_port_addresses;
pub mod routed_clients;
pub mod ruleset;
