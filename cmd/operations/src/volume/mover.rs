//! Drives a move to its end: forward, or back if it fails before the switch.

use std::pin::{Pin, pin};

use anyhow::{Context, Error, Result, bail, ensure};
use api::volume_move::{MoveRecord, Phase};

pub use super::preflight::{check, check_pods};
use super::{
    lock::{Lock, LockLost},
    plan::{Step, next_step},
    requests::{RETRY_PERIOD, retry},
    state::{ClusterState, Group},
    steps::Move,
};
use crate::{
    admin_client::AdminClient,
    cli::transcript::{errln, outln},
    operations::eviction::Eviction,
    reporting::one_line::one_line,
};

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
) -> Result<()> {
    if group.node == to && group.record().is_none() {
        outln!("{group}: already on node {to}");
    } else {
        check(admin, state, group, Some(to), options).await?;
        outln!("{group}: would move from node {} to node {to} (dry run)", group.node);
    }
    Ok(())
}

/// Moves a group, or continues its move. If `cancel` resolves, rolls back and returns its error.
pub async fn run(
    admin: &AdminClient,
    group: &Group,
    to: &str,
    options: &Options,
    cancel: impl Future<Output = Error>,
) -> Result<()> {
    let mut cancel = pin!(cancel);
    let prepared = tokio::select! {
        biased;
        error = &mut cancel => Err(error),
        result = prepare(admin, group, to, options) => result,
    };
    let Some(group) = &prepared? else { return Ok(()) };
    let lock = Lock::acquire(admin, group, to).await?;
    let action = if group.record().is_some() { "continuing the move" } else { "moving" };
    outln!("{group}: {action} from node {} to node {to}", group.node);
    let task = Move { admin, group, options, lock };
    if let Err(error) = while_locked(&task.lock, advance(&task, cancel)).await {
        if !error.is::<LockLost>()
            && let Err(unfinished) = roll_back(&task).await
        {
            bail!("{error:#}; {unfinished:#}");
        }
        return Err(error);
    }
    retry(RETRY_PERIOD, || task.lock.remove()).await?;
    outln!("{group}: moved to node {to}");
    Ok(())
}

/// Rolls back the group's unfinished move. With `force`, ends it even if a node keeps a spare copy.
pub async fn abort(admin: &AdminClient, group: &Group, force: bool) -> Result<()> {
    let Some(MoveRecord { from, to, .. }) = group.record() else {
        outln!("{group}: no move to abort");
        return Ok(());
    };
    let options = &Options::default();
    let task = Move { admin, group, options, lock: Lock::acquire(admin, group, &to).await? };
    if !force {
        return roll_back(&task).await;
    }
    if let Err(error) = while_locked(&task.lock, task.roll_back()).await {
        ensure!(!error.is::<LockLost>(), LockLost);
        errln!("warning: {}", one_line(&error));
    }
    retry(RETRY_PERIOD, || task.lock.remove()).await?;
    outln!("{group}: ended the move; `minik8s volume ls` on nodes {from} and {to} shows any spare copy");
    Ok(())
}

/// Returns the group as it is now, or `None` if it is on the target.
async fn prepare(admin: &AdminClient, seen: &Group, to: &str, options: &Options) -> Result<Option<Group>> {
    loop {
        let state = retry(RETRY_PERIOD, || ClusterState::read(admin)).await?;
        let group = state.group_of(&seen.namespace, seen.first_claim())?;
        match group.record() {
            Some(record) if record.phase == Phase::Aborting => abort(admin, &group, false).await?,
            None if group.node == to => {
                outln!("{group}: already on node {to}");
                return Ok(None);
            }
            _ => {
                retry(RETRY_PERIOD, || check(admin, &state, &group, Some(to), options)).await?;
                return Ok(Some(group));
            }
        }
    }
}

async fn advance(task: &Move<'_>, mut cancel: Pin<&mut impl Future<Output = Error>>) -> Result<()> {
    let mut last = None;
    while last != Some(Step::DeleteSource) {
        let phases = retry(RETRY_PERIOD, || task.lock.phases()).await?;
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
    retry(RETRY_PERIOD, || task.lock.remove()).await.context("cannot finish the rollback")?;
    outln!("{}: rolled back to node {}", task.group, task.group.node);
    Ok(())
}

async fn while_locked(lock: &Lock<'_>, work: impl Future<Output = Result<()>>) -> Result<()> {
    tokio::select! {
        result = work => result,
        error = lock.keep() => Err(error),
    }
}
