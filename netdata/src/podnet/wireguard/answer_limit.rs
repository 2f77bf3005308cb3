//! Limits the signatures that challenges cost, since anyone can send one. Pure.
//!
//! Each address of a node has a limit of its own, so a flood from elsewhere takes nothing from it. All other senders
//! also share a limit. They get answers because a node behind NAT is one of them.

use std::{
    collections::{HashMap, HashSet},
    net::IpAddr,
    time::{Duration, Instant},
};

const WINDOW: Duration = Duration::from_secs(1);
/// A node sends two challenges at a time, and several nodes may share a NAT's address.
const MAX_PER_SENDER: u32 = 16;
/// A signature takes some tens of microseconds.
const MAX_FOR_UNKNOWN_SENDERS: u32 = 256;

#[derive(Debug, Default)]
pub struct AnswerLimit {
    node_addresses: HashSet<IpAddr>,
    window_end: Option<Instant>,
    /// The answers in this window. Only an answer adds an entry, which bounds the map.
    by_sender: HashMap<IpAddr, u32>,
    to_unknown_senders: u32,
}

impl AnswerLimit {
    pub fn set_node_addresses(&mut self, addresses: HashSet<IpAddr>) {
        self.node_addresses = addresses;
    }

    /// Returns whether to answer `sender`, and counts the answer.
    pub fn admit(&mut self, sender: IpAddr, now: Instant) -> bool {
        if self.window_end.is_none_or(|end| now >= end) {
            self.window_end = Some(now + WINDOW);
            self.by_sender.clear();
            self.to_unknown_senders = 0;
        }
        if self.by_sender.get(&sender).is_some_and(|count| *count >= MAX_PER_SENDER) {
            return false;
        }
        if !self.node_addresses.contains(&sender) {
            if self.to_unknown_senders >= MAX_FOR_UNKNOWN_SENDERS {
                return false;
            }
            self.to_unknown_senders += 1;
        }
        *self.by_sender.entry(sender).or_default() += 1;
        true
    }
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "an Instant has no other constructor")]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;

    #[test]
    fn flood_does_not_starve_nodes() {
        let (mut limit, now) = (AnswerLimit::default(), Instant::now());
        let [node, forged_node, nat] = [1, 2, 3].map(|host| IpAddr::from([11, 0, 0, host]));
        limit.set_node_addresses([node, forged_node].into());
        assert_eq!((0..1000).filter(|_| limit.admit(forged_node, now)).count(), MAX_PER_SENDER as usize);
        assert!(limit.admit(nat, now));
        let answered = (0..1000).filter(|number| limit.admit(Ipv4Addr::from_bits(*number).into(), now)).count();
        assert_eq!(answered + 1, MAX_FOR_UNKNOWN_SENDERS as usize);
        assert!(limit.admit(node, now));
        assert!(limit.admit(nat, now + WINDOW));
    }
}
