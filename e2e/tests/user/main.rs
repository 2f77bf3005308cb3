//! A randomized chaos test on a cluster of one server and three nodes. A simulated user applies, deletes and scales
//! workloads, sends malformed bodies, removes images and nodes, restarts and kills processes, fills disks and steps
//! clocks. After each round every Service must respond from every node, all caches must be current, and nothing may
//! have leaked.
//!
//! - [`plan`] (with [`malformed`]): generates the actions from a seed; pure
//! - [`run`]: performs them; [`clock`]: steps one process's wall clock
//! - [`observe`]: collects the state of the API, the network and the hosts
//! - [`invariants`]: checks that state; pure
//!
//! `USER_SECONDS` sets the duration, and `USER_SEED` the seed.

// Shared with the fault tests, which also fill disks.
#[path = "../faults/disk.rs"]
#[expect(dead_code, reason = "only the fault tests use the other disk failures")]
mod disk;

mod malformed;
mod plan;

mod clock;
mod invariants;
mod observe;
mod run;

use std::time::{Duration, Instant, SystemTime};

use anyhow::{Context, Result};

use plan::{Rounds, Size};

const DEFAULT_SECONDS: u64 = 60;

fn env_number(name: &str) -> Option<u64> {
    std::env::var(name).ok().and_then(|text| text.parse().ok())
}

#[test]
fn random_actions_keep_the_cluster_consistent() -> Result<()> {
    let seconds = env_number("USER_SECONDS").unwrap_or(DEFAULT_SECONDS);
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH)?;
    let seed = env_number("USER_SEED").unwrap_or(now.as_secs());
    let replay = format!("USER_SECONDS={seconds} USER_SEED={seed} cargo test -p e2e --test user -- --nocapture");
    eprintln!("to reproduce:  {replay}");
    let mut user = run::User::start()?;
    let end = Instant::now() + Duration::from_secs(seconds);
    let size = Size { nodes: run::NODES.len(), bodies: malformed::BODIES.len() };
    for (number, round) in (1..).zip(Rounds::new(seed, size)) {
        user.round(number, &round).with_context(|| format!("round {number}; to reproduce:  {replay}"))?;
        if Instant::now() >= end {
            break;
        }
    }
    Ok(())
}
