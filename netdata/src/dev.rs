//! The networking that only `minik8s dev` needs.
//!
//! - `bridge`, `subnet`, `netns`: the link between the nodes of one machine, and the workers' network namespaces.
//! - `localhost`: serves Ingresses and LoadBalancer Services on the host's loopback addresses.
//! - `firewall`: closes the API server and the kubelet of root's cluster to other machines.
//! - `host_names`: the names by which pods reach the host.
//! - `resolver`: makes the host's loopback resolvers reachable in a node's namespace.
//! - `relay`: the TCP and UDP forwarding behind `localhost` and `resolver`.
//! - `network`, `host_sockets`: sockets in the namespace of a worker, or of an isolated cluster's host.
//! - `uplink`: the outbound network of an isolated cluster.

pub mod bridge;
pub mod firewall;
pub mod host_names;
pub mod host_sockets;
pub mod localhost;
pub mod netns;
pub mod network;
mod relay;
pub mod resolver;
pub mod subnet;
pub mod uplink;
