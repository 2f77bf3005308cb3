//! Publishes DNS-01 challenges as TXT records, and removes them.
//!
//! Zones, aliases and name servers come from the provider, because a home network's resolver often has its own version
//! of the domain.

mod cloudflare;
mod config;
mod error;
mod nameserver;
mod provider;
mod rfc2136;
#[cfg(test)]
mod tests;

use std::{collections::BTreeSet, time::Duration};

use serde::{Deserialize, Serialize};
use tokio::time::{sleep, timeout};

use self::{config::Solver, nameserver::Nameserver, provider::Zone};
pub use self::{
    config::{DnsConfig, DnsConfigError, DnsConfigFile},
    error::Error,
};
use super::backoff::WEEK;

/// Cloudflare's minimum.
const TTL_SECONDS: u32 = 60;
/// Ends a loop of aliases.
const MAX_CNAMES: usize = 8;
const PROBE_INTERVAL: Duration = Duration::from_secs(2);

/// A TXT record that the controller has added, or is about to add.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct TxtRecord {
    /// The certificate's host, which selects the solver.
    host: String,
    zone_id: String,
    name: String,
    value: String,
    created_at: i64,
}

pub struct Challenge<'a> {
    pub record: TxtRecord,
    solver: &'a Solver,
    /// Those that the CA may ask.
    nameservers: Vec<Nameserver>,
}

impl<'a> Challenge<'a> {
    /// Finds the name and zone of a host's record. Changes nothing.
    pub async fn locate(config: &'a DnsConfig, host: &str, value: &str, now: i64) -> Result<Challenge<'a>, Error> {
        let solver = config.solver(host).ok_or_else(|| Error::NoZone(host.to_owned()))?;
        let (name, zone) = follow_cnames(solver, &format!("_acme-challenge.{}", base_domain(host))).await?;
        let configured = &solver.check_nameservers;
        let nameservers = if configured.is_empty() { zone.nameservers } else { configured.clone() };
        let record =
            TxtRecord { host: host.to_owned(), zone_id: zone.id, name, value: value.to_owned(), created_at: now };
        Ok(Challenge { record, solver, nameservers })
    }

    /// Keeps the name's other records. A domain and its wildcard need two at once.
    pub async fn publish(&self) -> Result<(), Error> {
        self.solver.provider.add(&self.record).await
    }
}

/// Waits until all name servers have the records, because the CA validates only once. Returns one that does not.
pub async fn wait_for_propagation(challenges: &[Challenge<'_>], limit: Duration) -> Option<Error> {
    let mut waiting_for = None;
    let wait = async {
        for Challenge { record, nameservers, .. } in challenges {
            for nameserver in nameservers {
                waiting_for = Some(Error::NotPropagated { nameserver: nameserver.clone(), name: record.name.clone() });
                while !nameserver.has_txt(&record.name, &record.value).await {
                    sleep(PROBE_INTERVAL).await;
                }
            }
        }
    };
    let is_complete = timeout(limit, wait).await.is_ok();
    if is_complete { None } else { waiting_for }
}

/// Removes exactly these records. Returns those to try again.
pub async fn remove(config: &DnsConfig, records: Vec<TxtRecord>, now: i64) -> Vec<TxtRecord> {
    let mut remaining = Vec::new();
    // An unreachable provider costs one timeout per zone.
    let mut failed_zones = BTreeSet::new();
    for record in records {
        if let Some(solver) = config.solver(&record.host)
            && !failed_zones.contains(&record.zone_id)
        {
            let Err(error) = solver.provider.remove(&record).await else { continue };
            tracing::warn!(name = %record.name, %error, "failed to remove the TXT record of an ACME challenge");
            failed_zones.insert(record.zone_id.clone());
            // Last in the next attempt, so that a record that is always refused does not block its zone.
            remaining.push(record);
        } else {
            remaining.insert(0, record);
        }
    }
    for record in remaining.extract_if(.., |record| record.created_at < now - WEEK) {
        tracing::warn!(name = %record.name, "giving up on the TXT record of an ACME challenge; delete it yourself");
    }
    remaining
}

async fn follow_cnames(solver: &Solver, start: &str) -> Result<(String, Zone), Error> {
    let mut name = start.to_owned();
    for _ in 0..=MAX_CNAMES {
        name = match solver.provider.zone(&name).await? {
            Some(zone) => match solver.provider.cname(&zone, &name).await? {
                Some(target) => target,
                None => return Ok((name, zone)),
            },
            None => {
                let target = nameserver::resolve_cname(&solver.recursive_nameservers, &name).await?;
                target.ok_or(Error::NoZone(name))?
            }
        };
    }
    Err(Error::CnameLoop(start.to_owned()))
}

fn base_domain(host: &str) -> &str {
    host.strip_prefix("*.").unwrap_or(host)
}

/// Returns the name and its parents, longest first.
fn ancestors(name: &str) -> Vec<&str> {
    std::iter::successors(Some(name), |name| parent(name)).collect()
}

fn parent(name: &str) -> Option<&str> {
    name.split_once('.').map(|(_, parent)| parent)
}

/// Names are in lower case, without the final dot.
fn normalize(name: &str) -> String {
    name.trim_end_matches('.').to_ascii_lowercase()
}
