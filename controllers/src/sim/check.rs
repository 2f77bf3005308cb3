//! The simulation's invariants. Each check examines single events and their actors. Effects of stale caches are
//! tolerated until the next quiescent state.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use kinds::{catalog::core, policy::quota::usage};
use serde_json::Value;

use super::{
    api_server::{Event, Id, SimApiServer, is_deleting, is_terminal, owner, uid},
    reconcile::ControllerKind,
};

/// `Err` describes a violated invariant.
pub type CheckResult = Result<(), String>;

/// The actor whose writes are being checked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Origin {
    Controller(ControllerKind),
    Scheduler,
    Eviction,
    /// Nodes, users and storage drivers.
    Others,
}

/// The `minAvailable` of the `web` pods.
pub const MIN_AVAILABLE: i64 = 2;
/// The pod capacity of a node.
pub const NODE_CAPACITY: usize = 8;

#[derive(Default)]
pub struct Checker {
    events_seen: usize,
    /// The highest pod count allowed since the last quiescent state, by owner UID.
    max_pods: BTreeMap<String, i64>,
    /// The total replicas of each Deployment's ReplicaSets.
    requested: BTreeMap<String, i64>,
    /// The UIDs of the `web` pods that are ready and not terminating.
    ready_pods: BTreeSet<String>,
    /// How many `ready_pods` must exist, absent failures and scaling.
    min_ready: i64,
    /// The Deployment's replica count at the last quiescent state, if it existed then.
    replicas: Option<i64>,
    /// Ready pods lost since the last quiescent state, other than by scale-down.
    lost_outside_scale_down: i64,
    /// Ready pods lost since the last quiescent state, other than by eviction.
    lost_outside_eviction: i64,
    /// The UIDs of pods that succeeded while not terminating, by Job UID.
    succeeded: BTreeMap<String, BTreeSet<String>>,
}

fn int_at(object: &Value, pointer: &str) -> i64 {
    object.pointer(pointer).and_then(Value::as_i64).unwrap_or(0)
}

fn has_condition(object: &Value, condition: &str) -> bool {
    let conditions = object["status"]["conditions"].as_array();
    conditions.is_some_and(|entries| entries.iter().any(|it| it["type"] == condition && it["status"] == "True"))
}

pub fn is_ready(pod: &Value) -> bool {
    has_condition(pod, "Ready")
}

fn is_complete(job: &Value) -> bool {
    has_condition(job, "Complete")
}

fn ensure(is_met: bool, message: impl FnOnce() -> String) -> CheckResult {
    if is_met { Ok(()) } else { Err(message()) }
}

impl Checker {
    /// Checks the events since the last call.
    pub fn observe(&mut self, server: &SimApiServer, origin: Origin) -> CheckResult {
        let from = std::mem::replace(&mut self.events_seen, server.log.len());
        for event in &server.log[from..] {
            match event.id.0.as_str() {
                "deployments" => self.widen_bounds_for(event),
                "jobs" => check_job(server, event)?,
                "persistentvolumes" => check_volume(server, event)?,
                "pods" => self.check_pod(server, event, origin)?,
                "replicasets" => self.check_replica_set(server, event, origin)?,
                _ => {}
            }
        }
        Ok(())
    }

    /// Widens the allowed range of pod counts to cover a Deployment's new spec.
    fn widen_bounds_for(&mut self, Event { object, is_deleted: is_gone, .. }: &Event) {
        let replicas = int_at(object, "/spec/replicas");
        let rolling = &object["spec"]["strategy"]["rollingUpdate"];
        let max = replicas + rolling["maxSurge"].as_i64().unwrap_or(0);
        let before = self.max_pods.entry(uid(object).to_owned()).or_insert(max);
        *before = max.max(*before);
        // If a rollout starts during scaling, no availability bound applies.
        let is_bounded = !is_gone && !is_deleting(object) && !rolling.is_null() && self.replicas == Some(replicas);
        let min = if is_bounded { replicas - rolling["maxUnavailable"].as_i64().unwrap_or(0) } else { 0 };
        self.min_ready = self.min_ready.min(min);
    }

    fn check_replica_set(
        &mut self,
        server: &SimApiServer,
        Event { object, is_deleted: is_gone, .. }: &Event,
        origin: Origin,
    ) -> CheckResult {
        let desired = self.max_pods.entry(uid(object).to_owned()).or_default();
        *desired = int_at(object, "/spec/replicas").max(*desired);
        let Some(owner) = owner(object).filter(|_| !is_gone) else { return Ok(()) };
        let sets = server.all("replicasets").filter(|(_, set)| super::api_server::owner(set) == Some(owner));
        let total: i64 = sets.map(|(_, set)| int_at(set, "/spec/replicas")).sum();
        let before = self.requested.insert(owner.to_owned(), total).unwrap_or(0);
        let max = self.max_pods.get(owner).copied().unwrap_or(0);
        let is_met = origin != Origin::Controller(ControllerKind::Deployments) || total <= max.max(before);
        ensure(is_met, || format!("a Deployment's ReplicaSets request {total} pods; the limit is {max}"))
    }

    fn check_pod(&mut self, server: &SimApiServer, event: &Event, origin: Origin) -> CheckResult {
        let Event { id, object: pod, is_deleted: is_gone } = event;
        for (_, quota) in server.all("resourcequotas") {
            let is_counted = |pod: &Value| usage(core("pods"), pod, server.now).contains_key("pods");
            let (count, max) = (server.all("pods").filter(|(_, pod)| is_counted(pod)).count(), &quota["spec"]["hard"]);
            let max = max["pods"].as_str().and_then(|max| max.parse().ok()).unwrap_or(usize::MAX);
            ensure(count <= max, || format!("{count} pods exceed a quota of {max}"))?;
        }
        if let (Origin::Scheduler, Some(node)) = (origin, pod["spec"]["nodeName"].as_str()) {
            let pod_count =
                server.all("pods").filter(|(_, it)| it["spec"]["nodeName"] == node && !is_terminal(it)).count();
            ensure(pod_count <= NODE_CAPACITY, || {
                format!("{pod_count} pods are on {node}, whose capacity is {NODE_CAPACITY}")
            })?;
        }
        if let Some(owner) = owner(pod) {
            self.check_siblings(server, id, pod, owner, origin)?;
        }
        self.check_readiness(pod, *is_gone, origin)
    }

    /// Checks the pod count of one owner.
    fn check_siblings(
        &mut self,
        server: &SimApiServer,
        id: &Id,
        pod: &Value,
        owner: &str,
        origin: Origin,
    ) -> CheckResult {
        let owned = server.all("pods").map(|(_, pod)| pod).filter(|pod| super::api_server::owner(pod) == Some(owner));
        let active: Vec<&Arc<Value>> = owned.filter(|pod| !is_terminal(pod) && !is_deleting(pod)).collect();
        if origin == Origin::Controller(ControllerKind::ReplicaSets) {
            let (count, max) = (active.len() as i64, self.max_pods.get(owner).copied().unwrap_or(0));
            ensure(count <= max, || format!("a ReplicaSet has {count} pods; the limit is {max}"))?;
        }
        if origin == Origin::Controller(ControllerKind::DaemonSets) && !is_deleting(pod) {
            let count = active.iter().filter(|other| other["spec"]["affinity"] == pod["spec"]["affinity"]).count();
            ensure(count <= 1, || format!("a DaemonSet has {count} pods for the node of {}", id.1))?;
        }
        let job = server.by_uid(owner).filter(|owner| owner["spec"]["completions"].is_i64());
        if let Some(job) = job.filter(|_| pod["status"]["phase"] == "Succeeded" && !is_deleting(pod)) {
            let completed = self.succeeded.entry(owner.to_owned()).or_default();
            completed.insert(uid(pod).to_owned());
            let (count, max) = (completed.len() as i64, int_at(job, "/spec/completions"));
            ensure(count <= max, || format!("{count} pods of a job succeeded; completions is {max}"))?;
        }
        Ok(())
    }

    /// Checks that a scale-down keeps within `maxUnavailable`, and an eviction within the disruption budget.
    fn check_readiness(&mut self, pod: &Value, is_gone: bool, origin: Origin) -> CheckResult {
        if pod["metadata"]["labels"]["app"] != "web" {
            return Ok(());
        }
        if !is_gone && !is_deleting(pod) && is_ready(pod) && !is_terminal(pod) {
            self.ready_pods.insert(uid(pod).to_owned());
            return Ok(());
        }
        if !self.ready_pods.remove(uid(pod)) {
            return Ok(());
        }
        let is_scale_down = origin == Origin::Controller(ControllerKind::ReplicaSets);
        self.lost_outside_scale_down += i64::from(!is_scale_down);
        self.lost_outside_eviction += i64::from(origin != Origin::Eviction);
        let ready_count = self.ready_pods.len() as i64;
        let (min, budget_min) =
            (self.min_ready - self.lost_outside_scale_down, MIN_AVAILABLE - self.lost_outside_eviction);
        ensure(!is_scale_down || ready_count >= min, || {
            format!("a rollout leaves {ready_count} pods ready, the minimum is {min}")
        })?;
        ensure(origin != Origin::Eviction || ready_count >= budget_min, || {
            format!("an eviction leaves {ready_count} pods, the minimum is {budget_min}")
        })
    }

    /// Checks a quiescent state with synced caches. `is_done` is false if a controller still waits for a distant
    /// deadline.
    pub fn check_quiescent(&mut self, server: &SimApiServer, is_done: bool) -> CheckResult {
        // A quota may keep pods from being created, so completion is not expected under one.
        let is_done = is_done && server.all("resourcequotas").next().is_none();
        for (id, object) in &server.objects {
            let has_owner = owner(object).is_none_or(|owner| server.by_uid(owner).is_some());
            ensure(has_owner, || format!("{} {} was not collected after its owner was deleted", id.0, id.1))?;
        }
        (self.lost_outside_scale_down, self.lost_outside_eviction, self.min_ready, self.replicas) = (0, 0, 0, None);
        self.max_pods.clear();
        self.requested.clear();
        for (id, object) in &server.objects {
            let (uid, replicas) = (uid(object).to_owned(), int_at(object, "/spec/replicas"));
            match id.0.as_str() {
                "deployments" => {
                    let rolling = &object["spec"]["strategy"]["rollingUpdate"];
                    let rolling_param = |name: &str| rolling[name].as_i64();
                    self.max_pods.insert(uid, replicas + rolling_param("maxSurge").unwrap_or(0));
                    let ready = self.ready_pods.len() as i64;
                    self.min_ready = rolling_param("maxUnavailable")
                        .map_or(0, |max_unavailable| replicas - max_unavailable)
                        .min(ready);
                    self.replicas = Some(replicas);
                    ensure(!is_done || ready == replicas, || {
                        format!("{ready} of {replicas} pods are ready after convergence")
                    })?;
                }
                "jobs" => ensure(!is_done || is_complete(object), || format!("the job {} never completes", id.1))?,
                "replicasets" => drop(self.max_pods.insert(uid, replicas)),
                _ => {}
            }
        }
        Ok(())
    }
}

fn check_job(server: &SimApiServer, Event { object: job, .. }: &Event) -> CheckResult {
    let (completed, desired) = (int_at(job, "/status/succeeded"), int_at(job, "/spec/completions"));
    ensure(!is_complete(job) || completed == desired, || format!("a job is complete with {completed} of {desired}"))?;
    // The CronJob forbids concurrent Jobs.
    let is_running = |job: &Value| job["status"]["completionTime"].is_null() && !is_deleting(job);
    let running_jobs = server.all("jobs").filter(|(_, other)| owner(other) == owner(job) && is_running(other)).count();
    ensure(owner(job).is_none() || running_jobs <= 1, || format!("{running_jobs} Jobs of one CronJob are running"))
}

/// A volume must not be deleted before its claim.
fn check_volume(server: &SimApiServer, Event { object, is_deleted: is_gone, .. }: &Event) -> CheckResult {
    let bound_claim = object["spec"]["claimRef"]["uid"].as_str().and_then(|bound_claim| server.by_uid(bound_claim));
    let is_lost = *is_gone && bound_claim.is_some_and(|claim| !is_deleting(claim));
    ensure(!is_lost, || "a claim has lost its volume".to_owned())
}
