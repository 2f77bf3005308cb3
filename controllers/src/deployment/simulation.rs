//! Simulates rollouts with arbitrarily lagging ReplicaSets. The bounds must hold at every step, and only the newest
//! template may remain at the end.

use std::sync::Arc;

use api::well_known::REVISION_ANNOTATION;
use client::{Object, object};
use k8s_openapi::{
    api::apps::v1::{
        Deployment, DeploymentSpec, DeploymentStrategy, ReplicaSet, ReplicaSetStatus, RollingUpdateDeployment,
    },
    apimachinery::pkg::{apis::meta::v1::LabelSelector, util::intstr::IntOrString},
};
use proptest::prelude::*;
use shared::views::pod::Pod;

use super::{Input, Limits, new_name, plan, replicas};
use crate::{
    framework::plan::{Action, Plan, value},
    testing::{at, labels, merge, meta, owned, pod, running, template, time},
};

struct Cluster {
    deployment: Deployment,
    sets: Vec<SimulatedSet>,
    clock: i64,
    created_count: i64,
}

struct SimulatedSet {
    set: ReplicaSet,
    /// How many pods there are, and how many of them are ready.
    pods: i32,
    ready: i32,
}

fn deployment(desired: i32, surge: IntOrString, unavailable: IntOrString) -> Deployment {
    let rolling = RollingUpdateDeployment { max_surge: Some(surge), max_unavailable: Some(unavailable) };
    Deployment {
        metadata: meta("web"),
        spec: DeploymentSpec {
            replicas: Some(desired),
            selector: LabelSelector { match_labels: Some(labels(&[("app", "web")])), match_expressions: None },
            template: template("web", "v0"),
            strategy: Some(DeploymentStrategy { type_: Some("RollingUpdate".into()), rolling_update: Some(rolling) }),
            revision_history_limit: Some(2),
            progress_deadline_seconds: Some(600),
            ..DeploymentSpec::default()
        },
        status: None,
    }
}

impl Cluster {
    fn new(deployment: Deployment) -> Cluster {
        Cluster { deployment, sets: Vec::new(), clock: 1000, created_count: 0 }
    }

    fn limits(&self) -> Limits {
        Limits::of(&self.deployment)
    }

    fn total(&self) -> i32 {
        self.sets.iter().map(|s| replicas(&s.set)).sum()
    }

    /// Returns the ready pods that remain once every ReplicaSet reaches its spec.
    fn ready_floor(&self) -> i32 {
        self.sets.iter().map(|s| s.ready.min(replicas(&s.set))).sum()
    }

    fn is_scaling(&self) -> bool {
        let is_annotated =
            |s: &&SimulatedSet| replicas(&s.set) > 0 && super::revision::annotated_desired(&s.set).is_some();
        let desired = Some(self.limits().desired);
        self.sets.iter().filter(is_annotated).any(|s| super::revision::annotated_desired(&s.set) != desired)
    }

    fn reconcile(&self, pods: &[Arc<Pod>]) -> Plan {
        let sets: Vec<Arc<ReplicaSet>> = self.sets.iter().map(|s| Arc::new(s.set.clone())).collect();
        let name = new_name(&self.deployment);
        let same_name_set = sets.iter().find(|s| object::name(&***s) == name);
        plan(&Input {
            deployment: &self.deployment,
            sets: &sets,
            same_name_set: same_name_set.map(|s| &**s),
            pods,
            failure: None,
            now: at(self.clock),
        })
    }

    fn apply(&mut self, plan: &Plan) {
        for write in plan.writes() {
            match &write.action {
                Action::Create { object, .. } => {
                    let mut set: ReplicaSet = serde_json::from_value(object.clone()).expect("a set");
                    self.created_count += 1;
                    let metadata = set.meta_mut();
                    metadata.uid = Some(format!("uid-{}", self.created_count));
                    metadata.generation = Some(1);
                    metadata.creation_timestamp = Some(time(self.clock));
                    assert!(
                        self.sets.iter().all(|s| object::name(&s.set) != object::name(&set)),
                        "duplicate ReplicaSet name"
                    );
                    self.sets.push(SimulatedSet { set, pods: 0, ready: 0 });
                }
                Action::Replace { target, object, .. } => {
                    let sim = self.sets.iter_mut().find(|s| object::name(&s.set) == target.name).expect("a set");
                    let mut set: ReplicaSet = serde_json::from_value(object.clone()).expect("a set");
                    if set.spec != sim.set.spec {
                        set.metadata.generation = sim.set.metadata.generation.map(|g| g + 1);
                    }
                    sim.set = set;
                }
                Action::Delete { target, .. } => {
                    let index = self.sets.iter().position(|s| object::name(&s.set) == target.name).expect("a set");
                    let deleted = self.sets.remove(index);
                    assert_eq!((deleted.pods, replicas(&deleted.set)), (0, 0), "a set in use was deleted");
                }
                Action::Merge { target, patch, .. } => {
                    assert_eq!(target.resource.kind, "Deployment");
                    let mut deployment = value(&self.deployment);
                    merge(&mut deployment, patch);
                    self.deployment = serde_json::from_value(deployment).expect("a deployment");
                }
                Action::DeleteAll { .. } => panic!("unexpected write: {write:?}"),
            }
        }
    }

    /// Reconciles once, applies the writes and checks the bounds.
    fn step(&mut self) -> Plan {
        let (total, ready_floor, scaling) = (self.total(), self.ready_floor(), self.is_scaling());
        let plan = self.reconcile(&[]);
        self.apply(&plan);
        let limits = self.limits();
        assert!(
            self.total() <= total.max(limits.max_replicas()),
            "surge exceeded: {} of {limits:?} by {plan:#?}",
            self.total()
        );
        if !scaling {
            let min_ready = ready_floor.min(limits.min_available());
            assert!(
                self.ready_floor() >= min_ready,
                "too few ready pods: {} of {min_ready} by {plan:#?}",
                self.ready_floor()
            );
        }
        plan
    }

    /// Creates or deletes pods until ReplicaSet `i` has as many as its spec requests.
    fn bring_to_size(&mut self, i: usize) {
        let Some(sim) = self.sets.get_mut(i) else { return };
        sim.pods = replicas(&sim.set);
        sim.ready = sim.ready.min(sim.pods);
    }

    fn make_ready(&mut self, i: usize) {
        let Some(sim) = self.sets.get_mut(i) else { return };
        sim.ready = (sim.ready + 1).min(sim.pods);
    }

    fn make_unready(&mut self, i: usize) {
        let Some(sim) = self.sets.get_mut(i) else { return };
        sim.ready = (sim.ready - 1).max(0);
    }

    /// Updates the status of ReplicaSet `i` from its simulated pods.
    fn report(&mut self, i: usize) {
        let Some(sim) = self.sets.get_mut(i) else { return };
        let observed = sim.set.status.as_ref().and_then(|s| s.observed_generation);
        sim.set.status = Some(ReplicaSetStatus {
            replicas: sim.pods,
            ready_replicas: Some(sim.ready),
            available_replicas: Some(sim.ready),
            // A ReplicaSet reports a generation as observed only after acting on it.
            observed_generation: if sim.pods == replicas(&sim.set) { sim.set.metadata.generation } else { observed },
            ..ReplicaSetStatus::default()
        });
    }

    fn edit(&mut self, change: impl FnOnce(&mut DeploymentSpec)) {
        change(&mut self.deployment.spec);
        self.deployment.metadata.generation = self.deployment.metadata.generation.map(|g| g + 1);
    }

    fn settle(&mut self) {
        let mut idle_rounds = 0;
        for _ in 0..300 {
            self.clock += 1;
            let plan = self.step();
            idle_rounds = if plan.steps.is_empty() { idle_rounds + 1 } else { 0 };
            // The latest ReplicaSet statuses have been observed by now.
            if idle_rounds > 1 && self.ready_floor() == self.limits().desired {
                return;
            }
            for i in 0..self.sets.len() {
                self.bring_to_size(i);
                self.make_ready(i);
                self.report(i);
            }
        }
        panic!("the rollout did not complete: {:#?}", self.deployment.status);
    }

    /// Returns the reason of the Deployment's condition of type `kind`.
    fn reason(&self, kind: &str) -> Option<&str> {
        let conditions = self.deployment.status.as_ref()?.conditions.as_ref()?;
        conditions.iter().find(|c| c.type_.as_deref() == Some(kind))?.reason.as_deref()
    }

    fn sizes(&self) -> Vec<i32> {
        self.sets.iter().map(|s| replicas(&s.set)).collect()
    }
}

fn int_or_percent() -> impl Strategy<Value = IntOrString> {
    prop_oneof![(0..4_i32).prop_map(IntOrString::Int), (0..=100_i32).prop_map(|p| IntOrString::String(format!("{p}%")))]
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 300, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn bounds_hold_and_rollouts_end(
        desired in 0..12_i32,
        surge in int_or_percent(),
        unavailable in int_or_percent(),
        steps in proptest::collection::vec((0..12_u8, 0..4_usize, 0..12_i32), 0..120),
    ) {
        let mut cluster = Cluster::new(deployment(desired, surge, unavailable));
        // `i` picks a ReplicaSet, and `n` is a template version or a replica count.
        for (operation, i, n) in steps {
            cluster.clock += 1;
            match operation {
                0..=3 => { cluster.step(); }
                4 | 5 => cluster.bring_to_size(i),
                // A change in readiness is reported at once. Scaling (4 and 5) is not, so the status lags behind it.
                6 | 7 => { cluster.make_ready(i); cluster.report(i); }
                8 => { cluster.make_unready(i); cluster.report(i); }
                9 => cluster.report(i),
                10 => cluster.edit(|s| s.template = template("web", &format!("v{}", n % 4))),
                _ => cluster.edit(|s| s.replicas = Some(n)),
            }
        }
        cluster.settle();
        let final_template = cluster.deployment.spec.template.clone();
        for sim in &cluster.sets {
            let newest = super::revision::has_template(&sim.set, &cluster.deployment);
            prop_assert_eq!(replicas(&sim.set), if newest { cluster.limits().desired } else { 0 }, "{:?}", final_template);
        }
        prop_assert!(cluster.sets.len() <= 3, "the history is limited");
        prop_assert_eq!(cluster.reason("Progressing"), Some("NewReplicaSetAvailable"));
        prop_assert_eq!(cluster.reason("Available"), Some("MinimumReplicasAvailable"));
        let status = cluster.deployment.status.clone().expect("a status");
        prop_assert_eq!(status.updated_replicas.unwrap_or(0), cluster.limits().desired);
        prop_assert_eq!(status.observed_generation, cluster.deployment.metadata.generation);
    }
}

fn quarter() -> IntOrString {
    IntOrString::String("25%".into())
}

fn annotation<'a>(object: &'a impl Object, name: &str) -> Option<&'a str> {
    object::annotation(object, name)
}

#[test]
fn rollback_reuses_old_set_with_new_revision() {
    let mut cluster = Cluster::new(deployment(4, quarter(), quarter()));
    cluster.deployment.metadata.annotations = Some(labels(&[("kubernetes.io/change-cause", "first")]));
    cluster.settle();
    assert_eq!(annotation(&cluster.deployment, REVISION_ANNOTATION), Some("1"));
    cluster.edit(|s| s.template = template("web", "v1"));
    cluster.settle();
    assert_eq!(annotation(&cluster.deployment, REVISION_ANNOTATION), Some("2"));
    cluster.edit(|s| s.template = template("web", "v0"));
    cluster.settle();
    assert_eq!(cluster.sizes(), [4, 0]);
    let first = &cluster.sets[0].set;
    assert_eq!(annotation(first, REVISION_ANNOTATION), Some("3"));
    assert_eq!(annotation(first, "deployment.kubernetes.io/revision-history"), Some("1"));
    assert_eq!(annotation(first, "kubernetes.io/change-cause"), Some("first"));
    assert_eq!(annotation(&cluster.deployment, REVISION_ANNOTATION), Some("3"));
}

#[test]
fn broken_template_stops_at_bounds_and_times_out() {
    let mut cluster = Cluster::new(deployment(4, quarter(), quarter()));
    cluster.settle();
    cluster.edit(|s| s.template = template("web", "broken"));
    for _ in 0..20 {
        cluster.step();
        cluster.bring_to_size(0);
        cluster.bring_to_size(1);
        cluster.report(0);
        cluster.report(1);
    }
    assert_eq!(cluster.sizes(), [3, 2]);
    assert_eq!(cluster.reason("Progressing"), Some("ReplicaSetUpdated"));
    let plan = cluster.reconcile(&[]);
    assert_eq!(plan.after.map(|d| d.as_secs()), Some(600));
    cluster.clock += 601;
    cluster.step();
    assert_eq!(cluster.reason("Progressing"), Some("ProgressDeadlineExceeded"));
    assert_eq!(cluster.reconcile(&[]), Plan::nothing());
}

#[test]
fn paused_deployment_scales_without_rollout() {
    let mut cluster = Cluster::new(deployment(2, quarter(), quarter()));
    cluster.settle();
    cluster.edit(|s| {
        s.paused = Some(true);
        s.template = template("web", "v1");
        s.replicas = Some(5);
    });
    for _ in 0..5 {
        cluster.step();
        cluster.bring_to_size(0);
    }
    assert_eq!(cluster.sizes(), [5]);
    assert_eq!(cluster.reason("Progressing"), Some("DeploymentPaused"));
    cluster.edit(|s| s.paused = None);
    cluster.settle();
    assert_eq!(cluster.sizes(), [0, 5]);
}

#[test]
fn recreate_waits_for_the_last_old_pod() {
    let mut recreate = deployment(3, quarter(), quarter());
    recreate.spec.strategy = Some(DeploymentStrategy { type_: Some("Recreate".into()), rolling_update: None });
    let mut cluster = Cluster::new(recreate);
    cluster.step();
    assert_eq!((cluster.reason("Progressing"), cluster.reason("Available")), (Some("NewReplicaSetCreated"), None));
    cluster.step();
    assert_eq!(cluster.sizes(), [3]);
    cluster.edit(|s| s.template = template("web", "v1"));
    let old = |pod: Pod, cluster: &Cluster| Arc::new(owned(pod, object::controller_reference(&cluster.sets[0].set)));
    let mut terminating = running("a", "n", Some(1));
    terminating.metadata.deletion_timestamp = Some(time(1));
    let mut finished = pod("b");
    finished.status.as_mut().expect("a status").phase = Some("Failed".into());
    let (terminating, finished) = (old(terminating, &cluster), old(finished, &cluster));
    for _ in 0..3 {
        let plan = cluster.reconcile(&[Arc::clone(&terminating), Arc::clone(&finished)]);
        cluster.apply(&plan);
    }
    assert_eq!(cluster.sizes(), [0], "an old pod is still terminating");
    assert_eq!(cluster.reason("Available"), Some("MinimumReplicasUnavailable"));
    let plan = cluster.reconcile(&[finished]);
    cluster.apply(&plan);
    assert_eq!(cluster.sizes(), [0, 3]);
}

#[test]
fn rollout_survives_strategy_and_size_change() {
    let mut cluster = Cluster::new(deployment(4, quarter(), quarter()));
    cluster.settle();
    cluster.edit(|s| s.template = template("web", "v1"));
    cluster.step();
    assert_eq!(cluster.sizes(), [3, 1]);
    cluster.edit(|s| {
        s.strategy = Some(DeploymentStrategy { type_: Some("Recreate".into()), rolling_update: None });
        s.replicas = Some(5);
    });
    cluster.settle();
    assert_eq!(cluster.sizes(), [0, 5]);
}

#[test]
fn adopted_set_with_current_template_becomes_new() {
    let mut cluster = Cluster::new(deployment(2, quarter(), quarter()));
    cluster.settle();
    let set = &mut cluster.sets[0].set;
    let reference = set.metadata.owner_references.take().expect("an owner");
    set.metadata.name = Some("old".into());
    let plan = cluster.reconcile(&[]);
    let adoption = plan.writes().map(|w| &w.action).collect::<Vec<_>>();
    assert!(matches!(&adoption[..], [Action::Merge { target, .. }] if target.name == "old"), "{plan:#?}");
    cluster.sets[0].set.metadata.owner_references = Some(reference);
    cluster.settle();
    assert_eq!(cluster.sizes(), [2]);
}

#[test]
fn name_collision_changes_hash() {
    let cluster = Cluster::new(deployment(1, quarter(), quarter()));
    let foreign = ReplicaSet { metadata: meta(&new_name(&cluster.deployment)), ..ReplicaSet::default() };
    let plan = plan(&Input {
        deployment: &cluster.deployment,
        sets: &[],
        same_name_set: Some(&foreign),
        pods: &[],
        failure: None,
        now: at(1),
    });
    assert!(!plan.writes().any(|w| matches!(w.action, Action::Create { .. })));
    let mut after = Cluster::new(cluster.deployment.clone());
    after.apply(&plan);
    assert_eq!(after.deployment.status.as_ref().and_then(|s| s.collision_count), Some(1));
    assert_ne!(new_name(&after.deployment), new_name(&cluster.deployment));
}

#[test]
fn percentages_saturate() {
    for percent in ["9223372036854775807%", "99999999999999999999999%"] {
        let limits = Limits::of(&deployment(3, IntOrString::String(percent.into()), IntOrString::Int(0)));
        assert_eq!((limits.surge, limits.unavailable), (i32::MAX, 0), "{percent}");
    }
}

#[test]
fn replica_sums_and_revisions_saturate() {
    for scaled_to in [i32::MAX, 3] {
        let mut cluster = Cluster::new(deployment(i32::MAX, IntOrString::Int(i32::MAX), IntOrString::Int(0)));
        for image in ["v1", "v2", "v3"] {
            cluster.deployment.spec.template = template("web", image);
            cluster.apply(&cluster.reconcile(&[]));
            for SimulatedSet { set, .. } in &mut cluster.sets {
                set.spec.replicas = Some(i32::MAX);
                let annotations = set.metadata.annotations.get_or_insert_default();
                annotations.insert(REVISION_ANNOTATION.to_owned(), i64::MAX.to_string());
                set.status = Some(ReplicaSetStatus {
                    replicas: i32::MAX,
                    ready_replicas: Some(i32::MAX),
                    available_replicas: Some(i32::MAX),
                    terminating_replicas: Some(i32::MAX),
                    observed_generation: set.metadata.generation,
                    ..ReplicaSetStatus::default()
                });
            }
        }
        cluster.deployment.spec.replicas = Some(scaled_to);
        cluster.apply(&cluster.reconcile(&[]));
        assert!(cluster.sets.iter().all(|sim| replicas(&sim.set) >= 0));
        assert_eq!(cluster.deployment.status.as_ref().and_then(|status| status.replicas), Some(i32::MAX));
    }
}
