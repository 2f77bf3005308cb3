//! `minik8s server recover`: recovers from quorum loss by turning one server into a single-member cluster.

use std::{path::Path, time::Duration};

use anyhow::Result;
use reqwest::Method;
use tokio::time::timeout;

use super::{SERVER_WITH_NODE, store_dir, upgrade};
use crate::util::admin_client;

/// Timeout for probing a peer, which is most likely down.
const PEER_PROBE_TIMEOUT: Duration = Duration::from_secs(3);

/// Without `force`, only explains what a recovery would do.
pub async fn run(data_dir: &Path, force: bool) -> Result<()> {
    let store_dir = store_dir(data_dir);
    if store::external::is_external(&store_dir)? {
        anyhow::bail!("this server uses an external etcd: recover etcd's quorum, or restore a snapshot");
    }
    if !store::store_exists(&store_dir) {
        anyhow::bail!("there is no server in {}: set --data-dir to a server's data directory", data_dir.display());
    }
    if force { recover(data_dir).await } else { Err(warning(data_dir)) }
}

/// The data-loss warning that is shown without `--force`.
fn warning(data_dir: &Path) -> anyhow::Error {
    anyhow::anyhow!(
        "this turns the store in {} into a single-server cluster, and writes that were not replicated to it are lost. If you can restore quorum by restarting the other servers, do that instead. To proceed, add --force",
        store_dir(data_dir).display()
    )
}

/// Turns this server's store into a single-member cluster, unless a peer still has a leader.
async fn recover(data_dir: &Path) -> Result<()> {
    upgrade::check_format(data_dir)?;
    let config = store::Config::new(store_dir(data_dir));
    if let Some(url) = peer_with_leader(data_dir, &config).await {
        anyhow::bail!(
            "refusing to recover: the server at {url} has a leader, so the cluster still has quorum and would lose writes that this server lacks. Restart this server, or remove it from the cluster and rejoin it. To roll back to this server's state, stop the other servers first"
        );
    }
    let recovered = store::recover(&config).map_err(|error| match error {
        store::Error::InUse { .. } => {
            anyhow::anyhow!("the server in {} is running: stop it before recovering", data_dir.display())
        }
        error => anyhow::Error::new(error).context("recover the store"),
    })?;
    upgrade::record_build(data_dir);
    println!("recovered {} keys as of revision {}", recovered.keys, recovered.revision);
    if recovered.unconfirmed_entries > 0 {
        println!("kept {} changes that were not known to be committed", recovered.unconfirmed_entries);
    }
    for member in &recovered.removed_members {
        println!("removed member: {} at {}", member.name, member.peer_urls.join(", "));
    }
    if !recovered.removed_members.is_empty() {
        println!(
            "writes that were not replicated to this server are lost; the removed servers rejoin it when they start"
        );
    }
    println!("backup of the old store: {}", recovered.previous_dir.display());
    let server = if node::uninstall::run_dir(data_dir)?.is_some() { SERVER_WITH_NODE } else { "minik8s server" };
    println!("start it with:  {server} --data-dir {}", data_dir.display());
    Ok(())
}

/// Returns the URL of a peer that still has a leader.
async fn peer_with_leader(data_dir: &Path, config: &store::Config) -> Option<String> {
    let (peers, client) =
        (store::known_peers(config).ok()??, admin_client::open(&data_dir.join("kubeconfig.yaml")).ok()?);
    for url in peers.into_iter().flat_map(|peer| peer.peer_urls) {
        let response = timeout(
            PEER_PROBE_TIMEOUT,
            client.with_server(&url).fetch(Method::GET, "/readyz/etcd", "check for a leader"),
        )
        .await;
        if matches!(response, Ok(Ok(_))) {
            return Some(url);
        }
    }
    None
}
