//! Schedules probes, and decides which nodes to avoid. Pure.
//!
//! A peer is probed in rounds. A round ends with the first answer, or fails after [`ROUND_TIMEOUT`].
//!
//! The detector's time is the sum of the pauses that it has asked for. It excludes stalls of the agent, so a
//! round fails only after all its probes were sent, and each had at least its time to be answered.

use std::{
    collections::{BTreeMap, BTreeSet},
    mem,
    net::{IpAddr, SocketAddr},
    time::Duration,
};

use serde::{Deserialize, Serialize};
use shared::avoided_nodes::AvoidedNodes;
use utils::backoff::exponential;

use crate::failure_detector::targets::{Target, Targets};

/// The time between a peer's rounds in a small cluster. With `ROUND_TIMEOUT`, a verdict takes at most 2.4 s.
const MIN_INTERVAL: Duration = Duration::from_secs(1);
/// The interval grows with the cluster, so that a node starts, and answers, this many rounds a second on average.
const ROUNDS_PER_SECOND: usize = 5;

/// Longer than a round trip between continents.
const FIRST_RETRY: Duration = Duration::from_millis(400);
const RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// Gives ten probes, which outlast the second that a lost ARP request costs.
const LAST_RETRY: Duration = Duration::from_millis(1200);
const ROUND_TIMEOUT: Duration = Duration::from_millis(1400);

/// Bounds the probes and sockets when many nodes fail, or are suspected, at once.
const MAX_OPEN_ROUNDS: usize = 32;

/// The answered rounds in a row after which an avoided peer is used again, so that a flapping link stays avoided.
const RECOVERY_ROUNDS: u32 = 5;

/// A peer that needs retries in most rounds ignores pings or is far away. Such rounds take about five times the
/// traffic, so they are that much rarer.
const MAX_SLOWNESS: u32 = 6;
const SLOW_INTERVAL: Duration = Duration::from_secs(5);

/// The limit of the backoff for a peer that has never answered.
const MAX_UNKNOWN_INTERVAL: Duration = Duration::from_secs(60);

/// How often to look for suspects. With the second until a SYN is repeated and `ROUND_TIMEOUT`, this makes 2.8 s.
const SUSPECT_INTERVAL: Duration = Duration::from_millis(400);

/// By node name.
pub type Statuses = BTreeMap<String, Status>;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Status {
    pub target: Target,
    pub health: Health,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Health {
    /// It has never answered at this address. A firewall or NAT may drop only the probes, so it is not avoided.
    Unknown,
    Responding,
    Avoided,
}

pub fn avoided(statuses: &Statuses) -> AvoidedNodes {
    statuses.iter().filter(|(_, status)| status.health == Health::Avoided).map(|(name, _)| name.clone()).collect()
}

/// An ICMP echo request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Probe {
    pub address: SocketAddr,
    /// Whether to open a TCP connection too.
    pub with_tcp: bool,
}

pub struct Step {
    /// The IPs whose earlier probes are still awaited, because their rounds continue.
    pub awaited: BTreeSet<IpAddr>,
    pub probes: Vec<Probe>,
    /// Set if they have changed.
    pub statuses: Option<Statuses>,
    /// The least time from sending the probes to the next step. `None` if nothing is due until the targets change.
    pub pause: Option<Duration>,
}

pub struct Detector {
    /// The time of the next step. Invariant: a multiple of `RETRY_INTERVAL`.
    now: Duration,
    peers: BTreeMap<String, Peer>,
    /// Whether a status has changed since the last step.
    has_changed: bool,
}

struct Peer {
    /// Invariant: a peer that is not probed is not avoided, and has no open round.
    status: Status,
    is_round_open: bool,
    /// When the latest round began.
    started: Duration,
    /// When the next round begins.
    due: Duration,
    /// Rounds in a row that failed while it was unknown.
    failed_rounds: u32,
    /// Rises by two with a round that is answered only after `FIRST_RETRY`, and falls by one with any other: the late
    /// answers to one round's retries make the next round look quick.
    slowness: u32,
    /// The answered rounds that it still needs while it is avoided. None are saved: the peer may have returned long
    /// before the agent did, so one answer is then enough.
    rounds_to_recover: u32,
}

impl Detector {
    pub fn new(saved: Statuses) -> Detector {
        let now = Duration::ZERO;
        let peers = saved.into_iter().map(|(name, status)| (name, Peer::new(status, now))).collect();
        Detector { now, peers, has_changed: false }
    }

    pub fn set_targets(&mut self, targets: &Targets) {
        let count = self.peers.len();
        self.peers.retain(|name, _| targets.contains_key(name));
        self.has_changed |= self.peers.len() != count;
        for (name, &target) in targets {
            let health = match self.peers.get(name).map(|peer| peer.status) {
                Some(old) if old.target == target => continue,
                Some(old) if old.target.address.ip() != target.address.ip() => Health::Unknown,
                // Without probes, nothing would end the avoidance.
                Some(old) if old.health == Health::Avoided && !target.is_probed => Health::Responding,
                Some(old) => old.health,
                None => Health::Unknown,
            };
            self.peers.insert(name.clone(), Peer::new(Status { target, health }, self.now));
            self.has_changed = true;
        }
    }

    /// Returns whether some peer's rounds are so rare that `suspect` could bring one forward.
    pub fn needs_suspects(&self) -> bool {
        self.probed().any(|peer| peer.status.health == Health::Responding && peer.due > peer.started + MIN_INTERVAL)
    }

    /// Brings forward the next round of the nodes of these pod IPs. Pods can cause this, so it is no evidence.
    pub fn suspect(&mut self, pod_ips: &[IpAddr]) {
        for peer in self.peers.values_mut().filter(|peer| peer.status.health == Health::Responding) {
            let Some(pod_cidrs) = peer.status.target.pod_cidrs else { continue };
            if pod_cidrs.iter().any(|cidr| pod_ips.iter().any(|ip| cidr.contains(*ip))) {
                peer.due = peer.due.min(peer.started + MIN_INTERVAL);
            }
        }
    }

    /// Takes the IPs that have answered since the last step.
    pub fn step(&mut self, answers: &BTreeSet<IpAddr>) -> Step {
        let mut probes = self.continue_rounds(answers);
        let awaited = self.probed().filter(|peer| peer.is_round_open).map(Peer::ip).collect();
        probes.extend(self.start_rounds());
        let pause = self.pause();
        self.now += pause.unwrap_or_default();
        let has_changed = mem::take(&mut self.has_changed);
        let statuses = has_changed.then(|| self.peers.iter().map(|(name, peer)| (name.clone(), peer.status)).collect());
        Step { awaited, probes, statuses, pause }
    }

    /// Ends a round without a verdict, because this node lacked the resources to send a probe.
    pub fn cancel(&mut self, ip: IpAddr) {
        for peer in self.peers.values_mut().filter(|peer| peer.ip() == ip) {
            peer.is_round_open = false;
            peer.due = self.now + MIN_INTERVAL;
        }
    }

    fn continue_rounds(&mut self, answers: &BTreeSet<IpAddr>) -> Vec<Probe> {
        let peer_count = self.peers.len();
        let avoided_count = self.probed().filter(|peer| peer.status.health == Health::Avoided).count();
        let mut retries = Vec::new();
        for peer in self.peers.values_mut().filter(|peer| peer.is_round_open) {
            let age = self.now - peer.started;
            let health = peer.status.health;
            if answers.contains(&peer.ip()) {
                peer.record_answer(age);
            } else if age >= ROUND_TIMEOUT {
                peer.record_timeout();
            } else {
                if health == Health::Responding && (FIRST_RETRY..=LAST_RETRY).contains(&age) {
                    retries.push(Probe { address: peer.status.target.address, with_tcp: true });
                }
                continue;
            }
            peer.is_round_open = false;
            // Rounds are due at whole seconds, so that they share their wakeups.
            peer.due = Duration::from_secs(peer.started.as_secs()) + peer.interval(peer_count, avoided_count);
            self.has_changed |= peer.status.health != health;
        }
        retries
    }

    fn start_rounds(&mut self) -> Vec<Probe> {
        let now = self.now;
        let open = self.probed().filter(|peer| peer.is_round_open).count();
        let idle = self.peers.values_mut().filter(|peer| peer.status.target.is_probed && !peer.is_round_open);
        let mut due: Vec<&mut Peer> = idle.filter(|peer| peer.due <= now).collect();
        due.sort_by_key(|peer| peer.due);
        let mut probes = Vec::new();
        for peer in due.into_iter().take(MAX_OPEN_ROUNDS - open) {
            peer.is_round_open = true;
            peer.started = now;
            let with_tcp = peer.status.health != Health::Responding;
            probes.push(Probe { address: peer.status.target.address, with_tcp });
        }
        probes
    }

    fn pause(&self) -> Option<Duration> {
        let next_event = |peer: &Peer| if peer.is_round_open { peer.started + FIRST_RETRY } else { peer.due };
        let next = self.probed().map(next_event).min()?;
        // New targets wait for the next step.
        let longest = if self.needs_suspects() { SUSPECT_INTERVAL } else { MIN_INTERVAL };
        Some(next.saturating_sub(self.now).clamp(RETRY_INTERVAL, longest))
    }

    fn probed(&self) -> impl Iterator<Item = &Peer> {
        self.peers.values().filter(|peer| peer.status.target.is_probed)
    }
}

impl Peer {
    fn new(status: Status, now: Duration) -> Peer {
        Peer {
            status,
            is_round_open: false,
            started: now,
            due: now,
            failed_rounds: 0,
            slowness: 0,
            rounds_to_recover: 0,
        }
    }

    fn ip(&self) -> IpAddr {
        self.status.target.address.ip()
    }

    fn record_answer(&mut self, age: Duration) {
        self.slowness =
            if age > FIRST_RETRY { MAX_SLOWNESS.min(self.slowness + 2) } else { self.slowness.saturating_sub(1) };
        self.rounds_to_recover = self.rounds_to_recover.saturating_sub(1);
        if self.rounds_to_recover == 0 {
            self.status.health = Health::Responding;
        }
    }

    fn record_timeout(&mut self) {
        if self.status.health == Health::Unknown {
            self.failed_rounds = self.failed_rounds.saturating_add(1);
        } else {
            self.status.health = Health::Avoided;
            self.rounds_to_recover = RECOVERY_ROUNDS;
        }
    }

    fn interval(&self, peer_count: usize, avoided_count: usize) -> Duration {
        let shared_by = |count: usize| Duration::from_secs(count.div_ceil(ROUNDS_PER_SECOND) as u64).max(MIN_INTERVAL);
        let regular = shared_by(peer_count);
        match self.status.health {
            Health::Unknown => regular.max(exponential(MIN_INTERVAL, self.failed_rounds, MAX_UNKNOWN_INTERVAL)),
            Health::Responding if self.slowness == MAX_SLOWNESS => regular.max(SLOW_INTERVAL),
            Health::Responding => regular,
            // A budget of their own lets them return as quickly in a large cluster.
            Health::Avoided => shared_by(avoided_count),
        }
    }
}

#[cfg(test)]
mod tests;
