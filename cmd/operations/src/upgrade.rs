//! Upgrades all machines of a cluster to a signed release, one at a time.
//!
//! It has no state of its own. It writes whose turn it is to the cluster, and the machines do the rest: see
//! [`rollout::run`].

pub mod connection;
pub mod plan;
pub mod preflight;
pub mod rollout;
pub mod snapshot;
pub mod source;
#[cfg(test)]
mod test_release;

use std::time::Duration;

use api::cluster_api::upgrade::{Phase, SignedRelease, Upgrade};
use machine::release::{Keys, Release};
use reporting::{Context, Reporter, Result, ensure};
use tokio::time::{Instant, sleep};

use self::{
    connection::Connection,
    plan::{Direction, View},
    source::{Binary, Source},
};

/// Enough for a server with a large store to take its snapshot and start.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(300);
/// Spans an election, or a busy server's late response.
const HEALTH_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// A verified release, and the cluster as it was then. Only [`Candidate::roll_out`] changes anything.
pub struct Candidate {
    pub release: Release,
    pub view: View,
    /// An upgrade to the same release, which is continued.
    pub earlier: Option<Upgrade>,
    signed: SignedRelease,
    source: Source,
}

impl Candidate {
    pub async fn verify(
        connection: &Connection,
        source: Source,
        keys: &Keys,
        reporter: &Reporter,
    ) -> Result<Candidate> {
        let signed = source.signed_release(reporter).await?;
        let release = keys.verify(&signed)?;
        let view = connection.observe().await?;
        let earlier = preflight::upgrade_to_continue(&view.status, &signed)?.cloned();
        Ok(Candidate { release, view, earlier, signed, source })
    }

    /// Checks the machines and the cluster's health, and returns the binaries that the machines need.
    pub async fn prepare(&self, connection: &Connection, reporter: &Reporter) -> Result<Vec<Binary>> {
        let mut binaries = Vec::new();
        for architecture in preflight::required_architectures(&self.view, &self.release)? {
            binaries.push(self.source.binary(&self.release, architecture, reporter).await?);
        }
        // A server of an interrupted upgrade may be restarting. The rollout waits for it.
        if self.earlier.is_none() {
            wait_until_healthy(connection).await?;
        }
        Ok(binaries)
    }

    /// `timeout` is the time that each machine has to become healthy.
    pub async fn roll_out(
        self,
        connection: Connection,
        binaries: Vec<Binary>,
        timeout: Option<Duration>,
        reporter: &Reporter,
    ) -> Result<()> {
        let mut upgrade = match &self.earlier {
            Some(earlier) => Upgrade { release: self.signed, ..plan::resume(earlier, Direction::Upgrade, &self.view) },
            None => Upgrade {
                id: format!("{:016x}", fastrand::u64(..)),
                phase: Phase::Upgrading,
                release: self.signed,
                version: self.release.version(),
                timeout_seconds: DEFAULT_TIMEOUT.as_secs(),
                ..Upgrade::default()
            },
        };
        for binary in binaries {
            connection.upload(&binary).await?;
            upgrade.binaries.insert(binary.digest);
        }
        rollout::run(connection, self.view.status.generation, with_timeout(upgrade, timeout), reporter).await
    }
}

/// Continues the cluster's upgrade, or rolls it back.
pub async fn resume(
    connection: Connection,
    view: &View,
    direction: Direction,
    timeout: Option<Duration>,
    reporter: &Reporter,
) -> Result<()> {
    let upgrade = plan::resume(view.status.upgrade.as_ref().context("the cluster has no upgrade")?, direction, view);
    rollout::run(connection, view.status.generation, with_timeout(upgrade, timeout), reporter).await
}

async fn wait_until_healthy(connection: &Connection) -> Result<()> {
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

fn with_timeout(upgrade: Upgrade, timeout: Option<Duration>) -> Upgrade {
    Upgrade { timeout_seconds: timeout.map_or(upgrade.timeout_seconds, |timeout| timeout.as_secs()), ..upgrade }
}
