//! The seeded sequence of faults. They are drawn from shuffled decks, so that every kind occurs. Pure.

use std::time::Duration;

use fastrand::Rng;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Role {
    Leader,
    Follower,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum FaultKind {
    /// SIGKILL, then a restart.
    Kill,
    /// SIGTERM, then a restart.
    Stop,
    KillAll,
    /// SIGSTOP, then SIGCONT.
    Pause,
    /// Partitioned from all hosts.
    Unplug,
    /// Partitioned from the other servers, but not from clients.
    PartitionFromPeers,
    /// Partitioned from one other server.
    PartitionFromOnePeer,
    /// Its packets to the other servers are dropped.
    DropOutbound,
    /// Packets from the other servers are dropped.
    DropInbound,
    Loss,
    DiskFull,
    /// Every write fails, and the disk is then replaced with an empty one.
    DiskFails,
    /// Killed, and restarted with an empty disk.
    Replace,
}

/// A concurrent network fault on another server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SecondFault {
    Loss(u64),
    DropOutbound,
    DropInbound,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fault {
    pub kind: FaultKind,
    pub role: Role,
    /// The time until the fault is healed.
    pub duration: Duration,
    /// The packet loss rate, for `FaultKind::Loss`.
    pub loss_percent: u64,
    pub second: Option<SecondFault>,
}

/// How often each fault occurs per deck. `Kill` and `Stop` are more frequent, because their recovery times are reported
/// as percentiles.
const DECK: &[(FaultKind, Role, usize)] = &[
    (FaultKind::Kill, Role::Leader, 3),
    (FaultKind::Kill, Role::Follower, 2),
    (FaultKind::Stop, Role::Leader, 2),
    (FaultKind::Stop, Role::Follower, 1),
    (FaultKind::KillAll, Role::Leader, 1),
    (FaultKind::Pause, Role::Leader, 1),
    (FaultKind::Pause, Role::Follower, 1),
    (FaultKind::Unplug, Role::Leader, 1),
    (FaultKind::Unplug, Role::Follower, 1),
    (FaultKind::PartitionFromPeers, Role::Leader, 1),
    (FaultKind::PartitionFromPeers, Role::Follower, 1),
    (FaultKind::PartitionFromOnePeer, Role::Leader, 1),
    (FaultKind::PartitionFromOnePeer, Role::Follower, 1),
    (FaultKind::DropOutbound, Role::Leader, 1),
    (FaultKind::DropOutbound, Role::Follower, 1),
    (FaultKind::DropInbound, Role::Leader, 1),
    (FaultKind::DropInbound, Role::Follower, 1),
    (FaultKind::Loss, Role::Leader, 1),
    (FaultKind::Loss, Role::Follower, 1),
    (FaultKind::DiskFull, Role::Leader, 1),
    (FaultKind::DiskFull, Role::Follower, 1),
    (FaultKind::DiskFails, Role::Leader, 1),
    (FaultKind::DiskFails, Role::Follower, 1),
    (FaultKind::Replace, Role::Leader, 1),
    (FaultKind::Replace, Role::Follower, 1),
];

/// The faults that a single server survives without losing acknowledged writes.
const SINGLE_SERVER_FAULTS: &[FaultKind] =
    &[FaultKind::Kill, FaultKind::Stop, FaultKind::Pause, FaultKind::Unplug, FaultKind::Loss, FaultKind::DiskFull];

/// One in this many faults has a concurrent one.
const SECOND_FAULT_ODDS: u64 = 4;

pub struct Schedule {
    rng: Rng,
    servers: usize,
    deck: Vec<(FaultKind, Role)>,
}

impl Schedule {
    pub fn new(seed: u64, servers: usize) -> Schedule {
        Schedule { rng: Rng::with_seed(seed), servers, deck: Vec::new() }
    }

    pub fn next(&mut self) -> Fault {
        if self.deck.is_empty() {
            let is_applicable = |kind: &FaultKind, role: &Role| {
                self.servers > 1 || SINGLE_SERVER_FAULTS.contains(kind) && *role == Role::Leader
            };
            for (kind, role, count) in DECK.iter().filter(|(kind, role, _)| is_applicable(kind, role)) {
                self.deck.extend(std::iter::repeat_n((*kind, *role), *count));
            }
            self.rng.shuffle(&mut self.deck);
        }
        let (kind, role) = self.deck.pop().expect("the deck is not empty");
        let (min_ms, max_ms) = match kind {
            FaultKind::Kill | FaultKind::Stop => (2_000, 4_000),
            FaultKind::KillAll => (0, 500),
            FaultKind::Pause => (1_000, 8_000),
            FaultKind::Replace => (500, 2_000),
            FaultKind::Unplug
            | FaultKind::PartitionFromPeers
            | FaultKind::PartitionFromOnePeer
            | FaultKind::DropOutbound
            | FaultKind::DropInbound
            | FaultKind::Loss => (2_000, 6_000),
            FaultKind::DiskFull | FaultKind::DiskFails => (4_000, 5_000),
        };
        let duration = Duration::from_millis(self.rng.u64(min_ms..max_ms));
        let percent = self.rng.u64(5..50);
        let second = match self.rng.u64(..3) {
            0 => SecondFault::Loss(self.rng.u64(5..30)),
            1 => SecondFault::DropOutbound,
            _ => SecondFault::DropInbound,
        };
        let second = (self.rng.u64(..SECOND_FAULT_ODDS) == 0 && self.servers > 2 && kind != FaultKind::KillAll)
            .then_some(second);
        Fault { kind, role, duration, loss_percent: percent, second }
    }

    /// Picks a random element.
    pub fn pick<'a, T>(&mut self, choices: &'a [T]) -> &'a T {
        &choices[self.rng.usize(..choices.len())]
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn schedule_is_deterministic_and_covers_every_fault() {
        let size: usize = DECK.iter().map(|(_, _, count)| count).sum();
        let faults = |seed| {
            let mut schedule = Schedule::new(seed, 3);
            (0..size).map(|_| schedule.next()).collect::<Vec<Fault>>()
        };
        assert_eq!(faults(7), faults(7));
        assert_ne!(faults(7), faults(8));
        let kinds: BTreeSet<_> = faults(7).iter().map(|fault| (fault.kind, fault.role)).collect();
        assert_eq!(kinds.len(), DECK.len());
    }

    #[test]
    fn single_server_never_loses_its_disk() {
        let mut schedule = Schedule::new(7, 1);
        for _ in 0..100 {
            let fault = schedule.next();
            assert!(SINGLE_SERVER_FAULTS.contains(&fault.kind) && fault.second.is_none(), "{fault:?}");
        }
    }
}
