//! Decides which claims of a lost node are recovered together, and what becomes of their volumes and pods. Pure.

use api::{
    json::str_field,
    meta, pod,
    well_known::{
        DIRECTORY_ANNOTATION, DIRECTORY_CREATED, DIRECTORY_PENDING, LOCAL_PROVISIONER, MIRROR_POD_ANNOTATION,
        OLD_COPY_ANNOTATION, PROVISIONED_BY_ANNOTATION, VOLUME_NODE_LABEL,
    },
};
use reporting::{Result, bail};
use serde_json::{Value, json};

use crate::{
    backup::{
        manifest::{SavedVolume, VOLUME},
        restore::placement::volume_on,
    },
    cluster::reference,
    local_volume::node_of,
    volume::state::{ClusterState, Group, claim_names},
};

/// Claims that go to one node.
pub struct LostGroup {
    pub group: Group,
    /// The data of each volume of `group`.
    pub saved: Vec<SavedVolume>,
}

impl LostGroup {
    /// The node to which an interrupted recovery or move has switched other claims of the group's pods.
    pub fn required_node<'a>(&self, state: &'a ClusterState) -> Option<&'a str> {
        let claims = self.group.pods.iter().flat_map(claim_names);
        let volumes = claims.filter_map(|claim| state.bound_volume(&self.group.namespace, claim));
        volumes.map(node_of).find(|node| !node.is_empty() && *node != self.group.node)
    }

    /// A pod whose claims were on two nodes could never run, so one claim without a backup keeps all in place.
    pub fn check_backed_up(&self) -> Result<()> {
        let is_pending = |volume: &Value| meta::annotation(volume, DIRECTORY_ANNOTATION) == Some(DIRECTORY_PENDING);
        let unsaved = self.saved.iter().filter(|it| it.path.is_none() && !is_pending(&it.persistent_volume));
        let names = Vec::from_iter(unsaved.map(ToString::to_string));
        if !names.is_empty() {
            bail!(
                "no backup has {}: keep the node's disk, or add --allow-empty to start without that data",
                names.join(", ")
            );
        }
        Ok(())
    }
}

/// Returns the volumes of `groups` that are on `node`: an interrupted move may have switched some already.
pub fn lost_volumes(groups: &[Group], node: &str) -> Vec<SavedVolume> {
    let saved = |volume: &Value| SavedVolume {
        namespace: str_field(&volume["spec"]["claimRef"], "namespace").to_owned(),
        claim: str_field(&volume["spec"]["claimRef"], "name").to_owned(),
        persistent_volume: volume.clone(),
        ..SavedVolume::default()
    };
    groups.iter().flat_map(|group| &group.volumes).filter(|volume| node_of(volume) == node).map(saved).collect()
}

/// Also joins the groups that one pod used during the backup, since that pod may be gone by now.
pub fn regroup(groups: Vec<Group>, volumes: &[SavedVolume]) -> Vec<LostGroup> {
    let mut lost: Vec<LostGroup> = Vec::new();
    for mut group in groups {
        let is_member = |saved: &&SavedVolume| group.volumes.iter().any(|it| meta::name(it) == saved.name());
        let mut saved = Vec::from_iter(volumes.iter().filter(is_member).cloned());
        let is_related = |other: &mut LostGroup| {
            other.saved.iter().any(|theirs| saved.iter().any(|own| were_captured_together(own, theirs)))
        };
        let related = Vec::from_iter(lost.extract_if(.., is_related));
        for other in related {
            saved.extend(other.saved);
            group.pods.extend(other.group.pods);
        }
        saved.sort_by(|a, b| a.claim.cmp(&b.claim));
        group.volumes = saved.iter().map(|it| it.persistent_volume.clone()).collect();
        if !saved.is_empty() {
            lost.push(LostGroup { group, saved });
        }
    }
    lost
}

/// The volume on its new node. It keeps its name, by which backups know it, but gets a new directory: no other copy
/// can be taken for it, and a rerun finds the data that it has restored.
pub fn recovered(saved: &SavedVolume, node: &Value) -> SavedVolume {
    let mut volume = volume_on(node, &saved.persistent_volume, saved.name(), None);
    let origin = saved.earlier_backup.as_deref().unwrap_or("empty");
    volume["spec"]["csi"]["volumeHandle"] = format!("pvc-{}-{origin}", meta::uid(&saved.persistent_volume)).into();
    SavedVolume { persistent_volume: volume, ..saved.clone() }
}

/// A PersistentVolume for the directory on the lost node. No claim has the UID in its `claimRef`, so it stays Released.
pub fn old_copy(saved: &SavedVolume) -> Value {
    let uid = meta::uid(&saved.persistent_volume);
    let mut copy = reference(VOLUME, "", &format!("old-{uid}"));
    copy["metadata"]["labels"] = json!({VOLUME_NODE_LABEL: saved.node()});
    copy["metadata"]["annotations"] = json!({
        OLD_COPY_ANNOTATION: format!("{}/{}", saved.namespace, saved.claim),
        DIRECTORY_ANNOTATION: DIRECTORY_CREATED,
        PROVISIONED_BY_ANNOTATION: LOCAL_PROVISIONER,
    });
    copy["spec"] = saved.persistent_volume["spec"].clone();
    copy["spec"]["persistentVolumeReclaimPolicy"] = "Retain".into();
    copy["spec"]["claimRef"]["uid"] = uid.into();
    copy
}

/// Returns the pods on `node` that could run elsewhere once they are deleted. The volumes of `staying` are on `node`.
pub fn stuck_pods<'a>(pods: &'a [Value], node: &str, staying: &[Group]) -> Vec<&'a Value> {
    let stays = |it: &Value| {
        let staying = staying.iter().filter(|group| group.volumes.iter().any(|volume| node_of(volume) == node));
        staying.flat_map(|group| &group.pods).any(|other| meta::uid(other) == meta::uid(it))
            || meta::annotation(it, MIRROR_POD_ANNOTATION).is_some()
            || meta::controller(it).is_some_and(|owner| owner["kind"] == "DaemonSet")
            || pod::is_terminal_phase(pod::phase(it)) && meta::deletion_timestamp(it).is_none()
    };
    pods.iter().filter(|it| it["spec"]["nodeName"] == node && !stays(it)).collect()
}

fn were_captured_together(a: &SavedVolume, b: &SavedVolume) -> bool {
    let (Some(path_a), Some(path_b)) = (&a.path, &b.path) else { return false };
    a.namespace == b.namespace && a.earlier_backup == b.earlier_backup && path_a.parent() == path_b.parent()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{backup::grouping, local_volume::local_handle};

    fn group(claims: &[&str]) -> Group {
        let volume = |name: &&str| {
            json!({"metadata": {"name": name, "uid": "volume", "labels": {VOLUME_NODE_LABEL: "lost"}}, "spec": {
                "claimRef": {"namespace": "n", "name": name, "uid": "claim"},
                "csi": {"driver": LOCAL_PROVISIONER, "volumeHandle": name},
                "persistentVolumeReclaimPolicy": "Delete",
            }})
        };
        Group { namespace: "n".to_owned(), volumes: claims.iter().map(volume).collect(), ..Group::default() }
    }

    #[test]
    fn claims_of_one_pod_are_recovered_together_or_not_at_all() {
        let groups = vec![group(&["a"]), group(&["b"]), group(&["c"]), group(&["d", "new"])];
        let mut volumes = lost_volumes(&groups, "lost");
        for (volume, path) in volumes.iter_mut().zip(["a/a", "b/b", "a/c", "d/d"]) {
            volume.path = Some(path.into());
        }
        let describe = |lost: &LostGroup| {
            let claims = Vec::from_iter(lost.group.volumes.iter().map(meta::name));
            format!("{}: {}", claims.join(" "), lost.check_backed_up().is_ok())
        };
        let lost = regroup(groups, &volumes);
        assert_eq!(Vec::from_iter(lost.iter().map(describe)), ["b: true", "a c: true", "d new: false"]);
    }

    #[test]
    fn old_copy_is_retained_unbound_and_not_backed_up() {
        let saved = lost_volumes(&[group(&["a"])], "lost").remove(0);
        let new = recovered(&saved, &reference("Node", "", "new"));
        assert_eq!([new.name(), new.node()], ["a", "new"]);
        assert_ne!(new.id().handle, "a");
        let old = old_copy(&saved);
        assert_eq!((node_of(&old), local_handle(&old)), ("lost", Some("a")));
        assert_eq!(old["spec"]["persistentVolumeReclaimPolicy"], "Retain");
        assert_eq!(old["spec"]["claimRef"]["uid"], "volume");
        let backup = grouping::plan(&[old]);
        assert!(backup.groups.is_empty() && backup.excluded.is_empty());
    }

    #[test]
    fn pods_that_cannot_run_elsewhere_are_not_deleted() {
        let pod = |uid: &str, node: &str, kind: &str| {
            let metadata = json!({"uid": uid, "ownerReferences": [{"kind": kind, "controller": true}]});
            json!({"metadata": metadata, "spec": {"nodeName": node}})
        };
        let pods = [
            pod("unsaved", "lost", "StatefulSet"),
            pod("stuck", "lost", "StatefulSet"),
            pod("daemon", "lost", "DaemonSet"),
            pod("healthy", "other", "StatefulSet"),
        ];
        let staying = Group { pods: vec![pods[0].clone()], ..group(&["a"]) };
        assert_eq!(stuck_pods(&pods, "lost", &[staying]), [&pods[1]]);
    }
}
