//! Decides which of the node IPs that other nodes report are routed into the tunnel. Pure.
//!
//! A Node's addresses are its own word. So a pod's packets to one of them enter the tunnel while the node answers a
//! `challenge` at that address, and are dropped otherwise. They take the host's routes only while a node that needs no
//! tunnel proves that address.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    time::{Duration, Instant},
};

use k8s_openapi::jiff::Timestamp;
use serde::{Deserialize, Serialize};
use utils::Backoff;

use super::plan::Identity;

pub(super) const RENEW_INTERVAL: Duration = Duration::from_secs(60);
/// Outlasts the upgrade of an agent, but not a DHCP lease.
const PROOF_LIFETIME: Duration = Duration::from_secs(600);
/// For how long a proof excludes another node's. Two nodes on one machine both answer, and must not take turns.
const HOLD_TIME: Duration = RENEW_INTERVAL.saturating_mul(2);
/// A node behind NAT never answers.
const CHALLENGE_BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(30));
/// Covers the start of an agent, from the registration of its Node to its first answer.
const REPORT_DELAY: Duration = Duration::from_secs(30);

/// A node IP, and the node that reports it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Claim {
    pub node: String,
    pub ip: IpAddr,
}

/// What is known of the node behind a claim.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Claimant {
    /// The key that signs the node's answers, if it has published one.
    pub identity: Option<Identity>,
    /// If not, the node only contests the claim of one that does.
    pub needs_tunnel: bool,
    /// If so, it is no failure that the node never answers.
    pub may_be_behind_nat: bool,
}

/// Of several claims to one address, the proved one wins.
pub type Claims = BTreeMap<Claim, Claimant>;

/// The node IPs that pods do not reach in clear text.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NodeIps {
    /// Reached through the tunnel, with the names of their nodes.
    pub verified: BTreeMap<IpAddr, String>,
    pub blocked: BTreeSet<IpAddr>,
    /// The claims that have been blocked for long enough to be reported.
    pub overdue: Claims,
}

#[derive(Debug, Default)]
pub struct Proofs {
    claims: BTreeMap<Claim, ClaimState>,
    /// When each proof expires. A valid one outlives its claim, because a Node may be registered again. Invariant: an
    /// address has at most one.
    expiries: BTreeMap<Claim, Instant>,
}

#[derive(Debug)]
struct ClaimState {
    claimant: Claimant,
    claimed_at: Instant,
    next_challenge: Instant,
    backoff: Backoff,
}

/// The valid proofs with their expiries in Unix time, so that the next agent does not block them while it waits for
/// answers.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Saved(Vec<(Claim, i64)>);

impl Proofs {
    pub fn restore(saved: Saved, now: Instant, wall_clock: Timestamp) -> Proofs {
        let restore = |(claim, expiry): (Claim, i64)| {
            let remaining = Duration::from_secs(expiry.checked_sub(wall_clock.as_second())?.try_into().ok()?);
            // Otherwise the clock was set back, and the proof's age is unknown.
            (remaining <= PROOF_LIFETIME).then(|| (claim, now + remaining))
        };
        Proofs { claims: BTreeMap::new(), expiries: saved.0.into_iter().filter_map(restore).collect() }
    }

    pub fn save(&self, now: Instant, wall_clock: Timestamp) -> Saved {
        let save = |(claim, expiry): (&Claim, &Instant)| {
            let remaining = expiry.checked_duration_since(now)?;
            Some((claim.clone(), wall_clock.as_second().saturating_add_unsigned(remaining.as_secs())))
        };
        Saved(self.expiries.iter().filter_map(save).collect())
    }

    pub fn has_claims(&self) -> bool {
        !self.claims.is_empty()
    }

    pub fn set_claims(&mut self, claims: Claims, now: Instant) {
        self.expiries.retain(|claim, expiry| claims.contains_key(claim) || now < *expiry);
        self.claims.retain(|claim, _| claims.contains_key(claim));
        for (claim, claimant) in claims {
            let new = |claimed_at| ClaimState { claimant, claimed_at, next_challenge: now, backoff: CHALLENGE_BACKOFF };
            let state = self.claims.entry(claim).or_insert_with(|| new(now));
            if state.claimant != claimant {
                *state = new(state.claimed_at);
            }
        }
    }

    /// Returns the claims to challenge now, and schedules their retries.
    pub fn start_challenges(&mut self, now: Instant) -> Vec<(Claim, Identity)> {
        let mut due = Vec::new();
        for (claim, state) in self.claims.iter_mut().filter(|(_, state)| state.next_challenge <= now) {
            let Some(identity) = state.claimant.identity else { continue };
            state.next_challenge = now + state.backoff.next_delay();
            due.push((claim.clone(), identity));
        }
        due
    }

    /// Records a correct answer.
    pub fn record(&mut self, claim: &Claim, now: Instant) {
        let needs_tunnel = |claim: &Claim| self.claims.get(claim).map(|state| state.claimant.needs_tunnel);
        let is_held = self.expiries.iter().any(|(other, expiry)| {
            let is_recent = now + PROOF_LIFETIME < *expiry + HOLD_TIME;
            // A node that needs no tunnel holds no address against one that does.
            other.ip == claim.ip && other != claim && is_recent && needs_tunnel(other) >= needs_tunnel(claim)
        });
        let Some(state) = self.claims.get_mut(claim).filter(|_| !is_held) else { return };
        state.next_challenge = now + RENEW_INTERVAL;
        state.backoff.reset();
        self.expiries.retain(|other, _| other.ip != claim.ip);
        self.expiries.insert(claim.clone(), now + PROOF_LIFETIME);
    }

    pub fn node_ips(&self, now: Instant) -> NodeIps {
        let is_proved = |claim: &Claim| self.expiries.get(claim).is_some_and(|expiry| now < *expiry);
        let proved_ips = BTreeSet::from_iter(self.claims.keys().filter(|claim| is_proved(claim)).map(|claim| claim.ip));
        let mut node_ips = NodeIps::default();
        for (claim, state) in self.claims.iter().filter(|(_, state)| state.claimant.needs_tunnel) {
            if is_proved(claim) {
                node_ips.verified.insert(claim.ip, claim.node.clone());
            }
            if proved_ips.contains(&claim.ip) {
                continue;
            }
            node_ips.blocked.insert(claim.ip);
            if now >= self.expiries.get(claim).copied().unwrap_or(state.claimed_at) + REPORT_DELAY {
                node_ips.overdue.insert(claim.clone(), state.claimant);
            }
        }
        node_ips
    }
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "an Instant has no other constructor")]
mod tests {
    use super::*;

    fn claim() -> Claim {
        Claim { node: "a".to_owned(), ip: [11, 0, 0, 2].into() }
    }

    fn claimant(key: u8, needs_tunnel: bool) -> Claimant {
        Claimant { identity: Some(Identity { key: [key; 32], port: 7 }), needs_tunnel, may_be_behind_nat: false }
    }

    fn claims(key: u8) -> Claims {
        [(claim(), claimant(key, true))].into()
    }

    fn state(proofs: &Proofs, now: Instant) -> &'static str {
        let NodeIps { verified, blocked, overdue } = proofs.node_ips(now);
        match (verified.len(), blocked.len(), overdue.len()) {
            (1, 0, 0) => "verified",
            (0, 1, 0) => "blocked",
            (0, 1, 1) => "overdue",
            _ => "exposed",
        }
    }

    #[test]
    fn claimed_address_is_verified_or_blocked() {
        let (mut proofs, start) = (Proofs::default(), Instant::now());
        proofs.set_claims(claims(1), start);
        let later = start + 100 * PROOF_LIFETIME;
        let states = [start, start + REPORT_DELAY, later].map(|now| state(&proofs, now));
        assert_eq!(states, ["blocked", "overdue", "overdue"]);
        proofs.record(&claim(), later);
        let expiry = later + PROOF_LIFETIME;
        let states = [later, expiry, expiry + REPORT_DELAY].map(|now| state(&proofs, now));
        assert_eq!(states, ["verified", "blocked", "overdue"]);
    }

    #[test]
    fn node_that_proves_a_contested_address_wins() {
        let rival = Claim { node: "b".to_owned(), ..claim() };
        for (rival_needs_tunnel, prover, expected) in [
            (true, None, (None, true)),
            (false, None, (None, true)),
            (true, Some(claim()), (Some("a"), false)),
            (false, Some(claim()), (Some("a"), false)),
            (true, Some(rival.clone()), (Some("b"), false)),
            (false, Some(rival.clone()), (None, false)),
        ] {
            let (mut proofs, now) = (Proofs::default(), Instant::now());
            let mut claims = claims(1);
            claims.insert(rival.clone(), claimant(2, rival_needs_tunnel));
            proofs.set_claims(claims, now);
            if let Some(prover) = &prover {
                proofs.record(prover, now);
            }
            let NodeIps { verified, blocked, overdue } = proofs.node_ips(now + REPORT_DELAY);
            let actual = (verified.get(&rival.ip).map(String::as_str), blocked.contains(&rival.ip));
            assert_eq!(actual, expected, "{rival_needs_tunnel} {prover:?}");
            assert_eq!(overdue.is_empty(), blocked.is_empty());
        }
    }

    #[test]
    fn holder_keeps_an_address_until_it_misses_its_renewal() {
        let (mut proofs, start) = (Proofs::default(), Instant::now());
        let rival = Claim { node: "b".to_owned(), ..claim() };
        proofs.set_claims([(claim(), claimant(1, true)), (rival.clone(), claimant(2, true))].into(), start);
        proofs.record(&claim(), start);
        for (age, holder) in [(RENEW_INTERVAL, "a"), (HOLD_TIME, "b")] {
            proofs.record(&rival, start + age);
            assert_eq!(proofs.node_ips(start + age).verified[&rival.ip], holder);
        }
    }

    #[test]
    fn address_that_two_nodes_prove_is_encrypted_if_one_needs_it() {
        let rival = Claim { node: "b".to_owned(), ..claim() };
        for provers in [[&rival, &claim()], [&claim(), &rival]] {
            let (mut proofs, now) = (Proofs::default(), Instant::now());
            proofs.set_claims([(claim(), claimant(1, true)), (rival.clone(), claimant(2, false))].into(), now);
            provers.into_iter().for_each(|prover| proofs.record(prover, now));
            assert_eq!(state(&proofs, now), "verified");
        }
    }

    #[test]
    fn saved_proof_ages_while_the_agent_is_down() {
        let (mut proofs, now) = (Proofs::default(), Instant::now());
        let wall_clock = |second| Timestamp::from_second(second).unwrap();
        proofs.set_claims(claims(1), now);
        proofs.record(&claim(), now);
        for (downtime, expected) in [
            (0, ["verified", "verified"]),
            (590, ["verified", "blocked"]),
            (601, ["blocked", "blocked"]),
            (-60, ["blocked", "blocked"]),
        ] {
            let mut restored = Proofs::restore(proofs.save(now, wall_clock(0)), now, wall_clock(downtime));
            restored.set_claims(claims(1), now);
            assert_eq!([now, now + Duration::from_secs(10)].map(|now| state(&restored, now)), expected, "{downtime}");
        }
    }

    #[test]
    fn challenges_back_off_until_the_key_changes() {
        let (mut proofs, start) = (Proofs::default(), Instant::now());
        let at = |second| start + Duration::from_secs(second);
        proofs.set_claims(claims(1), start);
        let count: usize = (0..=600).map(|second| proofs.start_challenges(at(second)).len()).sum();
        assert!((20..50).contains(&count), "{count}");
        proofs.set_claims(claims(2), at(600));
        assert_eq!(proofs.start_challenges(at(600)).len(), 1);
        proofs.record(&claim(), at(600));
        assert_eq!([659, 660].map(|second| proofs.start_challenges(at(second)).len()), [0, 1]);
    }
}
