//! One simulation run: controllers, caches, the scheduler, nodes and users act in random order, and periodically run to
//! quiescence.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
    time::Duration,
};

use api::well_known::VOLUME_NODE_LABEL;
use client::{DeleteOptions, Key, Propagation, object};
use fastrand::Rng;
use k8s_openapi::api::core::v1::{Node, PersistentVolume, PersistentVolumeClaim};
use scheduler::{
    csi_nodes::CsiConstraints,
    cycle::{Cursor, Decision, decide},
    node_info::NodeFacts,
    pod_info::{PodInfo, needs_scheduling},
    snapshot::Snapshot,
    volume_binding::{ClaimBinding, PodVolumes},
};
use serde_json::{Value, json};
use shared::{
    storage::{SELECTED_NODE_ANNOTATION, is_bound, volume_name},
    views::pod::Pod,
};

use super::{
    Fault,
    api_server::{Id, NAMESPACE, SimApiServer, SimError, id, is_deleting, is_terminal, uid},
    caches::{KIND_COUNT, SimCaches},
    check::{CheckResult, Checker, Origin, is_ready},
    manifests::{self, manifest},
    reconcile::{ControllerKind, Task, reconcile, tasks},
};
use crate::{
    framework::{
        caches::Written,
        plan::{Action, Batching, Plan, Step, Subresource, earliest},
    },
    testing::{merge, time},
};

/// Random steps between two quiescent states.
const STEPS: usize = 150;
/// Rounds within which the cluster must converge.
const MAX_ROUNDS: usize = 400;
/// How many times the clock may jump ahead to the next requeue while converging.
const MAX_WAITS: usize = 20;
/// Trace lines shown for a failure.
const TRACE_LINES: usize = 40;
/// One in this many writes is lost.
const WRITES_PER_LOST_WRITE: usize = 25;

/// A plan being executed.
struct Execution {
    steps: VecDeque<Step>,
    written: Vec<Written>,
    has_failed: bool,
}

pub struct Simulation {
    rng: Rng,
    fault: Option<Fault>,
    server: SimApiServer,
    caches: SimCaches,
    checker: Checker,
    executing: BTreeMap<Task, Execution>,
    /// The error of each task's last attempt, if it failed.
    failures: BTreeMap<Task, String>,
    /// Pods with a chosen node that the caches do not show yet.
    assumed: BTreeMap<Key, PodInfo>,
    /// Bindings in flight.
    bindings: Vec<PodInfo>,
    cursor: Cursor,
    /// The name and node of each running pod, by UID.
    running: BTreeMap<String, (String, String)>,
    /// The names of this run's manifests.
    manifests: Vec<&'static str>,
    nodes_created: usize,
    edit_count: usize,
    /// Set while running to quiescence, when no writes are lost and no pods fail.
    is_converging: bool,
    /// The earliest requeue delay.
    next_requeue: Option<Duration>,
    trace: Vec<String>,
}

fn describe(action: &Action) -> String {
    match action {
        Action::Create { resource, .. } => format!("creates {}", resource.plural),
        Action::Replace { target, subresource, .. } | Action::Merge { target, subresource, .. } => {
            format!("changes {} {} ({subresource:?})", target.resource.plural, target.name)
        }
        Action::Delete { target, .. } | Action::DeleteAll { target } => {
            format!("deletes {} {}", target.resource.plural, target.name)
        }
    }
}

/// Runs one seed. On failure, returns the violation and the trace before it.
pub fn simulate(seed: u64, fault: Option<Fault>) -> CheckResult {
    let mut simulation = Simulation::new(seed, fault);
    simulation.run().map_err(|message| {
        let last = &simulation.trace[simulation.trace.len().saturating_sub(TRACE_LINES)..];
        format!("{message}\n  {}", last.join("\n  "))
    })
}

impl Simulation {
    fn new(seed: u64, fault: Option<Fault>) -> Simulation {
        let mut rng = Rng::with_seed(seed);
        let mut manifests = fault.map(|fault| fault.workloads().to_vec()).unwrap_or_default();
        if fault.is_none() {
            let mut candidates = manifests::WORKLOADS.to_vec();
            for _ in 0..2 {
                manifests.push(candidates.swap_remove(rng.usize(..candidates.len())));
            }
            manifests.extend((rng.usize(..10) < 3).then_some("quota"));
        }
        manifests.extend(manifests.contains(&"web").then_some("budget"));
        let server = SimApiServer { now: 1_000_000_000, ..SimApiServer::default() };
        Simulation {
            rng,
            fault,
            server,
            caches: SimCaches::default(),
            checker: Checker::default(),
            executing: BTreeMap::new(),
            failures: BTreeMap::new(),
            assumed: BTreeMap::new(),
            bindings: Vec::new(),
            cursor: Cursor::default(),
            running: BTreeMap::new(),
            manifests,
            nodes_created: 0,
            edit_count: 0,
            is_converging: false,
            next_requeue: None,
            trace: Vec::new(),
        }
    }

    fn run(&mut self) -> CheckResult {
        for name in ["local", "driver"] {
            self.create_manifest(name);
        }
        (0..3).for_each(|_| self.add_node());
        for name in self.manifests.clone().into_iter().rev() {
            self.create_manifest(name);
        }
        for _ in 0..2 {
            self.converge()?;
            for _ in 0..STEPS {
                self.step()?;
            }
        }
        self.converge()
    }

    fn log(&mut self, message: String) {
        self.trace.push(format!("{}: {message}", self.server.log.len()));
    }

    fn create_manifest(&mut self, name: &str) {
        let (plural, object) = manifest(name);
        // The create fails if the object still exists.
        if self.server.create(plural, object).is_ok() {
            self.log(format!("{name} created"));
        }
    }

    fn add_node(&mut self) {
        self.nodes_created += 1;
        let (plural, object) = manifests::node(&format!("n{}", self.nodes_created));
        self.server.create(plural, object).expect("a new name");
    }

    fn step(&mut self) -> CheckResult {
        self.server.now += i64::from(self.rng.usize(..5) < 2);
        let origin = match self.rng.usize(..100) {
            0..30 => {
                if let Some(task) = self.rng.choice(tasks(&self.server)) {
                    self.start_task(task);
                }
                Origin::Others
            }
            30..62 => match self.rng.choice(self.executing.keys()).cloned() {
                Some(task) => self.advance_task(&task),
                None => Origin::Others,
            },
            62..76 => {
                // Favor pods (kind 0), which most events are about.
                let kind = if self.rng.usize(..5) < 2 { 0 } else { self.rng.usize(..KIND_COUNT) };
                let until = self.server.log.len() - self.rng.usize(..4).min(self.server.log.len());
                self.caches.advance(kind, &self.server.log, until);
                Origin::Others
            }
            76..84 => self.schedule()?,
            84..96 => {
                let pods: Vec<Id> = self.server.all("pods").map(|(id, _)| id.clone()).collect();
                if let Some(pod) = self.rng.choice(pods) {
                    self.run_kubelet(&pod)?;
                }
                self.run_storage();
                Origin::Others
            }
            96..99 => {
                self.perturb()?;
                Origin::Others
            }
            _ => {
                self.log("leader changed".to_owned());
                (self.executing, self.failures, self.assumed) = Default::default();
                self.bindings.clear();
                self.caches.catch_up(&self.server.log);
                Origin::Others
            }
        };
        self.checker.observe(&self.server, origin)
    }

    /// Reconciles a key and starts executing the plan.
    fn start_task(&mut self, task: Task) {
        // The volume controller has one worker, which observes its writes before the next key.
        let is_busy = self.executing.keys().any(|(controller, _)| *controller == ControllerKind::Volumes)
            && task.0 == ControllerKind::Volumes;
        if is_busy || self.executing.contains_key(&task) {
            return;
        }
        let failure = self.failures.get(&task).map(String::as_str);
        let mut plan = reconcile(&self.server, &self.caches, &task, failure);
        if let Some(fault) = self.fault {
            fault.inject(&task, &mut plan);
        }
        let Plan { steps, after, .. } = plan;
        // A CronJob always has a next run, so waiting for it would never end.
        if task.0 != ControllerKind::CronJobs {
            self.next_requeue = earliest(self.next_requeue, after);
        }
        if steps.is_empty() {
            self.failures.remove(&task);
        } else {
            self.executing.insert(task, Execution { steps: steps.into(), written: Vec::new(), has_failed: false });
        }
    }

    /// Executes one write of a plan, or completes the plan once the caches reflect all of them.
    fn advance_task(&mut self, task: &Task) -> Origin {
        let origin = Origin::Controller(task.0);
        let Some(executing) = self.executing.get_mut(task) else { return origin };
        let Some(step) = executing.steps.front_mut() else {
            if executing.written.iter().all(|written| self.caches.reflects(written)) {
                if !executing.has_failed {
                    self.failures.remove(task);
                }
                self.executing.remove(task);
            }
            return origin;
        };
        let is_slow_start = step.batching == Batching::SlowStart;
        let write = step.writes.remove(if is_slow_start { 0 } else { self.rng.usize(..step.writes.len()) });
        let is_last = step.writes.is_empty();
        if is_last {
            executing.steps.pop_front();
        }
        let is_lost = !self.is_converging && self.rng.usize(..WRITES_PER_LOST_WRITE) == 0;
        let result = if is_lost { Err(SimError::Failed("write lost".to_owned())) } else { self.server.write(&write) };
        let line = format!("{:?} for {}: {}, {:?}", task.0, task.1.1, describe(&write.action), result.as_ref().err());
        match result {
            Ok(written) => executing.written.extend(written),
            Err(error) => {
                // Drop the later steps. Keep the rest of this step if it is parallel, because those writes would
                // already be in flight.
                executing.steps.truncate(usize::from(!is_last && !is_slow_start));
                executing.has_failed = true;
                if let SimError::Failed(message) = error {
                    self.failures.insert(task.clone(), message);
                }
            }
        }
        self.log(line);
        origin
    }

    /// Schedules one pod or delivers a binding.
    fn schedule(&mut self) -> Result<Origin, String> {
        if !self.bindings.is_empty() && self.rng.bool() {
            let index = self.rng.usize(..self.bindings.len());
            let binding = self.bindings.swap_remove(index);
            self.bind(&binding)?;
            return Ok(Origin::Scheduler);
        }
        let waiting = self.unscheduled_pods();
        if let Some(pod) = self.rng.choice(waiting) {
            self.decide(PodInfo::new(&pod));
        }
        Ok(Origin::Others)
    }

    /// Returns the unscheduled pods in the caches that are not assumed.
    fn unscheduled_pods(&mut self) -> Vec<Arc<Pod>> {
        let caches = &self.caches;
        self.assumed.retain(|key, assumed| {
            let pod = caches.get::<Pod>(key);
            pod.is_some_and(|pod| {
                object::uid(&*pod) == assumed.uid && crate::framework::pod_util::node(&pod).is_empty()
            })
        });
        let mut waiting = caches.all::<Pod>();
        waiting.retain(|pod| needs_scheduling(pod) && !self.assumed.contains_key(&Key::of(&**pod)));
        waiting
    }

    /// Chooses a node, then queues a binding or, if the pod has unbound claims, marks them with that node.
    fn decide(&mut self, mut pod: PodInfo) {
        let (mut claims, mut unbound_claims) = (Vec::new(), Vec::new());
        for name in &pod.volume_claims {
            let Some(claim) = self.caches.get::<PersistentVolumeClaim>(&Key::new(NAMESPACE, name)) else { return };
            let volume = volume_name(&claim).filter(|_| is_bound(&claim));
            if let Some(volume) = volume.and_then(|name| self.caches.get::<PersistentVolume>(&Key::new("", name))) {
                claims.push(ClaimBinding::Bound(volume));
                continue;
            }
            let selected = object::annotation(&*claim, SELECTED_NODE_ANNOTATION);
            if selected.is_some_and(|node| self.caches.get::<Node>(&Key::new("", node)).is_some()) {
                return;
            }
            unbound_claims.push(id("persistentvolumeclaims", name));
        }
        if !pod.volume_claims.is_empty() {
            pod.volumes = Some(Arc::new(PodVolumes {
                claims,
                exclusive_claims: Vec::new(),
                csi_constraints: CsiConstraints::default(),
            }));
        }
        let mut snapshot = Snapshot::default();
        for node in self.caches.all::<Node>() {
            snapshot.set_node(NodeFacts::observed(&node));
        }
        for other in self.caches.all::<Pod>().iter().filter(|pod| !pod.is_terminal()) {
            snapshot.set_pod(PodInfo::new(other));
        }
        self.assumed.values().for_each(|assumed| snapshot.set_pod(assumed.clone()));
        let Decision::Node(node) = decide(&snapshot, &pod, &mut self.cursor) else { return };
        for claim in &unbound_claims {
            let patch = json!({"metadata": {"annotations": {SELECTED_NODE_ANNOTATION: node}}});
            // The claim may be gone.
            let _ = self.server.update(claim, Subresource::Main, |claim| merge(claim, &patch));
        }
        if unbound_claims.is_empty() {
            let binding = PodInfo { node: Some(node), volumes: None, ..pod };
            if self.fault != Some(Fault::DoubleBind) {
                self.assumed.insert(binding.key.clone(), binding.clone());
            }
            self.bindings.push(binding);
        }
    }

    fn bind(&mut self, binding: &PodInfo) -> CheckResult {
        let pod = id("pods", &binding.key.name);
        self.log(format!("{} bound to {:?}", binding.key, binding.node));
        let found = self.server.objects.get(&pod).filter(|pod| uid(pod) == binding.uid && !is_deleting(pod));
        let Some(found) = found else {
            if self.assumed.get(&binding.key).is_some_and(|assumed| assumed.uid == binding.uid) {
                self.assumed.remove(&binding.key);
            }
            return Ok(());
        };
        if found["spec"]["nodeName"].is_string() {
            return Err(format!("{} is bound twice", binding.key));
        }
        let bound = self.server.update(&pod, Subresource::Main, |pod| pod["spec"]["nodeName"] = json!(binding.node));
        bound.map(drop).map_err(|error| format!("{error:?}"))
    }

    /// Simulates the kubelet for one pod.
    fn run_kubelet(&mut self, id: &Id) -> CheckResult {
        let server = &self.server;
        // The containers of a pod whose object is gone keep running until the kubelet notices. Each call has a 1 in 50
        // chance of noticing.
        self.running.retain(|uid, _| server.by_uid(uid).is_some() || self.rng.usize(..50) > 0);
        let Some(pod) = self.server.objects.get(id).cloned() else { return Ok(()) };
        let node = pod["spec"]["nodeName"].as_str().unwrap_or_default();
        if !self.server.objects.contains_key(&super::api_server::id("nodes", node)) {
            return Ok(());
        }
        let (uid, name) = (uid(&pod).to_owned(), id.1.name.clone());
        let is_job_pod = pod["metadata"]["ownerReferences"][0]["kind"] == "Job";
        if is_deleting(&pod) {
            self.running.remove(&uid);
            if !is_terminal(&pod) {
                self.set_pod_status(id, "Failed", false);
            }
            let _ = self
                .server
                .update(id, Subresource::Main, |pod| pod["metadata"]["deletionGracePeriodSeconds"] = json!(0));
            return Ok(());
        }
        let roll = if self.is_converging { 0 } else { self.rng.usize(..100) };
        match pod["status"]["phase"].as_str() {
            Some("Pending") => {
                if self.running.values().any(|(other, _)| *other == name) {
                    return Err(format!("{name} runs twice"));
                }
                self.running.insert(uid, (name, node.to_owned()));
                self.set_pod_status(id, "Running", false);
            }
            Some("Running") if is_job_pod && roll < 80 => {
                self.running.remove(&uid);
                self.set_pod_status(id, if roll < 60 { "Succeeded" } else { "Failed" }, false);
            }
            Some("Running") if !is_job_pod && !is_ready(&pod) => self.set_pod_status(id, "Running", true),
            Some("Running") if roll > 90 => self.set_pod_status(id, "Running", false),
            _ => {}
        }
        Ok(())
    }

    fn set_pod_status(&mut self, pod: &Id, phase: &str, is_ready: bool) {
        self.log(format!("{} is {phase}, ready: {is_ready}", pod.1));
        let ready = json!({"type": "Ready", "status": if is_ready { "True" } else { "False" },
            "lastTransitionTime": time(self.server.now)});
        let status = json!({"status": {"phase": phase, "conditions": [ready]}});
        let _ = self.server.update(pod, Subresource::Status, |pod| merge(pod, &status));
    }

    /// Simulates provisioning by a storage driver, and the cleanup of released volumes by drivers and nodes.
    fn run_storage(&mut self) {
        let volumes: Vec<(Id, Arc<Value>)> =
            self.server.all("persistentvolumes").map(|(id, volume)| (id.clone(), Arc::clone(volume))).collect();
        for (id, volume) in &volumes {
            let node = volume["metadata"]["labels"][VOLUME_NODE_LABEL].as_str();
            let node_exists =
                node.is_none_or(|node| self.server.objects.contains_key(&super::api_server::id("nodes", node)));
            if volume["status"]["phase"] == "Released" && node_exists {
                self.log(format!("{} reclaimed", id.1));
                self.server.erase(id);
            }
        }
        let claims = self.server.all("persistentvolumeclaims").map(|(_, claim)| claim);
        let is_new = |claim: &&Arc<Value>| {
            let has_volume = volumes.iter().any(|(_, volume)| volume["spec"]["claimRef"]["uid"] == uid(claim));
            claim["spec"]["storageClassName"] == "driver" && !is_deleting(claim) && !has_volume
        };
        let new: Vec<Value> = claims.filter(is_new).map(|claim| manifests::volume(claim)).collect();
        for volume in new {
            let _ = self.server.create("persistentvolumes", volume);
        }
    }

    /// Simulates a user action or a node failure.
    fn perturb(&mut self) -> CheckResult {
        let name = self.rng.choice(&self.manifests).copied().unwrap_or("web");
        let pods: Vec<Id> = self.server.all("pods").map(|(id, _)| id.clone()).collect();
        match (self.rng.usize(..10), self.rng.choice(pods.clone())) {
            (0, _) => {
                let nodes: Vec<Id> = self.server.all("nodes").map(|(id, _)| id.clone()).collect();
                let Some(node) = self.rng.choice(nodes) else { return Ok(()) };
                self.log(format!("{} is lost", node.1));
                self.running.retain(|_, (_, pod_node)| *pod_node != node.1.name);
                self.server.erase(&node);
                self.add_node();
            }
            (1, Some(pod)) => {
                self.log(format!("{} is deleted", pod.1));
                let _ = self.server.delete(&pod, &DeleteOptions::default());
            }
            // Like a node drain.
            (2..5, _) => {
                for pod in pods {
                    let result = self.server.evict(&pod, self.fault == Some(Fault::IgnoreDisruptionBudget));
                    self.log(format!("{} evicted: {}", pod.1, result.is_ok()));
                    self.checker.observe(&self.server, Origin::Eviction)?;
                }
            }
            (5, _) if !matches!(name, "quota" | "budget") => {
                let (plural, _) = manifest(name);
                let policy = if self.rng.bool() { Propagation::Foreground } else { Propagation::Background };
                let options = DeleteOptions { propagation_policy: Some(policy), ..DeleteOptions::default() };
                self.log(format!("{name} is deleted: {policy:?}"));
                let _ = self.server.delete(&id(plural, name), &options);
            }
            _ => {
                self.create_manifest(name);
                self.edit_count += 1;
                let Some(patch) = manifests::edit(name, self.edit_count, &mut self.rng) else { return Ok(()) };
                self.log(format!("{name} is changed: {patch}"));
                let _ =
                    self.server.update(&id(manifest(name).0, name), Subresource::Main, |object| merge(object, &patch));
            }
        }
        Ok(())
    }

    /// Runs all actors, without lost writes or pod failures, until the cluster converges.
    fn converge(&mut self) -> CheckResult {
        self.is_converging = true;
        self.checker.observe(&self.server, Origin::Others)?;
        let mut waits = 0;
        for _ in 0..MAX_ROUNDS {
            let before = self.server.log.len();
            self.next_requeue = None;
            let in_flight = self.executing.keys().cloned().collect::<Vec<Task>>();
            for task in in_flight.into_iter().chain(tasks(&self.server)) {
                self.finish(&task)?;
                self.start_task(task.clone());
                self.finish(&task)?;
            }
            while let Some(binding) = self.bindings.pop() {
                self.bind(&binding)?;
                self.checker.observe(&self.server, Origin::Scheduler)?;
            }
            self.caches.catch_up(&self.server.log);
            for pod in self.unscheduled_pods() {
                self.decide(PodInfo::new(&pod));
            }
            for pod in self.server.all("pods").map(|(id, _)| id.clone()).collect::<Vec<Id>>() {
                self.run_kubelet(&pod)?;
            }
            self.run_storage();
            self.checker.observe(&self.server, Origin::Others)?;
            if self.server.log.len() != before || !self.bindings.is_empty() {
                continue;
            }
            match self.next_requeue.filter(|_| waits < MAX_WAITS) {
                Some(wait) => {
                    waits += 1;
                    self.server.now += i64::try_from(wait.as_secs()).unwrap_or(0) + 1;
                }
                None => {
                    self.is_converging = false;
                    self.log("converged".to_owned());
                    return self.checker.check_quiescent(&self.server, self.next_requeue.is_none());
                }
            }
        }
        Err("the cluster did not converge".to_owned())
    }

    /// Executes a plan to completion.
    fn finish(&mut self, task: &Task) -> CheckResult {
        while self.executing.contains_key(task) {
            self.caches.catch_up(&self.server.log);
            let origin = self.advance_task(task);
            self.checker.observe(&self.server, origin)?;
        }
        self.caches.catch_up(&self.server.log);
        Ok(())
    }
}
