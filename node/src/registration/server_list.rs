//! API server discovery: the list is learned at join, updated on change and stored on disk, so that the agent finds the
//! cluster after its original servers are gone.

use std::{
    net::SocketAddr,
    path::{Path, PathBuf},
    sync::Arc,
};

use client::{ApiServers, Cache, Key};
use sha2::{Digest, Sha256};
use shared::views::endpoint_slice::EndpointSlice;

use crate::{Error, registration::server_search, state_files};

const FILE: &str = "servers.json";
/// A longer list is treated as invalid.
const MAX_SERVERS: usize = 64;

/// Loads the stored servers, if any.
pub fn load(dir: &Path) -> Result<Vec<String>, Error> {
    let Some(text) = state_files::read(dir, FILE)? else { return Ok(Vec::new()) };
    Ok(serde_json::from_str(&text).unwrap_or_else(|error| {
        tracing::warn!(path = %dir.join(FILE).display(), %error, "failed to parse the stored server list; using --join only");
        Vec::new()
    }))
}

pub fn save(dir: &Path, servers: &[String]) -> Result<(), Error> {
    state_files::write(dir, FILE, &serde_json::to_string(servers).unwrap_or_default())
}

/// Merges stored and configured servers without duplicates. Configured ones come last because they may be
/// stale, but are kept because they may be load balancer names.
pub fn merged(stored: &[String], configured: &[String]) -> Vec<String> {
    let mut servers: Vec<String> = Vec::new();
    for server in stored.iter().chain(configured).map(|server| server.trim_end_matches('/')) {
        if !servers.iter().any(|other| other == server) {
            servers.push(server.to_owned());
        }
    }
    servers
}

/// Whether a node may use a list. For a server's own node, one without that server may be from the cluster that the
/// server was restored or cloned from, which would accept the node's certificate.
pub fn is_of_own_cluster(servers: &[String], own_server: Option<SocketAddr>) -> bool {
    own_server.is_none_or(|address| servers.contains(&format!("https://{address}")))
}

/// Picks the server that a node tries first, spreading nodes across servers.
pub fn preferred(servers: &[String], node: &str) -> Option<String> {
    // Stable across starts and hosts, unlike the standard library's hash.
    let hash = Sha256::digest(node).iter().take(8).fold(0u64, |hash, b| hash << 8 | u64::from(*b));
    let index = hash % u64::try_from(servers.len()).ok().filter(|len| *len > 0)?;
    servers.get(usize::try_from(index).ok()?).cloned()
}

/// Returns the servers listed in an annotation of the `kubernetes` EndpointSlice, or `None` if absent or invalid.
fn servers_in_slice(slice: &EndpointSlice) -> Option<Vec<String>> {
    let text = slice.servers.as_deref()?;
    let servers: Vec<String> = text.split(',').map(str::to_owned).collect();
    let is_valid =
        |server: &String| reqwest::Url::parse(server).is_ok_and(|url| url.scheme() == "https" && url.has_host());
    (servers.len() <= MAX_SERVERS && servers.iter().all(is_valid)).then_some(servers)
}

/// The inputs and outputs of server discovery.
pub struct ServerDiscovery {
    pub slices: Arc<Cache<EndpointSlice>>,
    pub servers: ApiServers,
    /// Servers from the command line.
    pub configured: Vec<String>,
    /// Servers stored on disk.
    pub stored: Vec<String>,
    /// The advertised address of the server in this process.
    pub own_server: Option<SocketAddr>,
    pub dir: PathBuf,
}

/// Tracks the cluster's servers until dropped.
pub async fn run(discovery: ServerDiscovery) {
    let ServerDiscovery { slices, servers, configured, mut stored, own_server, dir } = discovery;
    let key = Key::new("default", "kubernetes");
    let mut changes = slices.subscribe();
    let mut stored_hints = server_search::load_hints(&dir);
    slices.synced().await;
    loop {
        // A server's own node needs none.
        if let Some(slice) = slices.get("default", "kubernetes").filter(|_| own_server.is_none()) {
            let hints = slice.server_hints.as_deref().unwrap_or_default();
            if hints != stored_hints {
                match server_search::save_hints(&dir, hints) {
                    Ok(()) => hints.clone_into(&mut stored_hints),
                    Err(error) => tracing::warn!(%error, "failed to save the hints for finding the servers"),
                }
            }
        }
        if let Some(latest) = slices.get("default", "kubernetes").as_deref().and_then(servers_in_slice)
            && latest != stored
            && is_of_own_cluster(&latest, own_server)
        {
            servers.set_servers(&merged(&latest, &configured));
            match save(&dir, &latest) {
                Ok(()) => tracing::info!(servers = latest.join(","), "saved the server list"),
                Err(error) => tracing::warn!(%error, "failed to save the server list"),
            }
            stored = latest;
        }
        loop {
            match changes.next().await {
                None => return,
                Some(client::CacheUpdate::Resync) => break,
                Some(client::CacheUpdate::Change(change)) if change.key == key => break,
                Some(client::CacheUpdate::Change(_)) => {}
            }
        }
    }
}

#[cfg(test)]
mod tests;
