//! Service proxy metrics, under kube-proxy's names where they exist so that dashboards work.

use std::{
    collections::BTreeMap,
    net::SocketAddr,
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

use api::{
    metrics::{MetricType, MetricsPage, histogram::Histogram},
    net::ip_family::Family,
};
use client::Key;

use crate::{
    nft::{
        batch::{COUNT_CHAIN, DROP_CHAIN, REJECT_CHAIN, SOURCE_DENIED_CHAIN, Table},
        counters::{self, Destination},
        frontend::{Frontend, FrontendKind, Protocol},
        netlink::AddressFamily,
    },
    proxy::ruleset::{Owner, Ruleset},
};

/// In seconds, from a small update to a full table.
const SYNC_BUCKETS: &[f64] =
    &[0.001, 0.002, 0.004, 0.008, 0.016, 0.032, 0.064, 0.128, 0.256, 0.512, 1.024, 2.048, 4.096, 8.192, 16.384];
/// In seconds, up to a change that a disconnected node sees only after reconnecting.
const PROGRAMMING_BUCKETS: &[f64] =
    &[0.005, 0.01, 0.02, 0.05, 0.1, 0.25, 0.5, 1.0, 2.0, 5.0, 10.0, 20.0, 30.0, 60.0, 120.0, 300.0];

/// The `reason` label of each counter set.
const REJECTION_REASONS: [(&str, &str); 3] =
    [(REJECT_CHAIN, "no_endpoints"), (DROP_CHAIN, "no_local_endpoints"), (SOURCE_DENIED_CHAIN, "source_ranges")];

/// Rule sync metrics.
pub struct SyncMetrics {
    duration: Histogram,
    programming_latency: Histogram,
    failures: AtomicU64,
}

impl Default for SyncMetrics {
    fn default() -> SyncMetrics {
        SyncMetrics {
            duration: Histogram::new(SYNC_BUCKETS),
            programming_latency: Histogram::new(PROGRAMMING_BUCKETS),
            failures: AtomicU64::new(0),
        }
    }
}

impl SyncMetrics {
    /// Records a successful sync's duration and the age of each change in it.
    pub fn record_success(&self, duration: Duration, ages: impl Iterator<Item = Duration>) {
        self.duration.observe(duration);
        ages.for_each(|age| self.programming_latency.observe(age));
    }

    pub fn record_failure(&self) {
        self.failures.fetch_add(1, Ordering::Relaxed);
    }

    pub fn write(&self, page: &mut MetricsPage) {
        let name = "kubeproxy_sync_proxy_rules_duration_seconds";
        self.duration.write(page, name, "Duration of proxy rule syncs in seconds.", &[]);
        let name = "kubeproxy_network_programming_duration_seconds";
        let help = "Time in seconds from an endpoint change until its rules are applied.";
        self.programming_latency.write(page, name, help, &[]);
        let name = "kubeproxy_sync_proxy_rules_nftables_sync_failures_total";
        page.family(name, MetricType::Counter, "Number of failed nftables syncs.");
        page.sample(name, &[], self.failures.load(Ordering::Relaxed) as f64);
    }
}

/// A snapshot of the nftables counters.
pub struct Counts {
    /// Per table, by counter set.
    connections: Vec<BTreeMap<&'static str, Vec<(Destination, u64)>>>,
    /// Other dropped packets, by reason.
    dropped: BTreeMap<String, u64>,
}

impl Counts {
    /// Reads the counters. Unreadable ones are skipped until the next scrape.
    pub fn read(tables: &[Table<'_>]) -> Counts {
        let connections = |table: &Table<'_>| {
            [COUNT_CHAIN, REJECT_CHAIN, DROP_CHAIN, SOURCE_DENIED_CHAIN]
                .map(|set| (set, counters::set_counters(*table, set).unwrap_or_default()))
                .into()
        };
        let mut dropped: BTreeMap<String, u64> = BTreeMap::new();
        let bridge = tables.first().map(|table| (AddressFamily::Bridge, table.name));
        let all_tables = tables.iter().map(|table| (AddressFamily::Ip(table.family), table.name)).chain(bridge);
        for (reason, count) in
            all_tables.flat_map(|(family, table)| counters::counters(family, table).unwrap_or_default())
        {
            *dropped.entry(reason).or_default() += count;
        }
        Counts { connections: tables.iter().map(connections).collect(), dropped }
    }

    /// Writes the metrics, attributing destinations through each table's ruleset.
    pub fn write(&self, page: &mut MetricsPage, rulesets: &[Ruleset]) {
        let name = "minik8s_service_connections_total";
        page.family(name, MetricType::Counter, "Connections that this node forwarded to a Service endpoint.");
        for (service, count) in self.by_service(rulesets, COUNT_CHAIN) {
            page.sample(name, &[("namespace", &service.namespace), ("service", &service.name)], count as f64);
        }
        let name = "minik8s_service_refused_packets_total";
        let help = "Initial packets of Service connections that this node rejected or dropped.";
        page.family(name, MetricType::Counter, help);
        for (set, reason) in REJECTION_REASONS {
            for (service, count) in self.by_service(rulesets, set) {
                let labels = [("namespace", &*service.namespace), ("service", &*service.name), ("reason", reason)];
                page.sample(name, &labels, count as f64);
            }
        }
        let name = "minik8s_network_dropped_packets_total";
        let help = "Packets that this node's rules rejected or dropped for other reasons.";
        page.family(name, MetricType::Counter, help);
        for (reason, count) in &self.dropped {
            page.sample(name, &[("reason", reason)], *count as f64);
        }
    }

    fn by_service<'r>(&self, rulesets: &'r [Ruleset], set: &str) -> BTreeMap<&'r Key, u64> {
        let mut totals: BTreeMap<&Key, u64> = BTreeMap::new();
        for (sets, ruleset) in self.connections.iter().zip(rulesets) {
            for ((protocol, destination), count) in sets.get(set).into_iter().flatten() {
                // Counts of deleted Services are omitted.
                if let Some(Owner::Service(key)) = destination_owner(ruleset, *protocol, *destination) {
                    *totals.entry(key).or_default() += count;
                }
            }
        }
        totals
    }
}

/// Returns the owner of a Service IP or NodePort.
fn destination_owner(ruleset: &Ruleset, protocol: Protocol, destination: SocketAddr) -> Option<&Owner> {
    let frontend = |kind| {
        let ip = match kind {
            FrontendKind::Vip | FrontendKind::VipOutside => destination.ip(),
            FrontendKind::NodePort | FrontendKind::NodePortOutside => Family::of(destination.ip()).unspecified(),
        };
        Frontend { kind, ip, protocol, port: destination.port() }
    };
    FrontendKind::ALL.into_iter().find_map(|kind| ruleset.winning_claim(&frontend(kind))).map(|(owner, _)| owner)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proxy::ruleset::{FrontendAction, Rules};

    #[test]
    fn counts_are_attributed_to_their_service() {
        let mut ruleset = Ruleset::default();
        let (web, endpoint) = (Owner::Service(Key::new("shop", "web")), "10.244.1.2:80".parse().unwrap());
        let frontends = [(FrontendKind::Vip, "10.96.1.1", 80), (FrontendKind::NodePortOutside, "0.0.0.0", 30080)];
        let frontends = frontends.map(|(kind, ip, port)| {
            let frontend = Frontend { kind, ip: ip.parse().unwrap(), protocol: Protocol::Tcp, port };
            (frontend, FrontendAction::Balance(vec![endpoint]))
        });
        ruleset.apply([(web.clone(), Some(Rules { frontends: frontends.into(), ..Rules::default() }))]);
        for (destination, is_web) in
            [("10.96.1.1:80", true), ("192.0.2.1:30080", true), ("10.96.1.1:81", false), ("192.0.2.1:80", false)]
        {
            assert_eq!(
                destination_owner(&ruleset, Protocol::Tcp, destination.parse().unwrap()),
                is_web.then_some(&web),
                "{destination}"
            );
        }
    }
}
