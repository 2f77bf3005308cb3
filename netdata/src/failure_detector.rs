//! Finds the nodes that do not respond, so that this node stops sending new connections to their endpoints.
//!
//! - `targets`: which nodes to probe, and at which address.
//! - `detector`: the state machine that schedules probes and reaches verdicts.
//! - `sockets`: the probes, which the peer's kernel answers.
//! - `avoided`: the result, for the Service proxy, DNS and the ingress.
//!
//! Verdicts are local: they need no server, and no node acts on another's.

mod detector;
mod sockets;
mod targets;

use std::{
    fs,
    net::IpAddr,
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use api::{
    metrics::{MetricType, MetricsPage},
    net::ip_family::HasIpFamily,
};
use client::{Client, Heartbeat, state_file::StateFile, watchdog};
use k8s_openapi::api::core::v1::Node;
use shared::{avoided_nodes::AvoidedNodes, views::endpoint_slice::EndpointSlice};
use tokio::{sync::watch, time::sleep};

use self::{
    detector::{Detector, Health, Statuses},
    sockets::Sockets,
    targets::{LocalNode, Targets},
};
use crate::{
    Config,
    nft::{
        batch::{RETRANSMITTED_SET, Table},
        counters,
    },
};

/// Selecting the targets reads every Node and EndpointSlice, so the pause before it grows with their number.
const SELECTION_PAUSE: Duration = Duration::from_millis(100);
const SELECTION_PAUSE_PER_OBJECT: Duration = Duration::from_millis(2);

pub struct FailureDetector {
    config: Arc<Config>,
    /// Tells a restarted agent which silent nodes used to answer. Like the kernel's rules, it lasts until a reboot.
    file: StateFile,
    statuses: watch::Sender<Statuses>,
    /// Follows from `statuses`, but changes far less often.
    avoided: watch::Sender<AvoidedNodes>,
    probes: AtomicU64,
    avoidances: AtomicU64,
}

/// In the run directory.
const STATE_FILE: &str = "network/failure-detector";

/// Returns the nodes that the last agent avoided.
pub(crate) async fn saved_verdicts(run_dir: &Path) -> AvoidedNodes {
    let statuses: Statuses = StateFile::new(run_dir.join(STATE_FILE)).load().await.unwrap_or_default();
    detector::avoided(&statuses)
}

impl FailureDetector {
    /// Starts from the verdicts of the previous agent.
    pub async fn restore(config: Arc<Config>) -> FailureDetector {
        let path = config.run_dir.join(STATE_FILE);
        let file = StateFile::new(path.clone());
        let statuses = if config.disable_failure_detector {
            // The verdicts would be outdated by the time that the detector is enabled again.
            _ = fs::remove_file(path);
            Statuses::new()
        } else {
            file.load().await.unwrap_or_default()
        };
        FailureDetector {
            config,
            file,
            avoided: watch::Sender::new(detector::avoided(&statuses)),
            statuses: watch::Sender::new(statuses),
            probes: AtomicU64::new(0),
            avoidances: AtomicU64::new(0),
        }
    }

    pub fn watch_avoided(&self) -> watch::Receiver<AvoidedNodes> {
        self.avoided.subscribe()
    }

    /// Runs until dropped, unless the detector is disabled.
    pub async fn run(self: Arc<FailureDetector>, client: Client) {
        if self.config.disable_failure_detector {
            return;
        }
        let heartbeat = client.watchdog().register("loop/failure-detector", watchdog::CONTROLLER_STALL_TIMEOUT);
        client::supervise(&heartbeat, || self.run_loops(&client, &heartbeat)).await;
    }

    async fn run_loops(&self, client: &Client, heartbeat: &Heartbeat) {
        let (sender, targets) = watch::channel(Targets::new());
        tokio::select! {
            () = self.select_targets(client, &sender) => {}
            () = self.probe(targets, heartbeat) => {}
            () = self.save_changes() => {}
        }
    }

    /// Keeps `targets` current. Until the caches are usable, the detector probes the previous agent's targets.
    async fn select_targets(&self, client: &Client, targets: &watch::Sender<Targets>) {
        let nodes = client.cache::<Node>();
        let slices = client.cache::<EndpointSlice>();
        tokio::join!(nodes.usable(), slices.usable());
        let local = LocalNode {
            name: &self.config.node_name,
            family: self.config.cluster_cidr.first().family(),
            has_wireguard: self.config.wireguard,
        };
        loop {
            let mut node_changes = nodes.subscribe();
            let mut slice_changes = slices.subscribe();
            targets.send_replace(targets::select(&local, &nodes.list(), &slices.list()));
            tokio::select! {
                update = node_changes.next() => if update.is_none() { return },
                update = slice_changes.next() => if update.is_none() { return },
            }
            // A subscription keeps the old versions of changed objects in memory.
            drop((node_changes, slice_changes));
            sleep(SELECTION_PAUSE + SELECTION_PAUSE_PER_OBJECT * (nodes.len() + slices.len()) as u32).await;
        }
    }

    async fn probe(&self, mut targets: watch::Receiver<Targets>, heartbeat: &Heartbeat) {
        let mut sockets = Sockets::open(self.config.cluster_cidr.first().family());
        let mut detector = Detector::new(self.statuses.borrow().clone());
        loop {
            heartbeat.beat();
            if targets.has_changed().unwrap_or(false) {
                detector.set_targets(&targets.borrow_and_update());
            }
            if detector.needs_suspects() {
                detector.suspect(&self.retransmission_destinations());
            }
            let step = detector.step(&sockets.answers());
            sockets.retain(&step.awaited);
            for probe in step.probes {
                self.probes.fetch_add(1, Ordering::Relaxed);
                if let Err(error) = sockets.send(probe) {
                    tracing::debug!(%error, address = %probe.address, "failed to probe a node");
                    detector.cancel(probe.address.ip());
                }
            }
            if let Some(statuses) = step.statuses {
                self.publish(statuses);
            }
            if let Some(pause) = step.pause {
                sleep(pause).await;
            } else if heartbeat.while_waiting(targets.changed()).await.is_ok() {
                targets.mark_changed();
            } else {
                return;
            }
        }
    }

    /// Returns the pod IPs to which a TCP client has just repeated its SYN.
    fn retransmission_destinations(&self) -> Vec<IpAddr> {
        let tables = self.config.cluster_cidr.families().map(|family| Table { family, name: &self.config.names.table });
        // If a set cannot be read, the regular probes still find the node.
        tables.flat_map(|table| counters::set_addresses(table, RETRANSMITTED_SET).unwrap_or_default()).collect()
    }

    fn publish(&self, statuses: Statuses) {
        let old = self.avoided.borrow().clone();
        let new = detector::avoided(&statuses);
        for peer in new.iter().filter(|peer| !old.contains(peer)) {
            self.avoidances.fetch_add(1, Ordering::Relaxed);
            tracing::warn!(%peer, "avoiding a node that does not respond");
        }
        for peer in old.iter().filter(|peer| !new.contains(peer)) {
            let reason = match statuses.get(peer) {
                None => "it was deleted",
                Some(status) if !status.target.is_probed => "it has no ready endpoints that others could replace",
                Some(status) if status.health == Health::Unknown => "its address has changed",
                Some(_) => "it responds again",
            };
            tracing::warn!(%peer, reason, "no longer avoiding a node");
        }
        self.statuses.send_replace(statuses);
        if new != old {
            self.avoided.send_replace(new);
        }
    }

    async fn save_changes(&self) {
        let mut changes = self.statuses.subscribe();
        loop {
            let statuses = changes.borrow_and_update().clone();
            self.file.save(statuses).await;
            if changes.changed().await.is_err() {
                return;
            }
        }
    }

    /// Saves the last verdicts, once `run` has been dropped.
    pub async fn save(&self) {
        let statuses = self.statuses.borrow().clone();
        if !statuses.is_empty() {
            self.file.save(statuses).await;
        }
    }

    pub fn write_metrics(&self, page: &mut MetricsPage) {
        let statuses = self.statuses.borrow();
        let name = "minik8s_node_avoided";
        page.family(name, MetricType::Gauge, "1 for each node that this node avoids because it does not respond.");
        for peer in detector::avoided(&statuses).iter() {
            page.sample(name, &[("peer", peer)], 1.0);
        }
        let name = "minik8s_node_avoidances_total";
        page.family(name, MetricType::Counter, "Times that this node began to avoid another.");
        page.sample(name, &[], self.avoidances.load(Ordering::Relaxed) as f64);
        let name = "minik8s_failure_detector_peers";
        page.family(name, MetricType::Gauge, "Nodes that this node probes.");
        for (health, state) in
            [(Health::Responding, "responding"), (Health::Avoided, "avoided"), (Health::Unknown, "unknown")]
        {
            let count = statuses.values().filter(|status| status.target.is_probed && status.health == health).count();
            page.sample(name, &[("state", state)], count as f64);
        }
        let name = "minik8s_failure_detector_probes_total";
        page.family(name, MetricType::Counter, "Probes that this node sent to other nodes.");
        page.sample(name, &[], self.probes.load(Ordering::Relaxed) as f64);
    }
}
