//! Finds a server that has a new address on a directly connected network.
//!
//! A query names one server, and that server answers with its address. Both are UDP datagrams of one size, sent to the
//! server's port at the link's broadcast address, or for IPv6 at its all-nodes address. The sockets are bound to that
//! address and to one interface, so they receive nothing from pods or through a router.
//!
//! Invariant: nothing is sent to an address that a datagram names, so no answer can be reflected.
//! An answer is only a hint: the caller must verify the server by TLS.

use std::{
    collections::{BTreeMap, BTreeSet},
    convert::Infallible,
    fmt, io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, SocketAddrV6},
    time::Duration,
};

use socket2::{Domain, Socket, Type};
use tokio::{
    net::UdpSocket,
    task::JoinSet,
    time::{sleep, timeout},
};

use crate::host_address::{self, LanAddress};

const MAGIC: &[u8; 8] = b"minik8s1";
/// The magic, the machine, the generation, and an address.
const DATAGRAM_BYTES: usize = 8 + 8 + 8 + 16;
const ALL_NODES: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 1);
/// One answer serves all queries of this period, which limits the rate.
const ANSWER_DELAY: Duration = Duration::from_millis(100);
/// Wi-Fi holds a broadcast back for up to 300 ms in each direction.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);
/// More than a socket's default buffer holds.
const MAX_QUEUED_QUERIES: usize = 1024;
/// More servers than a cluster should have.
const MAX_QUERIES: usize = 16;

/// Names one server of one cluster in a query. It is no secret.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DiscoveryId {
    /// Differs between a server and its copies.
    pub machine: u64,
    /// Differs between a cluster and what is restored or recovered from it.
    pub generation: u64,
    pub port: u16,
}

impl DiscoveryId {
    pub fn parse(text: &str) -> Option<DiscoveryId> {
        let (machine, rest) = text.split_once('-')?;
        let (generation, port) = rest.split_once('-')?;
        Some(DiscoveryId {
            machine: u64::from_str_radix(machine, 16).ok()?,
            generation: generation.parse().ok()?,
            port: port.parse().ok()?,
        })
    }
}

impl fmt::Display for DiscoveryId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}-{}-{}", self.machine, self.generation, self.port)
    }
}

/// Queries each of this machine's LANs once, and returns the URLs of the servers that have answered.
pub async fn locate(ids: &[DiscoveryId]) -> Vec<String> {
    let mut ids_by_port: BTreeMap<u16, Vec<DiscoveryId>> = BTreeMap::new();
    for id in ids.iter().take(MAX_QUERIES) {
        ids_by_port.entry(id.port).or_default().push(*id);
    }
    if ids_by_port.is_empty() {
        return Vec::new();
    }
    let mut lans = host_address::lan_addresses();
    let mut subnets = BTreeSet::new();
    lans.retain(|lan| subnets.insert((lan.index, lan.subnet_of(lan.ip))));
    let mut queries = JoinSet::new();
    for lan in &lans {
        for (&port, wanted) in &ids_by_port {
            queries.spawn(query(lan.clone(), port, wanted.clone()));
        }
    }
    let mut found: BTreeSet<SocketAddr> = BTreeSet::new();
    for result in queries.join_all().await {
        match result {
            Ok(addresses) => found.extend(addresses),
            Err(error) => tracing::debug!(%error, "failed to query the LAN for servers"),
        }
    }
    found.iter().map(|address| format!("https://{address}")).collect()
}

/// Answers the queries on `lan` for the server that `id` names, with the address of `lan`.
pub async fn respond(lan: &LanAddress, port: u16, id: impl Fn() -> DiscoveryId) -> io::Result<Infallible> {
    let channel = Channel::open(lan, port)?;
    loop {
        let datagram = channel.receive().await?;
        if datagram.address.is_some() || datagram.id != id() {
            continue;
        }
        sleep(ANSWER_DELAY).await;
        channel.discard_queued();
        channel.send(Datagram { address: Some(lan.ip), ..datagram }).await?;
    }
}

async fn query(lan: LanAddress, port: u16, mut wanted: Vec<DiscoveryId>) -> io::Result<Vec<SocketAddr>> {
    let channel = Channel::open(&lan, port)?;
    for &id in &wanted {
        channel.send(Datagram { id, address: None }).await?;
    }
    let mut found = Vec::new();
    let collect = async {
        while !wanted.is_empty()
            && let Ok(datagram) = channel.receive().await
        {
            if let Some(ip) = datagram.address.filter(|ip| lan.is_neighbor(*ip) && wanted.contains(&datagram.id)) {
                wanted.retain(|id| *id != datagram.id);
                found.push(SocketAddr::new(ip, port));
            }
        }
    };
    // A server that is off never answers.
    let _ = timeout(ANSWER_TIMEOUT, collect).await;
    Ok(found)
}

/// The broadcasts to one port on one link.
struct Channel {
    socket: UdpSocket,
    group: SocketAddr,
}

impl Channel {
    fn open(lan: &LanAddress, port: u16) -> io::Result<Channel> {
        let group = match lan.ip {
            IpAddr::V4(_) => SocketAddr::from((Ipv4Addr::BROADCAST, port)),
            IpAddr::V6(_) => SocketAddr::V6(SocketAddrV6::new(ALL_NODES, port, 0, lan.index)),
        };
        let socket = Socket::new(Domain::for_address(group), Type::DGRAM, None)?;
        // A server both answers and queries. Each socket gets a copy of every datagram.
        socket.set_reuse_address(true)?;
        socket.set_broadcast(true)?;
        socket.set_nonblocking(true)?;
        socket.bind_device(Some(lan.interface.as_bytes()))?;
        socket.bind(&group.into())?;
        Ok(Channel { socket: UdpSocket::from_std(socket.into())?, group })
    }

    async fn send(&self, datagram: Datagram) -> io::Result<()> {
        self.socket.send_to(&datagram.encode(), self.group).await.map(drop)
    }

    /// Skips what is not a datagram of this protocol.
    async fn receive(&self) -> io::Result<Datagram> {
        // The extra byte reveals a longer one.
        let mut buffer = [0; DATAGRAM_BYTES + 1];
        loop {
            let length = self.socket.recv(&mut buffer).await?;
            if let Some(datagram) = Datagram::decode(&buffer[..length], self.group.port()) {
                return Ok(datagram);
            }
        }
    }

    fn discard_queued(&self) {
        let mut buffer = [0; DATAGRAM_BYTES];
        for _ in 0..MAX_QUEUED_QUERIES {
            if self.socket.try_recv(&mut buffer).is_err() {
                return;
            }
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Datagram {
    id: DiscoveryId,
    /// `None` in a query.
    address: Option<IpAddr>,
}

impl Datagram {
    fn encode(self) -> Vec<u8> {
        let address = match self.address {
            None => Ipv6Addr::UNSPECIFIED,
            Some(IpAddr::V4(ip)) => ip.to_ipv6_mapped(),
            Some(IpAddr::V6(ip)) => ip,
        };
        let mut bytes = MAGIC.to_vec();
        bytes.extend(self.id.machine.to_be_bytes());
        bytes.extend(self.id.generation.to_be_bytes());
        bytes.extend(address.octets());
        bytes
    }

    fn decode(bytes: &[u8], port: u16) -> Option<Datagram> {
        let rest = bytes.strip_prefix(MAGIC.as_slice())?;
        let (machine, rest) = rest.split_first_chunk::<8>()?;
        let (generation, rest) = rest.split_first_chunk::<8>()?;
        let address = Ipv6Addr::from(<[u8; 16]>::try_from(rest).ok()?);
        let id =
            DiscoveryId { machine: u64::from_be_bytes(*machine), generation: u64::from_be_bytes(*generation), port };
        Some(Datagram { id, address: (!address.is_unspecified()).then_some(address.to_canonical()) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ID: DiscoveryId = DiscoveryId { machine: 0xab, generation: 1_800_000_000_000, port: 6443 };

    #[test]
    fn id_round_trips_as_text() {
        assert_eq!(ID.to_string(), "00000000000000ab-1800000000000-6443");
        assert_eq!(DiscoveryId::parse(&ID.to_string()), Some(ID));
        for text in ["", "ab-1", "ab-1-70000", "https://a-1-2"] {
            assert_eq!(DiscoveryId::parse(text), None, "{text}");
        }
    }

    #[test]
    fn queries_and_answers_have_one_size() {
        for address in [None, Some("192.0.2.7"), Some("fd00::7")] {
            let datagram = Datagram { id: ID, address: address.map(|text| text.parse().unwrap()) };
            let bytes = datagram.encode();
            assert_eq!(bytes.len(), DATAGRAM_BYTES);
            assert_eq!(Datagram::decode(&bytes, ID.port), Some(datagram));
            let longer = [bytes.as_slice(), &[0]].concat();
            for invalid in [&bytes[..DATAGRAM_BYTES - 1], &longer[..], &longer[1..]] {
                assert_eq!(Datagram::decode(invalid, ID.port), None);
            }
        }
    }
}
