//! Nominated pods, for which capacity is reserved on a node while victims terminate or volumes are provisioned. Pure.
//!
//! Invariant: each counts on its node in the snapshot, except during [`Nominated::with_view_for`].

use std::collections::{BTreeSet, HashMap};

use client::Key;

use crate::{pod_info::PodInfo, snapshot::Snapshot};

#[derive(Debug, Default)]
pub struct Nominated {
    priorities: HashMap<Key, i32>,
    // Invariant: the same pods, lowest priority first.
    by_priority: BTreeSet<(i32, Key)>,
}

impl Nominated {
    /// Nominates a pod for its node, replacing any earlier nomination.
    pub fn nominate(&mut self, snapshot: &mut Snapshot, pod: PodInfo) {
        self.forget(&pod.key);
        self.priorities.insert(pod.key.clone(), pod.priority);
        self.by_priority.insert((pod.priority, pod.key.clone()));
        snapshot.set_pod(pod);
    }

    /// Removes a nomination and returns whether there was one. The caller removes the pod from the snapshot.
    pub fn forget(&mut self, key: &Key) -> bool {
        self.priorities.remove(key).is_some_and(|priority| self.by_priority.remove(&(priority, key.clone())))
    }

    /// Returns a pod's nominated node.
    pub fn node<'a>(&self, snapshot: &'a Snapshot, key: &Key) -> Option<&'a str> {
        snapshot.pod(key).filter(|_| self.priorities.contains_key(key))?.node.as_deref()
    }

    pub fn keys(&self) -> impl Iterator<Item = &Key> {
        self.priorities.keys()
    }

    /// Returns whether a pod of lower priority is nominated.
    pub fn has_lower_priority(&self, pod: &PodInfo) -> bool {
        self.by_priority.first().is_some_and(|(priority, _)| *priority < pod.priority)
    }

    /// Runs `f` on the snapshot without the pod's own nomination and those of lower priority.
    pub fn with_view_for<T>(&self, snapshot: &mut Snapshot, pod: &PodInfo, f: impl FnOnce(&mut Snapshot) -> T) -> T {
        let lower = self.by_priority.iter().take_while(|(priority, _)| *priority < pod.priority).map(|(_, key)| key);
        let own_key = self.priorities.contains_key(&pod.key).then_some(&pod.key);
        let removed: Vec<_> = lower.chain(own_key).filter_map(|key| snapshot.remove_pod(key)).collect();
        let result = f(snapshot);
        removed.into_iter().for_each(|pod| snapshot.set_pod(pod));
        result
    }
}
