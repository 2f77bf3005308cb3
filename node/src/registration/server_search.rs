//! Looks for the servers when a node reaches none of those that it knows: at the API's virtual IP, and on the LAN.
//!
//! The node asks only for what its own servers have named, so it never finds a copy of them.

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use client::ApiServers;
use host::paths::Paths;
use utils::{
    Backoff,
    lan_discovery::{self, DiscoveryId},
};

use crate::{
    Config, Error,
    registration::{server_list, source_address},
    state_files,
};

/// Has the value of [`api::well_known::SERVER_HINTS_ANNOTATION`].
const FILE: &str = "server-hints";
/// Most failovers end sooner.
const INITIAL_BACKOFF: Duration = Duration::from_secs(2);
/// While the servers are down, every node of the LAN sends broadcasts.
const MAX_BACKOFF: Duration = Duration::from_secs(30);

/// Loads the stored hints. A node that cannot read them has none.
pub fn load_hints(dir: &Path) -> String {
    state_files::read(dir, FILE).ok().flatten().unwrap_or_default()
}

pub fn save_hints(dir: &Path, hints: &str) -> Result<(), Error> {
    state_files::write(dir, FILE, hints)
}

/// Gives the client further addresses to probe whenever it has no server, until dropped.
pub async fn run(servers: ApiServers, dir: PathBuf) {
    loop {
        servers.wait_until_lost().await;
        let mut backoff = Backoff::new(INITIAL_BACKOFF, MAX_BACKOFF);
        backoff.sleep().await;
        while servers.is_lost() {
            let candidates = candidates(&dir).await;
            servers.set_candidates(&candidates);
            backoff.sleep().await;
        }
    }
}

/// Returns the URLs at which a server may be. None of them is verified.
pub async fn candidates(dir: &Path) -> Vec<String> {
    let (ids, vip_urls) = parse_hints(&load_hints(dir));
    let mut urls = lan_discovery::locate(&ids).await;
    urls.extend(vip_urls);
    urls
}

/// Returns the servers whose route gives the node IP. If the node has lost its address, its servers may have moved too.
pub async fn for_node_ip(config: &Config, servers: &[String]) -> Vec<String> {
    if config.local_server.is_some() || source_address::previous(config).is_some() {
        return servers.to_vec();
    }
    let dir = Paths::new(&config.data_dir).agent_dir();
    let (ids, _) = parse_hints(&load_hints(&dir));
    let on_lan = lan_discovery::locate(&ids).await;
    server_list::merged(&on_lan, servers)
}

/// Skips entries that this release does not know.
fn parse_hints(hints: &str) -> (Vec<DiscoveryId>, Vec<String>) {
    let ids = hints.split(',').filter_map(DiscoveryId::parse).collect();
    let urls = hints.split(',').filter(|entry| entry.starts_with("https://")).map(str::to_owned).collect();
    (ids, urls)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hints_have_ids_and_urls() {
        let id = DiscoveryId { machine: 0xab, generation: 0, port: 6443 };
        let url = "https://[fd00::100]:6443";
        assert_eq!(parse_hints(&format!("{url},http://192.0.2.1,other,{id}")), (vec![id], vec![url.to_owned()]));
    }

    #[tokio::test]
    async fn virtual_ip_is_a_candidate_once_it_is_saved() {
        let dir = tempfile::tempdir().expect("a directory");
        assert!(candidates(dir.path()).await.is_empty());
        save_hints(dir.path(), "https://192.0.2.100:6443").expect("saved");
        assert_eq!(candidates(dir.path()).await, ["https://192.0.2.100:6443"]);
    }
}
