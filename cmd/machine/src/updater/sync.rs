//! The sync loop: reports this machine's state, and carries out the orders in the responses. It sends one request at a
//! time, so that no report overtakes another.

use std::{
    future::pending,
    sync::Arc,
    time::{Duration, Instant},
};

use api::cluster_api::upgrade::{Action, Order, OrderKey, Report, State, SyncRequest};
use apiserver::DATA_FORMAT;
use client::{Client, Watchdog};
use node::registration::node_status::RegistrationState;
use reporting::{Context, Result, bail, ensure, one_line};
use store::Store;
use tokio::{task::block_in_place, time::sleep};
use utils::Backoff;

use super::{
    Stop, Updater, api_client, config_check,
    journal::{Outcome, Trial},
    plan::Installation,
    process,
};
use crate::{release, version::VERSION};

/// While no server responds, as during its restart.
const RETRY_BACKOFF: Backoff = Backoff::new(Duration::from_millis(500), Duration::from_secs(5));
/// A refusal, as of a revoked certificate, lasts until an administrator acts.
const REFUSAL_BACKOFF: Backoff = Backoff::new(Duration::from_secs(2), Duration::from_secs(60));
/// Keeps the loop from spinning if a server responds early, as one that stops does.
const REPEAT_DELAY: Duration = Duration::from_millis(500);
/// With [`RETRY_BACKOFF`], enough to outlast a failover.
const MAX_DOWNLOAD_ATTEMPTS: u32 = 8;
/// A binary that crashes once its components have begun to work is not committed.
const MIN_HEALTHY_TIME: Duration = Duration::from_secs(5);
const HEALTH_CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// Keeps a report within the server's limit.
const MAX_MESSAGE_CHARS: usize = 500;

pub enum Role {
    Agent,
    Server {
        node_name: Option<String>,
        store: Store,
        /// That of the scheduler and the controllers.
        watchdog: Watchdog,
    },
}

impl Updater {
    /// Runs until it is dropped. Spawn it as a task of its own, because it blocks during an upgrade.
    pub async fn sync(self: Arc<Self>, client: Client, role: Role) {
        SyncLoop { updater: self, client, role, progress: None }.run().await;
    }
}

struct SyncLoop {
    updater: Arc<Updater>,
    client: Client,
    role: Role,
    /// Reported in place of the journal's outcome. Staging is safe to repeat, so it is not recorded.
    progress: Option<Progress>,
}

#[derive(Clone)]
struct Progress {
    order: OrderKey,
    state: State,
    message: String,
}

impl From<Outcome> for Progress {
    fn from(Outcome { order, error }: Outcome) -> Progress {
        let state = if error.is_some() { State::Failed } else { State::Done };
        Progress { order, state, message: error.unwrap_or_default() }
    }
}

/// How an order has ended without a restart.
enum Completion {
    Staged,
    AlreadyRunning,
    Withdrawn,
}

impl SyncLoop {
    async fn run(mut self) {
        if self.updater.stop.borrow().is_some() {
            return;
        }
        if let Some(trial) = self.updater.journal().trial {
            self.wait_until_healthy(&trial).await;
            if let Err(error) = block_in_place(|| self.updater.commit_trial(&trial)) {
                return self.updater.request_stop(Stop::FailTrial(one_line(&error)));
            }
        }
        self.updater.prune_binaries(None);
        // A server keeps an agent's report only while its Node exists.
        self.wait_for_agent(|state| *state != RegistrationState::Unregistered).await;
        let mut seen = None;
        loop {
            let order = self.sync(seen.as_ref(), true).await;
            let key = order.as_ref().map(|order| order.key.clone());
            if key == seen {
                sleep(REPEAT_DELAY).await;
                continue;
            }
            seen = key;
            match order {
                Some(order) if self.updater.journal().has_passed(&order.key) => {}
                Some(order) => {
                    let result = self.carry_out(&order).await;
                    if matches!(result, Ok(Completion::Withdrawn)) {
                        seen = None;
                    }
                    self.conclude(order.key, result);
                }
                None => {
                    self.progress.take_if(|progress| progress.state == State::Staged);
                    self.updater.prune_binaries(None);
                }
            }
        }
    }

    /// Does not return once a trial has begun.
    async fn carry_out(&mut self, order: &Order) -> Result<Completion> {
        let Some(digest) = self.target_digest(order)? else { return Ok(Completion::AlreadyRunning) };
        if let Some(reason) = self.unmanaged_reason() {
            bail!(reason);
        }
        let binaries = self.updater.create_binaries()?;
        self.updater.prune_binaries(Some(&digest));
        if !block_in_place(|| binaries.contains(&digest)) {
            let path = binaries.path(&digest);
            ensure!(
                order.key.action != Action::RollBack,
                "{} is missing or damaged: roll back by hand",
                path.display()
            );
            if !self.announce(&order.key, State::Downloading).await {
                return Ok(Completion::Withdrawn);
            }
            self.download(&digest).await.context("download the binary")?;
            block_in_place(|| binaries.accept_download(&digest))?;
        }
        if order.key.action != Action::RollBack {
            config_check::run(process::RUNNING_BINARY.as_ref()).await.context("it would not start again")?;
        }
        config_check::check_rollback(&binaries.path(&digest)).await?;
        config_check::run(&binaries.path(&digest)).await.context("the other release refuses its configuration")?;
        if order.key.action == Action::Stage {
            return Ok(Completion::Staged);
        }
        if order.key.action == Action::Install {
            // Otherwise the only trial of a late node would fail through no fault of the new binary.
            self.wait_for_agent(|state| *state == RegistrationState::Ready).await;
        }
        if !self.announce(&order.key, State::Restarting).await {
            return Ok(Completion::Withdrawn);
        }
        block_in_place(|| self.updater.begin_trial(order, &digest))?;
        pending().await
    }

    /// Returns the digest of the binary that an order asks for, unless that is the running one. It comes from the
    /// journal, or from a release that this machine's own keys have verified.
    fn target_digest(&self, order: &Order) -> Result<Option<String>> {
        let running_digest = self.updater.running_digest()?;
        if order.key.action == Action::RollBack {
            return Ok(self.updater.journal().rollback_target(&order.key.upgrade, running_digest));
        }
        let verified = self.updater.keys.verify(&order.release)?;
        let digest = verified.binary_digest(release::ARCH)?;
        if digest == running_digest {
            return Ok(None);
        }
        verified.check_skew(VERSION, api::VERSION, DATA_FORMAT)?;
        Ok(Some(digest.to_owned()))
    }

    async fn download(&self, digest: &str) -> Result<()> {
        let path = self.updater.binaries().download_path();
        let mut backoff = RETRY_BACKOFF;
        for _ in 1..MAX_DOWNLOAD_ATTEMPTS {
            let Err(error) = api_client::download(&self.client, digest, &path).await else { return Ok(()) };
            tracing::info!("failed to download the new binary; retrying: {}", one_line(&error));
            // Do not keep the disk full.
            let _ = tokio::fs::remove_file(&path).await;
            backoff.sleep().await;
        }
        api_client::download(&self.client, digest, &path).await
    }

    fn conclude(&mut self, order: OrderKey, result: Result<Completion>) {
        self.progress = None;
        let error = match result {
            Ok(Completion::Staged) => return self.set_progress(&order, State::Staged),
            Ok(Completion::Withdrawn) => return self.updater.prune_binaries(None),
            Ok(Completion::AlreadyRunning) => None,
            Err(error) => Some(one_line(&error)),
        };
        // An unmanaged machine is expected to refuse.
        if let Some(error) = error.as_ref().filter(|_| self.unmanaged_reason().is_none()) {
            tracing::warn!("cannot upgrade this machine: {error}");
        }
        self.updater.prune_binaries(None);
        let outcome = Outcome { order, error };
        if outcome.order.action == Action::Stage {
            self.progress = Some(outcome.into());
        } else {
            self.updater.record(|journal| {
                journal.trial = None;
                journal.outcome = Some(outcome);
            });
        }
    }

    /// Records each new reason for waiting, which the old binary reports if the trial times out.
    async fn wait_until_healthy(&mut self, trial: &Trial) {
        self.set_progress(&trial.order, State::Restarting);
        let mut healthy_since = None;
        let mut recorded = None;
        loop {
            let mut health = self.check_health().await;
            // A rollback may be the cure for a machine that cannot work.
            if health.is_ok() && trial.order.action != Action::RollBack {
                health = self.check_work().await;
            }
            let reason = health.err().map(|error| one_line(&error));
            if reason.is_some() {
                healthy_since = None;
            } else if healthy_since.get_or_insert_with(Instant::now).elapsed() >= MIN_HEALTHY_TIME {
                break;
            }
            if reason != recorded {
                recorded.clone_from(&reason);
                self.updater.record(|journal| {
                    if let Some(trial) = &mut journal.trial {
                        trial.unhealthy = reason;
                    }
                });
            }
            sleep(HEALTH_CHECK_INTERVAL).await;
        }
        self.progress = None;
    }

    async fn check_health(&self) -> Result<()> {
        if matches!(self.role, Role::Server { .. }) {
            self.client.fetch("/readyz".to_owned()).await.context("the server is not ready")?;
        }
        let request = SyncRequest { report: self.report(), seen: None, wait: false };
        api_client::sync(&self.client, &request).await.context("cannot report to a server")?;
        if matches!(self.role, Role::Server { node_name: None, .. }) {
            return Ok(());
        }
        let state = self.updater.node.lock().as_ref().map(|node| node.borrow().clone());
        match state.context("the node has not started")? {
            RegistrationState::Ready => Ok(()),
            RegistrationState::NotReady(reason) => bail!("the node is not Ready: {reason}"),
            RegistrationState::Unregistered => bail!("the node has not registered"),
        }
    }

    /// Has the node run a container, and the server the controllers. With an external etcd, a server cannot ask to lead.
    async fn check_work(&self) -> Result<()> {
        let runtime = self.updater.untested_runtime.lock().clone();
        if let Some(runtime) = runtime {
            runtime.self_test().await.map_err(reporting::Error::library).context("the node cannot run a container")?;
            *self.updater.untested_runtime.lock() = None;
        }
        let Role::Server { store, watchdog, .. } = &self.role else { return Ok(()) };
        let membership = store.membership().borrow().clone();
        if !membership.is_leader() {
            if store.datastore().is_some() || !membership.voters.contains(&membership.member_id) {
                return Ok(());
            }
            ensure!(store.transfer_leadership_to(membership.member_id).await, "the server cannot become the leader");
        }
        let components = watchdog.components();
        ensure!(!components.is_empty(), "the controllers have not started");
        match components.iter().find(|it| it.restarts > 0 && !it.name.starts_with("cache/")) {
            Some(component) => bail!("{} has crashed or stalled", component.name),
            None => Ok(()),
        }
    }

    /// Returns at once on a server.
    async fn wait_for_agent(&self, condition: fn(&RegistrationState) -> bool) {
        let node = self.updater.node.lock().clone();
        if let (Role::Agent, Some(mut node)) = (&self.role, node) {
            // This fails only when the agent stops.
            let _ = node.wait_for(condition).await;
        }
    }

    /// Reports the next step of an order. Returns whether the order still stands.
    async fn announce(&mut self, order: &OrderKey, state: State) -> bool {
        self.set_progress(order, state);
        self.sync(Some(order), false).await.is_some_and(|current| current.key == *order)
    }

    fn set_progress(&mut self, order: &OrderKey, state: State) {
        self.progress = Some(Progress { order: order.clone(), state, message: String::new() });
    }

    /// Retries until a server responds. Other components warn about unreachable servers.
    async fn sync(&self, seen: Option<&OrderKey>, wait: bool) -> Option<Order> {
        let mut retry_backoff = RETRY_BACKOFF;
        let mut refusal_backoff = REFUSAL_BACKOFF;
        loop {
            let request = SyncRequest { report: self.report(), seen: seen.cloned(), wait };
            let error = match api_client::sync(&self.client, &request).await {
                Ok(order) => return order,
                Err(error) => error,
            };
            tracing::debug!("failed to ask for upgrade orders; retrying: {}", one_line(&error));
            let backoff = if api_client::is_refused(&error) { &mut refusal_backoff } else { &mut retry_backoff };
            backoff.sleep().await;
        }
    }

    fn report(&self) -> Report {
        let mut report = Report {
            version: VERSION.to_owned(),
            kubernetes: api::VERSION.to_owned(),
            data_format: DATA_FORMAT,
            architecture: release::ARCH.to_owned(),
            keys: self.updater.keys.ids(),
            unmanaged: self.unmanaged_reason(),
            ..Report::default()
        };
        if let Role::Server { node_name, .. } = &self.role {
            report.node.clone_from(node_name);
        }
        let journal = self.updater.journal();
        if let Some(progress) = self.progress.clone().or_else(|| journal.outcome.clone().map(Progress::from)) {
            report.digest = self.updater.running_digest().unwrap_or_default().to_owned();
            report.installed_by = journal.replacement_by(&report.digest).map(|replacement| replacement.upgrade.clone());
            report.order = Some(progress.order);
            report.state = progress.state;
            report.message = progress.message.chars().take(MAX_MESSAGE_CHARS).collect();
        }
        report
    }

    fn unmanaged_reason(&self) -> Option<String> {
        let installation = Installation {
            binary: &self.updater.installed,
            is_disabled: self.updater.is_disabled,
            is_container: process::is_container(),
            is_writable: self.updater.binaries().is_writable(),
        };
        installation.unmanaged_reason()
    }
}
