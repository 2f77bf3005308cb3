//! Decides which volumes a backup covers, and which of them are captured in one freeze. Pure.

use std::collections::{BTreeMap, BTreeSet};

pub use api::cluster_api::backup_coverage::EXCLUDE_ANNOTATION;
use api::{
    json::{items, str_field},
    meta,
    util::hollow::HOLLOW_AGENT_LABEL,
    well_known::{DIRECTORY_ANNOTATION, DIRECTORY_CREATED, OLD_COPY_ANNOTATION},
};
use serde_json::Value;

use super::manifest::{CLAIM, SavedVolume, VOLUME};
use crate::local_volume::{is_ephemeral, is_reclaimed, local_handle, node_of};

/// The kinds that [`plan`] reads.
pub const KINDS: [&str; 4] = [VOLUME, CLAIM, "Pod", "Node"];

#[derive(Default)]
pub struct Plan {
    /// Volumes of one node that pods connect, each group ordered by handle.
    pub groups: Vec<Vec<SavedVolume>>,
    /// Local volumes whose data is left out.
    pub excluded: Vec<SavedVolume>,
    /// Volumes of other types, unless they are annotated as excluded.
    pub unsupported: Vec<SavedVolume>,
    /// The names of the excluded `local` and `hostPath` volumes that a node has recorded its machine on.
    pub excluded_dirs: Vec<String>,
}

impl Plan {
    /// Returns the UIDs of the volumes to capture that had no directory yet in an earlier list of PersistentVolumes.
    pub fn provisioned_since(&self, earlier: &[Value]) -> BTreeSet<String> {
        let known: BTreeSet<&str> = earlier.iter().filter(|volume| was_created(volume)).map(meta::uid).collect();
        let uids = self.groups.iter().flatten().map(|volume| meta::uid(&volume.persistent_volume));
        uids.filter(|uid| !known.contains(uid)).map(str::to_owned).collect()
    }
}

/// Whether a PersistentVolume's node has reported its directory.
pub fn was_created(volume: &Value) -> bool {
    meta::annotation(volume, DIRECTORY_ANNOTATION) == Some(DIRECTORY_CREATED)
}

pub fn plan(objects: &[Value]) -> Plan {
    let of_kind = |kind: &'static str| objects.iter().filter(move |object| object["kind"] == kind);
    let claims: BTreeMap<&str, &Value> = of_kind(CLAIM).map(|claim| (meta::uid(claim), claim)).collect();
    let hollow_nodes: Vec<&str> =
        of_kind("Node").filter(|node| meta::label(node, HOLLOW_AGENT_LABEL).is_some()).map(meta::name).collect();
    let mut plan = Plan::default();
    for volume in of_kind(VOLUME).filter(|it| !is_reclaimed(it) && !hollow_nodes.contains(&node_of(it))) {
        let claim = claims.get(str_field(&volume["spec"]["claimRef"], "uid")).copied().unwrap_or(&Value::Null);
        // Its node is usually gone, which would make every backup incomplete.
        if claim.is_null() && meta::annotation(volume, OLD_COPY_ANNOTATION).is_some() {
            continue;
        }
        let (namespace, name) = (meta::namespace(claim).to_owned(), meta::name(claim).to_owned());
        let saved = SavedVolume { namespace, claim: name, persistent_volume: volume.clone(), ..SavedVolume::default() };
        let is_excluded = [volume, claim].iter().any(|it| meta::annotation(it, EXCLUDE_ANNOTATION) == Some("true"));
        match (local_handle(volume), is_excluded || is_ephemeral(claim)) {
            (Some(_), false) => plan.groups.push(vec![saved]),
            (Some(_), true) => plan.excluded.push(saved),
            (None, false) => plan.unsupported.push(saved),
            (None, true) if meta::annotation(volume, api::well_known::USED_ON_ANNOTATION).is_some() => {
                plan.excluded_dirs.push(saved.name().to_owned());
            }
            (None, true) => {}
        }
    }
    connect(&mut plan.groups, objects);
    plan
}

/// Merges the groups that a pod among `objects` connects.
pub(super) fn connect(groups: &mut Vec<Vec<SavedVolume>>, objects: &[Value]) {
    for pod in objects.iter().filter(|object| object["kind"] == "Pod") {
        let is_used = |volume: &SavedVolume| {
            let mut sources = items(&pod["spec"], "volumes").iter();
            volume.namespace == meta::namespace(pod)
                && pod["spec"]["nodeName"] == volume.node()
                && sources.any(|source| source["persistentVolumeClaim"]["claimName"] == volume.claim)
        };
        let mut merged: Vec<_> = groups.extract_if(.., |group| group.iter().any(is_used)).flatten().collect();
        if !merged.is_empty() {
            merged.sort_by_key(|volume| volume.id().handle);
            groups.push(merged);
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn volume_is_new_unless_it_had_its_directory_earlier() {
        let volume =
            |uid: &str, state: &str| json!({"metadata": {"uid": uid, "annotations": {DIRECTORY_ANNOTATION: state}}});
        let group = ["a", "b", "c"]
            .map(|uid| SavedVolume { persistent_volume: volume(uid, DIRECTORY_CREATED), ..SavedVolume::default() });
        let plan = Plan { groups: vec![group.to_vec()], ..Plan::default() };
        let new = plan.provisioned_since(&[volume("a", DIRECTORY_CREATED), volume("b", "pending")]);
        assert_eq!(Vec::from_iter(new), ["b", "c"]);
    }

    #[test]
    fn excluded_directory_that_a_node_has_used_is_listed() {
        let volumes = [("cache", "true"), ("data", "false")].map(|(name, is_excluded)| {
            let annotations = json!({EXCLUDE_ANNOTATION: is_excluded, api::well_known::USED_ON_ANNOTATION: "a/1"});
            let metadata = json!({"name": name, "annotations": annotations});
            json!({"kind": VOLUME, "metadata": metadata, "spec": {"hostPath": {"path": "/srv"}}})
        });
        assert_eq!(plan(&volumes).excluded_dirs, ["cache"]);
    }

    #[test]
    fn volumes_that_pods_connect_are_captured_together() {
        let mut objects = Vec::new();
        for name in ["c", "b", "a", "alone", "cache", "nfs"] {
            let driver = if name == "nfs" { name } else { "local.minik8s.io" };
            let annotations = json!({EXCLUDE_ANNOTATION: (name == "cache").to_string()});
            let metadata = json!({"name": name, "namespace": "n", "uid": name, "annotations": annotations});
            objects.push(json!({"kind": CLAIM, "metadata": metadata}));
            objects.push(json!({"kind": VOLUME, "metadata": {"labels": {"minik8s.io/node": "x"}},
                "spec": {"claimRef": {"uid": name}, "csi": {"driver": driver, "volumeHandle": name}}}));
        }
        for (namespace, claims) in [("n", ["a", "b"]), ("n", ["b", "c"]), ("other", ["a", "alone"])] {
            let volumes = claims.map(|claim| json!({"persistentVolumeClaim": {"claimName": claim}}));
            let spec = json!({"nodeName": "x", "volumes": volumes});
            objects.push(json!({"kind": "Pod", "metadata": {"namespace": namespace}, "spec": spec}));
        }
        let Plan { groups, excluded, unsupported, .. } = plan(&objects);
        let names = |group: Vec<SavedVolume>| group.into_iter().map(|it| it.claim).collect::<Vec<_>>().join(" ");
        assert_eq!(groups.into_iter().map(names).collect::<Vec<_>>(), ["alone", "a b c"]);
        assert_eq!([excluded, unsupported].map(names), ["cache", "nfs"]);
    }
}
