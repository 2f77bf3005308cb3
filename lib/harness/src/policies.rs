//! Random NetworkPolicies, and a reference model based on the Kubernetes documentation.
//!
//! `POLICY_ROUNDS=500` makes the tests that use them run longer, and `POLICY_SEED` sets the first seed.

mod random;
mod reference_model;

use std::{env, ops::Range};

pub use random::{PODS, PORTS, PolicyConnection, PolicyPeer, PolicyScenario};
pub use reference_model::allows;

/// The default number of rounds with real connections.
const ROUNDS: u64 = 8;

/// Returns one seed for each of the configured rounds.
pub fn seeds() -> Range<u64> {
    seeds_with_multiplier(1)
}

/// Returns `multiplier` seeds for each of the configured rounds.
pub fn seeds_with_multiplier(multiplier: u64) -> Range<u64> {
    let env_number = |name: &str| env::var(name).ok()?.parse::<u64>().ok();
    let first = env_number("POLICY_SEED").unwrap_or(1);
    first..first + env_number("POLICY_ROUNDS").unwrap_or(ROUNDS) * multiplier
}
