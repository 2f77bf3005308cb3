//! Restores the claims of a node that is gone for good onto other nodes.
//!
//! Invariant: a volume leaves the lost node only after all data of its group is restored and its pods there are
//! deleted. Each step is derived from the cluster's state, so a rerun continues.

mod backups;
mod plan;
mod targets;

use admin_client::AdminClient;
use api::{conditions, meta, volume_move::MoveRecord};
use jiff::Timestamp;
use reporting::{Context, Error, Event, PodStep, Reporter, Result, VolumeStep, ensure, one_line};
use serde_json::Value;
use utils::text::count;

use self::{backups::Backups, plan::LostGroup, targets::Targets};
use super::{
    Selection,
    down_node::{self, DownNode},
    moved, replacement,
};
use crate::{
    backup::{
        create::cluster_id,
        manifest::{SavedVolume, VOLUME},
    },
    cluster::{Cluster, reference},
    eviction::{Eviction, pod_event},
    local_volume::node_of,
    node_client::NodeClient,
    volume::state::{ClusterState, Group},
};

/// No kubelet is left to confirm that a pod has stopped.
const FORCE_DELETION: Eviction = Eviction { grace_period: Some(0), bypass_budgets: true };

struct Recovery {
    lost: LostGroup,
    /// For each of `lost.saved`, the volume on the new node.
    targets: Vec<SavedVolume>,
}

pub struct Options {
    pub node: String,
    /// The node for all claims. By default, each goes to the one that fits it best.
    pub to: Option<String>,
    /// Gives the claims that are in no backup an empty volume.
    pub allow_empty: bool,
    pub dry_run: bool,
}

/// What a recovery is about to do.
pub struct Plan {
    pub claims: Vec<PlannedClaim>,
    /// The pods to delete.
    pub pods: Vec<Value>,
}

pub struct PlannedClaim {
    /// On its new node.
    pub volume: SavedVolume,
    /// `None` if it starts empty.
    pub backup_time: Option<Timestamp>,
}

/// Calls `review` if there is anything to recover, also in a dry run. An error from it ends the recovery unchanged.
pub async fn recover(
    admin: AdminClient,
    backup: Selection,
    options: Options,
    review: impl FnOnce(&Plan) -> Result<()>,
    reporter: &Reporter,
) -> Result<()> {
    let Options { node, to, allow_empty, dry_run } = options;
    let cluster = Cluster::connect(admin).await?;
    if !dry_run {
        replacement::resume(&cluster, reporter).await?;
    } else if !replacement::unfinished(&cluster).await?.is_empty() {
        reporter.warning("a restore was interrupted: run this without --dry-run to finish it");
    }
    let down = DownNode::observe(&cluster, &node).await?;
    reporter.report(Event::Notice(format!("checking that node {node} is down")));
    down_node::check_unreachable(&cluster, &node).await?;
    let state = ClusterState::read(&cluster.admin).await?;
    check_node(&state, &node)?;
    if let Some(to) = &to {
        ensure!(*to != node && state.node(to).is_some(), "--to: there is no other node {to}");
    }

    let groups = state.groups_on(&node);
    let volumes = plan::lost_volumes(&groups, &node);
    let id = cluster_id(&cluster.admin).await?;
    let backups = reporter
        .blocking(move |reporter| {
            Backups::find(&backup.repository.open()?, backup.id.as_deref(), &id, volumes, reporter)
        })
        .await?;
    let pods = state.pods.clone();
    let nodes = state.nodes.clone();
    let mut targets = Targets::new(&cluster.admin, state);
    let mut recoveries = Vec::new();
    let mut staying = Vec::new();
    for lost in plan::regroup(groups, &backups.volumes) {
        if let Err(error) = check_no_newer_copy(&cluster.admin, &nodes, &lost).await {
            leave(lost.group, &error, &mut staying, reporter);
            continue;
        }
        let chosen = match lost.check_backed_up() {
            Err(error) if !allow_empty => Err(error),
            _ => targets.choose(&lost, to.as_deref()).await,
        };
        match chosen {
            Ok(targets) => recoveries.push(Recovery { lost, targets }),
            Err(error) => leave(lost.group, &error, &mut staying, reporter),
        }
    }

    let stuck = plan::stuck_pods(&pods, &node, &staying);
    warn_of_moves(&backups, reporter);
    let has_work = !recoveries.is_empty() || !stuck.is_empty();
    if has_work {
        reporter.record_change();
        let claim = |volume: &SavedVolume| PlannedClaim {
            volume: volume.clone(),
            backup_time: backups.of(volume).map(|backup| backup.time),
        };
        let claims = recoveries.iter().flat_map(|recovery| &recovery.targets).map(claim).collect();
        review(&Plan { claims, pods: stuck.into_iter().cloned().collect() })?;
    } else {
        reporter.info(format!("nothing to recover from node {node}"));
    }
    if has_work && !dry_run {
        down.confirm(reporter).await?;
        for recovery in recoveries {
            if let Err(error) = restore_data(&cluster.admin, &backups, &recovery.targets, reporter).await {
                leave(recovery.lost.group, &error, &mut staying, reporter);
                continue;
            }
            down.confirm(reporter).await?;
            let interrupted = || format!("run this again to finish the recovery of {}", recovery.lost.group);
            switch(&cluster, &node, &recovery, reporter).await.with_context(interrupted)?;
        }
        let state = ClusterState::read(&cluster.admin).await?;
        down.confirm(reporter).await?;
        for pod in plan::stuck_pods(&state.pods, &node, &state.groups_on(&node)) {
            delete_pod(&cluster.admin, pod, reporter).await?;
        }
    }
    let left = count(staying.iter().map(|group| group.volumes.len()).sum(), "claim");
    ensure!(staying.is_empty(), "{left} of node {node} cannot be recovered: the lines above say why");
    Ok(())
}

fn check_node(state: &ClusterState, node: &str) -> Result<()> {
    let object = state.node(node);
    ensure!(
        object.is_some() || state.volumes.iter().any(|volume| node_of(volume) == node),
        "there is no node {node}, and no volume of a node with that name"
    );
    // The scheduler would put the pods back there.
    ensure!(
        !object.is_some_and(conditions::is_ready),
        "node {node} is still Ready: if it has just failed, wait until `kubectl get nodes` shows it as NotReady"
    );
    Ok(())
}

/// If the node was lost just after a move to it, the source still has the data as of that move.
async fn check_no_newer_copy(admin: &AdminClient, nodes: &[Value], lost: &LostGroup) -> Result<()> {
    for volume in &lost.saved {
        if MoveRecord::of(&volume.persistent_volume).is_none() {
            moved::check_not_moved(admin, &Vec::from_iter(nodes), volume).await?;
        }
        let record = MoveRecord::of(&volume.persistent_volume).filter(|record| record.from != volume.node());
        let Some(MoveRecord { from, .. }) = record else { continue };
        let source = NodeClient { server: admin, node: &from };
        ensure!(
            !source.status(volume).await.is_ok_and(|status| status.exists),
            "node {from} still has {volume} as of its unfinished move, which may be newer than any backup: run \
             `{} --abort --force`, and then rebind that copy, or run this again to use the backup",
            lost.group.command()
        );
    }
    Ok(())
}

fn leave(group: Group, error: &Error, staying: &mut Vec<Group>, reporter: &Reporter) {
    reporter.failure(format!("cannot recover {group}: {}", one_line(error)));
    staying.push(group);
}

fn warn_of_moves(backups: &Backups, reporter: &Reporter) {
    for volume in &backups.volumes {
        if let Some(MoveRecord { from, to, .. }) = MoveRecord::of(&volume.persistent_volume) {
            let other = if from == volume.node() { to } else { from };
            reporter.warning(format!(
                "{volume} was being moved, so node {other} may have a newer copy than any backup: see \
                 `minik8s volume ls` there"
            ));
        }
    }
}

async fn restore_data(
    admin: &AdminClient,
    backups: &Backups,
    targets: &[SavedVolume],
    reporter: &Reporter,
) -> Result<()> {
    for target in targets {
        let node = target.node();
        let client = NodeClient { server: admin, node };
        let status = client.status(target).await?;
        if status.exists {
            reporter.info(format!("{target}: kept the data that an earlier run restored on node {node}"));
        } else {
            client
                .restore(backups.reader_of(target), target, status, reporter)
                .await
                .with_context(|| format!("node {node}"))?;
            reporter.volume(
                target,
                VolumeStep::Restored { bytes: target.bytes, node: node.to_owned(), earlier_backup: None },
            );
        }
    }
    Ok(())
}

/// Deletes the pods first: if the node returned, a pod that still existed would go on with the old copy.
async fn switch(
    cluster: &Cluster,
    node: &str,
    Recovery { lost, targets }: &Recovery,
    reporter: &Reporter,
) -> Result<()> {
    for pod in lost.group.pods.iter().filter(|pod| pod["spec"]["nodeName"] == node) {
        delete_pod(&cluster.admin, pod, reporter).await?;
    }
    for (saved, target) in lost.saved.iter().zip(targets) {
        let old_uid = meta::uid(&saved.persistent_volume);
        // The restore may have taken hours, in which the volume may have been retained, rebound or replaced.
        let current = cluster.get(&reference(VOLUME, "", saved.name())).await?.unwrap_or_default();
        let is_unchanged = meta::uid(&current) == old_uid && current["spec"] == saved.persistent_volume["spec"];
        ensure!(is_unchanged, "the volume {} has changed meanwhile", saved.name());
        let old_copy = plan::old_copy(saved);
        replacement::replace(cluster, old_uid, &target.persistent_volume, Some(&old_copy)).await?;
        reporter.volume(
            target,
            VolumeStep::Recovered { node: target.node().to_owned(), old_copy: meta::name(&old_copy).to_owned() },
        );
    }
    Ok(())
}

pub(super) async fn delete_pod(admin: &AdminClient, pod: &Value, reporter: &Reporter) -> Result<()> {
    FORCE_DELETION.evict(admin, pod, reporter).await?;
    reporter.report(pod_event(pod, PodStep::Deleted));
    Ok(())
}
