//! Carries out the plan's steps until an upgrade or a rollback ends.
//!
//! Invariant: each write names the generation of this command's previous one. So of two commands, only the one that
//! wrote last gives out turns.

use std::{collections::BTreeMap, time::Duration};

use api::cluster_api::upgrade::{Machine, Phase, State, Upgrade};
use reporting::{Event, Reporter, Result, bail, ensure};
use tokio::time::{Instant, sleep};
use utils::text::escape;

use super::{
    POLL_INTERVAL,
    connection::{Connection, SUPERSEDED},
    plan::{self, Direction, Step, View},
};

/// Added to a machine's timeout: enough for its old binary to start and report, or for a dead node to become NotReady.
const GRACE_PERIOD: Duration = Duration::from_secs(90);
/// Shorter waits are routine, and are not reported.
const LONG_WAIT: Duration = Duration::from_secs(20);
/// Keeps a message that quotes a machine's report within the server's limit.
const MAX_MESSAGE_BYTES: usize = 1024;

/// Writes `upgrade` over the given generation, and takes it to its end.
///
/// Every machine first downloads and verifies the release. Then each gets its turn to restart, the servers before the
/// agents, and the next one only once it is healthy. A machine that fails returns to its old binary by itself, and the
/// upgrade stops. All state is in the cluster: if the future is dropped, the current turn ends on its own, no further
/// one starts, and [`resume`](super::resume) continues or rolls back.
pub async fn run(connection: Connection, generation: u64, upgrade: Upgrade, reporter: &Reporter) -> Result<()> {
    let mut rollout = Rollout {
        connection,
        reporter: reporter.clone(),
        generation,
        upgrade,
        waits: BTreeMap::new(),
        restarting: None,
    };
    rollout.connection.set_retry_timeout(rollout.wait_timeout());
    rollout.write().await?;
    reporter.info("started; if this command is interrupted, run `minik8s upgrade --continue`");
    loop {
        let view = rollout.connection.observe().await?;
        ensure!(view.status.generation == rollout.generation, "{SUPERSEDED}");
        rollout.report_finished_restart(&view);
        match plan::next_step(&rollout.upgrade, &view) {
            Step::Wait(reason) => rollout.wait(reason).await?,
            Step::Turn(machine) => rollout.give_turn(machine).await?,
            Step::Stop(reason) => return rollout.stop(&reason).await,
            Step::Finish { late } => {
                rollout.upgrade.late = late;
                return rollout.finish(&view).await;
            }
        }
    }
}

struct Rollout {
    reporter: Reporter,
    connection: Connection,
    generation: u64,
    upgrade: Upgrade,
    /// The waits since the last turn, by reason.
    waits: BTreeMap<String, Wait>,
    /// The ID of the machine whose restart was announced last, until it is done.
    restarting: Option<String>,
}

struct Wait {
    since: Instant,
    is_reported: bool,
}

impl Rollout {
    async fn wait(&mut self, reason: String) -> Result<()> {
        let timeout = self.wait_timeout();
        let wait = self.waits.entry(reason.clone()).or_insert(Wait { since: Instant::now(), is_reported: false });
        if wait.since.elapsed() > timeout {
            return self.stop(&format!("timed out after {}s: {reason}", timeout.as_secs())).await;
        }
        if wait.since.elapsed() > LONG_WAIT && !wait.is_reported {
            wait.is_reported = true;
            self.reporter.info(format!("waiting: {}", escape(&reason)));
        }
        sleep(POLL_INTERVAL).await;
        Ok(())
    }

    async fn give_turn(&mut self, machine: &Machine) -> Result<()> {
        self.upgrade.turns.insert(machine.id.clone());
        self.write().await?;
        self.waits.clear();
        if Direction::of(&self.upgrade) == Direction::Upgrade || plan::is_changed(&self.upgrade, machine) {
            report_machine(machine, "restarting", &self.reporter);
        }
        self.restarting = Some(machine.id.clone());
        Ok(())
    }

    fn report_finished_restart(&mut self, view: &View) {
        let machine = view.status.machines.iter().find(|machine| self.restarting.as_ref() == Some(&machine.id));
        if let Some(machine) = machine.filter(|machine| plan::state(&self.upgrade, machine) == State::Done) {
            report_machine(machine, &format!("runs {}", view.version(machine).unwrap_or("?")), &self.reporter);
            self.restarting = None;
        }
    }

    /// Records the reason, and returns it as an error.
    async fn stop(&mut self, reason: &str) -> Result<()> {
        let (phase, subject, alternative) = match Direction::of(&self.upgrade) {
            Direction::Upgrade => (Phase::Stopped, "upgrade", "--rollback"),
            Direction::Rollback => (Phase::RollbackStopped, "rollback", "--abort"),
        };
        self.upgrade.phase = phase;
        self.upgrade.message = reason[..reason.floor_char_boundary(MAX_MESSAGE_BYTES)].to_owned();
        self.write().await?;
        bail!("the {subject} has stopped: {reason}. Next, run `minik8s upgrade` with --continue or {alternative}")
    }

    async fn finish(&mut self, view: &View) -> Result<()> {
        let (phase, summary) = match Direction::of(&self.upgrade) {
            Direction::Upgrade => (Phase::Completed, "upgraded to"),
            Direction::Rollback => (Phase::RolledBack, "rolled back from"),
        };
        self.upgrade.phase = phase;
        // Lets the servers delete the files that no machine needs any more.
        if phase == Phase::RolledBack || self.upgrade.late.is_empty() {
            self.upgrade.binaries.clear();
        }
        self.write().await?;
        for machine in view.status.machines.iter().filter(|it| plan::state(&self.upgrade, it) != State::Done) {
            report_machine(machine, &state(&self.upgrade, machine), &self.reporter);
        }
        self.reporter.info(format!("{summary} {}", escape(&self.upgrade.version)));
        Ok(())
    }

    async fn write(&mut self) -> Result<()> {
        self.generation = self.connection.update(self.generation, Some(self.upgrade.clone())).await?;
        Ok(())
    }

    fn wait_timeout(&self) -> Duration {
        Duration::from_secs(self.upgrade.timeout_seconds).saturating_add(GRACE_PERIOD)
    }
}

fn report_machine(machine: &Machine, text: &str, reporter: &Reporter) {
    reporter.report(Event::Machine { name: machine.name.clone(), state: text.to_owned() });
}

pub fn state(upgrade: &Upgrade, machine: &Machine) -> String {
    let report = match plan::managed(machine) {
        Ok(report) => report,
        Err(reason) => return format!("left out: {reason}"),
    };
    let text = match plan::state(upgrade, machine) {
        State::Failed => return format!("failed: {}", report.message),
        State::Done => "done",
        _ if upgrade.late.contains(&machine.id) && plan::is_offline(machine) => "offline: catches up when it returns",
        State::Restarting => "restarting",
        _ if plan::is_offline(machine) => "offline",
        State::Downloading => "downloading",
        State::Staged => "staged",
        State::Idle => "not started",
    };
    text.to_owned()
}
