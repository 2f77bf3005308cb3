//! `minik8s backup recover-node`: restores the claims of a node that is gone for good onto other nodes.
//!
//! Invariant: a volume leaves the lost node only after all data of its group is restored and its pods there are
//! deleted. Each step is derived from the cluster's state, so a rerun continues.

mod backups;
mod plan;
mod targets;

use anyhow::{Context, Error, Result, ensure};
use api::{conditions, meta, meta::time::human_duration, volume_move::MoveRecord};
use jiff::Timestamp;
use serde_json::Value;
use tokio::task::spawn_blocking;
use utils::text::{count, escape, size};

use self::{backups::Backups, plan::LostGroup, targets::Targets};
use super::{down_node, down_node::DownNode, replacement};
use crate::{
    admin_client::AdminClient,
    cli::{flags::backup::RecoverNode, output, prompt},
    operations::{
        backup::{
            create::cluster_id,
            manifest::{SavedVolume, VOLUME},
        },
        cluster::{Cluster, reference},
        eviction::{Eviction, describe_pod},
        local_volume::node_of,
        node_client::NodeClient,
        volume::state::{ClusterState, Group},
    },
    reporting::one_line::one_line,
};

/// No kubelet is left to confirm that a pod has stopped.
const FORCE_DELETION: Eviction = Eviction { grace_period: Some(0), bypass_budgets: true };

struct Recovery {
    lost: LostGroup,
    /// For each of `lost.saved`, the volume on the new node.
    targets: Vec<SavedVolume>,
}

pub async fn run(flags: RecoverNode) -> Result<()> {
    let RecoverNode { node, repository, server, to, backup, allow_empty, yes, dry_run } = flags;
    let cluster = Cluster::connect(AdminClient::find(server)?).await?;
    if !dry_run {
        replacement::resume(&cluster).await?;
    } else if !replacement::unfinished(&cluster).await?.is_empty() {
        eprintln!("warning: a restore was interrupted: run this without --dry-run to finish it");
    }
    let down = DownNode::observe(&cluster, &node).await?;
    eprintln!("checking that node {} is down", escape(&node));
    down_node::check_unreachable(&cluster, &node).await?;
    let state = ClusterState::read(&cluster.admin).await?;
    check_node(&state, &node)?;
    if let Some(to) = &to {
        ensure!(*to != node && state.node(to).is_some(), "--to: there is no other node {to}");
    }

    let groups = state.groups_on(&node);
    let volumes = plan::lost_volumes(&groups, &node);
    let id = cluster_id(&cluster.admin).await?;
    let backups = spawn_blocking(move || Backups::find(&repository.open()?, backup.as_deref(), &id, volumes)).await??;
    let pods = state.pods.clone();
    let mut targets = Targets::new(&cluster.admin, state);
    let mut recoveries = Vec::new();
    let mut staying = Vec::new();
    for lost in plan::regroup(groups, &backups.volumes) {
        if let Err(error) = check_no_newer_copy(&cluster.admin, &lost).await {
            leave(lost.group, &error, &mut staying);
            continue;
        }
        let chosen = match lost.check_backed_up() {
            Err(error) if !allow_empty => Err(error),
            _ => targets.choose(&lost, to.as_deref()).await,
        };
        match chosen {
            Ok(targets) => recoveries.push(Recovery { lost, targets }),
            Err(error) => leave(lost.group, &error, &mut staying),
        }
    }

    let stuck = plan::stuck_pods(&pods, &node, &staying);
    print_plan(&recoveries, &backups, &stuck);
    if recoveries.is_empty() && stuck.is_empty() {
        println!("nothing to recover from node {node}");
    } else if !dry_run {
        let summary = format!("The claims lose all changes since their backups. Node {node} must be powered off.");
        prompt::confirm(&summary, "changed", yes)?;
        down.confirm().await?;
        for recovery in recoveries {
            if let Err(error) = restore_data(&cluster.admin, &backups, &recovery.targets).await {
                leave(recovery.lost.group, &error, &mut staying);
                continue;
            }
            down.confirm().await?;
            let interrupted = || format!("run this again to finish the recovery of {}", recovery.lost.group);
            switch(&cluster, &node, &recovery).await.with_context(interrupted)?;
        }
        let state = ClusterState::read(&cluster.admin).await?;
        down.confirm().await?;
        for pod in plan::stuck_pods(&state.pods, &node, &state.groups_on(&node)) {
            delete_pod(&cluster.admin, pod).await?;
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
async fn check_no_newer_copy(admin: &AdminClient, lost: &LostGroup) -> Result<()> {
    for volume in &lost.saved {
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

fn leave(group: Group, error: &Error, staying: &mut Vec<Group>) {
    eprintln!("cannot recover {group}: {}", one_line(error));
    staying.push(group);
}

fn print_plan(recoveries: &[Recovery], backups: &Backups, stuck: &[&Value]) {
    let now = Timestamp::now().as_second();
    let row = |volume: &SavedVolume| {
        let [id, time, age] = match backups.of(volume) {
            Some(it) => [it.id.clone(), format!("{:.0}", it.time), human_duration(now - it.time.as_second())],
            None => ["none: starts empty", "-", "-"].map(str::to_owned),
        };
        [format!("{}/{}", volume.namespace, volume.claim), id, time, age, size(volume.bytes), volume.node().to_owned()]
    };
    if !recoveries.is_empty() {
        let rows = recoveries.iter().flat_map(|recovery| &recovery.targets).map(row);
        print!("{}", output::table(["CLAIM", "BACKUP", "TIME", "AGE", "SIZE", "NEW NODE"], rows));
    }
    for volume in &backups.volumes {
        if let Some(MoveRecord { from, to, .. }) = MoveRecord::of(&volume.persistent_volume) {
            let other = if from == volume.node() { to } else { from };
            eprintln!(
                "warning: {volume} was being moved, so node {other} may have a newer copy than any backup: see \
                 `minik8s volume ls` there"
            );
        }
    }
    for pod in stuck {
        let note = if meta::controller(pod).is_none() { ", and has no controller to replace it" } else { "" };
        println!("{} will be deleted{note}", describe_pod(pod));
    }
}

async fn restore_data(admin: &AdminClient, backups: &Backups, targets: &[SavedVolume]) -> Result<()> {
    for target in targets {
        let node = target.node();
        let client = NodeClient { server: admin, node };
        let status = client.status(target).await?;
        if status.exists {
            println!("{target}: kept the data that an earlier run restored on node {node}");
        } else {
            client.restore(backups.reader_of(target), target, status).await.with_context(|| format!("node {node}"))?;
            println!("{target}: restored {} on node {node}", size(target.bytes));
        }
    }
    Ok(())
}

/// Deletes the pods first: if the node returned, a pod that still existed would go on with the old copy.
async fn switch(cluster: &Cluster, node: &str, Recovery { lost, targets }: &Recovery) -> Result<()> {
    for pod in lost.group.pods.iter().filter(|pod| pod["spec"]["nodeName"] == node) {
        delete_pod(&cluster.admin, pod).await?;
    }
    for (saved, target) in lost.saved.iter().zip(targets) {
        let old_uid = meta::uid(&saved.persistent_volume);
        // The restore may have taken hours, in which the volume may have been retained, rebound or replaced.
        let current = cluster.get(&reference(VOLUME, "", saved.name())).await?.unwrap_or_default();
        let is_unchanged = meta::uid(&current) == old_uid && current["spec"] == saved.persistent_volume["spec"];
        ensure!(is_unchanged, "the volume {} has changed meanwhile", saved.name());
        let old_copy = plan::old_copy(saved);
        replacement::replace(cluster, old_uid, &target.persistent_volume, Some(&old_copy)).await?;
        println!("{target}: now on node {}; its old copy is the volume {}", target.node(), meta::name(&old_copy));
    }
    Ok(())
}

async fn delete_pod(admin: &AdminClient, pod: &Value) -> Result<()> {
    FORCE_DELETION.evict(admin, pod).await?;
    println!("{} deleted", describe_pod(pod));
    Ok(())
}
