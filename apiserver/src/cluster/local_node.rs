//! The server's embedded node. It joins with a private token that lets it take over the name of a dead node. An
//! administrator cannot be asked to delete that Node first, because this may be the only server.
//!
//! Invariant: a node counts as dead only after this server has seen its Lease go unrenewed for the whole grace period.
//! The Lease's own timestamp is not used: clocks differ, and a restored Lease is as old as its snapshot.

use std::time::Duration;

use parking_lot::Mutex;
use store::Revision;
use tokio::time::Instant;

use crate::{authn::node_identity::Liveness, pki::same_secret, util};

/// A longer gap between two checks of the Lease restarts the observation: there may have been no leader, so the node
/// could not renew it.
const MAX_OBSERVATION_GAP: Duration = Duration::from_secs(20);

pub struct LocalNode {
    secret: String,
    /// A node that does not renew its Lease for this long is dead.
    pub grace: Duration,
    observation: Mutex<Option<Observation>>,
}

/// An observation of the Lease of the name's current owner.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Observation {
    name: String,
    /// The revision of the Lease's last renewal; 0 without a Lease.
    revision: Revision,
    /// When this revision was first observed.
    since: Instant,
    last_checked: Instant,
    /// Whether it was renewed during the observation.
    renewed: bool,
}

impl LocalNode {
    pub fn new(grace: Duration) -> LocalNode {
        LocalNode { secret: hex::encode(util::random::bytes::<16>()), grace, observation: Mutex::default() }
    }

    pub fn token(&self, ca_hash: &str) -> String {
        format!("m8s1.{ca_hash}.{}", self.secret)
    }

    pub fn is_own_token(&self, token: &str) -> bool {
        token.rsplit_once('.').is_some_and(|(_, secret)| same_secret(secret, &self.secret))
    }

    /// Records the Lease's revision and returns the node's liveness.
    pub fn observe(&self, name: &str, revision: Revision, now: Instant) -> Liveness {
        let mut observation = self.observation.lock();
        let next = advance(observation.take(), name, revision, now);
        let state = liveness(&next, self.grace);
        *observation = Some(next);
        state
    }
}

fn advance(previous: Option<Observation>, name: &str, revision: Revision, now: Instant) -> Observation {
    let new = Observation { name: name.to_owned(), revision, since: now, last_checked: now, renewed: false };
    match previous.filter(|previous| previous.name == name && now - previous.last_checked < MAX_OBSERVATION_GAP) {
        Some(previous) if previous.revision == revision => Observation { last_checked: now, ..previous },
        Some(_) => Observation { renewed: true, ..new },
        None => new,
    }
}

fn liveness(observation: &Observation, grace: Duration) -> Liveness {
    match observation.last_checked - observation.since {
        silence if silence >= grace => Liveness::Gone,
        _ if observation.renewed => Liveness::Alive,
        _ => Liveness::Unknown,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_is_dead_only_after_observed_grace_period() {
        let local = LocalNode::new(Duration::from_secs(40));
        let start = crate::util::clock::instant();
        // (second, name, revision, expected liveness)
        for (second, name, revision, want) in [
            (0, "a", 7, Liveness::Unknown),
            (15, "a", 7, Liveness::Unknown),
            (30, "a", 7, Liveness::Unknown),
            (40, "a", 7, Liveness::Gone),
            // It renews once, then stops again.
            (45, "a", 8, Liveness::Alive),
            (60, "a", 8, Liveness::Alive),
            (75, "a", 8, Liveness::Alive),
            (85, "a", 8, Liveness::Gone),
            // A long gap restarts the observation.
            (200, "a", 8, Liveness::Unknown),
            (201, "b", 0, Liveness::Unknown),
            (202, "a", 9, Liveness::Unknown),
        ] {
            assert_eq!(local.observe(name, revision, start + Duration::from_secs(second)), want, "{second} {name}");
        }
    }

    #[test]
    fn accepts_only_its_own_token() {
        let [first, second] = [(); 2].map(|()| LocalNode::new(Duration::ZERO));
        assert!(first.is_own_token(&first.token("ab")));
        assert!(!first.is_own_token(&second.token("ab")) && !first.is_own_token(""));
    }
}
