//! The steps of a move. Each can be repeated.

use std::time::{Duration, Instant};

use admin_client::{AdminClient, RETRY_PERIOD, retry};
use api::{json::int, meta, volume_move::Phase};
use reporting::{Context, Error, Reporter, Result, VolumeStep, bail, ensure, one_line};
use serde_json::Value;
use tokio::time::sleep;

use super::{
    fit, images,
    lock::Lock,
    mover::Options,
    plan::{self, Step},
    preflight, requests,
    state::{ClusterState, Group, claim_name},
    transfer::{self, Pass, Transfer},
};
use crate::{eviction::describe_pod, local_volume::local_handle};

/// Short, because it adds to the downtime.
const STOP_POLL_INTERVAL: Duration = Duration::from_millis(50);
const BUDGET_POLL_INTERVAL: Duration = Duration::from_secs(2);
/// A rollback often follows a node's failure, for which the move has already waited.
const CLEANUP_RETRY_PERIOD: Duration = Duration::from_secs(10);

pub struct Move<'a> {
    pub admin: &'a AdminClient,
    pub group: &'a Group,
    pub options: &'a Options,
    pub lock: Lock<'a>,
    pub reporter: &'a Reporter,
}

impl Move<'_> {
    pub async fn run(&self, step: Step, phases: &[Option<Phase>]) -> Result<()> {
        let group = self.group;
        let in_phases = |wanted: &[Option<Phase>]| {
            let transfers = self.transfers().into_iter().zip(phases);
            Vec::from_iter(transfers.filter(|(_, phase)| wanted.contains(phase)).map(|(transfer, _)| transfer))
        };
        let pending = in_phases(&[Some(Phase::Copying), Some(Phase::Held)]);
        match step {
            Step::Copy => self.copy(&pending).await,
            Step::StopPods => {
                self.reporter.volume(group, VolumeStep::StoppingPods);
                self.retry(|| self.lock.hold()).await?;
                self.stop_pods().await
            }
            Step::FinalCopy => {
                self.reporter.volume(group, VolumeStep::Verifying);
                for transfer in &pending {
                    self.retry(|| self.final_copy(transfer)).await?;
                }
                Ok(())
            }
            Step::Switch => {
                self.reporter.volume(group, VolumeStep::Switching { to: self.lock.record.to.clone() });
                // Once one volume has switched, the others can only follow.
                if !phases.contains(&Some(Phase::Switched)) {
                    self.retry(|| self.check_cordon()).await?;
                }
                self.retry(|| async { self.lock.switch(&self.target().await?).await }).await
            }
            Step::DeleteSource => {
                self.reporter.volume(group, VolumeStep::DeletingSource { node: group.node.clone() });
                let switched = in_phases(&[Some(Phase::Switched)]);
                self.retry(|| self.delete_source(&switched)).await
            }
            Step::RollBack => bail!("a volume of {group} was deleted, or its move was aborted"),
        }
    }

    /// Lets the pods start on the source again, then deletes the target's copy.
    pub async fn roll_back(&self) -> Result<()> {
        let (group, to) = (self.group, &self.lock.record.to);
        let command = group.command();
        let unfinished = |error| {
            Error::message(format!(
                "cannot finish the rollback: {error:#}; run `{command} --abort` later, or with --force"
            ))
        };
        let phases = retry(CLEANUP_RETRY_PERIOD, self.reporter, || self.lock.phases()).await.map_err(unfinished)?;
        ensure!(
            !phases.contains(&Some(Phase::Switched)),
            "{group} has already switched to node {to}: finish the move with `{command} --to {to}`"
        );
        self.reporter.volume(group, VolumeStep::RollingBack);
        self.retry(|| self.lock.abort()).await.map_err(unfinished)?;
        retry(CLEANUP_RETRY_PERIOD, self.reporter, || self.delete_copies()).await.map_err(unfinished)
    }

    pub async fn retry<T, F: Future<Output = Result<T>>>(&self, step: impl FnMut() -> F) -> Result<T> {
        retry(RETRY_PERIOD, self.reporter, step).await
    }

    /// Copies while the pods run, until little is left and they may be stopped.
    async fn copy(&self, transfers: &[Transfer<'_>]) -> Result<()> {
        let (admin, group) = (self.admin, self.group);
        let pull =
            || async { images::pull(admin, group, &self.target().await?, &self.lock.record.id, self.reporter).await };
        match self.retry(pull).await {
            Err(error) if self.options.force => self.reporter.warning(one_line(&error)),
            result => result?,
        }
        let mut sent = Vec::new();
        loop {
            self.reporter.volume(group, VolumeStep::Copying { pass: sent.len() + 1 });
            let started = Instant::now();
            let mut bytes = 0;
            for transfer in transfers {
                bytes += self.retry(|| live_pass(transfer)).await?;
            }
            self.reporter.volume(group, VolumeStep::Sent { bytes, time: started.elapsed() });
            sent.push(bytes);
            if !group.pods.is_empty() && plan::needs_another_pass(&sent) {
                continue;
            }
            let Some(violation) = self.retry(|| self.check_again()).await? else { return Ok(()) };
            self.reporter.volume(group, VolumeStep::Waiting { reason: violation });
            while self.retry(|| self.check_again()).await?.is_some() {
                sleep(BUDGET_POLL_INTERVAL).await;
            }
        }
    }

    /// The copy may have taken hours. Returns the budget to wait for, if any.
    async fn check_again(&self) -> Result<Option<String>> {
        let state = ClusterState::read(self.admin).await?;
        let group = state.current_group(self.group)?;
        ensure!(
            group.is_unclaimed == self.group.is_unclaimed,
            "a claim of {} was deleted or bound: start the move again",
            self.group
        );
        for volume in &group.volumes {
            let is_locked = self.lock.volumes.iter().any(|locked| meta::uid(locked) == meta::uid(volume));
            ensure!(is_locked, "a pod now also uses claim {}: start the move again", claim_name(volume));
        }
        state.fitting_nodes(&group, Some(&self.lock.record.to))?;
        preflight::check_pods(self.admin, &state, &group, self.options).await
    }

    /// Fails if the target has been cordoned, unless the pods tolerate that.
    async fn check_cordon(&self) -> Result<()> {
        if fit::is_cordoned(&self.target().await?) {
            ClusterState::read(self.admin).await?.fitting_nodes(self.group, Some(&self.lock.record.to))?;
        }
        Ok(())
    }

    /// Stops the pods that were on the source when the hold began. The kubelet starts no later one.
    async fn stop_pods(&self) -> Result<()> {
        let Options { eviction, force, .. } = self.options;
        let pods = self.retry(|| self.pods_on_source()).await?;
        pods.iter().try_for_each(|pod| plan::check_pod(pod, *force))?;
        for pod in &pods {
            self.retry(|| eviction.try_evict(self.admin, pod)).await?;
        }
        let longest = pods.iter().filter_map(|pod| int(&pod["spec"], "terminationGracePeriodSeconds")).max();
        let grace_seconds = eviction.grace_period.map(i64::from).or(longest).unwrap_or_default();
        let timeout = Duration::from_secs(grace_seconds.unsigned_abs()).saturating_add(RETRY_PERIOD);
        let started = Instant::now();
        let _progress = self.reporter.progress("waiting for the pods to stop", 0);
        loop {
            let current = self.retry(|| self.pods_on_source()).await?;
            let remaining = pods.iter().find(|pod| current.iter().any(|it| meta::uid(it) == meta::uid(pod)));
            let Some(pod) = remaining else { return Ok(()) };
            ensure!(
                started.elapsed() < timeout,
                "{} has not stopped: check node {}",
                describe_pod(pod),
                self.group.node
            );
            sleep(STOP_POLL_INTERVAL).await;
        }
    }

    async fn final_copy(&self, transfer: &Transfer<'_>) -> Result<()> {
        // Takes back the commit of an earlier attempt.
        transfer.reopen().await?;
        transfer.pass(Pass::Final, &self.reporter.progress(&format!("verifying {}", transfer.claim), 0)).await?;
        if let Some(path) = transfer.commit().await? {
            self.reporter
                .info(format!("{}: node {} had an old copy, which is now in {}", self.group, transfer.to, path));
        }
        Ok(())
    }

    async fn delete_source(&self, transfers: &[Transfer<'_>]) -> Result<()> {
        images::delete_pod(self.admin, self.group, &self.lock.record.id).await?;
        // Another scheduler may have bound these during the hold. They never started, and never can.
        for pod in self.pods_on_source().await?.iter().filter(|pod| meta::controller(pod).is_some()) {
            self.options.eviction.try_evict(self.admin, pod).await?;
        }
        if self.node(&self.group.node).await?.is_none() {
            self.reporter.warning(format!("node {} was deleted, so its disk keeps the old copy", self.group.node));
            return Ok(());
        }
        for transfer in transfers {
            transfer.delete_source().await?;
        }
        Ok(())
    }

    /// Skips a node that was deleted. The source comes first: while it is down, the target may have the last copy.
    async fn delete_copies(&self) -> Result<()> {
        images::delete_pod(self.admin, self.group, &self.lock.record.id).await?;
        if self.node(&self.group.node).await?.is_none() {
            self.reporter.warning(format!(
                "node {} was deleted, so node {} keeps its copy",
                self.group.node, self.lock.record.to
            ));
            return Ok(());
        }
        for transfer in self.transfers() {
            transfer.abort_source().await?;
            if self.node(transfer.to).await?.is_some() {
                transfer.abort_target().await?;
            }
        }
        Ok(())
    }

    async fn pods_on_source(&self) -> Result<Vec<Value>> {
        let Group { namespace, node, is_unclaimed, .. } = self.group;
        if *is_unclaimed {
            return Ok(Vec::new());
        }
        let path = format!("/api/v1/namespaces/{namespace}/pods?fieldSelector=spec.nodeName%3D{node}");
        let mut pods = requests::list(self.admin, &path).await?;
        pods.retain(|pod| self.group.is_used_by(pod));
        Ok(pods)
    }

    async fn target(&self) -> Result<Value> {
        let name = &self.lock.record.to;
        self.node(name).await?.with_context(|| format!("node {name} was deleted"))
    }

    async fn node(&self, name: &str) -> Result<Option<Value>> {
        requests::get(self.admin, &format!("/api/v1/nodes/{name}")).await
    }

    fn transfers(&self) -> Vec<Transfer<'_>> {
        let record = &self.lock.record;
        Vec::from_iter(self.lock.volumes.iter().map(|volume| Transfer {
            server: self.admin,
            reporter: self.reporter,
            lock: &self.lock,
            from: &record.from,
            to: &record.to,
            namespace: &self.group.namespace,
            claim: claim_name(volume),
            handle: local_handle(volume).unwrap_or_default(),
        }))
    }
}

/// Returns the bytes sent.
async fn live_pass(transfer: &Transfer<'_>) -> Result<u64> {
    let usage = transfer::usage(transfer.server, transfer.from, transfer.handle).await?;
    transfer.begin().await?;
    transfer.pass(Pass::Live, &transfer.reporter.progress(&format!("copying {}", transfer.claim), usage.bytes)).await
}
