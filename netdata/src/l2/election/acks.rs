//! Detects a peer that sends but does not receive. Pure.
//!
//! Such a peer would keep its IPs, and take those of others. It cannot tell that from being the last node on the link,
//! so the others decide: a node that hears nothing requests an acknowledgement, and one that keeps requesting is deaf.

use std::{collections::BTreeMap, net::IpAddr};

use super::{Advertisement, HOLDER_TIMEOUT_TICKS, MessageKind, NodeId};

/// Ticks without a message from any peer, after which a node requests acknowledgements.
const SILENT_TICKS: u8 = 2;
/// A peer that misses this many acknowledgements in a row is deaf.
const MAX_MISSED_ACKS: u8 = 4;
/// Any host on the link can invent peers. Real ones rarely request at the same time, because they hear each other.
const MAX_REQUESTERS: usize = 64;

#[derive(Clone, Debug, Default)]
pub struct Acks {
    silent_ticks: u8,
    /// The peers whose latest message was a request.
    requesters: BTreeMap<NodeId, Requester>,
    /// An address of the request to acknowledge on the next tick.
    due: Option<IpAddr>,
}

#[derive(Clone, Debug, Default)]
struct Requester {
    acks_sent: u8,
    ticks_since_request: u8,
}

impl Acks {
    /// Takes a peer's message, and one of its addresses that is in this election, if it has one.
    pub fn receive(&mut self, message: &Advertisement, known_address: Option<IpAddr>) {
        self.silent_ticks = 0;
        // It was broadcast, so one node's acknowledgement serves for all.
        if message.kind == MessageKind::Ack {
            self.due = None;
        }
        if !message.requests_ack {
            self.requesters.remove(&message.from);
        } else if known_address.is_some() && self.requesters.len() < MAX_REQUESTERS {
            self.requesters.entry(message.from).or_default().ticks_since_request = 0;
            self.due = known_address;
        }
    }

    /// Returns the address to send an acknowledgement for.
    pub fn tick(&mut self) -> Option<IpAddr> {
        self.silent_ticks = self.silent_ticks.saturating_add(1);
        for requester in self.requesters.values_mut() {
            if requester.ticks_since_request == 0 {
                requester.acks_sent = requester.acks_sent.saturating_add(1);
            }
            requester.ticks_since_request += 1;
        }
        self.requesters.retain(|_, requester| requester.ticks_since_request <= HOLDER_TIMEOUT_TICKS);
        self.due.take()
    }

    /// Whether the messages of this tick request an acknowledgement.
    pub fn should_request(&self) -> bool {
        self.silent_ticks > SILENT_TICKS
    }

    pub fn is_deaf(&self, peer: NodeId) -> bool {
        self.requesters.get(&peer).is_some_and(|requester| requester.acks_sent >= MAX_MISSED_ACKS)
    }
}
