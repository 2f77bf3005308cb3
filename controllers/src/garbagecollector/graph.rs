//! The ownership graph over all kinds, built from metadata. Pure.

use std::{
    collections::{HashMap, HashSet},
    hash::{DefaultHasher, Hash, Hasher},
    sync::Arc,
};

use client::{DynamicEvent, Metadata};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;
use kinds::{catalog::Catalog, kind::Kind};

use crate::framework::plan::Resource;

pub const FOREGROUND: &str = "foregroundDeletion";
pub const ORPHAN: &str = "orphan";

/// How many deleted custom resources without known dependents are remembered, because a dependent may be seen late.
const MAX_DELETED: usize = 1024;
/// With the backoff of a watch, about six seconds. A custom kind that keeps failing then delays no CRD's deletion.
const MAX_LIST_FAILURES: u32 = 8;

/// A node of the graph, not a Kubernetes Node: an object that has owners or a garbage collector finalizer.
#[derive(Clone, Debug, PartialEq)]
pub struct Node {
    pub resource: Resource,
    pub namespace: String,
    pub name: String,
    pub owners: Vec<OwnerReference>,
    pub state: DeletionState,
}

/// An object's deletion state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DeletionState {
    Alive,
    /// Terminating without the garbage collector's involvement.
    Terminating,
    /// Waits for its blocking dependents to be deleted.
    Foreground,
    /// Waits for its dependents to be orphaned.
    Orphaning,
}

impl DeletionState {
    pub fn of(metadata: &Metadata) -> DeletionState {
        let has_finalizer = |finalizer: &str| metadata.finalizers.iter().any(|f| f == finalizer);
        match metadata.deletion_timestamp {
            None => DeletionState::Alive,
            Some(_) if has_finalizer(ORPHAN) => DeletionState::Orphaning,
            Some(_) if has_finalizer(FOREGROUND) => DeletionState::Foreground,
            Some(_) => DeletionState::Terminating,
        }
    }
}

/// The result of looking up an owner reference.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OwnerLookup {
    /// Nothing has this uid.
    Absent,
    /// The object matches the reference.
    Matches,
    /// The UID exists with another name, namespace or kind.
    Mismatch,
}

/// An eight-byte hash of an object's namespace and name, stored in their place to save memory. On a collision (about 1
/// in 2^32), an owner reference with the right UID but the wrong name is taken for a match.
#[derive(Clone, Copy, PartialEq, Eq)]
struct NameDigest {
    namespace: u32,
    name: u32,
}

impl NameDigest {
    fn of(namespace: &str, name: &str) -> NameDigest {
        NameDigest { namespace: digest(namespace), name: digest(name) }
    }
}

fn digest(text: &str) -> u32 {
    let mut hasher = DefaultHasher::new();
    text.hash(&mut hasher);
    // Truncating to the lower 32 bits is fine: all bits of the hash are equally well mixed.
    hasher.finish() as u32
}

/// A kind that cannot be listed, or has not been yet. Its data may be stale.
struct Unlisted {
    kind: Arc<Kind>,
    /// The lists that have failed in a row. Zero while the first has not returned.
    failures: u32,
}

/// Invariant: `present` has the UID and name digest of every object; `nodes` only has those with owners or a garbage
/// collector finalizer, so objects without either cost little memory.
/// Invariant: `dependents[o]` holds exactly the nodes whose `owners` name `o`.
pub struct Graph {
    /// Resolves the kinds in owner references.
    catalog: Arc<Catalog>,
    /// By resource, then by UID.
    present: HashMap<Resource, HashMap<String, NameDigest>>,
    nodes: HashMap<String, Node>,
    dependents: HashMap<String, HashSet<String>>,
    unlisted: Vec<Unlisted>,
    /// Custom resources that were seen to be deleted. Once their CRD is gone too, the API server cannot confirm that.
    deleted: HashSet<String>,
}

/// Resolves a reference's kind. For a custom resource, falls back to any served version.
pub fn kind_of<'c>(catalog: &'c Catalog, api_version: &str, kind_name: &str) -> Option<&'c Arc<Kind>> {
    catalog.by_kind(api_version, kind_name).or_else(|| {
        let (group, _) = api_version.split_once('/')?;
        catalog.iter().find(|kind| kind.schema.crd_schema.is_some() && kind.group == group && kind.kind == kind_name)
    })
}

impl Graph {
    pub fn new(catalog: Arc<Catalog>) -> Graph {
        Graph {
            catalog,
            present: HashMap::new(),
            nodes: HashMap::new(),
            dependents: HashMap::new(),
            unlisted: Vec::new(),
            deleted: HashSet::new(),
        }
    }

    /// Switches to a new catalog, in which the `added` kinds are not yet listed. Objects of versions that are no longer
    /// watched are forgotten but not treated as deleted.
    pub fn set_catalog(&mut self, catalog: Arc<Catalog>, added: &[Arc<Kind>]) {
        let is_served = |present_kind: &Resource| {
            catalog.by_plural(&present_kind.group, &present_kind.version, &present_kind.plural).is_some()
        };
        let is_replaced = |present_kind: &Resource| {
            added.iter().any(|kind| present_kind.is_of(kind) && Resource::of_kind(kind) != *present_kind)
        };
        let dropped: Vec<_> =
            self.present.extract_if(|present_kind, _| !is_served(present_kind) || is_replaced(present_kind)).collect();
        for uid in dropped.iter().flat_map(|(_, digests)| digests.keys()) {
            self.unlink(uid);
        }
        self.unlisted.retain(|it| catalog.by_plural(&it.kind.group, &it.kind.version, &it.kind.plural).is_some());
        // The added kinds must not be assumed to be empty before their first list.
        for kind in added {
            self.take_unlisted(kind);
            self.unlisted.push(Unlisted { kind: Arc::clone(kind), failures: 0 });
        }
        self.catalog = catalog;
    }

    /// Whether a custom object was seen to be deleted.
    pub fn is_deleted(&self, uid: &str) -> bool {
        self.deleted.contains(uid)
    }

    /// Returns whether the graph has exactly these objects of a kind.
    pub fn has_exactly(&self, kind: &Resource, objects: &[Metadata]) -> bool {
        let versions = self
            .present
            .iter()
            .filter(|(present_kind, _)| present_kind.group == kind.group && present_kind.plural == kind.plural);
        let uids: HashSet<&String> = versions.flat_map(|(_, digests)| digests.keys()).collect();
        uids == objects.iter().map(|object| &object.uid).collect::<HashSet<_>>()
    }

    /// Returns whether an object that is not being deleted may have an owner of this kind, which has no objects left.
    pub fn may_have_dependents_of(&self, kind: &Resource) -> bool {
        let is_broken = |it: &Unlisted| it.kind.schema.crd_schema.is_some() && it.failures >= MAX_LIST_FAILURES;
        let is_awaited = |it: &Unlisted| !is_broken(it) && !kind.is_of(&it.kind);
        let is_listed = !self.present.is_empty() && !self.unlisted.iter().any(is_awaited);
        let is_of_kind = |owner: &OwnerReference| {
            kind_of(&self.catalog, &owner.api_version, &owner.kind).is_some_and(|it| kind.is_of(it))
        };
        let is_dependent = |node: &Node| node.state == DeletionState::Alive && node.owners.iter().any(is_of_kind);
        !is_listed || self.nodes.values().any(is_dependent)
    }

    pub fn node(&self, uid: &str) -> Option<&Node> {
        self.nodes.get(uid)
    }

    /// Looks up the owner that an object in `namespace` references.
    pub fn lookup_owner(&self, owner: &OwnerReference, namespace: &str) -> OwnerLookup {
        let found = self.present.iter().find_map(|(resource, digests)| Some((resource, *digests.get(&owner.uid)?)));
        let Some((resource, name_digest)) = found else { return OwnerLookup::Absent };
        let referenced_kind = kind_of(&self.catalog, &owner.api_version, &owner.kind).map(Kind::stored);
        let expected_digest = |kind: &Kind| NameDigest::of(if kind.namespaced() { namespace } else { "" }, &owner.name);
        match referenced_kind {
            Some(kind) if resource.is_of(kind) && expected_digest(kind) == name_digest => OwnerLookup::Matches,
            _ => OwnerLookup::Mismatch,
        }
    }

    /// Returns whether the UID belongs to an object in another namespace.
    pub fn is_in_other_namespace(&self, uid: &str, namespace: &str) -> bool {
        let namespace_digest = digest(namespace);
        let mut namespaced = self.present.iter().filter(|(resource, _)| resource.namespaced);
        namespaced
            .any(|(_, digests)| digests.get(uid).is_some_and(|name_digest| name_digest.namespace != namespace_digest))
    }

    /// Returns whether a foreground deletion transitively waits for itself.
    pub fn waits_for_itself(&self, uid: &str) -> bool {
        // Follows the owners, which are far fewer than the dependents.
        let mut stack = vec![uid];
        let mut visited: HashSet<&str> = HashSet::new();
        while let Some(current) = stack.pop() {
            let Some(node) = self.nodes.get(current).filter(|it| it.state == DeletionState::Foreground) else {
                continue;
            };
            for owner in node.owners.iter().filter(|owner| owner.block_owner_deletion == Some(true)) {
                if owner.uid == uid {
                    return true;
                }
                if visited.insert(&owner.uid) {
                    stack.push(&owner.uid);
                }
            }
        }
        false
    }

    /// Returns whether a foreground deletion has nothing to do until the graph changes, because a dependent of a
    /// watched kind blocks it. Any change of that dependent enqueues the owner.
    pub fn is_blocked(&self, uid: &str) -> bool {
        let Some(owner) = self.nodes.get(uid).filter(|it| it.state == DeletionState::Foreground) else { return false };
        let blocks = |dependent: &Node| {
            (owner.namespace.is_empty() || owner.namespace == dependent.namespace)
                && dependent.owners.iter().any(|it| it.uid == uid && it.block_owner_deletion == Some(true))
                && !self.unlisted.iter().any(|it| dependent.resource.is_of(&it.kind))
        };
        let mut dependents = self.dependents.get(uid).into_iter().flatten().filter_map(|it| self.nodes.get(it));
        dependents.any(blocks) && !self.waits_for_itself(uid)
    }

    pub fn dependents(&self, uid: &str) -> Vec<String> {
        self.dependents.get(uid).into_iter().flatten().cloned().collect()
    }

    /// Returns the kinds that may have dependents missing from the graph.
    pub fn unlisted(&self) -> Vec<Arc<Kind>> {
        self.unlisted.iter().map(|it| Arc::clone(&it.kind)).collect()
    }

    /// Applies a metadata event. Returns the UIDs to reconcile.
    pub fn apply(&mut self, kind: &Arc<Kind>, event: DynamicEvent) -> Vec<String> {
        match event {
            DynamicEvent::ListFailed => {
                let failures = self.take_unlisted(kind).map_or(0, |it| it.failures).saturating_add(1);
                self.unlisted.push(Unlisted { kind: Arc::clone(kind), failures });
                Vec::new()
            }
            DynamicEvent::Put(metadata) => self.put(kind, metadata),
            DynamicEvent::Deleted(metadata) => self.remove(kind, &metadata.uid),
            DynamicEvent::Listed(listed) => {
                self.take_unlisted(kind);
                let uids: HashSet<&str> = listed.iter().map(|m| m.uid.as_str()).collect();
                let digests = self.present.entry(Resource::of_kind(kind)).or_default();
                let missing: Vec<String> = digests.keys().filter(|u| !uids.contains(u.as_str())).cloned().collect();
                let mut touched: Vec<String> = missing.iter().flat_map(|uid| self.remove(kind, uid)).collect();
                touched.extend(listed.into_iter().flat_map(|m| self.put(kind, m)));
                touched
            }
        }
    }

    /// Returns all UIDs that may need a reconcile, for startup and after missed changes.
    pub fn candidates(&self) -> Vec<String> {
        let needs_reconcile = |(_, node): &(&String, &Node)| {
            self.has_missing_or_deleting_owner(node)
                || matches!(node.state, DeletionState::Foreground | DeletionState::Orphaning)
        };
        self.nodes.iter().filter(needs_reconcile).map(|(uid, _)| uid.clone()).collect()
    }

    fn take_unlisted(&mut self, kind: &Kind) -> Option<Unlisted> {
        let index = self.unlisted.iter().position(|it| it.kind.group == kind.group && it.kind.plural == kind.plural)?;
        Some(self.unlisted.remove(index))
    }

    fn is_deleting_in_foreground(&self, uid: &str) -> bool {
        self.nodes.get(uid).is_some_and(|n| n.state == DeletionState::Foreground)
    }

    /// Returns whether an owner may be gone or is in foreground deletion.
    fn has_missing_or_deleting_owner(&self, node: &Node) -> bool {
        node.owners.iter().any(|o| {
            self.lookup_owner(o, &node.namespace) != OwnerLookup::Matches || self.is_deleting_in_foreground(&o.uid)
        })
    }

    fn put(&mut self, kind: &Arc<Kind>, metadata: Metadata) -> Vec<String> {
        let name_digest = NameDigest::of(&metadata.namespace, &metadata.name);
        self.present.entry(Resource::of_kind(kind)).or_default().insert(metadata.uid.clone(), name_digest);
        let state = DeletionState::of(&metadata);
        let uid = metadata.uid;
        let needs_node = !metadata.owner_references.is_empty()
            || matches!(state, DeletionState::Foreground | DeletionState::Orphaning);
        let (name, namespace, mut owners) = (metadata.name, metadata.namespace, metadata.owner_references);
        owners.shrink_to_fit();
        let new = needs_node.then_some(Node { resource: Resource::of_kind(kind), namespace, name, owners, state });
        let old = self.nodes.get(&uid);
        if old == new.as_ref() {
            return Vec::new();
        }
        let old = self.unlink(&uid);
        let mut touched = Vec::new();
        // A waiting owner may have lost a blocking dependent.
        touched.extend(
            old.iter().flat_map(|n| &n.owners).map(|o| o.uid.clone()).filter(|o| self.is_deleting_in_foreground(o)),
        );
        let Some(new) = new else { return touched };
        for owner in &new.owners {
            self.dependents.entry(owner.uid.clone()).or_default().insert(uid.clone());
        }
        if self.has_missing_or_deleting_owner(&new)
            || matches!(state, DeletionState::Foreground | DeletionState::Orphaning)
        {
            touched.push(uid.clone());
        }
        if state == DeletionState::Foreground && old.is_none_or(|n| n.state != state) {
            touched.extend(self.dependents(&uid));
        }
        self.nodes.insert(uid, new);
        touched
    }

    fn remove(&mut self, kind: &Arc<Kind>, uid: &str) -> Vec<String> {
        if let Some(uids) = self.present.get_mut(&Resource::of_kind(kind)) {
            uids.remove(uid);
        }
        if kind.schema.crd_schema.is_some() {
            if self.deleted.len() >= MAX_DELETED + self.dependents.len() {
                self.deleted.retain(|owner| self.dependents.contains_key(owner));
            }
            self.deleted.insert(uid.to_owned());
        }
        let old = self.unlink(uid);
        let mut touched = self.dependents(uid);
        touched.extend(
            old.into_iter().flat_map(|n| n.owners).map(|o| o.uid).filter(|o| self.is_deleting_in_foreground(o)),
        );
        touched
    }

    /// Removes a node and the edges to its owners. Leaves `present` unchanged.
    fn unlink(&mut self, uid: &str) -> Option<Node> {
        let old = self.nodes.remove(uid)?;
        for owner in &old.owners {
            if let Some(dependents) = self.dependents.get_mut(&owner.uid) {
                dependents.remove(uid);
                if dependents.is_empty() {
                    self.dependents.remove(&owner.uid);
                }
            }
        }
        Some(old)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::time;

    fn kind(plural: &str) -> &'static Arc<Kind> {
        kinds::catalog::built_in().iter().find(|k| k.plural == plural).expect("a kind")
    }

    fn reference(api_version: &str, kind: &str, name: &str, uid: &str) -> OwnerReference {
        OwnerReference {
            api_version: api_version.into(),
            kind: kind.into(),
            name: name.into(),
            uid: uid.into(),
            block_owner_deletion: Some(true),
            controller: None,
        }
    }

    /// `deleting` marks the object as terminating, with that finalizer unless it is empty.
    fn object(uid: &str, owners: &[&str], deleting: Option<&str>) -> Metadata {
        Metadata {
            uid: uid.into(),
            name: uid.into(),
            namespace: "x".into(),
            deletion_timestamp: deleting.map(|_| time(1)),
            finalizers: deleting.into_iter().filter(|f| !f.is_empty()).map(Into::into).collect(),
            owner_references: owners.iter().map(|o| reference("apps/v1", "ReplicaSet", o, o)).collect(),
            ..Metadata::default()
        }
    }

    #[test]
    fn deleted_owner_enqueues_dependents() {
        let mut graph = Graph::new(kinds::catalog::built_in().clone());
        let (sets, pods) = (kind("replicasets"), kind("pods"));
        assert!(graph.apply(sets, DynamicEvent::Put(object("set", &[], None))).is_empty());
        assert!(graph.apply(pods, DynamicEvent::Put(object("a", &["set"], None))).is_empty());
        assert_eq!(graph.apply(pods, DynamicEvent::Put(object("b", &["missing-owner"], None))), ["b"]);
        assert_eq!(graph.apply(sets, DynamicEvent::Deleted(object("set", &[], None))), ["a"]);
        assert!(graph.apply(pods, DynamicEvent::Deleted(object("a", &["set"], None))).is_empty());
        assert!(graph.dependents("set").is_empty() && graph.node("set").is_none());
    }

    #[test]
    fn deleted_dependent_enqueues_waiting_owner() {
        let mut graph = Graph::new(kinds::catalog::built_in().clone());
        let (sets, pods) = (kind("replicasets"), kind("pods"));
        graph.apply(sets, DynamicEvent::Put(object("set", &[], None)));
        graph.apply(pods, DynamicEvent::Put(object("a", &["set"], None)));
        let mut touched = graph.apply(sets, DynamicEvent::Put(object("set", &[], Some(FOREGROUND))));
        touched.sort();
        assert_eq!(touched, ["a", "set"]);
        assert_eq!(graph.apply(pods, DynamicEvent::Deleted(object("a", &["set"], None))), ["set"]);
    }

    #[test]
    fn relist_detects_missed_deletions() {
        let mut graph = Graph::new(kinds::catalog::built_in().clone());
        let (sets, pods) = (kind("replicasets"), kind("pods"));
        graph.apply(pods, DynamicEvent::Listed(vec![object("a", &["set"], None), object("free", &[], None)]));
        graph.apply(sets, DynamicEvent::Listed(vec![object("set", &[], None)]));
        assert!(graph.candidates().is_empty());
        assert_eq!(graph.apply(sets, DynamicEvent::Listed(vec![])), ["a"]);
        assert_eq!(graph.candidates(), ["a"]);
        assert!(graph.node("free").is_none());
        assert_eq!(graph.lookup_owner(&reference("v1", "Pod", "free", "free"), "x"), OwnerLookup::Matches);
    }

    #[test]
    fn owner_must_match_uid_kind_and_name() {
        let mut graph = Graph::new(kinds::catalog::built_in().clone());
        graph.apply(kind("replicasets"), DynamicEvent::Put(object("set", &[], None)));
        let node = Metadata { namespace: String::new(), ..object("node", &[], None) };
        graph.apply(kind("nodes"), DynamicEvent::Put(node));
        for (owner, from, expected_lookup, in_other_namespace) in [
            (reference("apps/v1", "ReplicaSet", "set", "set"), "x", OwnerLookup::Matches, false),
            (reference("apps/v1", "ReplicaSet", "set", "set"), "y", OwnerLookup::Mismatch, true),
            (reference("apps/v1", "ReplicaSet", "set", "set"), "", OwnerLookup::Mismatch, true),
            (reference("apps/v1", "ReplicaSet", "wrong-name", "set"), "x", OwnerLookup::Mismatch, false),
            (reference("apps/v1", "Deployment", "set", "set"), "x", OwnerLookup::Mismatch, false),
            (reference("example.org/v1", "ReplicaSet", "set", "set"), "x", OwnerLookup::Mismatch, false),
            (reference("v1", "Node", "node", "node"), "x", OwnerLookup::Matches, false),
            (reference("v1", "Node", "node", "node"), "", OwnerLookup::Matches, false),
            (reference("v1", "Node", "node", "other"), "", OwnerLookup::Absent, false),
        ] {
            let got = (graph.lookup_owner(&owner, from), graph.is_in_other_namespace(&owner.uid, from));
            assert_eq!(got, (expected_lookup, in_other_namespace), "{owner:?} from {from:?}");
        }
        // A cross-namespace reference is enqueued immediately.
        let cross_namespace = Metadata { namespace: "y".into(), ..object("a", &["set"], None) };
        assert_eq!(graph.apply(kind("pods"), DynamicEvent::Put(cross_namespace)), ["a"]);
        assert_eq!(graph.candidates(), ["a"]);
    }

    fn widgets(version: &'static str) -> Arc<Kind> {
        let crd_schema = api::schema::CrdSchema::new(Default::default(), version);
        let schema = api::schema::Message::for_crd(&format!("example.org/{version}"), "Widget", crd_schema);
        Arc::new(Kind { version: version.into(), ..Kind::new("example.org", "Widget", "widgets", schema) })
    }

    /// Serves and watches only these custom resources.
    fn serve(graph: &mut Graph, kinds: &[Arc<Kind>]) {
        graph.set_catalog(Arc::new(kinds::catalog::built_in().with_crd_kinds(kinds.to_vec())), kinds);
    }

    #[test]
    fn unserved_objects_are_not_treated_as_deleted() {
        let (mut graph, first, second) =
            (Graph::new(kinds::catalog::built_in().clone()), [widgets("v1")], [widgets("v2")]);
        let owned = object("a", &["set"], None);
        serve(&mut graph, &first);
        graph.apply(&first[0], DynamicEvent::Listed(vec![owned.clone(), object("b", &[], None)]));
        graph.apply(&first[0], DynamicEvent::Deleted(object("b", &[], None)));
        serve(&mut graph, &second);
        assert!(
            graph.node("a").is_none()
                && !graph.has_exactly(&Resource::of_kind(&second[0]), std::slice::from_ref(&owned))
        );
        assert_eq!(graph.unlisted().iter().map(|kind| &*kind.version).collect::<Vec<_>>(), ["v2"]);
        graph.apply(&second[0], DynamicEvent::Listed(vec![owned.clone()]));
        assert!(
            graph.has_exactly(&Resource::of_kind(&first[0]), &[owned])
                && !graph.has_exactly(&Resource::of_kind(&first[0]), &[])
        );
        assert_eq!(graph.lookup_owner(&reference("example.org/v1", "Widget", "a", "a"), "x"), OwnerLookup::Matches);
        graph.apply(&second[0], DynamicEvent::ListFailed);
        serve(&mut graph, &[]);
        assert!(graph.unlisted().is_empty() && graph.node("a").is_none());
        assert_eq!((graph.is_deleted("a"), graph.is_deleted("b")), (false, true));
    }

    #[test]
    fn dependent_of_a_kind_counts_until_its_deletion_begins() {
        let (mut graph, served) = (Graph::new(kinds::catalog::built_in().clone()), [widgets("v1")]);
        let (resource, pods) = (Resource::of_kind(&served[0]), kind("pods"));
        let dependent = |deleting| Metadata {
            owner_references: vec![reference("example.org/v1", "Widget", "w", "w")],
            ..object("a", &[], deleting)
        };
        serve(&mut graph, &served);
        assert!(graph.may_have_dependents_of(&resource), "nothing is listed yet");
        graph.apply(pods, DynamicEvent::Listed(vec![dependent(None), object("b", &["set"], None)]));
        assert!(graph.may_have_dependents_of(&resource));
        graph.apply(pods, DynamicEvent::Put(dependent(Some(""))));
        assert!(!graph.may_have_dependents_of(&resource));
    }

    #[test]
    fn other_custom_kind_counts_until_it_is_listed_or_keeps_failing() {
        let schema = api::schema::CrdSchema::new(Default::default(), "v1");
        let schema = api::schema::Message::for_crd("example.org/v1", "Gadget", schema);
        let gadgets = Arc::new(Kind::new("example.org", "Gadget", "gadgets", schema));
        let served = [widgets("v1"), Arc::clone(&gadgets)];
        let resource = Resource::of_kind(&served[0]);
        let mut graph = Graph::new(kinds::catalog::built_in().clone());
        serve(&mut graph, &served);
        graph.apply(kind("pods"), DynamicEvent::Listed(Vec::new()));
        for failures in 0..MAX_LIST_FAILURES {
            assert!(graph.may_have_dependents_of(&resource), "after {failures} failed lists");
            graph.apply(&gadgets, DynamicEvent::ListFailed);
        }
        assert!(!graph.may_have_dependents_of(&resource), "a broken kind delays no deletion");
        serve(&mut graph, &served);
        assert!(graph.may_have_dependents_of(&resource), "the kind is watched anew");
        graph.apply(&gadgets, DynamicEvent::Listed(Vec::new()));
        assert!(!graph.may_have_dependents_of(&resource));
        for _ in 0..MAX_LIST_FAILURES {
            graph.apply(kind("pods"), DynamicEvent::ListFailed);
        }
        assert!(graph.may_have_dependents_of(&resource), "a built-in kind counts however often it fails");
    }

    #[test]
    fn deleted_set_is_bounded_but_keeps_owners() {
        let (mut graph, custom) = (Graph::new(kinds::catalog::built_in().clone()), widgets("v1"));
        graph.apply(&custom, DynamicEvent::Deleted(object("owner", &[], None)));
        graph.apply(kind("pods"), DynamicEvent::Put(object("late", &["owner"], None)));
        for number in 0..3 * MAX_DELETED {
            graph.apply(&custom, DynamicEvent::Deleted(object(&number.to_string(), &[], None)));
        }
        assert!(graph.is_deleted("owner") && graph.deleted.len() <= MAX_DELETED + 1);
    }

    #[test]
    fn detects_foreground_deletion_cycles() {
        let sets = kind("replicasets");
        let ring = |finalizers: [Option<&str>; 3]| {
            let mut graph = Graph::new(kinds::catalog::built_in().clone());
            for (uid, owner, state) in [("a", "c", finalizers[0]), ("b", "a", finalizers[1]), ("c", "b", finalizers[2])]
            {
                graph.apply(sets, DynamicEvent::Put(object(uid, &[owner], state)));
            }
            graph
        };
        let foreground = Some(FOREGROUND);
        let cycle = ring([foreground; 3]);
        assert!(["a", "b", "c"].iter().all(|uid| cycle.waits_for_itself(uid)));
        assert!(!ring([foreground, foreground, None]).waits_for_itself("a"), "c is not being deleted yet");
        assert!(
            !ring([foreground, Some(""), foreground]).waits_for_itself("a"),
            "b is terminating without the foreground finalizer"
        );
        let mut self_owned = Graph::new(kinds::catalog::built_in().clone());
        self_owned.apply(sets, DynamicEvent::Put(object("a", &["a"], foreground)));
        self_owned.apply(sets, DynamicEvent::Put(object("b", &["a"], foreground)));
        assert!(self_owned.waits_for_itself("a") && !self_owned.waits_for_itself("b"));
    }
}
