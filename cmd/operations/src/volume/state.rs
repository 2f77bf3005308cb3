//! The objects that decide where volumes can move, and which of them move together. Pure.

use std::{collections::BTreeSet, fmt};

use api::{
    json::{items, str_field},
    meta, pod,
    volume_move::MoveRecord,
};
use reporting::{Context, Result, bail, ensure};
use serde_json::Value;
use utils::text::escape;

use crate::local_volume::{is_ephemeral, local_handle, node_of};

#[derive(Clone, Default)]
pub struct ClusterState {
    pub nodes: Vec<Value>,
    pub namespaces: Vec<Value>,
    pub pods: Vec<Value>,
    pub volumes: Vec<Value>,
    pub claims: Vec<Value>,
    /// The objects that have a pod template.
    pub workloads: Vec<Value>,
    pub budgets: Vec<Value>,
}

/// Local volumes that must be on one node, because pods share them.
#[derive(Clone, Debug, Default)]
pub struct Group {
    /// The node that they are to leave.
    pub node: String,
    pub namespace: String,
    /// Ordered by claim.
    pub volumes: Vec<Value>,
    /// The pods that use them, and have not finished.
    pub pods: Vec<Value>,
    /// No claim is bound to them. A claim that has the name of their last one is another's.
    pub is_unclaimed: bool,
}

impl Group {
    /// The record of an unfinished move.
    pub fn record(&self) -> Option<MoveRecord> {
        self.volumes.iter().find_map(MoveRecord::of)
    }

    pub fn has_claim(&self, name: &str) -> bool {
        !self.is_unclaimed && self.volumes.iter().any(|volume| claim_name(volume) == name)
    }

    pub fn is_used_by(&self, pod: &Value) -> bool {
        meta::namespace(pod) == self.namespace
            && !pod::is_terminal_phase(pod::phase(pod))
            && claim_names(pod).any(|name| self.has_claim(name))
    }

    fn first_claim(&self) -> &str {
        self.volumes.first().map_or("", claim_name)
    }

    fn first_volume(&self) -> &str {
        self.volumes.first().map_or("", meta::name)
    }

    /// The command that moves this group, without its flags.
    pub fn command(&self) -> String {
        if self.is_unclaimed {
            return format!("minik8s volume move pv/{}", self.first_volume());
        }
        format!("minik8s volume move {}/{}", self.namespace, self.first_claim())
    }
}

impl fmt::Display for Group {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.is_unclaimed {
            let names = Vec::from_iter(self.volumes.iter().map(meta::name));
            return f.write_str(&escape(&format!("pv/{}", names.join(", "))));
        }
        let claims = Vec::from_iter(self.volumes.iter().map(claim_name));
        f.write_str(&escape(&format!("{}/{}", self.namespace, claims.join(", "))))
    }
}

/// What ties a volume to others of its namespace.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Link {
    Pod(String),
    /// With its UID.
    Workload(String),
    Move(String),
}

impl ClusterState {
    pub fn node(&self, name: &str) -> Option<&Value> {
        self.nodes.iter().find(|node| meta::name(node) == name)
    }

    /// Groups the bound local volumes of a node, and those of unfinished moves from it.
    pub fn groups_on(&self, node: &str) -> Vec<Group> {
        self.group(node, self.volumes.iter().filter(|volume| self.is_movable_from(volume, node)))
    }

    /// Like [`Self::groups_on`], and also has the volumes that keep their data without a claim.
    pub fn all_groups_on(&self, node: &str) -> Vec<Group> {
        let is_idle = |volume: &Value| {
            local_handle(volume).is_some()
                && node_of(volume) == node
                && self.is_kept_without_claim(volume)
                && !self.leaves_directory_to_another(volume)
        };
        self.group(node, self.volumes.iter().filter(|volume| self.is_movable_from(volume, node) || is_idle(volume)))
    }

    fn group<'a>(&self, node: &str, members: impl Iterator<Item = &'a Value>) -> Vec<Group> {
        let mut linked: Vec<(Group, BTreeSet<Link>)> = Vec::new();
        for volume in members {
            let namespace = claim_namespace(volume);
            let mut links = self.links(volume);
            let mut volumes = vec![volume.clone()];
            while let Some(index) =
                linked.iter().position(|(group, other)| group.namespace == namespace && !other.is_disjoint(&links))
            {
                let (group, other) = linked.remove(index);
                volumes.extend(group.volumes);
                links.extend(other);
            }
            let group = Group { node: node.to_owned(), namespace: namespace.to_owned(), volumes, ..Group::default() };
            linked.push((group, links));
        }
        let mut groups = Vec::from_iter(linked.into_iter().map(|(group, _)| group));
        for group in &mut groups {
            group.volumes.sort_by(|a, b| claim_name(a).cmp(claim_name(b)));
            group.is_unclaimed = group.volumes.iter().all(|volume| self.is_kept_without_claim(volume));
            group.pods = self.pods.iter().filter(|pod| group.is_used_by(pod)).cloned().collect();
        }
        groups.sort_by_cached_key(Group::to_string);
        groups
    }

    /// Returns the group of a claim, or why it cannot be moved.
    pub fn group_of(&self, namespace: &str, name: &str) -> Result<Group> {
        let claim = self.claim(namespace, name);
        // A retained volume keeps its record when its claim is deleted.
        let moving =
            self.volumes_of(namespace, name).find(|volume| claim.is_none() && MoveRecord::of(volume).is_some());
        let Some(volume) = self.bound_volume(namespace, name).or(moving) else {
            ensure!(claim.is_some(), "there is no PersistentVolumeClaim {name} in namespace {namespace}");
            bail!("claim {namespace}/{name} is not bound, so it has no data to move");
        };
        ensure!(
            local_handle(volume).is_some(),
            "claim {namespace}/{name} is not a local volume: only those of the built-in provisioner can be moved"
        );
        self.group_with(volume)
            .with_context(|| format!("claim {namespace}/{name} is an ephemeral volume, which is deleted with its pod"))
    }

    /// Returns the group of a PersistentVolume, or why it cannot be moved.
    pub fn group_of_volume(&self, name: &str) -> Result<Group> {
        let volume = self.volumes.iter().find(|volume| meta::name(volume) == name);
        let volume = volume.with_context(|| format!("there is no PersistentVolume {name}"))?;
        ensure!(
            local_handle(volume).is_some(),
            "pv/{name} is not a local volume: only those of the built-in provisioner can be moved"
        );
        self.group_with(volume)
            .with_context(|| format!("pv/{name} is ephemeral or being deleted, or another volume has its directory"))
    }

    /// Returns a group of an earlier state as it is now.
    pub fn current_group(&self, seen: &Group) -> Result<Group> {
        if seen.is_unclaimed {
            return self.group_of_volume(seen.first_volume());
        }
        self.group_of(&seen.namespace, seen.first_claim())
    }

    fn group_with(&self, volume: &Value) -> Option<Group> {
        let source = MoveRecord::of(volume).map_or_else(|| node_of(volume).to_owned(), |record| record.from);
        let group = self.all_groups_on(&source).into_iter().find(|group| group.volumes.contains(volume))?;
        // A command may have been killed after it removed this volume's record, and before that of another.
        let Some(record) = group.record().filter(|record| record.from != source) else { return Some(group) };
        let is_of_move = |other: &Group| other.record().is_some_and(|it| it.id == record.id);
        Some(self.groups_on(&record.from).into_iter().find(is_of_move).unwrap_or(group))
    }

    pub fn claim(&self, namespace: &str, name: &str) -> Option<&Value> {
        self.claims.iter().find(|claim| meta::namespace(claim) == namespace && meta::name(claim) == name)
    }

    /// The claim that a volume is bound to. Each must name the other, since a tenant can make a claim name any volume.
    pub fn bound_claim(&self, volume: &Value) -> Option<&Value> {
        self.claim(claim_namespace(volume), claim_name(volume)).filter(|claim| {
            str_field(&volume["spec"]["claimRef"], "uid") == meta::uid(claim)
                && claim["spec"]["volumeName"] == meta::name(volume)
        })
    }

    pub fn bound_volume(&self, namespace: &str, claim: &str) -> Option<&Value> {
        self.volumes_of(namespace, claim).find(|volume| self.bound_claim(volume).is_some())
    }

    fn volumes_of<'a>(&'a self, namespace: &str, claim: &str) -> impl Iterator<Item = &'a Value> {
        self.volumes.iter().filter(move |volume| claim_namespace(volume) == namespace && claim_name(volume) == claim)
    }

    fn is_movable_from(&self, volume: &Value, node: &str) -> bool {
        let is_on_node = local_handle(volume).is_some() && node_of(volume) == node;
        match MoveRecord::of(volume) {
            Some(record) => is_on_node || record.from == node,
            None => is_on_node && self.bound_claim(volume).is_some_and(|claim| !is_ephemeral(claim)),
        }
    }

    /// Whether a volume is available, or released and retained.
    fn is_kept_without_claim(&self, volume: &Value) -> bool {
        let spec = &volume["spec"];
        let goes_with_claim =
            spec["persistentVolumeReclaimPolicy"] == "Delete" && !str_field(&spec["claimRef"], "uid").is_empty();
        !goes_with_claim && meta::deletion_timestamp(volume).is_none() && self.bound_claim(volume).is_none()
    }

    /// Of the volumes that name one directory, only one may take it along: a bound one, or else the first.
    fn leaves_directory_to_another(&self, volume: &Value) -> bool {
        self.volumes.iter().filter(|other| local_handle(other) == local_handle(volume)).any(|other| {
            self.bound_claim(other).is_some()
                || self.is_kept_without_claim(other) && meta::name(other) < meta::name(volume)
        })
    }

    /// Includes finished pods, and those that a workload would create, since their successors need the same claims.
    fn links(&self, volume: &Value) -> BTreeSet<Link> {
        let of_move = MoveRecord::of(volume).map(|record| Link::Move(record.id));
        if self.is_kept_without_claim(volume) {
            return BTreeSet::from_iter(of_move);
        }
        let claim = claim_name(volume);
        let is_in_namespace = |object: &&Value| meta::namespace(object) == claim_namespace(volume);
        let pods = self.pods.iter().filter(is_in_namespace).filter(|pod| claim_names(pod).any(|name| name == claim));
        let mut links = BTreeSet::from_iter(pods.map(|pod| Link::Pod(meta::name(pod).to_owned())));
        for workload in self.workloads.iter().filter(is_in_namespace) {
            let name = meta::name(workload);
            let shared = Vec::from_iter(claim_names(pod_template(workload)));
            let mut is_linked = shared.contains(&claim);
            for template in items(&workload["spec"], "volumeClaimTemplates") {
                let Some(ordinal) = claim.strip_prefix(&format!("{}-{name}-", meta::name(template))) else { continue };
                links.insert(Link::Pod(format!("{name}-{ordinal}")));
                let mut volumes = shared.iter().filter_map(|other| self.bound_volume(meta::namespace(workload), other));
                is_linked |= volumes.any(|other| local_handle(other).is_some());
            }
            if is_linked {
                links.insert(Link::Workload(meta::uid(workload).to_owned()));
            }
        }
        links.extend(of_move);
        links
    }
}

/// The claims of a pod, without those of its ephemeral volumes.
pub fn claim_names(pod: &Value) -> impl Iterator<Item = &str> {
    items(&pod["spec"], "volumes").iter().filter_map(|volume| volume["persistentVolumeClaim"]["claimName"].as_str())
}

pub fn claim_name(volume: &Value) -> &str {
    str_field(&volume["spec"]["claimRef"], "name")
}

fn claim_namespace(volume: &Value) -> &str {
    str_field(&volume["spec"]["claimRef"], "namespace")
}

/// Returns null for a ReplicaSet that a Deployment keeps only as its history.
fn pod_template(workload: &Value) -> &Value {
    if workload["spec"]["replicas"] == 0 && meta::controller(workload).is_some_and(|it| it["kind"] == "Deployment") {
        return &Value::Null;
    }
    &workload["spec"].get("jobTemplate").unwrap_or(workload)["spec"]["template"]
}
