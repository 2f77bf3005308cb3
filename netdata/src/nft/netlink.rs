//! Builds nfnetlink requests (linux/netfilter/nfnetlink.h), deletes nftables tables, and watches for
//! their deletion.

use std::io;

use api::net::ip_family::Family;
use netlink_packet_netfilter::{
    NetfilterHeader, NetfilterMessage, NetfilterMessageInner, NetfilterProtoFamily, NetfilterSubsystem,
    nftables::{NfTablesMessage, NfTablesMessageType, TableAttribute, TableMessage},
};
use nix::libc;
use rtnetlink::sys::{AsyncSocket, AsyncSocketExt, SocketAddr, TokioSocket, protocols::NETLINK_NETFILTER};

use crate::netlink::{self, Message, RECV_BUFFER_BYTES, Socket};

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

/// Deletes a table, if it exists. Blocks until the kernel has freed it.
pub(crate) fn delete_table(family: AddressFamily, name: String) -> io::Result<()> {
    let delimiter = |message_type: libc::c_int| {
        let header = NetfilterHeader::new(NetfilterProtoFamily::Unspec, 0, libc::NFNL_SUBSYS_NFTABLES as u16);
        let (subsys, message_type) = (NetfilterSubsystem::None, message_type as u8);
        NetfilterMessage::new(header, NetfilterMessageInner::Other { subsys, message_type, attributes: Vec::new() })
    };
    let table = TableMessage { attributes: vec![TableAttribute::Name(name)] };
    let (begin, end) = (delimiter(libc::NFNL_MSG_BATCH_BEGIN), delimiter(libc::NFNL_MSG_BATCH_END));
    match Socket::open(NETLINK_NETFILTER)?.transaction(begin, request(family, NfTablesMessage::DeleteTable(table)), end)
    {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        result => result,
    }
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
