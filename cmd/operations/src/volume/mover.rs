//! Drives a move to its end: forward, or back if it fails before the switch.

use std::pin::{Pin, pin};

use admin_client::{AdminClient, RETRY_PERIOD, retry};
use api::volume_move::{MoveRecord, Phase};
use reporting::{Context, Error, Reporter, Result, VolumeStep, bail, ensure, one_line};

pub use super::preflight::{check, check_pods};
use super::{
    lock::{self, Lock},
    plan::{Step, next_step},
    state::{ClusterState, Group},
    steps::Move,
};
use crate::eviction::Eviction;

#[derive(Clone, Copy, Debug, Default)]
pub struct Options {
    pub eviction: Eviction,
    /// Also stops pods that may not come back: those without a controller or a pullable image, or with ResourceClaims.
    pub force: bool,
    /// Waits for a PodDisruptionBudget in place of refusing.
    pub waits_for_budget: bool,
}

/// Checks that a move is possible, and changes nothing.
pub async fn dry_run(
    admin: &AdminClient,
    state: &ClusterState,
    group: &Group,
    to: &str,
    options: &Options,
    reporter: &Reporter,
) -> Result<()> {
    if group.node == to && group.record().is_none() {
        reporter.volume(&group, VolumeStep::AlreadyOn { node: to.to_owned() });
    } else {
        check(admin, state, group, Some(to), options).await?;
        reporter.record_change();
        reporter.volume(group, VolumeStep::WouldMove { from: group.node.clone(), to: to.to_owned() });
    }
    Ok(())
}

/// Moves a group to the node `to`, or continues its move.
///
/// It records the move on the PersistentVolumes, and copies while the pods run. It then holds and stops the pods,
/// copies the rest, verifies the copy, switches the volumes to the target, and deletes the source. No pod can start
/// between the final copy and the switch, and the source is deleted only after the switch. If `cancel` resolves or a
/// step fails before the switch, the move is rolled back, and the pods start on the source again. After the switch,
/// only the deletion is left for the next run. If the future is dropped, the hold expires, and the next run continues.
pub async fn run(
    admin: &AdminClient,
    group: &Group,
    to: &str,
    options: &Options,
    cancel: impl Future<Output = Error>,
    reporter: &Reporter,
) -> Result<()> {
    let mut cancel = pin!(cancel);
    let prepared = tokio::select! {
        biased;
        error = &mut cancel => Err(error),
        result = prepare(admin, group, to, options, reporter) => result,
    };
    let Some(group) = &prepared? else { return Ok(()) };
    let lock = Lock::acquire(admin, group, to, reporter).await?;
    let from = group.node.clone();
    let start = match group.record() {
        Some(_) => VolumeStep::Continuing { from, to: to.to_owned() },
        None => VolumeStep::Moving { from, to: to.to_owned() },
    };
    reporter.record_change();
    reporter.volume(group, start);
    let task = Move { admin, group, options, reporter, lock };
    if let Err(error) = while_locked(&task.lock, advance(&task, cancel)).await {
        if !lock::is_lost(&error)
            && let Err(unfinished) = roll_back(&task).await
        {
            bail!("{error:#}; {unfinished:#}");
        }
        return Err(error);
    }
    task.retry(|| task.lock.remove()).await?;
    reporter.volume(group, VolumeStep::Moved { to: to.to_owned() });
    Ok(())
}

/// Rolls back the group's unfinished move. With `force`, ends it even if a node keeps a spare copy.
pub async fn abort(admin: &AdminClient, group: &Group, force: bool, reporter: &Reporter) -> Result<()> {
    let Some(MoveRecord { from, to, .. }) = group.record() else {
        reporter.info(format!("{group}: no move to abort"));
        return Ok(());
    };
    reporter.record_change();
    let options = &Options::default();
    let task = Move { admin, group, options, reporter, lock: Lock::acquire(admin, group, &to, reporter).await? };
    if !force {
        return roll_back(&task).await;
    }
    if let Err(error) = while_locked(&task.lock, task.roll_back()).await {
        ensure!(!lock::is_lost(&error), error);
        reporter.warning(one_line(&error));
    }
    task.retry(|| task.lock.remove()).await?;
    reporter
        .info(format!("{group}: ended the move; `minik8s volume ls` on nodes {from} and {to} shows any spare copy"));
    Ok(())
}

/// Returns the group as it is now, or `None` if it is on the target.
async fn prepare(
    admin: &AdminClient,
    seen: &Group,
    to: &str,
    options: &Options,
    reporter: &Reporter,
) -> Result<Option<Group>> {
    admin.discover_servers().await;
    loop {
        let state = retry(RETRY_PERIOD, reporter, || ClusterState::read(admin)).await?;
        let group = state.current_group(seen)?;
        match group.record() {
            Some(record) if record.phase == Phase::Aborting => abort(admin, &group, false, reporter).await?,
            None if group.node == to => {
                reporter.volume(&group, VolumeStep::AlreadyOn { node: to.to_owned() });
                return Ok(None);
            }
            _ => {
                retry(RETRY_PERIOD, reporter, || check(admin, &state, &group, Some(to), options)).await?;
                return Ok(Some(group));
            }
        }
    }
}

async fn advance(task: &Move<'_>, mut cancel: Pin<&mut impl Future<Output = Error>>) -> Result<()> {
    let mut last = None;
    while last != Some(Step::DeleteSource) {
        let phases = task.retry(|| task.lock.phases()).await?;
        let step = next_step(&phases, last);
        tokio::select! {
            biased;
            // An interruption there could leave a pod's volumes on two nodes.
            error = &mut cancel, if step != Step::Switch => return Err(error),
            result = task.run(step, &phases) => result?,
        }
        last = Some(step);
    }
    Ok(())
}

/// If that fails, leaves the move to a later command.
async fn roll_back(task: &Move<'_>) -> Result<()> {
    if let Err(error) = while_locked(&task.lock, task.roll_back()).await {
        // Without this write, the record expires.
        let _ = task.lock.release().await;
        return Err(error);
    }
    task.retry(|| task.lock.remove()).await.context("cannot finish the rollback")?;
    task.reporter.volume(task.group, VolumeStep::RolledBack { to: task.group.node.clone() });
    Ok(())
}

async fn while_locked(lock: &Lock<'_>, work: impl Future<Output = Result<()>>) -> Result<()> {
    tokio::select! {
        result = work => result,
        error = lock.keep() => Err(error),
    }
}
