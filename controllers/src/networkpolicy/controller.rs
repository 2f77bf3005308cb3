//! The controller that publishes the pods that NetworkPolicies name as peers.
//!
//! Its keys are those of the policies, and one for each [`Shard`].

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use api::{components::Component, net::ip_family::Family};
use client::{Change, Key, NotSynced, object};
use jiff::Timestamp;
use k8s_openapi::api::{
    core::v1::{Namespace, Node},
    discovery::v1::EndpointSlice,
    networking::v1::NetworkPolicy,
};
use parking_lot::Mutex;
use shared::{
    components,
    network_policy::{self, PEER, PeerSetId, SYSTEM_NAMESPACE},
    views::pod::Pod,
};

use super::{
    Shard, copies, has_own_address,
    peer_sets::{PeerSet, PeerSets, SetKey},
};
use crate::{
    Config, endpoints,
    framework::{
        builder::ControllerBuilder,
        caches::{Caches, matching, owned_by},
        mappers::{Enqueued, all_keys, bind},
        plan::Plan,
        runner::{Controller, ReconcileError, Triggers},
        workqueue::WorkItem,
    },
    networkpolicy,
};

/// Indexes the slices of peer sets. See [`term`].
const BY_SHARD: &str = "shard";
/// Begins the name in a shard's key. No policy's name has a slash.
const SHARD_PREFIX: &str = "peers/";
/// How often a copy that no node needs is planned until its peer set is up to date, and the reverse.
const COPY_POLL_INTERVAL: Duration = Duration::from_millis(500);

pub fn start(builder: &mut ControllerBuilder<'_>, config: &Config) {
    let caches = builder.caches().clone();
    caches.slices.add_index(BY_SHARD, |slice| {
        let Some(Shard { namespace, set }) = Shard::of_slice(slice) else { return Vec::new() };
        vec![term(&namespace, set.as_str()), term(&namespace, ANY), term(ANY, set.as_str())]
    });
    let families = config.cluster_cidr.families().collect();
    let this =
        Arc::new(NetworkPolicyController { caches, families, sets: Mutex::default(), readers: Mutex::default() });
    let caches = &this.caches;
    let triggers = Triggers::new()
        .try_on(&caches.network_policies, "the policy changed", bind(&this, NetworkPolicyController::on_policy))
        .try_on(&caches.pods, "a pod changed", bind(&this, NetworkPolicyController::on_pod))
        .try_on(&caches.namespaces, "a namespace changed", bind(&this, NetworkPolicyController::on_namespace))
        .try_on(&caches.nodes, "what the nodes read changed", bind(&this, NetworkPolicyController::on_node))
        .on(&caches.slices, "a slice changed", |change| {
            let key =
                |slice: &Arc<EndpointSlice>| Shard::of_slice(slice).map(shard_key).or_else(|| copies::policy_of(slice));
            change.old.iter().chain(&change.new).filter_map(key).collect()
        });
    builder.run(this, triggers);
}

/// Publishes the addresses of NetworkPolicy peers for the nodes.
struct NetworkPolicyController {
    caches: Caches,
    /// The pod IP families, primary first.
    families: Vec<Family>,
    /// Invariant: complete before the first plan. `keys` and `on_policy` read the policies under this lock, and
    /// enqueue the shards that are affected.
    sets: Mutex<PeerSets>,
    /// Only `keys` changes it, so every change enqueues all keys.
    readers: Mutex<Readers>,
}

/// What the nodes need.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Readers {
    /// Enforcement is disabled, and all nodes have stopped it. A node that reports nothing still enforces.
    #[default]
    None,
    PeerSets,
    /// Some node needs the [`copies`], which then replace the peer sets.
    Copies,
}

impl Controller for NetworkPolicyController {
    const NAME: &'static str = "network-policy-controller";
    const WORKERS: usize = 4;

    fn keys(&self) -> Enqueued {
        let (policies, pods) = (self.caches.network_policies.read()?, self.caches.pods.read()?);
        let (namespaces, slices) = (self.caches.namespaces.read()?, self.caches.slices.read()?);
        self.update_readers()?;
        let mut sets = self.sets.lock();
        *sets = PeerSets::default();
        let mut keys = BTreeSet::new();
        let mut oldest_first = policies.list();
        // The newest policies are those that exceed a namespace's limit.
        oldest_first.sort_by_cached_key(|policy| (policy.metadata.creation_timestamp.clone(), Key::of(&**policy)));
        for policy in oldest_first {
            sets.update(&Key::of(&*policy), Some(&*policy));
            keys.insert(Key::of(&*policy));
        }
        if !keys.is_empty() {
            for namespace in namespaces.list() {
                keys.extend(shards_selecting(&sets, &namespace, &pods.list_in(object::name(&*namespace))));
            }
        }
        keys.extend(slices.list().iter().filter_map(|slice| Shard::of_slice(slice)).map(shard_key));
        Ok(keys.into_iter().collect())
    }

    async fn plan(&self, item: &WorkItem, _: Timestamp) -> Result<Plan, ReconcileError> {
        if let Some(set) = item.key.name.strip_prefix(SHARD_PREFIX).and_then(PeerSetId::parse) {
            return Ok(self.plan_shard(&Shard { namespace: item.key.namespace.clone(), set })?);
        }
        // The copies of a deleted policy are garbage-collected.
        let Some(policy) = self.caches.network_policies.read()?.by_key(&item.key) else { return Ok(Plan::nothing()) };
        let refused = self.sets.lock().refused_sets(&item.key);
        let plan = networkpolicy::report_defect(self.plan_copies(&policy, &refused)?, &policy);
        Ok(if refused.is_empty() { plan } else { networkpolicy::report_refused_sets(plan, &policy) })
    }
}

impl NetworkPolicyController {
    fn plan_shard(&self, shard: &Shard) -> Result<Plan, NotSynced> {
        let namespaces = self.caches.namespaces.read()?;
        let key = SetKey::new(&shard.set, &shard.namespace);
        let Some(owner) = namespaces.get("", &key.slice_namespace) else { return Ok(Plan::nothing()) };
        let slices = self.caches.slices.read()?.by_index(BY_SHARD, &term(&shard.namespace, shard.set.as_str()));
        let readers = self.readers();
        let is_read = match readers {
            Readers::None => false,
            Readers::PeerSets => true,
            // A server that writes only copies may lead next, and would leave the slices stale. See
            // `api::release_0_3_0`.
            Readers::Copies => !slices.is_empty() && !self.sets.lock().is_copied(&key),
        };
        let set = self.sets.lock().get(&key).filter(|_| is_read);
        let pods = match (&set, namespaces.get("", &shard.namespace)) {
            (Some(set), Some(namespace)) => self.pods_of(set, &namespace)?,
            _ => Vec::new(),
        };
        let ports = set.iter().flat_map(|set| &set.ports).map(|(name, protocol)| (name.as_str(), protocol.as_str()));
        let plan = networkpolicy::plan(&networkpolicy::Input {
            shard,
            owner: &owner,
            pods: &pods,
            ports: &Vec::from_iter(ports),
            slices: &slices,
            families: &self.families,
        });
        Ok(plan.requeue_after((is_read && readers == Readers::Copies).then_some(COPY_POLL_INTERVAL)))
    }

    /// Serves the nodes that read only [`copies`]. See `api::release_0_3_0`.
    fn plan_copies(&self, policy: &NetworkPolicy, refused: &BTreeSet<SetKey>) -> Result<Plan, NotSynced> {
        let readers = self.readers();
        let slices = owned_by(self.caches.slices.read()?, policy);
        if slices.is_empty() && readers != Readers::Copies {
            return Ok(Plan::nothing());
        }
        let copied: BTreeSet<&str> = slices.iter().filter_map(|slice| object::label(&**slice, PEER)).collect();
        let mut peers = Vec::new();
        for peer in network_policy::peer_selectors(policy) {
            let key = SetKey::new(&peer.set, object::namespace(policy));
            let has_copy = copied.contains(peer.peer_id.as_str());
            let needs_copy = match readers {
                Readers::None => false,
                Readers::PeerSets => has_copy && !self.is_published(&key)?,
                // A new slice would hold up a foreground deletion.
                Readers::Copies => has_copy || !object::is_deleting(policy),
            };
            if needs_copy && !refused.contains(&key) {
                let set = PeerSet { namespaces: peer.namespaces.clone(), pods: peer.pods.clone(), ports: Vec::new() };
                let mut pods = Vec::new();
                for namespace in self.namespaces_of(&key)? {
                    pods.extend(self.pods_of(&set, &namespace)?);
                }
                peers.push((peer, pods));
            }
        }
        let is_waiting = readers == Readers::PeerSets && !peers.is_empty();
        let plan = copies::plan(&copies::Input { policy, peers: &peers, slices: &slices, families: &self.families });
        if readers == Readers::Copies && plan.steps.is_empty() {
            self.sets.lock().mark_copied(Key::of(policy));
        }
        Ok(plan.requeue_after(is_waiting.then_some(COPY_POLL_INTERVAL)))
    }

    /// Whether the slices of a set are up to date.
    fn is_published(&self, key: &SetKey) -> Result<bool, NotSynced> {
        let mut is_published = self.sets.lock().get(key).is_some();
        for shard in self.shards_of(key)? {
            is_published = is_published && self.plan_shard(&shard)?.steps.is_empty();
        }
        Ok(is_published)
    }

    fn on_policy(&self, change: &Change<NetworkPolicy>) -> Enqueued {
        // Once the sets have changed, no read may fail: the second attempt would find no change.
        let policies = self.caches.network_policies.read()?;
        self.caches.namespaces.read().and(self.caches.pods.read()).and(self.caches.slices.read())?;
        let mut keys = Vec::new();
        let changed = {
            let mut sets = self.sets.lock();
            let mut changed = sets.update(&change.key, policies.by_key(&change.key).as_deref());
            for policy in sets.refused_policies(&change.key.namespace) {
                if sets.has_room(&policy.namespace) {
                    changed.extend(sets.update(&policy, policies.by_key(&policy).as_deref()));
                    keys.push(policy);
                }
            }
            changed
        };
        for key in &changed {
            keys.extend(self.shards_of(key)?.into_iter().map(shard_key));
        }
        keys.push(change.key.clone());
        Ok(keys)
    }

    fn on_pod(&self, change: &Change<Pod>) -> Enqueued {
        let versions = [&change.old, &change.new].map(|pod| pod.as_deref().filter(|pod| is_peer(pod)));
        if let [Some(old), Some(new)] = versions
            && is_same_peer(old, new)
        {
            return Ok(Vec::new());
        }
        let namespace = self.caches.namespaces.read()?.get("", &change.key.namespace);
        let namespace_labels = namespace.as_ref().and_then(|namespace| namespace.metadata.labels.as_ref());
        let has_copies = self.readers() == Readers::Copies;
        let sets = self.sets.lock();
        let mut keys = Vec::new();
        for key in versions.into_iter().flatten().flat_map(|pod| sets.selecting(pod, namespace_labels)) {
            keys.push(shard_key(Shard { namespace: change.key.namespace.clone(), set: key.id.clone() }));
            if has_copies {
                keys.extend(sets.policies(key).cloned());
            }
        }
        Ok(keys)
    }

    fn on_namespace(&self, change: &Change<Namespace>) -> Enqueued {
        let [old, new] =
            [&change.old, &change.new].map(|it| it.as_deref().map(|it| (object::uid(it), &it.metadata.labels)));
        let name = &change.key.name;
        // It records whether enforcement is disabled, and owns slices.
        if name == SYSTEM_NAMESPACE && (self.has_other_readers()? || old.map(|it| it.0) != new.map(|it| it.0)) {
            return self.keys();
        }
        if old == new {
            return Ok(Vec::new());
        }
        let pods = self.caches.pods.read()?.list_in(name);
        let mut keys = Vec::from_iter(self.stored_shards(&term(name, ANY))?.into_iter().map(shard_key));
        keys.extend(change.new.iter().flat_map(|namespace| shards_selecting(&self.sets.lock(), namespace, &pods)));
        // A copy may still list the last pod of a namespace that is not new.
        let is_new_and_empty = change.old.is_none() && pods.is_empty() && keys.is_empty();
        if self.readers() == Readers::Copies && !is_new_and_empty {
            keys.extend(all_keys(&self.caches.network_policies)?);
        }
        Ok(keys)
    }

    fn on_node(&self, change: &Change<Node>) -> Enqueued {
        let needs =
            |node: &Option<Arc<Node>>| node.as_deref().map(|node| (copies::are_read_by(node), is_enforcing(node)));
        if needs(&change.old) != needs(&change.new) && self.has_other_readers()? { self.keys() } else { Ok(Vec::new()) }
    }

    fn readers(&self) -> Readers {
        *self.readers.lock()
    }

    fn has_other_readers(&self) -> Result<bool, NotSynced> {
        let readers = self.readers.lock();
        Ok(*readers != self.observe_readers()?)
    }

    fn update_readers(&self) -> Result<(), NotSynced> {
        let mut readers = self.readers.lock();
        *readers = self.observe_readers()?;
        Ok(())
    }

    fn observe_readers(&self) -> Result<Readers, NotSynced> {
        let nodes = self.caches.nodes.read()?.list();
        let is_disabled = components::disabled(self.caches.namespaces.read()?).contains(Component::NetworkPolicy);
        if is_disabled && !nodes.iter().any(|node| is_enforcing(node)) {
            return Ok(Readers::None);
        }
        Ok(if nodes.iter().any(|node| copies::are_read_by(node)) { Readers::Copies } else { Readers::PeerSets })
    }

    /// Returns the shards of a set that have pods or slices.
    fn shards_of(&self, key: &SetKey) -> Result<BTreeSet<Shard>, NotSynced> {
        let shard = |namespace: &str| Shard { namespace: namespace.to_owned(), set: key.id.clone() };
        if key.id.is_local() {
            return Ok(BTreeSet::from([shard(&key.slice_namespace)]));
        }
        let mut shards = self.stored_shards(&term(ANY, key.id.as_str()))?;
        let Some(set) = self.sets.lock().get(key) else { return Ok(shards) };
        for namespace in self.namespaces_of(key)? {
            if !self.pods_of(&set, &namespace)?.is_empty() {
                shards.insert(shard(object::name(&*namespace)));
            }
        }
        Ok(shards)
    }

    fn stored_shards(&self, term: &str) -> Result<BTreeSet<Shard>, NotSynced> {
        let slices = self.caches.slices.read()?.by_index(BY_SHARD, term);
        Ok(slices.iter().filter_map(|slice| Shard::of_slice(slice)).collect())
    }

    /// Returns the namespaces in which a set may have pods.
    fn namespaces_of(&self, key: &SetKey) -> Result<Vec<Arc<Namespace>>, NotSynced> {
        let namespaces = self.caches.namespaces.read()?;
        Ok(if key.id.is_local() { Vec::from_iter(namespaces.get("", &key.slice_namespace)) } else { namespaces.list() })
    }

    fn pods_of(&self, set: &PeerSet, namespace: &Namespace) -> Result<Vec<Arc<Pod>>, NotSynced> {
        if !set.selects_namespace(namespace.metadata.labels.as_ref()) {
            return Ok(Vec::new());
        }
        Ok(matching(self.caches.pods.read()?, object::name(namespace), &set.pods))
    }
}

/// Stands for every namespace or every set in a [`term`].
const ANY: &str = "*";

/// Returns a key of the index [`BY_SHARD`].
fn term(pod_namespace: &str, set: &str) -> String {
    format!("{pod_namespace}/{set}")
}

fn shard_key(Shard { namespace, set }: Shard) -> Key {
    Key::new(namespace, format!("{SHARD_PREFIX}{}", set.as_str()))
}

/// Returns the keys of the shards that have any of a namespace's pods.
fn shards_selecting(sets: &PeerSets, namespace: &Namespace, pods: &[Arc<Pod>]) -> Vec<Key> {
    let selecting = pods.iter().flat_map(|pod| sets.selecting(pod, namespace.metadata.labels.as_ref()));
    let shard = |key: &SetKey| Shard { namespace: object::name(namespace).to_owned(), set: key.id.clone() };
    selecting.collect::<BTreeSet<&SetKey>>().into_iter().map(shard).map(shard_key).collect()
}

fn is_enforcing(node: &Node) -> bool {
    !components::stopped_on(node).contains(Component::NetworkPolicy)
}

fn addresses(pod: &Pod) -> [Option<&str>; 2] {
    [Family::V4, Family::V6].map(|family| endpoints::address(pod, family))
}

fn is_peer(pod: &Pod) -> bool {
    has_own_address(pod) && addresses(pod) != [None, None]
}

/// A pod's ports never change.
fn is_same_peer(old: &Pod, new: &Pod) -> bool {
    object::uid(old) == object::uid(new)
        && old.metadata.labels == new.metadata.labels
        && addresses(old) == addresses(new)
}
