//! Cluster DNS (the CoreDNS equivalent), served on every node from its informer caches.
//!
//! Service, endpoint and pod names follow the Kubernetes DNS specification 1.1.0. Other names are forwarded to stub
//! domain servers or the host's resolvers, and the responses are cached.

mod cache;
mod corefile;
mod forward;
mod metrics;
pub mod redirect;
pub mod resolve;
mod server;

/// The port that clients query.
const PORT: u16 = 53;

/// The port that the server listens on; see [`redirect`].
pub const LISTEN_PORT: u16 = 10053;

pub use server::{Server, SharedIndex};
