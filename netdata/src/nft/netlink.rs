//! Builds nfnetlink requests (linux/netfilter/nfnetlink.h), and watches for nftables table deletions.

use std::io;

use api::net::ip_family::Family;
use netlink_packet_netfilter::{
    NetfilterHeader, NetfilterMessage, NetfilterMessageInner, NetfilterProtoFamily, NetfilterSubsystem,
    nftables::{NfTablesMessage, NfTablesMessageType, TableAttribute},
};
use nix::libc;
use rtnetlink::sys::{AsyncSocket, AsyncSocketExt, SocketAddr, TokioSocket, protocols::NETLINK_NETFILTER};

use crate::netlink::{self, Message, RECV_BUFFER_BYTES};

/// A netfilter address family.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AddressFamily {
    Ip(Family),
    Bridge,
}

/// Adds the nfnetlink header to a request.
pub(crate) fn request(family: AddressFamily, body: impl Into<NetfilterMessageInner>) -> NetfilterMessage {
    let family = match family {
        AddressFamily::Ip(Family::V4) => NetfilterProtoFamily::IPv4,
        AddressFamily::Ip(Family::V6) => NetfilterProtoFamily::IPv6,
        AddressFamily::Bridge => NetfilterProtoFamily::Bridge,
    };
    NetfilterMessage::new(NetfilterHeader::new(family, 0, 0), body)
}

/// Watches for nftables table deletions by any process.
pub struct Deletions(TokioSocket);

impl Deletions {
    pub fn subscribe() -> io::Result<Deletions> {
        let mut socket = TokioSocket::new(NETLINK_NETFILTER)?;
        // The second argument is a bit mask of multicast groups, which are numbered from 1.
        socket.socket_mut().bind(&SocketAddr::new(0, 1 << (libc::NFNLGRP_NFTABLES - 1)))?;
        Ok(Deletions(socket))
    }

    /// Waits until a transaction deletes the table without re-creating it, or until the socket overflows and such an
    /// event may be lost.
    pub async fn wait_for(&self, table: &str) -> io::Result<()> {
        let (mut datagram, mut is_deleted) = (Vec::with_capacity(RECV_BUFFER_BYTES), false);
        loop {
            datagram.clear();
            match self.0.recv(&mut datagram).await {
                Err(error) if error.raw_os_error() == Some(libc::ENOBUFS) => return Ok(()),
                result => result?,
            }
            for message in netlink::messages(&datagram) {
                // Only table events are parsed. The others are many, and `NewGen`, which ends a transaction, fails to
                // parse if the committing process's name is not UTF-8.
                match nftables_type(&message) {
                    Some(NfTablesMessageType::NewTable) if is_for_table(&message, table) => is_deleted = false,
                    Some(NfTablesMessageType::DeleteTable) if is_for_table(&message, table) => is_deleted = true,
                    Some(NfTablesMessageType::NewGen) if is_deleted => return Ok(()),
                    _ => {}
                }
            }
        }
    }
}

fn nftables_type(message: &Message<'_>) -> Option<NfTablesMessageType> {
    let [subsystem, message_type] = message.header.message_type.to_be_bytes();
    (NetfilterSubsystem::from(subsystem) == NetfilterSubsystem::NfTables).then(|| message_type.into())
}

fn is_for_table(message: &Message<'_>, name: &str) -> bool {
    match message.parse::<NetfilterMessage>().map(|message| message.inner) {
        Some(NetfilterMessageInner::NfTables(
            NfTablesMessage::NewTable(table) | NfTablesMessage::DeleteTable(table),
        )) => table.attributes.contains(&TableAttribute::Name(name.to_owned())),
        _ => false,
    }
}
