//! Cluster DNS (the CoreDNS equivalent), served on every node from its informer caches.
//!
//! Service, endpoint and pod names follow the Kubernetes DNS specification 1.1.0. Other names are forwarded to stub
//! domain servers or the host's resolvers, and the responses are cached.

pub(crate) mod avoidance;
mod cache;
mod corefile;
mod custom;
pub mod egress;
mod forward;
mod lifecycle;
mod metrics;
mod misses;
pub mod redirect;
mod request;
pub mod resolve;
mod server;
mod settings;
mod sockets;
pub mod standby;
mod tcp;
mod udp;

use std::net::IpAddr;

pub use custom::{closed_zones, ignored_directives};
pub(crate) use forward::parse_resolv_conf;
pub(crate) use lifecycle::ClusterDns;
pub use redirect::RedirectMode;
pub use server::{Server, SharedIndex};

use utils::user_namespace::is_in_user_namespace;

use crate::{
    error::{Error, Result},
    nft,
};

/// The port that clients query.
pub(crate) const PORT: u16 = 53;

/// The port that the server listens on; see [`redirect`].
pub const LISTEN_PORT: u16 = 10053;

/// Applies the redirection to the table of this name, in the best mode that the kernel allows.
pub(crate) async fn apply_redirect(table_name: &str, cluster_dns: IpAddr) -> Result<RedirectMode> {
    apply_best_mode(|mode| redirect::rules(table_name, cluster_dns, mode)).await
}

/// Finds the mode of [`apply_redirect`] with a table that exists only within one transaction.
pub(crate) async fn probe_redirect(table_name: &str, cluster_dns: IpAddr) -> Result<RedirectMode> {
    let name = format!("{table_name}-probe");
    let table = nft::batch::Table { family: crate::Family::of(cluster_dns), name: &name };
    apply_best_mode(|mode| format!("{}delete table {table}\n", redirect::rules(&name, cluster_dns, mode))).await
}

async fn apply_best_mode(script: impl Fn(RedirectMode) -> String) -> Result<RedirectMode> {
    let apply = |mode| {
        let text = script(mode);
        async move { nft::apply_text(&text).await.map(|()| mode) }
    };
    match apply(RedirectMode::Stateless).await {
        Err(error @ Error::Nft { .. }) => {
            let mode = apply(RedirectMode::Dnat).await?;
            // Recent kernels forbid it in a user namespace, and no setting changes that.
            if !is_in_user_namespace() {
                tracing::warn!(%error, "stateless NAT failed; firewalls see cluster DNS queries at port {LISTEN_PORT}");
            }
            Ok(mode)
        }
        result => result,
    }
}
