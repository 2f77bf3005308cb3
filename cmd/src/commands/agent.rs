//! `minik8s agent`: runs a node until it is stopped.

use std::{pin::pin, sync::Arc};

use anyhow::{Context, Result};
use client::events::EventNote;
use futures_util::TryFutureExt;
use machine::{
    data_dir::reject_k3s_data_dir,
    dev::state::disown,
    key_dir,
    rollback::{self, Rollback},
    sd_notify,
    updater::{Role, Updater},
};
use tokio::task::JoinSet;

use crate::{
    cli::{flags, output::outln, terminal::terminal},
    wiring::{
        agent::{config, report_ip_change, report_progress_until, start_node},
        credential::{Credential, read_join_token},
        join,
    },
};

pub async fn run(flags: flags::Agent, startup_events: Vec<EventNote>) -> Result<()> {
    key_dir::check(&flags.data.data_dir)?;
    let updater =
        Updater::start(&flags.data.data_dir, &flags.upgrade.release_key, flags.upgrade.disable_upgrade, terminal())?;
    updater.finish(serve(flags, startup_events, &updater).await)
}

async fn serve(flags: flags::Agent, startup_events: Vec<EventNote>, updater: &Arc<Updater>) -> Result<()> {
    join::validate_urls(&flags.join)?;
    let token = read_join_token(&flags.token_file, flags.token, rollback::has_joined(&flags.data.data_dir))?;
    let config = config(flags.data.data_dir, flags.node)?;
    let mut config = node::Config { server_urls: flags.join, token, startup_events, ..config };
    config.validate()?;
    reject_k3s_data_dir(&config.data_dir)?;
    let credential = config.token.as_deref().map(Credential::parse).transpose().context("--token")?;
    if flags.hollow.is_none() {
        // Run the preflight checks before creating the data directory. A missing requirement can make that fail too,
        // with a less helpful error.
        node::preflight::begin()?;
    }
    if let Some(credential) = credential.filter(|credential| matches!(credential, Credential::SharedSecret(_))) {
        // A node that has joined keeps its CA, and so starts while the servers are down.
        let trusted_ca_hash = node::registration::bootstrap::stored_ca_hash(&config.data_dir)?;
        config.token = tokio::select! {
            token = credential.resolve(&config.server_urls, trusted_ca_hash) => Some(token?),
            shutdown = updater.shutdown_requested().map_err(anyhow::Error::from) => return shutdown,
        };
    }
    // Removes what a failed first start has created, unless it is committed.
    let mut rollback = Rollback::default();
    rollback.track_node(&config)?;
    let result = run_node(&config, flags.hollow.map(Into::into), &mut rollback, updater).await;
    // Keep the node's files even after a failure if a server may have registered its secret: without that secret, the
    // node could not join under the same name again.
    if result.is_ok() || rollback::has_joined(&config.data_dir) {
        rollback.commit();
    }
    result
}

/// Runs a node, or `hollow_count` simulated ones, until a signal stops it. Restarts the node when the machine's IP
/// address changes.
async fn run_node(
    config: &node::Config,
    hollow_count: Option<usize>,
    rollback: &mut Rollback,
    updater: &Arc<Updater>,
) -> Result<()> {
    let name = config.node_name.clone();
    // Keep one signal listener across restarts, so that no signal is lost.
    let mut shutdown = pin!(updater.shutdown_requested().map_err(anyhow::Error::from));
    if let Some(count) = hollow_count {
        let _nodes = tokio::select! {
            nodes = node::hollow::Hollow::start(config.clone(), count) => nodes.context("start the hollow nodes")?,
            shutdown = &mut shutdown => return shutdown,
        };
        rollback.commit();
        outln!(
            "{count} hollow nodes are joining the cluster: kubectl get nodes -l {}={name}",
            api::util::hollow::HOLLOW_AGENT_LABEL
        );
        sd_notify::ready();
        return shutdown.await;
    }
    loop {
        let agent = tokio::select! {
            agent = start_node(config.clone()) => agent.context("start the agent")?,
            shutdown = &mut shutdown => return shutdown,
        };
        rollback.commit();
        disown(&config.data_dir)?;
        // Do not wait for Ready: after a power failure the servers may start last, and systemd would block on them.
        sd_notify::ready();
        updater.set_node(&agent);
        let mut tasks = JoinSet::new();
        tasks.spawn(Arc::clone(updater).sync(agent.client(), Role::Agent));
        // `Some` on shutdown; `None` if the node must restart.
        let end = async {
            tokio::select! {
                shutdown = &mut shutdown => Some(shutdown),
                new_ip = agent.wait_for_ip_change() => {
                    report_ip_change(new_ip);
                    None
                }
            }
        };
        let result = report_progress_until(&agent, &name, async {}, end).await;
        tasks.shutdown().await;
        agent.stop().await;
        if let Some(shutdown) = result {
            return shutdown;
        }
    }
}
