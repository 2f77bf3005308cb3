//! What the trash has, and which objects were deleted together. Pure.

use std::collections::{BTreeMap, BTreeSet};

use api::{cluster_api::trash::DeletedObject, meta};
use node::volumes::trash::protocol::Entry;
use serde_json::json;

use super::{
    bulk::Bulk,
    bursts,
    helm::{self, Part},
    target::{RELEASE, Target, id_of, is_kind},
};
use crate::{
    backup::manifest::{CLAIM, VOLUME},
    cluster::reference,
};

/// Enough of a UID to tell apart the deletions of one name.
const SHORT_ID_LENGTH: usize = 8;
/// `helm uninstall` deletes all records of a release in a row. Upgrades have pruned those that went earlier.
const RECORD_DELETION_SECONDS: i64 = 60;

#[derive(Default)]
pub struct Contents {
    /// In the order of their deletion, and mostly without their content.
    pub objects: Vec<DeletedObject>,
    /// By the UID of a Namespace: what it took with it, besides its dependents in `objects`.
    pub bulk: BTreeMap<String, Bulk>,
    /// The objects of each uninstalled release, by the UID of its last record.
    pub uninstalls: BTreeMap<String, Vec<Part>>,
    /// The namespace of the release that an object itself names, by the object's UID.
    pub release_namespaces: BTreeMap<String, String>,
    pub volumes: Vec<TrashedVolume>,
    /// The volumes that the servers' records contradict. They can only be purged.
    pub rejected: Vec<TrashedVolume>,
    /// The nodes whose volumes are unknown, each with the reason.
    pub unreached: BTreeMap<String, String>,
    pub is_disabled: bool,
    /// Why the servers may lack objects.
    pub warnings: Vec<String>,
    /// Why releases are not in `uninstalls`.
    pub unreadable_releases: Vec<String>,
}

pub struct TrashedVolume {
    pub node: String,
    pub entry: Entry,
}

impl TrashedVolume {
    /// Whether the servers have confirmed this accepted volume.
    pub fn is_recorded(&self) -> bool {
        !meta::uid(&self.entry.volume).is_empty()
    }

    /// Returns why it cannot be restored.
    pub fn obstacle(&self) -> Option<String> {
        let Entry { namespace, claim, unavailable, .. } = &self.entry;
        let reason = unavailable.as_ref()?;
        Some(format!("the data of {namespace}/{claim} on node {} is unavailable: {reason}", self.node))
    }
}

/// What a person deleted with one command: an object with its dependents, a Helm release, or a burst.
pub struct Deletion<'a> {
    /// For a release, its last record. For a burst, its last object.
    pub root: &'a DeletedObject,
    pub release: Option<&'a str>,
    /// Whether these are only objects in a namespace that still exists.
    pub is_burst: bool,
    /// Includes the root.
    pub members: Vec<&'a DeletedObject>,
}

impl<'a> Deletion<'a> {
    fn new(root: &'a DeletedObject, release: Option<&'a str>, members: Vec<&'a DeletedObject>) -> Deletion<'a> {
        Deletion { root, release, is_burst: false, members }
    }

    pub fn kind(&self) -> &str {
        if self.release.is_some() { RELEASE } else { &self.root.kind }
    }

    pub fn name(&self) -> &str {
        self.release.unwrap_or(&self.root.name)
    }

    pub fn id(&self) -> &str {
        short_id(&self.root.uid)
    }

    /// The list shows the objects of a burst one by one, so each of their IDs stands for it.
    pub fn has_id(&self, id: &str) -> bool {
        self.root.uid.starts_with(id) || self.is_burst && self.members.iter().any(|it| it.uid.starts_with(id))
    }

    pub fn describe(&self) -> String {
        let DeletedObject { time, user, .. } = self.root;
        let author = if user.is_empty() { String::new() } else { format!(" by {user}") };
        format!("deleted at {}{author}", meta::time::rfc3339(*time))
    }
}

pub fn short_id(uid: &str) -> &str {
    uid.get(..SHORT_ID_LENGTH).unwrap_or(uid)
}

impl Contents {
    /// Gives a claim to each volume whose own the servers lack, so that its data can come back all the same.
    pub fn add_missing_claims(&mut self) {
        let mut known = BTreeSet::from_iter(self.objects.iter().map(|object| object.uid.clone()));
        for volume @ TrashedVolume { entry, .. } in &self.volumes {
            if !entry.claim_uid.is_empty() && known.insert(entry.claim_uid.clone()) {
                let earlier = self.objects.iter().rposition(|object| object.time <= entry.time);
                let (index, claim) = (earlier.map_or(0, |index| index + 1), claim_of(entry));
                // A node's word alone does not displace the latest deletion that the servers have of a name.
                let kept = self.objects.iter().rposition(|it| it.object.is_none() && id_of(it) == id_of(&claim));
                self.objects.insert(kept.filter(|_| !volume.is_recorded()).map_or(index, |it| it.min(index)), claim);
            }
        }
    }

    /// Counts the objects with these UIDs, and their bulk.
    pub fn count<'a>(&self, uids: impl IntoIterator<Item = &'a str>) -> usize {
        uids.into_iter().map(|uid| 1 + self.bulk.get(uid).map_or(0, Bulk::count)).sum()
    }

    pub fn volume_of(&self, claim_uid: &str) -> Option<&TrashedVolume> {
        self.volumes.iter().rfind(|volume| volume.entry.claim_uid == claim_uid)
    }

    /// Returns the deletions that are not part of another, oldest first.
    pub fn deletions(&self) -> Vec<Deletion<'_>> {
        let dependents = Dependents::of(&self.objects);
        let mut releases = BTreeMap::from_iter(self.releases(&dependents).into_iter().map(|it| (&it.root.uid, it)));
        let mut covered = BTreeSet::from_iter(dependents.0.values().flatten().map(|object| object.uid.as_str()));
        for Deletion { root, members, .. } in releases.values() {
            // A record hides nothing outside its own namespace.
            covered.extend(members.iter().filter(|it| it.namespace == root.namespace).map(|it| it.uid.as_str()));
        }
        let mut deletions = Vec::new();
        for root in &self.objects {
            // The provisioner's volumes come back with their claims, and Helm prunes old records by itself.
            let is_routine = is_kind(root, VOLUME) && root.user.starts_with("system:node:")
                || self.volumes.iter().any(|volume| meta::uid(&volume.entry.volume) == root.uid)
                || helm::parse_name(&root.kind, &root.name).is_some();
            if let Some(release) = releases.remove(&root.uid) {
                deletions.push(release);
            } else if !is_routine && !covered.contains(root.uid.as_str()) {
                deletions.push(Deletion::new(root, None, dependents.closure(vec![root])));
            }
        }
        deletions
    }

    /// Returns the deletions of one name, oldest first. They may be part of others.
    pub fn deletions_of(&self, target: &Target) -> Vec<Deletion<'_>> {
        let dependents = Dependents::of(&self.objects);
        let Target::Release { namespace, name } = target else {
            let roots = self.objects.iter().filter(|object| target.matches(object));
            return roots.map(|root| Deletion::new(root, None, dependents.closure(vec![root]))).collect();
        };
        let mut found = self.releases(&dependents);
        found.retain(|release| release.root.namespace == *namespace && release.name() == name);
        // A release also goes with its namespace.
        for deleted in self.objects.iter().filter(|it| is_kind(it, "Namespace") && it.name == *namespace) {
            let mut parts = dependents.closure(vec![deleted]);
            parts.retain(|part| part.helm_release == *name && part.uid != deleted.uid);
            let records = parts.iter().filter_map(|part| Some((helm::parse_name(&part.kind, &part.name)?, *part)));
            let last = records.max_by_key(|((_, revision), _)| *revision);
            if let Some(((release, _), root)) = last.filter(|(_, root)| !self.uninstalls.contains_key(&root.uid)) {
                found.push(Deletion::new(root, Some(release), dependents.closure(parts)));
            }
        }
        found.sort_by_key(|release| self.objects.iter().position(|object| object.uid == release.root.uid));
        found
    }

    /// Returns what `helm uninstall` has deleted of a release whose records it has left, up to the object `id`.
    pub fn rest_of_release<'a>(
        &'a self,
        (namespace, name): (&str, &'a str),
        parts: &[Part],
        id: Option<&str>,
    ) -> Option<Deletion<'a>> {
        let last = self.objects.iter().rposition(|object| id.is_none_or(|id| object.uid.starts_with(id)))?;
        let members = self.latest_of(parts, namespace, name, last + 1);
        let root = self.objects.iter().rfind(|object| members.iter().any(|member| member.uid == object.uid))?;
        Some(Deletion::new(root, Some(name), Dependents::of(&self.objects).closure(members)))
    }

    /// Returns the bursts of deletions in the namespace with this UID, oldest first.
    pub fn bursts_in(&self, namespace_uid: &str) -> Vec<Deletion<'_>> {
        let dependents = Dependents::of(&self.objects);
        let is_direct = |it: &&DeletedObject| it.namespace_uid == namespace_uid && it.deleted_with.is_empty();
        let bursts = bursts::split(self.objects.iter().filter(is_direct)).into_iter().rev();
        bursts
            .map(|burst| Deletion { root: burst[0], release: None, is_burst: true, members: dependents.closure(burst) })
            .collect()
    }

    /// Returns the claim that got the volume of a deleted one, and has that volume in the trash now.
    pub fn successor(&self, claim_uid: &str) -> Option<&DeletedObject> {
        let record = self.objects.iter().rfind(|it| is_kind(it, VOLUME) && it.deleted_with == claim_uid)?;
        let volume = self.volumes.iter().rfind(|volume| meta::name(&volume.entry.volume) == record.name)?;
        self.objects.iter().rfind(|object| object.uid == volume.entry.claim_uid && object.uid != claim_uid)
    }

    /// Whether a deletion is known to have been restored: one of its volumes was deleted again, with another claim.
    pub fn was_restored(&self, deletion: &Deletion<'_>) -> bool {
        let mut records = deletion.members.iter().filter(|member| is_kind(member, VOLUME));
        records.any(|record| {
            let latest = self.objects.iter().rfind(|object| is_kind(object, VOLUME) && object.name == record.name);
            latest.is_some_and(|latest| !["", &record.deleted_with].contains(&latest.deleted_with.as_str()))
        })
    }

    fn releases<'a>(&'a self, dependents: &Dependents<'a>) -> Vec<Deletion<'a>> {
        let mut releases = Vec::new();
        for (index, root) in self.objects.iter().enumerate() {
            let (Some(parts), Some(name)) = (self.uninstalls.get(&root.uid), recorded_release(root)) else { continue };
            let mut members = self.latest_of(parts, &root.namespace, name, index);
            let is_own_record = |object: &&DeletedObject| {
                (&object.namespace, recorded_release(object)) == (&root.namespace, Some(name))
                    && object.deleted_with.is_empty()
                    && root.time - object.time <= RECORD_DELETION_SECONDS
            };
            members.push(root);
            members.extend(self.since_last_uninstall(&root.namespace, name, index).iter().rev().filter(is_own_record));
            releases.push(Deletion::new(root, Some(name), dependents.closure(members)));
        }
        releases
    }

    /// The author of a record can name any object in it, so only those count that name the release too.
    fn latest_of(&self, parts: &[Part], namespace: &str, name: &str, end: usize) -> Vec<&DeletedObject> {
        let objects = self.since_last_uninstall(namespace, name, end);
        let is_of_release = |object: &DeletedObject| {
            let release_namespace = self.release_namespaces.get(&object.uid).unwrap_or(&object.namespace);
            object.helm_release == name && release_namespace == namespace
        };
        let latest = |part: &Part| {
            objects.iter().rfind(|object| {
                (&object.kind, &object.name) == (&part.kind, &part.name)
                    && (object.namespace.is_empty() || object.namespace == part.namespace)
                    && is_of_release(object)
            })
        };
        parts.iter().filter_map(latest).collect()
    }

    /// Returns the objects before `end` that cannot be of an earlier release of this name.
    fn since_last_uninstall(&self, namespace: &str, name: &str, end: usize) -> &[DeletedObject] {
        let is_uninstall = |object: &DeletedObject| {
            object.namespace == namespace
                && recorded_release(object) == Some(name)
                && self.uninstalls.contains_key(&object.uid)
        };
        let start = self.objects[..end].iter().rposition(is_uninstall).map_or(0, |index| index + 1);
        &self.objects[start..end]
    }
}

fn recorded_release(object: &DeletedObject) -> Option<&str> {
    helm::parse_name(&object.kind, &object.name).map(|(release, _)| release)
}

/// The objects that each object's deletion has removed, by its UID. A namespace also has the burst that it ended.
struct Dependents<'a>(BTreeMap<&'a str, Vec<&'a DeletedObject>>);

impl<'a> Dependents<'a> {
    fn of(objects: &'a [DeletedObject]) -> Dependents<'a> {
        let by_uid = BTreeMap::from_iter(objects.iter().map(|object| (object.uid.as_str(), object)));
        let mut dependents = BTreeMap::<_, Vec<&DeletedObject>>::new();
        for object in objects {
            let owner = by_uid.get(object.deleted_with.as_str());
            // Operators and the garbage collector also delete objects while a namespace terminates.
            let namespace = by_uid.get(object.namespace_uid.as_str()).filter(|it| it.revision <= object.revision);
            for parent in owner.into_iter().chain(namespace).filter(|parent| parent.uid != object.uid) {
                dependents.entry(parent.uid.as_str()).or_default().push(object);
            }
        }
        let mut direct = BTreeMap::<_, Vec<_>>::new();
        for object in objects.iter().filter(|object| object.deleted_with.is_empty()) {
            let in_namespace = direct.entry(object.namespace_uid.as_str()).or_default();
            in_namespace.push(object);
            if is_kind(object, "Namespace") {
                let members = dependents.entry(object.uid.as_str()).or_default();
                // An object that was created again stays a deletion of its own.
                let names = BTreeSet::from_iter(members.iter().map(|member| id_of(member)));
                let burst = bursts::split(in_namespace.iter().copied()).swap_remove(0);
                members.extend(burst.into_iter().skip(1).filter(|earlier| !names.contains(&id_of(earlier))));
            }
        }
        Dependents(dependents)
    }

    /// Adds the dependents, direct or not. Of several objects with one name, the first counts.
    fn closure(&self, mut pending: Vec<&'a DeletedObject>) -> Vec<&'a DeletedObject> {
        let (mut names, mut members) = (BTreeSet::new(), Vec::new());
        while !pending.is_empty() {
            for object in std::mem::take(&mut pending) {
                if names.insert(id_of(object)) {
                    members.push(object);
                    pending.extend(self.0.get(object.uid.as_str()).into_iter().flatten());
                }
            }
        }
        members
    }
}

fn claim_of(entry: &Entry) -> DeletedObject {
    let volume = &entry.volume["spec"];
    let mut claim = reference(CLAIM, &entry.namespace, &entry.claim);
    meta::set_uid(&mut claim, &entry.claim_uid);
    claim["spec"] = json!({
        "accessModes": volume["accessModes"],
        "resources": {"requests": volume["capacity"]},
        "storageClassName": volume["storageClassName"],
        "volumeName": meta::name(&entry.volume),
    });
    DeletedObject {
        time: entry.time,
        api_version: "v1".to_owned(),
        kind: CLAIM.to_owned(),
        namespace: entry.namespace.clone(),
        name: entry.claim.clone(),
        uid: entry.claim_uid.clone(),
        object: Some(claim),
        ..DeletedObject::default()
    }
}
