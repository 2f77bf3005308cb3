//! Packet sockets for L2 announcements. They leave no kernel state behind when the process exits.

use std::{
    collections::BTreeSet,
    io,
    net::{IpAddr, Ipv6Addr, UdpSocket},
    os::fd::{AsRawFd, OwnedFd},
    task::{Context, Poll, ready},
};

use api::net::ip_family::Family;
use futures_util::FutureExt;
use nix::{
    errno::Errno,
    libc,
    sys::socket::{
        AddressFamily, LinkAddr, MsgFlags, SockFlag, SockType, SockaddrLike, bind, recvfrom, sendto, socket,
    },
};
use tokio::{
    io::{Interest, unix::AsyncFd},
    time::timeout,
};

use super::{
    election::{Advertisement, Election, TICK, TickActions},
    packets::{
        self, ELECTION_ETHER_TYPE, ICMPV6, Mac, NEXT_HEADER_OFFSET, NeighborQuery, PAYLOAD_OFFSET, Packet, SOLICITATION,
    },
    plan::Link,
};

const MAX_PACKET_BYTES: usize = 1280;

/// Older kernels give a socket the memory for some 350 multicast groups (`net.core.optmem_max`).
const GROUPS_PER_SOCKET: usize = 128;

pub struct LinkSockets {
    link: Link,
    election: Socket,
    /// For ARP or neighbor discovery, depending on the link's IP family.
    neighbours: Socket,
    /// The solicited-node multicast groups that have been joined.
    groups: BTreeSet<Ipv6Addr>,
    /// Hold the multicast memberships, so that the interface and snooping switches deliver `groups`.
    membership_sockets: Vec<UdpSocket>,
}

pub enum Received {
    Advertisement(Advertisement),
    /// A query and the MAC of its sender.
    Query(NeighborQuery, Mac),
    Other,
}

/// Bound to one EtherType and one interface, so it receives nothing from pods.
pub struct Socket {
    fd: AsyncFd<OwnedFd>,
    link_index: u32,
    ether_type: u16,
}

impl LinkSockets {
    pub fn open(link: Link) -> io::Result<LinkSockets> {
        let election = Socket::open(link.index, ELECTION_ETHER_TYPE)?;
        let neighbours = Socket::open(link.index, packets::neighbor_ether_type(link.family))?;
        Ok(LinkSockets { link, election, neighbours, groups: BTreeSet::new(), membership_sockets: Vec::new() })
    }

    /// Joins the solicited-node multicast groups of `addresses`.
    pub fn listen_for(&mut self, addresses: impl Iterator<Item = IpAddr>) -> io::Result<()> {
        let group = |ip| if let IpAddr::V6(ip) = ip { Some(packets::solicited_node(ip)) } else { None };
        let groups: BTreeSet<Ipv6Addr> = addresses.filter_map(group).collect();
        if groups == self.groups {
            return Ok(());
        }
        let join = |groups: &[&Ipv6Addr]| {
            let member =
                UdpSocket::from(socket(AddressFamily::Inet6, SockType::Datagram, SockFlag::SOCK_CLOEXEC, None)?);
            groups.iter().try_for_each(|group| member.join_multicast_v6(group, self.link.index)).map(|()| member)
        };
        // Join before closing the old sockets, so that no retained group is briefly left.
        self.membership_sockets =
            Vec::from_iter(&groups).chunks(GROUPS_PER_SOCKET).map(join).collect::<io::Result<_>>()?;
        self.groups = groups;
        Ok(())
    }

    /// Passes an advertisement to the election, or responds to a query for an IP that this host holds.
    pub fn handle(&self, received: Received, election: &mut Election) {
        match received {
            Received::Advertisement(advertisement) => election.receive(&advertisement),
            Received::Query(query, sender) if election.holds(query.target) => {
                // If the socket is full, the client retries.
                self.neighbours.send(&packets::reply(query, sender, self.link.mac)).now_or_never();
            }
            Received::Query(..) | Received::Other => {}
        }
    }

    /// Sends the packets of one tick.
    pub async fn send_tick(&self, actions: &TickActions) {
        let send = async {
            for packet in actions.advertise.iter().flat_map(packets::encode_advertisement).collect::<Vec<_>>() {
                self.election.send(&packet).await;
            }
            for ip in &actions.announce {
                self.neighbours.send(&packets::announcement(*ip, self.link.mac)).await;
            }
        };
        // A blocked link must not delay the others; everything is sent again later.
        let _ = timeout(TICK / 2, send).await;
    }

    /// Polls the election socket first, so that an ARP flood cannot make the holder appear silent.
    pub fn poll_packet(&self, context: &mut Context<'_>) -> Poll<Received> {
        let parse_advertisement = |bytes: &[u8], _| packets::parse_advertisement(bytes).map(Received::Advertisement);
        let parse_query =
            |bytes: &[u8], from| Some(Received::Query(packets::parse_query(self.link.family, bytes)?, from));
        match self.election.poll_receive(context, parse_advertisement) {
            Poll::Pending => self.neighbours.poll_receive(context, parse_query),
            packet @ Poll::Ready(_) => packet,
        }
    }
}

impl Socket {
    fn open(link_index: u32, ether_type: u16) -> io::Result<Socket> {
        // Open the socket without a protocol, so that it receives nothing before the filter is attached and it is
        // bound.
        let fd =
            socket(AddressFamily::Packet, SockType::Datagram, SockFlag::SOCK_CLOEXEC | SockFlag::SOCK_NONBLOCK, None)?;
        if ether_type == packets::neighbor_ether_type(Family::V6) {
            attach_solicitation_filter(&fd)?;
        }
        // SAFETY: the descriptor is open, and stays so for as long as the `AsyncFd` owns it.
        let socket = Socket { fd: unsafe { AsyncFd::register(fd) }?, link_index, ether_type };
        bind(socket.fd.as_raw_fd(), &socket.address([0; 6])?)?;
        Ok(socket)
    }

    /// Sends a packet, waiting for buffer space. Errors count as frame loss.
    pub async fn send(&self, Packet { to, bytes }: &Packet) {
        let send = |fd: &OwnedFd| Ok(sendto(fd.as_raw_fd(), bytes, &self.address(*to)?, MsgFlags::empty())?);
        if let Err(error) = self.fd.async_io(Interest::WRITABLE, send).await {
            tracing::debug!(%error, interface = self.link_index, "failed to send frame");
        }
    }

    fn poll_receive(&self, context: &mut Context<'_>, read: impl Fn(&[u8], Mac) -> Option<Received>) -> Poll<Received> {
        loop {
            // Fails only during runtime shutdown.
            let Ok(mut ready) = ready!(self.fd.poll_read_ready(context)) else { return Poll::Pending };
            let mut buffer = [0; MAX_PACKET_BYTES];
            let Ok(received) = ready.try_io(|fd| Ok(recvfrom::<LinkAddr>(fd.as_raw_fd(), &mut buffer)?)) else {
                continue;
            };
            // Ignore a receive error, which only reports that the link went down. Also ignore frames from the link's
            // VLANs, which arrive here too.
            let is_for_this_link = |from: &LinkAddr| {
                from.ifindex() == self.link_index as usize && from.pkttype() != libc::PACKET_OTHERHOST
            };
            let packet = received
                .ok()
                .and_then(|(length, from)| read(&buffer[..length], from.filter(is_for_this_link)?.addr()?));
            return Poll::Ready(packet.unwrap_or(Received::Other));
        }
    }

    fn address(&self, [a, b, c, d, e, f]: Mac) -> io::Result<LinkAddr> {
        let address = libc::sockaddr_ll {
            sll_family: libc::AF_PACKET as u16,
            sll_protocol: self.ether_type.to_be(),
            sll_ifindex: self.link_index.cast_signed(),
            sll_hatype: 0,
            sll_pkttype: 0,
            sll_halen: 6,
            sll_addr: [a, b, c, d, e, f, 0, 0],
        };
        // SAFETY: it points to a whole `sockaddr_ll`, which is copied.
        unsafe { LinkAddr::from_raw((&raw const address).cast(), None) }.ok_or(io::ErrorKind::InvalidInput.into())
    }
}

/// Attaches a socket filter that passes only neighbor solicitations.
fn attach_solicitation_filter(socket: &OwnedFd) -> nix::Result<()> {
    let instruction = |code: u32, k: usize, jf| libc::sock_filter { code: code as u16, jt: 0, jf, k: k as u32 };
    let load = |offset| instruction(libc::BPF_LD | libc::BPF_B | libc::BPF_ABS, offset, 0);
    let skip_unless =
        |byte: u8, skip_count| instruction(libc::BPF_JMP | libc::BPF_JEQ | libc::BPF_K, byte.into(), skip_count);
    let keep = |length| instruction(libc::BPF_RET | libc::BPF_K, length, 0);
    let mut instructions = [
        load(NEXT_HEADER_OFFSET),
        skip_unless(ICMPV6, 3),
        load(PAYLOAD_OFFSET),
        skip_unless(SOLICITATION, 1),
        keep(MAX_PACKET_BYTES),
        keep(0),
    ];
    let program = libc::sock_fprog { len: instructions.len() as u16, filter: instructions.as_mut_ptr() };
    let (value, length) = ((&raw const program).cast(), size_of_val(&program) as libc::socklen_t);
    // SAFETY: the program and its instructions outlive the call, which copies them, and their lengths are given.
    Errno::result(unsafe {
        libc::setsockopt(socket.as_raw_fd(), libc::SOL_SOCKET, libc::SO_ATTACH_FILTER, value, length)
    })
    .map(drop)
}
