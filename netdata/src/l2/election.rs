//! Elects the node that announces each IP on a link. Pure. Time is counted in ticks, so a stalled node does not time
//! out its peers.
//!
//! The protocol resembles VRRP without preemption. A holder advertises its IPs on every tick. When it falls silent, all
//! candidates bid and the highest [`rank`] wins. Nodes need neither the API server nor a member list.

mod acks;

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    time::Duration,
};

use self::acks::Acks;
use utils::fnv;

pub const TICK: Duration = Duration::from_millis(200);

/// Ticks without an advertisement before bidding starts. The holder keeps its IP if it reappears before bidding ends.
const HOLDER_TIMEOUT_TICKS: u8 = 4;
/// The same after a [`MessageKind::Pause`]. Enough for a restart, and short, since nothing answers ARP meanwhile.
const PAUSE_TIMEOUT_TICKS: u8 = 50;
/// Ticks to wait for an existing holder before bidding for a new IP.
const LISTEN_TICKS: u8 = 1;
/// Bids and releases are repeated for this many ticks, because the nodes' ticks are not aligned.
const REPEAT_TICKS: u8 = 2;
/// Ticks after a takeover at which the IP is announced. Announcements are unacknowledged, so they are repeated.
const ANNOUNCE_TICKS: [u8; 4] = [0, 1, 5, 10];

/// A node, by a hash of its name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct NodeId(pub u64);

impl NodeId {
    pub fn of(node_name: &str) -> NodeId {
        NodeId(fnv(node_name.as_bytes()))
    }
}

/// Whether a node may hold an IP.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    Candidate,
    Observer,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum MessageKind {
    Hold = 1,
    Bid = 2,
    Release = 3,
    Ack = 4,
    /// The holder's agent stops, and its kernel goes on forwarding.
    Pause = 5,
}

/// An election message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Advertisement {
    pub from: NodeId,
    pub kind: MessageKind,
    pub addresses: Vec<IpAddr>,
    /// The sender has not heard any other node lately.
    pub requests_ack: bool,
}

/// The actions for one tick.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TickActions {
    pub advertise: Vec<Advertisement>,
    /// IPs to announce by gratuitous ARP or neighbor advertisement.
    pub announce: Vec<IpAddr>,
    /// IPs acquired on this tick.
    pub acquired: BTreeSet<IpAddr>,
}

/// One node's election state on one link.
#[derive(Clone, Debug)]
pub struct Election {
    node_id: NodeId,
    addresses: BTreeMap<IpAddr, (Role, State)>,
    acks: Acks,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    /// Waits `ticks_left` more ticks; an advertisement from the holder resets the count.
    Standby {
        holder: Option<NodeId>,
        ticks_left: u8,
    },
    Bidding {
        ticks_left: u8,
    },
    /// `ticks_held` counts ticks since the takeover, or since clients may have seen another holder.
    Holding {
        ticks_held: u8,
    },
    Releasing {
        ticks_left: u8,
    },
}

impl Election {
    pub fn new(node_id: NodeId) -> Election {
        Election { node_id, addresses: BTreeMap::new(), acks: Acks::default() }
    }

    /// Sets the link's IPs and this node's role for each.
    pub fn set_roles(&mut self, roles: &BTreeMap<IpAddr, Role>) {
        let state = |ip| {
            self.addresses.get(ip).map_or(State::Standby { holder: None, ticks_left: LISTEN_TICKS }, |entry| entry.1)
        };
        self.addresses = roles.iter().map(|(ip, role)| (*ip, (*role, state(ip)))).collect();
    }

    pub fn receive(&mut self, message: &Advertisement) {
        let Advertisement { from, kind, addresses, requests_ack } = message;
        // Some switches reflect frames back to the sender.
        if *from == self.node_id {
            return;
        }
        let known_address = addresses.iter().copied().find(|ip| self.contains(*ip));
        self.acks.receive(message, known_address);
        // A deaf holder serves no client, and never learns that it should release its IPs.
        let kind = if self.acks.is_deaf(*from) { MessageKind::Release } else { *kind };
        for ip in addresses {
            let Some((_, state)) = self.addresses.get_mut(ip) else { continue };
            let is_outranked = || rank(*from, *ip) > rank(self.node_id, *ip);
            *state = match (*state, kind) {
                (State::Standby { .. } | State::Bidding { .. }, MessageKind::Hold) => {
                    State::Standby { holder: Some(*from), ticks_left: HOLDER_TIMEOUT_TICKS }
                }
                (State::Standby { holder, .. }, MessageKind::Release) if holder == Some(*from) => {
                    State::Standby { holder: None, ticks_left: 0 }
                }
                (State::Standby { holder, .. }, MessageKind::Pause) if holder == Some(*from) => {
                    State::Standby { holder, ticks_left: PAUSE_TIMEOUT_TICKS }
                }
                (State::Bidding { .. }, MessageKind::Bid) if is_outranked() => {
                    State::Standby { holder: None, ticks_left: HOLDER_TIMEOUT_TICKS }
                }
                // A partition healed with a holder on each side. The winner announces again to take over the other's
                // clients. It must have heard another node, or it may be deaf.
                (State::Holding { .. }, MessageKind::Hold) if !requests_ack && is_outranked() => {
                    State::Releasing { ticks_left: REPEAT_TICKS }
                }
                (State::Holding { .. }, MessageKind::Hold | MessageKind::Release) => State::Holding { ticks_held: 0 },
                (
                    state,
                    MessageKind::Hold | MessageKind::Bid | MessageKind::Release | MessageKind::Ack | MessageKind::Pause,
                ) => state,
            };
        }
    }

    pub fn tick(&mut self) -> TickActions {
        let (mut actions, mut outgoing) = (TickActions::default(), BTreeMap::<MessageKind, Vec<IpAddr>>::new());
        for (ip, (role, state)) in &mut self.addresses {
            let current = match (*state, *role) {
                (State::Standby { ticks_left: 0, .. }, Role::Candidate) => State::Bidding { ticks_left: REPEAT_TICKS },
                (State::Bidding { ticks_left: 0 }, Role::Candidate) => {
                    actions.acquired.insert(*ip);
                    State::Holding { ticks_held: 0 }
                }
                (State::Holding { .. }, Role::Observer) => State::Releasing { ticks_left: REPEAT_TICKS },
                (State::Standby { ticks_left: 0, .. } | State::Bidding { .. }, Role::Observer)
                | (State::Releasing { ticks_left: 0 }, _) => State::Standby { holder: None, ticks_left: LISTEN_TICKS },
                (state, Role::Candidate | Role::Observer) => state,
            };
            let (kind, next) = match current {
                State::Standby { holder, ticks_left } => (None, State::Standby { holder, ticks_left: ticks_left - 1 }),
                State::Bidding { ticks_left } => {
                    (Some(MessageKind::Bid), State::Bidding { ticks_left: ticks_left - 1 })
                }
                State::Releasing { ticks_left } => {
                    (Some(MessageKind::Release), State::Releasing { ticks_left: ticks_left - 1 })
                }
                State::Holding { ticks_held } => {
                    actions.announce.extend(ANNOUNCE_TICKS.contains(&ticks_held).then_some(*ip));
                    (Some(MessageKind::Hold), State::Holding { ticks_held: ticks_held.saturating_add(1) })
                }
            };
            *state = next;
            if let Some(kind) = kind {
                outgoing.entry(kind).or_default().push(*ip);
            }
        }
        if let Some(ip) = self.acks.tick() {
            outgoing.insert(MessageKind::Ack, vec![ip]);
        }
        let requests_ack = self.acks.should_request();
        let from = self.node_id;
        let advertise =
            outgoing.into_iter().map(|(kind, addresses)| Advertisement { from, kind, addresses, requests_ack });
        TickActions { advertise: advertise.collect(), ..actions }
    }

    /// Asks the other nodes to leave this node its IPs while its agent restarts.
    pub fn pause(&self) -> TickActions {
        let addresses = self.addresses.keys().copied().filter(|ip| self.holds(*ip)).collect();
        let message = Advertisement { from: self.node_id, kind: MessageKind::Pause, addresses, requests_ack: false };
        TickActions { advertise: vec![message], ..TickActions::default() }
    }

    pub fn contains(&self, ip: IpAddr) -> bool {
        self.addresses.contains_key(&ip)
    }

    pub fn holds(&self, ip: IpAddr) -> bool {
        self.holder(ip) == Some(self.node_id)
    }

    /// Returns the holder of `ip` as far as this node knows.
    pub fn holder(&self, ip: IpAddr) -> Option<NodeId> {
        match self.addresses.get(&ip)?.1 {
            State::Standby { holder, .. } => holder,
            State::Holding { .. } => Some(self.node_id),
            State::Bidding { .. } | State::Releasing { .. } => None,
        }
    }
}

/// Rendezvous hashing: each address has its own order of the nodes, so that addresses spread over them.
fn rank(node: NodeId, ip: IpAddr) -> (u64, NodeId) {
    // Hash twice, because FNV mixes the last bytes poorly into the high bits.
    (fnv(&fnv(format!("{}{ip}", node.0).as_bytes()).to_le_bytes()), node)
}

#[cfg(test)]
mod tests {
    use super::*;

    const ADDRESS: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(192, 168, 1, 240));

    /// Nodes as (name, partition, election), ordered by rank for `ADDRESS`, `a` highest. Each receives only from its
    /// own partition. Partition 0 is the main one.
    struct Link(Vec<(char, u8, Election)>);

    impl Link {
        fn new(addresses: &[IpAddr]) -> Link {
            let mut ids = ["one", "two", "three"].map(NodeId::of);
            ids.sort_by_key(|id| std::cmp::Reverse(rank(*id, ADDRESS)));
            let mut link = Link(('a'..).zip(ids).map(|(name, id)| (name, 0, Election::new(id))).collect());
            link.0
                .iter_mut()
                .for_each(|node| node.2.set_roles(&addresses.iter().map(|ip| (*ip, Role::Candidate)).collect()));
            link
        }

        /// Applies `<node> <event>`: `cut` moves the node to a partition of its own, `joined` back to the main one,
        /// `restarted` clears its state, and `candidate` and `observer` set its role.
        fn apply_event(&mut self, event: &str) {
            let (name, event) = event.split_once(' ').unwrap();
            let (_, partition, election) = self.0.iter_mut().find(|node| name.starts_with(node.0)).unwrap();
            match event {
                "cut" => *partition = name.as_bytes()[0],
                "joined" => *partition = 0,
                "restarted" => *election = Election::new(election.node_id),
                _ => {}
            }
            election.set_roles(&[(ADDRESS, if event == "observer" { Role::Observer } else { Role::Candidate })].into());
        }

        /// Ticks every node, starting at `first`. Returns the holders in the main partition, in upper case if they
        /// announced, or `-` if there is none.
        fn tick(&mut self, first: usize) -> String {
            let mut announcing = Vec::new();
            for index in (0..self.0.len()).map(|index| (index + first) % 3) {
                let (partition, actions) = (self.0[index].1, self.0[index].2.tick());
                announcing.extend((!actions.announce.is_empty()).then_some(self.0[index].0));
                for (.., election) in self.0.iter_mut().filter(|node| node.1 == partition) {
                    actions.advertise.iter().for_each(|outgoing| election.receive(outgoing));
                }
            }
            let holders =
                self.0.iter().filter(|(_, partition, it)| *partition == 0 && it.holder(ADDRESS) == Some(it.node_id));
            let label = |name: char| if announcing.contains(&name) { name.to_ascii_uppercase() } else { name };
            Some(holders.map(|node| label(node.0)).collect::<String>())
                .filter(|it| !it.is_empty())
                .unwrap_or("-".into())
        }
    }

    #[test]
    fn elects_one_holder_per_address() {
        // Events, each applied in a steady state, and the holders on the ticks after the last one.
        for (events, expected) in [
            (&[][..], "---AAaaaAaaaaAaa"),
            (&["a cut"], "-----BBbbbBbbbbB"),
            (&["a cut", "b cut"], "-----CCcccCccccC"),
            (&["b cut"], "aaaaaaaaaaaaaaaa"),
            // A holder that restarts quickly keeps its IP; one that returns late does not preempt.
            (&["a restarted"], "---AAaaaAaaaaAaa"),
            (&["b restarted"], "aaaaaaaaaaaaaaaa"),
            (&["a observer", "a candidate", "a restarted"], "bbbbbbbbbbbbbbbb"),
            (&["a observer"], "--BBbbbBbbbbBbbb"),
            (&["a observer", "c observer", "b observer"], "----------------"),
            // The higher-ranked of two holders stays and announces again.
            (&["a cut", "a joined"], "aBAAAAaaaAaaaaAaa"),
            (&["c cut", "c joined"], "aAAAaaaAaaaaAaaa"),
        ] {
            let mut link = Link::new(&[ADDRESS]);
            for event in events {
                (0..30).for_each(|_| drop(link.tick(0)));
                link.apply_event(event);
            }
            assert_eq!((0..16).map(|_| link.tick(0)).collect::<String>(), expected, "{events:?}");
        }
    }

    #[test]
    fn failover_is_timely_for_any_tick_order() {
        for first in 0..3 {
            let mut link = Link::new(&[ADDRESS]);
            (0..30).for_each(|_| drop(link.tick(first)));
            link.apply_event("a cut");
            let holders: String = (0..20).map(|_| link.tick(first)).collect();
            let ticks_without_holder = u32::try_from(holders.matches('-').count()).unwrap();
            assert!(TICK * (ticks_without_holder + 1) <= Duration::from_millis(1400), "{holders}");
            assert!(holders.trim_start_matches('-').chars().all(|holder| "Bb".contains(holder)), "{holders}");
        }
    }

    /// Ticks every node, and delivers its messages to the nodes that `receives` selects by name.
    fn tick_with_loss(link: &mut Link, receives: impl Fn(char) -> bool) -> Vec<TickActions> {
        let mut all_actions = Vec::new();
        for sender in 0..link.0.len() {
            let actions = link.0[sender].2.tick();
            for (.., election) in link.0.iter_mut().filter(|node| receives(node.0)) {
                actions.advertise.iter().for_each(|message| election.receive(message));
            }
            all_actions.push(actions);
        }
        all_actions
    }

    #[test]
    fn deaf_node_neither_keeps_nor_takes_an_address() {
        // In the second case `b` is the holder, and `a` outranks it.
        for (events, takeover_ticks) in [(&["a candidate"][..], 10), (&["a observer", "a candidate"], 0)] {
            let mut link = Link::new(&[ADDRESS]);
            for event in events {
                link.apply_event(event);
                (0..30).for_each(|_| drop(link.tick(0)));
            }
            for tick in 0..300 {
                let actions = tick_with_loss(&mut link, |name| name != 'a');
                if tick >= takeover_ticks {
                    assert!(link.0[1].2.holds(ADDRESS) && !link.0[2].2.holds(ADDRESS), "{events:?} {tick}");
                    assert!(actions[0].announce.is_empty() || !actions[1].announce.is_empty(), "b announces last");
                }
            }
            (0..30).for_each(|_| drop(link.tick(0)));
            assert_eq!(link.tick(0), "a", "one holder remains once `a` receives again");
        }
    }

    #[test]
    fn holder_survives_lost_acks_which_only_one_node_sends() {
        let mut link = Link::new(&[ADDRESS]);
        (0..30).for_each(|_| drop(link.tick(0)));
        for tick in 0..100 {
            let actions = tick_with_loss(&mut link, |name| name != 'a' || tick % 6 == 0);
            assert!(link.0[0].2.holds(ADDRESS) && !link.0[1].2.holds(ADDRESS), "{tick}");
            assert!(actions[2].advertise.iter().all(|message| message.kind != MessageKind::Ack), "{tick}");
        }
    }

    #[test]
    fn addresses_spread_with_one_advertisement_per_node() {
        let addresses: Vec<IpAddr> = (0..=255).map(|last| [10, 0, 0, last].into()).collect();
        let mut link = Link::new(&addresses);
        (0..30).for_each(|_| drop(link.tick(0)));
        let mut held = Vec::new();
        for (.., election) in &mut link.0 {
            let TickActions { advertise, announce, acquired } = election.tick();
            let [Advertisement { kind: MessageKind::Hold, addresses, .. }] = &advertise[..] else {
                panic!("{advertise:?}")
            };
            // Each of the three nodes holds about a third of the 256 addresses.
            assert!(
                (60..110).contains(&addresses.len()) && announce.is_empty() && acquired.is_empty(),
                "{addresses:?}"
            );
            held.extend_from_slice(addresses);
        }
        held.sort();
        assert_eq!(held, addresses);
    }

    #[test]
    fn holder_keeps_its_address_through_a_short_pause() {
        for (ticks_away, expected) in [(PAUSE_TIMEOUT_TICKS - 10, "a"), (PAUSE_TIMEOUT_TICKS + 10, "b")] {
            let run = |link: &mut Link, ticks: u8| (0..ticks).fold(String::new(), |_, _| link.tick(0));
            let mut link = Link::new(&[ADDRESS]);
            assert_eq!(run(&mut link, 20), "a");
            let pause = link.0[0].2.pause().advertise.remove(0);
            link.0.iter_mut().for_each(|node| node.2.receive(&pause));
            link.apply_event("a cut");
            run(&mut link, ticks_away);
            link.apply_event("a restarted");
            link.apply_event("a joined");
            assert_eq!(run(&mut link, 20), expected);
        }
    }
}
