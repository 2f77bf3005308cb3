//! Deterministic simulation of the control plane: the workload plans, the scheduler, nodes, users and lagging caches,
//! against an in-memory API server and a simulated clock. One seed determines every event, so a failure can be
//! replayed.
//!
//! - [`api_server`]: applies writes; [`caches`]: lagging views of them
//! - [`reconcile`]: one reconcile of each controller; [`manifests`]: the users' objects
//! - [`run`]: picks the next actor and injects lost writes, conflicts and leader changes
//! - [`check`]: the invariants

mod api_server;
mod caches;
mod check;
mod manifests;
mod reconcile;
mod run;

use std::{
    panic::{AssertUnwindSafe, catch_unwind},
    thread,
    time::{Duration, Instant, SystemTime, UNIX_EPOCH},
};

use self::{
    check::CheckResult,
    reconcile::{ControllerKind, Task},
};
use crate::framework::plan::{Action, Plan};

/// A deliberately injected bug, to show that the checks detect it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// The scheduler forgets that it has bound a pod.
    DoubleBind,
    IgnoreDisruptionBudget,
    SkipGarbageCollection,
    /// A StatefulSet force-deletes its pods.
    ForceDeletePods,
    /// A ReplicaSet creates an extra pod.
    CreateExtraPod,
    /// The Deployment controller scales every ReplicaSet that it updates to zero.
    ScaleToZero,
}

impl Fault {
    const ALL: [Fault; 6] = [
        Fault::DoubleBind,
        Fault::IgnoreDisruptionBudget,
        Fault::SkipGarbageCollection,
        Fault::ForceDeletePods,
        Fault::CreateExtraPod,
        Fault::ScaleToZero,
    ];

    /// Returns the workloads that expose the fault.
    fn workloads(self) -> &'static [&'static str] {
        match self {
            Fault::ForceDeletePods => &["db"],
            Fault::DoubleBind
            | Fault::IgnoreDisruptionBudget
            | Fault::SkipGarbageCollection
            | Fault::CreateExtraPod
            | Fault::ScaleToZero => &["web"],
        }
    }

    fn inject(self, (component, _): &Task, plan: &mut Plan) {
        match (self, component) {
            (Fault::SkipGarbageCollection, ControllerKind::GarbageCollector) => plan.steps.clear(),
            (Fault::CreateExtraPod, ControllerKind::ReplicaSets) => {
                for step in &mut plan.steps {
                    let new = step.writes.iter().find(|write| matches!(write.action, Action::Create { .. })).cloned();
                    step.writes.extend(new);
                }
            }
            _ => plan.steps.iter_mut().flat_map(|step| &mut step.writes).for_each(|write| {
                match (self, component, &mut write.action) {
                    (Fault::ForceDeletePods, ControllerKind::StatefulSets, Action::Delete { options, .. }) => {
                        options.grace_period_seconds = Some(0);
                    }
                    (Fault::ScaleToZero, ControllerKind::Deployments, Action::Replace { object, .. }) => {
                        object["spec"]["replicas"] = 0.into();
                    }
                    _ => {}
                }
            }),
        }
    }
}

fn run_seed(seed: u64, fault: Option<Fault>) -> CheckResult {
    let outcome = catch_unwind(AssertUnwindSafe(|| run::simulate(seed, fault)));
    outcome.unwrap_or_else(|_| Err("panicked; see the output above".to_owned()))
}

fn env_number(name: &str) -> Option<u64> {
    std::env::var(name).ok().map(|text| text.parse().unwrap_or_else(|_| panic!("{name}={text} is not a number")))
}

/// Runs as many seeds as fit into `MODEL_SECONDS` (default 5), or `MODEL_SEEDS` of them, starting at `MODEL_SEED`
/// (default: derived from the time). `MODEL_SEED=N MODEL_SEEDS=1` replays one.
#[test]
fn seeds_run_clean() {
    #[expect(clippy::disallowed_methods, reason = "only the first seed is nondeterministic")]
    let (started, now) = (Instant::now(), SystemTime::now());
    let first = env_number("MODEL_SEED").unwrap_or_else(|| {
        now.duration_since(UNIX_EPOCH).map_or(0, |since| since.as_secs()).wrapping_mul(1_000_003) % 1_000_000_000
    });
    let max_seeds = env_number("MODEL_SEEDS");
    let time_limit = max_seeds.map_or(Duration::from_secs(env_number("MODEL_SECONDS").unwrap_or(5)), |_| Duration::MAX);
    let workers = thread::available_parallelism().map_or(1, |count| count.get() as u64);
    let work = |worker: u64| {
        let mut passed = 0_u64;
        for seed in (first + worker..first + max_seeds.unwrap_or(1 << 32)).step_by(workers as usize) {
            if started.elapsed() >= time_limit {
                break;
            }
            if let Err(failure) = run_seed(seed, None) {
                panic!(
                    "seed {seed}: {failure}\nreplay with: MODEL_SEED={seed} MODEL_SEEDS=1 cargo test -p controllers --lib sim::seeds_run_clean"
                );
            }
            passed += 1;
        }
        passed
    };
    let seeds_run: u64 = thread::scope(|scope| {
        let threads: Vec<_> = (0..workers).map(|worker| scope.spawn(move || work(worker))).collect();
        threads.into_iter().map(|thread| thread.join().expect("a seed failed; see the output above")).sum()
    });
    println!("{seeds_run} seeds from {first} on, clean");
    assert!(seeds_run > 0, "no seed was run");
}

/// Each injected fault is detected within a few hundred seeds.
#[test]
fn injected_faults_are_detected() {
    const SEEDS: u64 = 500;
    for fault in Fault::ALL {
        let found = (1..=SEEDS).find_map(|seed| run_seed(seed, Some(fault)).err().map(|failure| (seed, failure)));
        let (seed, failure) = found.unwrap_or_else(|| panic!("{fault:?} was not found by {SEEDS} seeds"));
        println!("{fault:?}: seed {seed}: {}", failure.lines().next().unwrap_or_default());
    }
}
