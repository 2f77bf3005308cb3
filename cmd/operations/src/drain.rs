//! Drains a node as `kubectl drain` does, and also moves its local volumes.

mod host_paths;
mod plan;
mod targets;

use std::{collections::BTreeSet, pin::pin, time::Duration};

use admin_client::AdminClient;
use api::{conditions, meta, meta::selector::Selector};
use futures_util::{
    FutureExt,
    future::{FusedFuture, join_all},
};
use jiff::Timestamp;
use node::volumes::trash::protocol::Request;
use reporting::{Cause, Error, Event, NodeStep, PodStep, Reporter, Result, VolumeStep, bail, ensure, one_line};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};
use utils::text::count;

use self::{
    plan::{Input, Plan},
    targets::Targets,
};
use crate::{
    cluster::{Cluster, reference},
    eviction::{self, Eviction},
    interrupt::Interrupt,
    undelete::client::TrashClient,
    volume::{
        mover,
        state::{ClusterState, Group},
    },
};

/// kubectl's interval, while it waits for an evicted pod to be gone.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// kubectl's delay after a refused eviction.
const BUDGET_POLL_INTERVAL: Duration = Duration::from_secs(5);

/// The fields have the names and the meanings of the flags of `minik8s drain`.
#[derive(Debug, Default)]
pub struct DrainOptions {
    pub node: String,
    pub ignore_daemonsets: bool,
    pub delete_emptydir_data: bool,
    pub leave_hostpath_data: bool,
    pub force: bool,
    pub pod_selector: Option<Selector>,
    pub eviction: Eviction,
    /// Zero waits forever.
    pub timeout: Duration,
    /// In seconds. Zero waits for all pods.
    pub skip_wait_for_delete_timeout: u32,
    pub to: Option<String>,
    pub keep_volumes: bool,
    pub keep_unmovable_volumes: bool,
    pub dry_run: bool,
}

struct Drainer {
    reporter: Reporter,
    started: Instant,
    cluster: Cluster,
    options: DrainOptions,
    move_options: mover::Options,
    interrupt: Interrupt,
}

struct Move {
    group: Group,
    to: String,
}

struct Steps {
    moves: Vec<Move>,
    /// The pods that no move stops.
    evictions: Vec<Value>,
    /// The volumes that `--keep-unmovable-volumes` leaves on the node.
    unmovable: Vec<Value>,
}

/// Changes nothing unless every pod and volume can leave. It then cordons the node, and moves the volumes first, so
/// that no evicted pod takes the room that their pods need. Only while budgets block all remaining moves do the
/// evictions go ahead. An interruption rolls back the current move and leaves the node cordoned. A rerun continues.
pub async fn drain(admin: AdminClient, options: DrainOptions, interrupt: Interrupt, reporter: &Reporter) -> Result<()> {
    let node = options.node.clone();
    ensure!(options.to.as_ref() != Some(&node), "--to: {node} is the node to drain");

    let move_options = mover::Options { eviction: options.eviction, force: options.force, waits_for_budget: true };
    let drainer = Drainer {
        reporter: reporter.clone(),
        started: Instant::now(),
        cluster: Cluster::connect(admin).await?,
        options,
        move_options,
        interrupt,
    };

    let (state, plan) = drainer.observe().await?;
    let planned = uids(&plan);
    if state.node(&node).is_some_and(|node| node["spec"]["unschedulable"] != true) {
        reporter.record_change();
    }
    drainer.warn_of_trash(&state).await;
    let steps =
        drainer.prepare(state, plan).await.map_err(|error| Error::message(format!("{error}; nothing was changed")))?;
    if drainer.options.dry_run {
        reporter.report(Event::Node { name: node, step: NodeStep::CanBeDrained });
        return Ok(());
    }
    ensure!(!drainer.interrupt.is_requested(), "interrupted; nothing was changed");
    drainer.cluster.merge_patch(&reference("Node", "", &node), &json!({"spec": {"unschedulable": true}})).await?;
    reporter.report(Event::Node { name: node.clone(), step: NodeStep::Cordoned });
    let drain = async {
        // Pods may have been scheduled until now.
        let (state, plan) = drainer.observe().await?;
        let is_unchanged = uids(&plan) == planned && plan.obstacles.is_empty();
        let steps = if is_unchanged { steps } else { drainer.prepare(state, plan).await? };
        ensure!(!drainer.interrupt.is_requested(), Cause::Interrupted);
        drainer.execute(&steps).await?;
        drainer.check_no_volume_is_left(&steps).await
    };
    if let Err(error) = drain.await {
        bail!(
            "{}. No new pod starts on the node: run this again to continue, or run `kubectl uncordon {node}`",
            one_line(&error)
        );
    }
    reporter.report(Event::Node { name: node, step: NodeStep::Drained });
    Ok(())
}

impl Drainer {
    async fn observe(&self) -> Result<(ClusterState, Plan)> {
        let Drainer { cluster, options, .. } = self;
        let state = ClusterState::read(&cluster.admin).await?;
        for name in std::iter::once(&options.node).chain(&options.to) {
            ensure!(state.node(name).is_some(), "there is no node {name}");
        }
        let resource = cluster.resource(&json!({"apiVersion": "apps/v1", "kind": "DaemonSet"}))?;
        let daemon_sets = cluster.list(resource, "").await?;
        let input = Input {
            nodes: &state.nodes,
            pods: &state.pods,
            volumes: &state.volumes,
            daemon_sets: &daemon_sets,
            groups: state.all_groups_on(&options.node),
            now: Timestamp::now().as_second(),
        };
        let plan = plan::plan(input, options);
        Ok((state, plan))
    }

    /// The trash does not move, and `uninstall` deletes it.
    async fn warn_of_trash(&self, state: &ClusterState) {
        let DrainOptions { node, keep_volumes, pod_selector, .. } = &self.options;
        if *keep_volumes || pod_selector.is_some() || !state.node(node).is_some_and(conditions::is_ready) {
            return;
        }
        let client = TrashClient { cluster: &self.cluster, reporter: &self.reporter };
        match client.call(node, &Request::List).await {
            Ok(entries) if entries.is_empty() => {}
            Ok(entries) => self.reporter.warning(format!(
                "not moving {} in the trash of node {node}: restore any that you need with `minik8s undelete`, and \
                 drain again",
                count(entries.len(), "deleted volume")
            )),
            // The node has no trash. See `api::release_0_3_0`.
            Err(error) if matches!(error.kind(), Cause::Refused(_)) => {}
            Err(error) => self.reporter.warning(format!("cannot list the node's trash: {}", one_line(&error))),
        }
    }

    /// Chooses the nodes, and prints the steps or all that prevents them. Changes nothing.
    async fn prepare(&self, state: ClusterState, plan: Plan) -> Result<Steps> {
        let Plan { pods: mut evictions, groups, mut warnings, mut obstacles } = plan;
        for group in &groups {
            // Choosing a node reports any error.
            if let Ok(Some(budget)) = mover::check_pods(&self.cluster.admin, &state, group, &self.move_options).await {
                warnings.push(format!("{budget}: the move of {group} will wait, unless you add --disable-eviction"));
            }
        }
        let mut targets = Targets::new(&self.cluster.admin, state, &self.move_options);
        let mut moves = Vec::new();
        let mut unmovable = Vec::new();
        let mut advice = "";
        for group in groups {
            match targets.choose(&group, self.options.to.as_deref()).await {
                Ok(to) => moves.push(Move { group, to }),
                Err(error) if self.options.keep_unmovable_volumes => {
                    warnings.push(format!("not moving {group}: {}", one_line(&error)));
                    unmovable.extend(group.volumes);
                }
                Err(error) => {
                    obstacles.push(format!("cannot move {group}: {}", one_line(&error)));
                    advice = " (--keep-unmovable-volumes leaves such volumes there, and their pods Pending)";
                }
            }
        }
        for warning in &warnings {
            self.reporter.warning(warning);
        }
        for obstacle in &obstacles {
            self.reporter.failure(obstacle);
        }
        ensure!(obstacles.is_empty(), "cannot drain node {}, for the reasons above{advice}", self.options.node);
        for Move { group, to } in &moves {
            evictions.retain(|pod| !plan::contains(&group.pods, pod));
            self.reporter.report(Event::MovePlanned {
                volume: group.to_string(),
                to: to.clone(),
                pods: group.pods.len(),
            });
        }
        for pod in &evictions {
            self.reporter.report(eviction::pod_event(pod, PodStep::EvictionPlanned));
        }
        if !moves.is_empty() || !evictions.is_empty() {
            self.reporter.record_change();
        }
        Ok(Steps { moves, evictions, unmovable })
    }

    /// Another command may have brought a volume here meanwhile. As with kubectl, new pods that tolerate the cordon stay.
    async fn check_no_volume_is_left(&self, steps: &Steps) -> Result<()> {
        let (state, plan) = self.observe().await?;
        if let Some(arrival) = plan::arriving_volumes(&state.volumes, &self.options).pop() {
            bail!(arrival);
        }
        for group in plan.groups {
            let is_kept = group.volumes.iter().all(|volume| plan::contains(&steps.unmovable, volume));
            ensure!(is_kept, "{group} has come to node {} during the drain", group.node);
        }
        Ok(())
    }

    /// A step that fails does not stop the others.
    async fn execute(&self, steps: &Steps) -> Result<()> {
        let mut cancel = pin!(self.cancellation().fuse());
        let mut pending = Vec::from_iter(&steps.moves);
        let mut failures = self.run_allowed_moves(&mut pending, &mut cancel).await?;
        for Move { group, .. } in &pending {
            self.reporter.volume(group, VolumeStep::WaitingForBudget);
        }
        let blocked_moves = async {
            while !pending.is_empty() {
                tokio::select! {
                    () = sleep(BUDGET_POLL_INTERVAL) => {}
                    error = &mut cancel => return Err(error),
                }
                failures += self.run_allowed_moves(&mut pending, &mut cancel).await?;
            }
            Ok(())
        };
        // Both run to their end, so that a cancelled move can roll back.
        let (moved, failed_evictions) = tokio::join!(blocked_moves, self.evict_all(&steps.evictions));
        moved?;
        failures += failed_evictions?;
        ensure!(failures == 0, "{} of the drain failed", count(failures, "step"));
        Ok(())
    }

    /// Runs moves until budgets block all that are left in `pending`. Returns the number of failures.
    async fn run_allowed_moves(
        &self,
        pending: &mut Vec<&Move>,
        cancel: &mut (impl FusedFuture<Output = Error> + Unpin),
    ) -> Result<usize> {
        let mut failures = 0;
        while !pending.is_empty() {
            let Some(index) = self.first_allowed(pending).await else { break };
            let Move { group, to } = pending.remove(index);
            let result =
                mover::run(&self.cluster.admin, group, to, &self.move_options, &mut *cancel, &self.reporter).await;
            if cancel.is_terminated() {
                return Err(result
                    .err()
                    .unwrap_or_else(|| Error::message(format!("stopped after the move of {group}"))));
            }
            if let Err(error) = result {
                self.reporter.failure(format!("cannot move {group}: {}", one_line(&error)));
                failures += 1;
            }
        }
        Ok(failures)
    }

    /// Skips the moves that wait for a budget. With any other problem, the move itself retries, and reports it.
    async fn first_allowed(&self, pending: &[&Move]) -> Option<usize> {
        let admin = &self.cluster.admin;
        let state = ClusterState::read(admin).await.unwrap_or_default();
        for (index, Move { group, .. }) in pending.iter().enumerate() {
            let Ok(group) = state.current_group(group) else { return Some(index) };
            let is_blocked = group.record().is_none()
                && matches!(mover::check_pods(admin, &state, &group, &self.move_options).await, Ok(Some(_)));
            if !is_blocked {
                return Some(index);
            }
        }
        None
    }

    /// Returns the number of failures.
    async fn evict_all(&self, pods: &[Value]) -> Result<usize> {
        let evictions = pods.iter().map(|pod| async move {
            self.evict(pod).await.inspect_err(|error| self.reporter.failure(one_line(error)))
        });
        tokio::select! {
            results = join_all(evictions) => Ok(results.iter().filter(|result| result.is_err()).count()),
            error = self.cancellation() => Err(error),
        }
    }

    async fn evict(&self, pod: &Value) -> Result<()> {
        let admin = &self.cluster.admin;
        self.move_options.eviction.evict(admin, pod, &self.reporter).await?;
        while let Some(current) = eviction::current(admin, pod).await? {
            if plan::is_overdue(&current, &self.options, Timestamp::now().as_second()) {
                self.reporter.report(eviction::pod_event(pod, PodStep::StillTerminating));
                return Ok(());
            }
            sleep(POLL_INTERVAL).await;
        }
        self.reporter.report(eviction::pod_event(pod, PodStep::Evicted));
        Ok(())
    }

    async fn cancellation(&self) -> Error {
        let timeout = self.options.timeout;
        tokio::select! {
            error = self.interrupt.wait() => error,
            () = sleep(timeout.saturating_sub(self.started.elapsed())), if !timeout.is_zero() => {
                Error::message(format!("the drain did not finish within its --timeout of {} s", timeout.as_secs()))
            }
        }
    }
}

fn uids(plan: &Plan) -> BTreeSet<String> {
    let volumes = plan.groups.iter().flat_map(|group| &group.volumes);
    plan.pods.iter().chain(volumes).map(|object| meta::uid(object).to_owned()).collect()
}
