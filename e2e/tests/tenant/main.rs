//! Tests that a tenant cannot harm another namespace or the cluster.
//!
//! The random tenant has the role `edit` in one namespace of a cluster with two nodes, extended by the Gateway API. It
//! writes every kind that the role allows, with values that a second namespace, the neighbor, and the cluster use.
//! After each round, the neighbor must see what it saw before. The tenant also sends traffic, which must not
//! reach the neighbor's isolated pods.
//!
//! - [`neighbor`]: sets up the second namespace; [`images`]: pushes the tenant's images
//! - [`vocabulary`]: finds the values that the cluster uses; pure
//! - [`plan`] (with [`draw`], [`generators`] and [`gateways`]): generates the actions from a seed; pure
//! - [`run`]: performs them; [`marker`]: shows that the nodes have acted on them
//! - [`observe`] (with [`backup`]): collects what the neighbor sees
//! - [`invariants`]: compares that with the start; pure
//! - [`traffic`]: sends requests for the isolated pods, in the ways that [`attempts`] generates
//! - [`doctor`]: checks what the doctor says of both namespaces
//!
//! `docs/contributing/testing.md` lists the variables. [`permissions`] checks the manual's page on multi-tenancy.

mod attempts;
mod draw;
mod gateways;
mod generators;
mod invariants;
mod plan;
mod vocabulary;

mod api;
mod backup;
mod doctor;
mod images;
mod manual;
mod marker;
mod neighbor;
mod observe;
mod permissions;
mod run;
mod traffic;

use std::{
    env,
    time::{Duration, Instant, SystemTime},
};

use anyhow::{Context, Result};

use run::{Filter, Tenant};

/// The length of a run without `TENANT_SECONDS`.
const DEFAULT_ROUNDS: usize = 2;

fn env_number(name: &str) -> Result<Option<u64>> {
    env::var(name).ok().map(|text| text.parse().with_context(|| format!("{name} must be a number"))).transpose()
}

#[test]
fn random_tenant_cannot_harm_another_namespace() -> Result<()> {
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH)?;
    let seed = env_number("TENANT_SEED")?.unwrap_or(now.as_secs());
    let duration = env_number("TENANT_SECONDS")?.map(Duration::from_secs);
    let min_rounds = env_number("TENANT_ROUNDS")?.map_or(DEFAULT_ROUNDS, |rounds| rounds as usize);
    let filter = Filter { kinds: env::var("TENANT_KINDS").ok(), subject: env::var("TENANT_SUBJECT").ok() };
    let replay = |rounds: usize| {
        let command = "cargo test -p e2e --test tenant random_tenant -- --nocapture";
        format!("to reproduce:  TENANT_SEED={seed} TENANT_ROUNDS={rounds} {filter}{command}")
    };
    eprintln!("{}", replay(min_rounds));
    let mut tenant = Tenant::start(seed, &filter).with_context(|| replay(1))?;
    let started = Instant::now();
    for number in 1.. {
        tenant.round(number).with_context(|| format!("round {number}; {}", replay(number)))?;
        if number >= min_rounds && started.elapsed() >= duration.unwrap_or_default() {
            break;
        }
    }
    tenant.finish()
}
