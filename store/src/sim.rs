//! Deterministic simulation of a cluster: members, disks, network and clients run in one thread under a virtual clock.
//! One seed decides everything, so a failing run can be replayed.
//!
//! `simulation` is the event loop, `faults` injects faults, `clients` use the store and record the history, and
//! `check` verifies it.
//!
//! The real driver, log and checkpointer run; only threads, clocks, disks and the network are simulated. The checkpoint
//! is left out, because sled has its own files and threads and is only a cache.

mod check;
mod clients;
mod faults;
mod simulation;

use std::{
    panic::{AssertUnwindSafe, catch_unwind},
    thread,
    time::{Duration, Instant, SystemTime, UNIX_EPOCH},
};

use self::{
    faults::InjectedBug,
    simulation::{Plan, Simulation},
};

/// Runs one seed. The error describes the violation.
fn run(seed: u64, injected_bug: Option<InjectedBug>) -> Result<simulation::Summary, String> {
    let result = catch_unwind(AssertUnwindSafe(|| Simulation::new(Plan::of(seed, injected_bug)).run()));
    result.unwrap_or_else(|panic| {
        let text = panic.downcast_ref::<&str>().map(|text| (*text).to_owned());
        Err(format!("panic: {}", text.or_else(|| panic.downcast_ref::<String>().cloned()).unwrap_or_default()))
    })
}

fn env_number(name: &str) -> Option<u64> {
    std::env::var(name).ok().map(|text| text.parse().unwrap_or_else(|_| panic!("{name}={text} is not a number")))
}

/// Runs seeds for `SIM_SECONDS` (default 10), or exactly `SIM_SEEDS` of them, starting at `SIM_SEED` (default: derived
/// from the time). `SIM_SEED=N SIM_SEEDS=1` replays one.
#[test]
fn seeds_run_clean() {
    #[expect(clippy::disallowed_methods, reason = "only the first seed depends on the clock")]
    let (started, now) = (Instant::now(), SystemTime::now());
    let first = env_number("SIM_SEED").unwrap_or_else(|| {
        now.duration_since(UNIX_EPOCH).map_or(0, |since| since.as_secs()).wrapping_mul(1_000_003) % 1_000_000_000
    });
    let max_seeds = env_number("SIM_SEEDS").unwrap_or(u64::MAX);
    let time_limit =
        env_number("SIM_SEEDS").map_or(Duration::from_secs(env_number("SIM_SECONDS").unwrap_or(10)), |_| Duration::MAX);
    let workers = thread::available_parallelism().map_or(1, |count| count.get() as u64);
    // Workers take interleaved seeds, so that together they cover a contiguous range.
    let work = |worker: u64| {
        let (mut seeds_run, mut total) = (0, simulation::Summary::default());
        for offset in (worker..max_seeds).step_by(workers as usize) {
            if started.elapsed() >= time_limit {
                break;
            }
            let seed = first + offset;
            match run(seed, None) {
                Ok(summary) => total.add(&summary),
                Err(violation) => panic!(
                    "seed {seed}: {violation}\nto run it again: SIM_SEED={seed} SIM_SEEDS=1 cargo test -p store --lib sim::seeds_run_clean -- --nocapture"
                ),
            }
            seeds_run += 1;
        }
        (seeds_run, total)
    };
    let (mut seeds_run, mut total) = (0, simulation::Summary::default());
    thread::scope(|scope| {
        let threads: Vec<_> = (0..workers).map(|worker| scope.spawn(move || work(worker))).collect();
        for thread in threads {
            let (worker_seeds, summary) = thread.join().expect("see the failing seed above");
            seeds_run += worker_seeds;
            total.add(&summary);
        }
    });
    println!("{seeds_run} seeds from {first} on, clean: {total:?}");
    assert!(total.acknowledged_txns > 0, "no write was acknowledged");
}

#[test]
fn same_seed_replays_identically() {
    for seed in 1..4 {
        assert_eq!(run(seed, None), run(seed, None), "seed {seed}");
    }
}

/// Checks that the simulation detects each deliberately injected bug within a few seeds.
#[test]
fn injected_bugs_are_detected() {
    const SEEDS: u64 = 200;
    for injected_bug in InjectedBug::ALL {
        let found = (1..=SEEDS).find_map(|seed| run(seed, Some(injected_bug)).err().map(|violation| (seed, violation)));
        let (seed, violation) = found.unwrap_or_else(|| panic!("{injected_bug:?} was not found by {SEEDS} seeds"));
        println!("{injected_bug:?}: seed {seed}: {}", violation.lines().next().unwrap_or_default());
    }
}
