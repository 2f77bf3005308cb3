//! Decides which of the node IPs that other nodes report are routed into the tunnel. Pure.
//!
//! A Node's addresses are its own word. So a pod's packets to one of them:
//! - enter the tunnel while the node answers a `challenge` at that address;
//! - are dropped for [`GRACE`] after the node has reported it, and once the node has stopped answering;
//! - otherwise take the host's routes, as for any other host.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    time::{Duration, Instant},
};

use serde::{Deserialize, Serialize};

use super::plan::Identity;

/// Covers the start of an agent, from the registration of its Node to its first answer.
const GRACE: Duration = Duration::from_secs(30);
/// After an address that it has not proved, a node gets no grace for so long. It could otherwise keep any host blocked.
const GRACE_INTERVAL: Duration = Duration::from_secs(3600);
const RENEW_INTERVAL: Duration = Duration::from_secs(60);
/// Outlasts the upgrade of an agent, but not a DHCP lease.
const PROOF_LIFETIME: Duration = Duration::from_secs(600);

/// A node IP, and the node that reports it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Claim {
    pub node: String,
    pub ip: IpAddr,
}

/// Each claim with the key that signs its node's answers, if the node has published one.
pub type Claims = BTreeMap<Claim, Option<Identity>>;

/// The node IPs that pods do not reach in clear text.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NodeIps {
    /// Reached through the tunnel, with the names of their nodes.
    pub verified: BTreeMap<IpAddr, String>,
    pub blocked: BTreeSet<IpAddr>,
}

#[derive(Debug, Default)]
pub struct Proofs {
    claims: Claims,
    /// When each claim was last proved. Invariant: at most one valid proof per address.
    proved_at: BTreeMap<Claim, Option<Instant>>,
    /// By node. A grace is removed once its addresses are proved.
    graces: BTreeMap<String, Grace>,
}

#[derive(Debug)]
struct Grace {
    start: Instant,
    ips: BTreeSet<IpAddr>,
}

/// What the next agent needs, so that it neither exposes nor blocks an address while it waits for answers.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Saved(Vec<(Claim, State)>);

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum State {
    Pending,
    Verified,
    Expired,
    Unproved,
}

impl Proofs {
    pub fn restore(saved: Saved, now: Instant) -> Proofs {
        let mut proofs = Proofs::default();
        for (claim, state) in saved.0 {
            match state {
                // The claim then counts as new.
                State::Pending => continue,
                State::Verified => _ = proofs.proved_at.insert(claim.clone(), Some(now)),
                State::Expired => _ = proofs.proved_at.insert(claim.clone(), None),
                State::Unproved => {}
            }
            proofs.claims.insert(claim, None);
        }
        proofs
    }

    pub fn save(&self, now: Instant) -> Saved {
        Saved(self.claims.keys().map(|claim| (claim.clone(), self.state(claim, now))).collect())
    }

    pub fn has_claims(&self) -> bool {
        !self.claims.is_empty()
    }

    pub fn set_claims(&mut self, claims: Claims, now: Instant) {
        self.graces.retain(|_, grace| now < grace.start + GRACE_INTERVAL);
        self.proved_at.retain(|claim, time| claims.contains_key(claim) || is_younger(*time, PROOF_LIFETIME, now));
        for claim in claims.keys().filter(|it| !self.claims.contains_key(it) && !self.proved_at.contains_key(it)) {
            let grace = self.graces.entry(claim.node.clone()).or_insert(Grace { start: now, ips: BTreeSet::new() });
            if now < grace.start + GRACE {
                grace.ips.insert(claim.ip);
            }
        }
        self.claims = claims;
    }

    /// Returns the claims to challenge now.
    pub fn due(&self, now: Instant) -> Vec<(Claim, Identity)> {
        let is_recent = |claim: &Claim| is_younger(self.proved_at.get(claim).copied().flatten(), RENEW_INTERVAL, now);
        let due = self.claims.iter().filter(|(claim, _)| !is_recent(claim));
        due.filter_map(|(claim, identity)| Some((claim.clone(), (*identity)?))).collect()
    }

    /// Records a correct answer. It takes no address from another node whose proof is still valid.
    pub fn record(&mut self, claim: &Claim, now: Instant) {
        let mut others = self.proved_at.iter().filter(|(other, _)| other.ip == claim.ip && *other != claim);
        if others.any(|(other, time)| self.claims.contains_key(other) && is_younger(*time, PROOF_LIFETIME, now)) {
            return;
        }
        self.proved_at.retain(|other, _| other.ip != claim.ip);
        self.proved_at.insert(claim.clone(), Some(now));
        if let Some(grace) = self.graces.get_mut(&claim.node) {
            grace.ips.remove(&claim.ip);
            if grace.ips.is_empty() {
                self.graces.remove(&claim.node);
            }
        }
    }

    pub fn node_ips(&self, now: Instant) -> NodeIps {
        let mut node_ips = NodeIps::default();
        for claim in self.claims.keys() {
            match self.state(claim, now) {
                State::Verified => _ = node_ips.verified.insert(claim.ip, claim.node.clone()),
                State::Pending | State::Expired => _ = node_ips.blocked.insert(claim.ip),
                State::Unproved => {}
            }
        }
        node_ips.blocked.retain(|ip| !node_ips.verified.contains_key(ip));
        node_ips
    }

    fn state(&self, claim: &Claim, now: Instant) -> State {
        let covers_claim = |grace: &Grace| now < grace.start + GRACE && grace.ips.contains(&claim.ip);
        match self.proved_at.get(claim) {
            Some(time) if is_younger(*time, PROOF_LIFETIME, now) => State::Verified,
            Some(_) => State::Expired,
            None if self.graces.get(&claim.node).is_some_and(covers_claim) => State::Pending,
            None => State::Unproved,
        }
    }
}

impl Saved {
    /// Returns the claims that count as the addresses of other hosts.
    pub fn unproved(&self) -> BTreeSet<&Claim> {
        self.0.iter().filter(|(_, state)| *state == State::Unproved).map(|(claim, _)| claim).collect()
    }
}

fn is_younger(time: Option<Instant>, age: Duration, now: Instant) -> bool {
    time.is_some_and(|time| now < time + age)
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "an Instant has no other constructor")]
mod tests {
    use super::*;

    fn claim(node: &str, host: u8) -> Claim {
        Claim { node: node.to_owned(), ip: [10, 0, 0, host].into() }
    }

    fn claims(list: &[(&str, u8)]) -> Claims {
        list.iter().map(|(node, host)| (claim(node, *host), Some(Identity { key: [1; 32], port: 7 }))).collect()
    }

    fn describe(proofs: &Proofs, now: Instant) -> String {
        let NodeIps { verified, blocked } = proofs.node_ips(now);
        let verified = verified.iter().map(|(ip, node)| format!("{ip} {node}"));
        Vec::from_iter(verified.chain(blocked.iter().map(|ip| format!("{ip} blocked")))).join(", ")
    }

    #[test]
    fn address_of_another_host_is_never_tunneled_and_blocked_only_once() {
        let (mut proofs, start) = (Proofs::default(), Instant::now());
        proofs.set_claims(claims(&[("a", 9)]), start);
        assert_eq!(describe(&proofs, start), "10.0.0.9 blocked");
        let now = start + GRACE;
        assert_eq!(describe(&proofs, now), "");

        // Neither a proof of its real address, nor a new Node, nor a restart gives it another grace.
        proofs.set_claims(claims(&[("a", 2)]), now);
        proofs.record(&claim("a", 2), now);
        proofs.set_claims(claims(&[]), now);
        proofs.set_claims(claims(&[("a", 9)]), now);
        let mut restored = Proofs::restore(proofs.save(now), now);
        restored.set_claims(claims(&[("a", 9)]), now);
        assert_eq!([describe(&proofs, now), describe(&restored, now)], ["", ""]);
    }

    #[test]
    fn address_of_a_real_node_is_never_exposed() {
        let (mut proofs, start) = (Proofs::default(), Instant::now());
        for (host, pending, verified) in [(2, "10.0.0.2 blocked", "10.0.0.2 a"), (3, "10.0.0.3 blocked", "10.0.0.3 a")]
        {
            proofs.set_claims(claims(&[("a", host)]), start);
            assert_eq!(describe(&proofs, start), pending);
            proofs.record(&claim("a", host), start);
            assert_eq!(describe(&proofs, start), verified);
        }
        assert_eq!([start, start + RENEW_INTERVAL].map(|now| proofs.due(now).len()), [0, 1]);
        for (now, expected) in [(start + RENEW_INTERVAL, "10.0.0.3 a"), (start + PROOF_LIFETIME, "10.0.0.3 blocked")] {
            assert_eq!(describe(&proofs, now), expected);
            assert_eq!(describe(&Proofs::restore(proofs.save(now), now), now), expected);
        }
    }

    #[test]
    fn holder_keeps_its_address_while_it_answers() {
        let (mut proofs, start) = (Proofs::default(), Instant::now());
        proofs.set_claims(claims(&[("a", 2), ("b", 2)]), start);
        proofs.record(&claim("b", 2), start);
        for (now, expected) in [(start, "10.0.0.2 b"), (start + PROOF_LIFETIME, "10.0.0.2 a")] {
            proofs.record(&claim("a", 2), now);
            assert_eq!(describe(&proofs, now), expected);
        }
    }
}
