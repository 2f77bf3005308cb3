//! `minik8s upgrade`: upgrades all machines of a cluster to a signed release, one at a time.
//!
//! The command has no state of its own. It writes whose turn it is to the cluster, and the machines do the rest.

pub mod connection;
pub mod plan;
pub mod preflight;
pub mod rollout;
pub mod snapshot;
pub mod source;

use std::time::Duration;

use anyhow::{Result, ensure};
use api::cluster_api::upgrade::Upgrade;
use tokio::time::{Instant, sleep};

use self::{connection::Connection, plan::Direction};
use crate::cli::flags;

/// Enough for a server with a large store to take its snapshot and start.
pub const DEFAULT_TIMEOUT: Duration = Duration::from_secs(300);
/// Spans an election, or a busy server's late response.
const HEALTH_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(500);

pub async fn wait_until_healthy(connection: &mut Connection) -> Result<()> {
    let started = Instant::now();
    loop {
        let view = connection.observe().await?;
        let Some(problem) = view.health_problem(Direction::Upgrade) else { return Ok(()) };
        ensure!(
            started.elapsed() < HEALTH_TIMEOUT,
            "the cluster is not healthy, so nothing was changed: {problem}. See `minik8s status`"
        );
        sleep(POLL_INTERVAL).await;
    }
}

pub fn with_timeout(upgrade: Upgrade, flags: &flags::Upgrade) -> Upgrade {
    Upgrade { timeout_seconds: flags.timeout.map_or(upgrade.timeout_seconds, |timeout| timeout.as_secs()), ..upgrade }
}
