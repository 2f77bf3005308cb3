//! `minik8s server recover`: recovers from quorum loss by turning one server into a single-member cluster.

use std::path::Path;

use anyhow::{Context, Result, bail, ensure};
use machine::data_dir::store_dir;
use operations::snapshot::{
    restore::{
        announce_loss, lock_store,
        probe::{Probe, RunningServer, member_urls},
    },
    store_version,
};
use utils::text::count;

use super::SERVER_WITH_NODE;
use crate::cli::{output::outln, terminal::terminal};

/// Without `force`, only makes the checks, and explains what a recovery would do.
pub async fn run(data_dir: &Path, force: bool) -> Result<()> {
    let store_dir = store_dir(data_dir);
    if store::external::is_external(&store_dir)? {
        bail!("this server uses an external etcd: recover etcd's quorum, or restore a snapshot");
    }
    if !store::store_exists(&store_dir) {
        bail!("there is no server in {}: set --data-dir to a server's data directory", data_dir.display());
    }
    recover(data_dir, force).await
}

/// The data-loss warning that is shown without `--force`.
fn warning(data_dir: &Path) -> anyhow::Error {
    anyhow::anyhow!(
        "this turns the store in {} into a single-server cluster, and writes that were not replicated to it are \
         lost. If you can restore quorum by restarting the other servers, do that instead. To proceed, add --force",
        store_dir(data_dir).display()
    )
}

/// Turns this server's store into a single-member cluster, unless a peer still has a leader.
async fn recover(data_dir: &Path, force: bool) -> Result<()> {
    store_version::check_format(data_dir)?;
    let store = lock_store(data_dir)?;
    let state = store.state().context("read the store")?;
    ensure!(
        state.generation() > 0 || !state.members().is_empty(),
        "the server in {} never received the cluster's data: recover another server, or restore a snapshot",
        data_dir.display()
    );
    let urls = member_urls(&store.peers()).await;
    if let Some(RunningServer { url, has_leader: true }) = Probe::new(data_dir).find(&urls).await {
        bail!(
            "refusing to recover: the server at {url} has a leader, so the cluster still has quorum and would lose \
             writes that this server lacks. Restart this server, or run `minik8s server reset` and start it with \
             --join {url} and --token. To roll back to this server's state, stop the other servers first"
        );
    }
    if !force {
        outln!("this server's store is at revision {}", state.revision());
        for member in store.peers() {
            outln!("would remove member: {} at {}", member.name, member.peer_urls.join(", "));
        }
        return Err(warning(data_dir));
    }
    announce_loss(state.revision(), terminal());
    let recovered = store.recover().context("recover the store")?;
    store_version::record_build(data_dir);
    outln!("recovered the store as of revision {} ({})", recovered.revision, count(recovered.keys, "record"));
    if recovered.unconfirmed_entries > 0 {
        outln!("kept {} that may not have been committed", count(recovered.unconfirmed_entries as usize, "change"));
    }
    for member in &recovered.removed_members {
        outln!("removed member: {} at {}", member.name, member.peer_urls.join(", "));
    }
    if !recovered.removed_members.is_empty() {
        outln!("writes that were not replicated to this server are lost");
        outln!("the removed servers rejoin it when they start, unless this machine has a new address");
        outln!("if it has, run this on them and on each agent:  minik8s install --join https://NEW-ADDRESS:6443");
    }
    outln!("backup of the old store: {}", recovered.previous_dir.display());
    let server = if node::uninstall::run_dir(data_dir)?.is_some() { SERVER_WITH_NODE } else { "minik8s server" };
    outln!("start its service, for example:  systemctl start minik8s");
    outln!("without a service, start it with:  {server} --data-dir {}", data_dir.display());
    Ok(())
}
