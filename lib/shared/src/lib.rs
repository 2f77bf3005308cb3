//! Per-kind logic that the controllers, the scheduler and the node share.
//!
//! - [`views`]: compact Pods, Services and EndpointSlices for informer caches
//! - [`gateway`]: the watch on Gateway API objects
//! - [`load_balancer`], [`network_policy`]: LoadBalancer Services and NetworkPolicy peers
//! - [`port_grant`], [`agent_ports`]: the ports that Services and agents have at the node addresses
//! - [`pod_network`], [`node_addresses`], [`host_ports`], [`avoided_nodes`], [`link_monitor`]: what both the network
//!   data plane and the ingress proxy know of nodes
//! - [`ingress_proxy`]: the settings of the proxy process, and the client of its control socket
//! - [`local_only`]: the clients of root's development cluster
//! - [`last_known`], [`annotations`]: a node's saved state for starting without an API server
//! - [`reference_grant`]: which Services the ingress may reach for another namespace
//! - [`image`]: image names, and the entries of a Docker config file that match one
//! - [`components`]: which built-in components are disabled
//! - [`foreign`]: settings for the programs that minik8s replaces, and their equivalents
//! - [`expansion`]: `$(VAR)` in a container's spec
//! - [`spelling`]: the distance between two names
//! - [`storage`], [`resource_claim`], [`resources`]: volumes and claims, DRA, and pod requests and node capacity

pub mod agent_ports;
pub mod annotations;
pub mod avoided_nodes;
pub mod components;
pub mod custom_cache;
pub mod expansion;
pub mod foreign;
pub mod gateway;
pub mod host_ports;
pub mod image;
pub mod ingress_proxy;
pub mod last_known;
pub mod link_monitor;
pub mod load_balancer;
pub mod local_only;
pub mod network_policy;
pub mod node_addresses;
pub mod pod_network;
pub mod port_grant;
pub mod reference_grant;
pub mod resource_claim;
pub mod resources;
pub mod spelling;
pub mod storage;
pub mod views;
