//! Tests that no accident of an operator loses data.
//!
//! The random operator works on three servers and two nodes, while a client writes to the store and pods write to
//! volumes. It follows the manual and the advice of error messages, and never passes `--force`.
//!
//! - [`actions`]: what it does; [`jobs`]: its commands for a running cluster
//! - [`run`]: sets up the cluster and performs a step; [`recovery`]: brings the cluster back after each
//! - [`writer`], [`volumes`]: write data; [`ledger`]: what was acknowledged; pure
//! - [`settings`]: which settings the cluster may have, and which a server enforces
//! - [`invariants`]: compares the cluster and its backups with the ledger
//! - [`machine`], [`process`], [`clock`], [`api`]: run the binary, and send requests to it
//!
//! `docs/contributing/testing.md` lists the variables.

mod actions;
mod clock;
mod invariants;
mod jobs;
mod ledger;
mod machine;
mod process;
mod recovery;
mod run;
mod settings;
mod volumes;
mod writer;

use std::{
    env,
    time::{Duration, Instant, SystemTime},
};

use anyhow::{Context, Result};
use e2e::wait::seconds;
use fastrand::Rng;

use run::Operator;

/// For every wait and command. A debug build on an overloaded machine must meet it.
const DEADLINE: Duration = seconds(240);

#[test]
fn random_operator_loses_no_data() -> Result<()> {
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH)?;
    let seed = env_number("OPERATOR_SEED")?.unwrap_or(now.as_secs());
    let names = env::var("OPERATOR_ACTIONS").ok();
    let selected = actions::select(names.as_deref())?;
    let duration = seconds(env_number("OPERATOR_SECONDS")?.unwrap_or_default());
    let default_steps = if duration.is_zero() { selected.len() } else { 1 };
    let min_steps = env_number("OPERATOR_STEPS")?.map_or(default_steps, |steps| steps as usize);
    let filter = names.map(|names| format!(" OPERATOR_ACTIONS={names}")).unwrap_or_default();
    let replay = |steps: usize| {
        let command = "cargo test -p e2e --test lifecycle random_operator -- --nocapture";
        format!("to reproduce:  OPERATOR_SEED={seed} OPERATOR_STEPS={steps}{filter} {command}")
    };
    eprintln!("OPERATOR_SEED={seed}");

    let mut operator = Operator::start(seed).with_context(|| replay(1))?;
    let mut rng = Rng::with_seed(seed);
    let mut steps = Vec::new();
    let started = Instant::now();
    for action in actions::shuffled_passes(selected, rng.fork()) {
        steps.push(action.name);
        eprintln!("step {} at {} s: {}", steps.len(), started.elapsed().as_secs(), action.name);
        // Each step has its own generator, so that a retry changes no later step's choices.
        operator
            .step(action, rng.fork())
            .inspect_err(|_| operator.print_logs())
            .with_context(|| format!("steps: {}\n{}", steps.join(", "), replay(steps.len())))?;
        if steps.len() >= min_steps && started.elapsed() >= duration {
            break;
        }
    }
    operator.finish().with_context(|| replay(steps.len()))
}

fn env_number(name: &str) -> Result<Option<u64>> {
    env::var(name).ok().map(|text| text.parse().with_context(|| format!("{name} must be a number"))).transpose()
}
