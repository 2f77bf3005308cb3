//! The scheduling queue. Pods are ready, retrying or parked, which kube-scheduler calls active, backoff and
//! unschedulable. Pure.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, HashMap, HashSet},
    time::{Duration, Instant},
};

use client::Key;
use utils::backoff::exponential;

use crate::{filter::RequeueOn, pod_info::PodInfo};

/// The bounds of the backoff after a failed write.
const INITIAL_BACKOFF: Duration = Duration::from_millis(100);
const MAX_BACKOFF: Duration = Duration::from_secs(10);

/// Higher priority first, then in the order of arrival or, for a pod that was unschedulable, of its last attempt.
type Position = (Reverse<i32>, u64);

#[derive(Debug)]
struct Entry {
    pod: PodInfo,
    position: Position,
    state: State,
    /// The number of failed bindings, which sets the backoff.
    failures: u32,
    first_attempt: Option<Instant>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Ready,
    /// Being scheduled. Returns through [`SchedulingQueue::park`], [`SchedulingQueue::retry`] or
    /// [`SchedulingQueue::forget`].
    InFlight,
    /// Unschedulable at the last attempt, or waiting for its claims. Stays here until a change wakes it.
    Parked(RequeueOn),
    /// Backing off until this time after a failed write.
    Retrying(Instant),
}

/// The number of pods that are active, backing off and unschedulable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PendingCounts {
    pub ready: usize,
    pub retrying: usize,
    pub parked: usize,
}

/// All pending pods.
#[derive(Debug, Default)]
pub struct SchedulingQueue {
    // Invariant: `ready` holds exactly the entries in state Ready, and `retrying` those in state Retrying; `parked`
    // counts those in state Parked. Entries are boxed because the map never shrinks from its peak size.
    entries: HashMap<Key, Box<Entry>>,
    ready: BTreeMap<Position, Key>,
    retrying: BTreeMap<(Instant, Position), Key>,
    parked: usize,
    // Invariant: the parked pods with inter-pod constraints.
    parked_with_constraints: HashSet<Key>,
    /// Counts insertions and failed attempts, to order pods of equal priority.
    arrivals: u64,
}

impl SchedulingQueue {
    pub fn counts(&self) -> PendingCounts {
        let (ready, retrying) = (self.ready.len(), self.retrying.len());
        PendingCounts { ready, retrying, parked: self.parked }
    }

    /// Adds or updates a pending pod. A parked pod stays parked unless it changed.
    pub fn upsert(&mut self, pod: PodInfo) {
        let key = pod.key.clone();
        if let Some(entry) = self.entries.get_mut(&key) {
            if entry.pod == pod {
                // The pod is unchanged, but store the new copy: the old one's `object` would keep the previous
                // version of the Pod in memory.
                entry.pod = pod;
                return;
            }
            let same_position = entry.position.0 == Reverse(pod.priority) && entry.pod.uid == pod.uid;
            if entry.state == State::InFlight && same_position {
                entry.pod = pod;
                return;
            }
            self.forget(&key);
        }
        self.arrivals += 1;
        let position = (Reverse(pod.priority), self.arrivals);
        self.ready.insert(position, key.clone());
        let entry = Entry { pod, position, state: State::Ready, failures: 0, first_attempt: None };
        self.entries.insert(key, Box::new(entry));
    }

    /// Removes a pod that was bound, deleted or assigned to another scheduler.
    pub fn forget(&mut self, key: &Key) {
        let Some(entry) = self.entries.remove(key) else { return };
        match entry.state {
            State::Ready => drop(self.ready.remove(&entry.position)),
            State::Retrying(retry_at) => drop(self.retrying.remove(&(retry_at, entry.position))),
            State::Parked(_) => {
                self.parked -= 1;
                self.parked_with_constraints.remove(key);
            }
            State::InFlight => {}
        }
    }

    pub fn retain(&mut self, keep: impl Fn(&Key) -> bool) {
        let removed: Vec<Key> = self.entries.keys().filter(|key| !keep(key)).cloned().collect();
        removed.iter().for_each(|key| self.forget(key));
    }

    pub fn pop(&mut self) -> Option<PodInfo> {
        let (_, key) = self.ready.pop_first()?;
        let entry = self.entries.get_mut(&key)?;
        entry.state = State::InFlight;
        Some(entry.pod.clone())
    }

    /// Records an attempt, and returns the time since the first. A pod that has changed starts over.
    pub fn record_attempt(&mut self, key: &Key, now: Instant) -> Duration {
        self.entries.get_mut(key).map_or(Duration::ZERO, |entry| now - *entry.first_attempt.get_or_insert(now))
    }

    /// Marks a pod unschedulable until [`SchedulingQueue::wake`].
    pub fn park(&mut self, key: &Key, requeue_on: RequeueOn) {
        if let Some(entry) = self.entries.get_mut(key).filter(|e| e.state == State::InFlight) {
            entry.state = State::Parked(requeue_on);
            // If it kept its place, many pods that are woken again and again would starve every newer pod.
            self.arrivals += 1;
            entry.position = (entry.position.0, self.arrivals);
            self.parked += 1;
            if entry.pod.constraints.is_some() {
                self.parked_with_constraints.insert(key.clone());
            }
        }
    }

    /// Retries a pod with backoff after a failed binding.
    pub fn retry(&mut self, key: &Key, now: Instant) {
        if let Some(entry) = self.entries.get_mut(key).filter(|e| e.state == State::InFlight) {
            let wait = exponential(INITIAL_BACKOFF, entry.failures, MAX_BACKOFF);
            entry.failures += 1;
            entry.state = State::Retrying(now + wait);
            self.retrying.insert((now + wait, entry.position), key.clone());
        }
    }

    /// Activates all parked pods.
    pub fn wake(&mut self) {
        self.wake_where(|_, _| true);
    }

    /// Activates pods after a pod left its node. Only those blocked by other pods can benefit.
    pub fn wake_on_pod_removed(&mut self, helps: impl Fn(&PodInfo) -> bool) {
        self.wake_where(|pod, requeue_on| requeue_on == RequeueOn::NodeOrPodChange && helps(pod));
    }

    /// Activates the pods with this PersistentVolumeClaim, or with any if `None`.
    pub fn wake_on_volume_claim(&mut self, claim: Option<&Key>) {
        self.wake_where(|pod, _| match claim {
            Some(claim) => pod.has_claim(&claim.namespace, &claim.name),
            None => !pod.volume_claims.is_empty(),
        });
    }

    /// Activates the pods with this ResourceClaim, or with any if `None`.
    pub fn wake_on_resource_claim(&mut self, claim: Option<&Key>) {
        self.wake_where(|pod, _| match claim {
            Some(claim) => pod.has_device_claim(claim),
            None => pod.may_need_dra(),
        });
    }

    /// Activates the pods with host ports, after the reserved ports may have changed.
    pub fn wake_with_host_ports(&mut self) {
        self.wake_where(|pod, _| !pod.host_ports.is_empty());
    }

    fn wake_where(&mut self, should_wake: impl Fn(&PodInfo, RequeueOn) -> bool) {
        if self.parked == 0 {
            return;
        }
        let is_woken =
            |entry: &Entry| matches!(entry.state, State::Parked(requeue_on) if should_wake(&entry.pod, requeue_on));
        for (key, entry) in self.entries.iter_mut().filter(|(_, entry)| is_woken(entry)) {
            entry.state = State::Ready;
            self.ready.insert(entry.position, key.clone());
            self.parked -= 1;
            self.parked_with_constraints.remove(key);
        }
    }

    /// Activates pods after other pods were scheduled or changed. Only those with inter-pod constraints can benefit.
    pub fn wake_constrained(&mut self, helps: impl Fn(&PodInfo) -> bool) {
        let SchedulingQueue { entries, ready, parked, parked_with_constraints, .. } = self;
        parked_with_constraints.retain(|key| {
            let Some(entry) = entries.get_mut(key) else { return false };
            let helped = helps(&entry.pod);
            if helped {
                entry.state = State::Ready;
                ready.insert(entry.position, key.clone());
                *parked -= 1;
            }
            !helped
        });
    }

    /// Activates pods whose backoff has expired, and returns the next expiry.
    pub fn flush_backoff(&mut self, now: Instant) -> Option<Instant> {
        while let Some((&(retry_at, position), _)) = self.retrying.first_key_value() {
            if retry_at > now {
                return Some(retry_at);
            }
            if let Some(key) = self.retrying.remove(&(retry_at, position))
                && let Some(entry) = self.entries.get_mut(&key)
            {
                entry.state = State::Ready;
                self.ready.insert(position, key);
            }
        }
        None
    }

    pub fn has_ready(&self) -> bool {
        !self.ready.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::dra::PodClaim;

    fn pod(name: &str, priority: i32) -> PodInfo {
        PodInfo { key: Key::new("d", name), uid: name.into(), priority, ..PodInfo::default() }
    }

    fn popped(queue: &mut SchedulingQueue) -> Vec<String> {
        std::iter::from_fn(|| queue.pop()).map(|p| p.key.name).collect()
    }

    #[test]
    fn priority_then_arrival() {
        let mut queue = SchedulingQueue::default();
        for (name, priority) in [("a", 0), ("b", 10), ("c", 0), ("d", 10)] {
            queue.upsert(pod(name, priority));
        }
        assert_eq!(popped(&mut queue), ["b", "d", "a", "c"]);
    }

    #[test]
    fn unschedulable_pods_do_not_starve_newer_ones() {
        let mut queue = SchedulingQueue::default();
        for name in ["unschedulable-1", "unschedulable-2", "new"] {
            queue.upsert(pod(name, 0));
        }
        for _ in 0..2 {
            let attempted = queue.pop().expect("a pod");
            queue.park(&attempted.key, RequeueOn::NodeOrPodChange);
            queue.wake();
        }
        assert_eq!(popped(&mut queue), ["new", "unschedulable-1", "unschedulable-2"]);
    }

    #[test]
    fn retained_in_flight_pod_can_be_parked() {
        let mut queue = SchedulingQueue::default();
        ["a", "b"].iter().for_each(|name| queue.upsert(pod(name, 0)));
        let popped_pod = queue.pop().expect("one").key;
        queue.retain(|key| *key == popped_pod);
        queue.park(&popped_pod, RequeueOn::NodeOrPodChange);
        queue.wake();
        assert_eq!(popped(&mut queue), ["a"]);
    }

    #[test]
    fn requeues_parked_pod_only_on_change() {
        let mut queue = SchedulingQueue::default();
        queue.upsert(pod("a", 0));
        let popped_pod = queue.pop().expect("one");
        queue.park(&popped_pod.key, RequeueOn::NodeOrPodChange);
        assert_eq!(queue.counts(), PendingCounts { ready: 0, retrying: 0, parked: 1 });
        queue.upsert(pod("a", 0));
        assert!(!queue.has_ready(), "an unchanged pod stays parked");
        queue.wake();
        assert_eq!(popped(&mut queue), ["a"]);
        queue.park(&popped_pod.key, RequeueOn::NodeOrPodChange);
        queue.upsert(PodInfo { node_selector: vec![("x".into(), "y".into())], ..pod("a", 0) });
        assert_eq!(popped(&mut queue), ["a"], "a changed pod is retried");
        assert_eq!(queue.counts(), PendingCounts { ready: 0, retrying: 0, parked: 0 });
    }

    #[test]
    fn resource_claim_wakes_only_its_pods() {
        let mut queue = SchedulingQueue::default();
        let claimed = |name: &str| vec![PodClaim { name: Some(name.to_owned()), is_generated: false }];
        queue.upsert(PodInfo { device_claims: claimed("x"), ..pod("a", 0) });
        queue.upsert(PodInfo { device_claims: claimed("y"), ..pod("b", 0) });
        queue.upsert(pod("c", 0));
        for (claim, expected) in [(Some(Key::new("d", "x")), "a"), (Some(Key::new("e", "x")), ""), (None, "b a")] {
            for name in popped(&mut queue) {
                queue.park(&Key::new("d", name), RequeueOn::NodeOrPodChange);
            }
            queue.wake_on_resource_claim(claim.as_ref());
            assert_eq!(popped(&mut queue).join(" "), expected, "{claim:?}");
            ["a", "b"].iter().for_each(|name| queue.park(&Key::new("d", *name), RequeueOn::NodeOrPodChange));
        }
    }

    #[test]
    fn pod_changes_wake_only_constrained_pods() {
        let mut queue = SchedulingQueue::default();
        queue.upsert(pod("a", 0));
        queue.upsert(PodInfo { constraints: Some(Arc::default()), ..pod("b", 0) });
        for name in popped(&mut queue) {
            queue.park(&Key::new("d", name), RequeueOn::NodeOrPodChange);
        }
        queue.wake_constrained(|_| false);
        assert_eq!(queue.counts(), PendingCounts { ready: 0, retrying: 0, parked: 2 });
        queue.wake_constrained(|_| true);
        assert_eq!(queue.counts(), PendingCounts { ready: 1, retrying: 0, parked: 1 });
        assert_eq!(popped(&mut queue), ["b"]);
        queue.wake_constrained(|_| true);
        assert!(!queue.has_ready(), "an in-flight pod is not woken");
    }

    #[test]
    #[expect(clippy::disallowed_methods, reason = "the test needs an arbitrary start instant")]
    fn failed_binding_backs_off() {
        let mut queue = SchedulingQueue::default();
        let start = Instant::now();
        queue.upsert(pod("a", 0));
        let mut waits = Vec::new();
        let mut now = start;
        for _ in 0..9 {
            let popped_pod = queue.pop().expect("due");
            queue.retry(&popped_pod.key, now);
            let retry_at = queue.flush_backoff(now).expect("still backing off");
            waits.push((retry_at - now).as_millis());
            now = retry_at;
            assert_eq!(queue.flush_backoff(now), None);
        }
        assert_eq!(waits, [100, 200, 400, 800, 1600, 3200, 6400, 10_000, 10_000]);
        queue.forget(&Key::new("d", "a"));
        assert!(queue.pop().is_none() && queue.flush_backoff(now).is_none());
    }
}
