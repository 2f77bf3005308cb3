//! The networking that only `minik8s dev` needs.
//!
//! - `bridge`, `subnet`, `netns`: the link between the nodes of one machine, and the workers' network namespaces.
//! - `localhost`: serves Ingresses and LoadBalancer Services on the host's loopback addresses.
//! - `resolver`: makes the host's loopback resolvers reachable in a worker's namespace.
//! - `relay`: the TCP and UDP forwarding behind the last two.

pub mod bridge;
pub mod localhost;
pub mod netns;
mod relay;
pub mod resolver;
pub mod subnet;
