//! Keeps restores and volume moves from undoing each other.
//!
//! A restored store names the node that had a volume at the time of the backup. Only the nodes know of later moves.

use std::time::Duration;

use admin_client::AdminClient;
use api::{conditions, meta, util::hollow::HOLLOW_AGENT_LABEL, volume_move::MoveRecord};
use futures_util::future::join_all;
use reporting::{Reporter, Result, bail, ensure};
use serde_json::Value;
use tokio::time::timeout;
use volume_protocol::Summary;

use super::{lost_node::delete_pod, placement::volume_on, replacement};
use crate::{
    backup::manifest::SavedVolume, cluster::Cluster, local_volume::node_of, node_client::NodeClient,
    volume::state::ClusterState,
};

/// In a restored store, a node that is gone is Ready for a while.
const STATUS_TIMEOUT: Duration = Duration::from_secs(15);

/// Returns the volume that a restore is to fill. If a move has taken its data to another node, it first gives the
/// PersistentVolume to that node. Fails if another node may have newer data, and it is not certain which.
pub async fn follow(
    cluster: &Cluster,
    nodes: &[&Value],
    volume: SavedVolume,
    reporter: &Reporter,
) -> Result<SavedVolume> {
    let admin = &cluster.admin;
    // The restore reports a node that does not respond.
    let Some(own) = status(admin, volume.node(), &volume).await.filter(|status| !status.exists) else {
        return Ok(volume);
    };
    let uid = meta::uid(&volume.persistent_volume);
    // A volume without a UID is one that this restore has placed.
    if !own.was_moved_away || uid.is_empty() {
        check_not_moved(admin, nodes, &volume).await?;
        return Ok(volume);
    }
    let answers = ask_other_nodes(admin, nodes, &volume).await;
    let Some(node) = choose_holder(&answers)? else { return Ok(volume) };
    let persistent_volume = volume_on(node, &volume.persistent_volume, volume.name(), None);
    let group = ClusterState::read(admin).await?.group_of(&volume.namespace, &volume.claim).unwrap_or_default();
    replacement::replace(cluster, uid, &persistent_volume, None).await?;
    reporter.info(format!("{volume}: it has moved to node {} since the backup", meta::name(node)));
    // These wait for the missing directory, and can never start.
    for pod in
        group.pods.iter().filter(|pod| pod["spec"]["nodeName"] == volume.node() && meta::controller(pod).is_some())
    {
        delete_pod(admin, pod, reporter).await?;
    }
    Ok(SavedVolume { persistent_volume, ..volume })
}

/// Fails if a move has brought the volume's data to another Ready node than its own.
pub async fn check_not_moved(admin: &AdminClient, nodes: &[&Value], volume: &SavedVolume) -> Result<()> {
    let ready = Vec::from_iter(nodes.iter().copied().filter(|node| conditions::is_ready(node)));
    for (node, status) in ask_other_nodes(admin, &ready, volume).await {
        ensure!(
            !status.is_some_and(|status| status.exists && status.was_moved_here),
            "a move has taken its data to node {}, where it may be newer than the backup: find it with `minik8s volume \
             ls` there, and rebind it. To use the backup, rename that directory",
            meta::name(node)
        );
    }
    Ok(())
}

/// Fails unless the volume is still on its node, and no move has begun. Any later move copies what the node has now.
pub async fn check_not_moving(cluster: &Cluster, volume: &SavedVolume) -> Result<()> {
    let current = cluster.get(&volume.persistent_volume).await?.unwrap_or_default();
    if let Some(MoveRecord { to, .. }) = MoveRecord::of(&current) {
        bail!("it is being moved to node {to}: finish or abort that move, and run this again");
    }
    ensure!(node_of(&current) == volume.node(), "it has left node {} meanwhile: run this again", volume.node());
    Ok(())
}

/// Returns the node that has a volume which has left its own, or `None` if the data is lost. Pure.
fn choose_holder<'a>(answers: &[(&'a Value, Option<Summary>)]) -> Result<Option<&'a Value>> {
    let has_data = |status: &Summary| status.exists && !status.was_moved_away;
    let holders = Vec::from_iter(answers.iter().filter(|(_, status)| status.as_ref().is_some_and(has_data)));
    let silent = answers.iter().find(|(_, status)| status.is_none());
    match (&holders[..], silent) {
        ([], None) => Ok(None),
        ([(node, Some(status))], None) if status.was_moved_here => Ok(Some(node)),
        (_, Some((node, _))) => bail!(
            "it has moved since the backup, possibly to node {0}, which does not respond: start that node, or run \
             `kubectl delete node {0}` if it is gone for good",
            meta::name(node)
        ),
        _ => bail!(
            "it has moved since the backup: find the current copy with `minik8s volume ls` on {}, and rebind it",
            Vec::from_iter(holders.iter().map(|(node, _)| meta::name(node))).join(" and ")
        ),
    }
}

async fn ask_other_nodes<'a>(
    admin: &AdminClient,
    nodes: &[&'a Value],
    volume: &SavedVolume,
) -> Vec<(&'a Value, Option<Summary>)> {
    let mut others = nodes.to_vec();
    others.retain(|node| meta::name(node) != volume.node() && meta::label(node, HOLLOW_AGENT_LABEL).is_none());
    let requests = Vec::from_iter(others.iter().map(|node| status(admin, meta::name(node), volume)));
    others.into_iter().zip(join_all(requests).await).collect()
}

async fn status(admin: &AdminClient, node: &str, volume: &SavedVolume) -> Option<Summary> {
    timeout(STATUS_TIMEOUT, NodeClient { server: admin, node }.status(volume)).await.ok()?.ok()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn backup_is_used_only_if_no_node_can_have_the_moved_data() {
        let [b, c] = ["b", "c"].map(|name| json!({"metadata": {"name": name}}));
        let nothing = Summary::default();
        let unknown = Summary { exists: true, ..Summary::default() };
        let current = Summary { was_moved_here: true, ..unknown.clone() };
        let old = Summary { was_moved_away: true, ..unknown.clone() };
        for (on_b, on_c, expected) in [
            (&current, None, Err(())),
            (&old, Some(&current), Ok(Some("c"))),
            (&nothing, Some(&nothing), Ok(None)),
            (&nothing, None, Err(())),
            (&unknown, Some(&nothing), Err(())),
            (&current, Some(&current), Err(())),
        ] {
            let holder = choose_holder(&[(&b, Some(on_b.clone())), (&c, on_c.cloned())]);
            assert_eq!(holder.map(|node| node.map(meta::name)).map_err(drop), expected, "{on_b:?} {on_c:?}");
        }
    }
}
