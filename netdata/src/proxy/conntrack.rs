//! Deletes stale conntrack entries over netlink (linux/netfilter/nfnetlink_conntrack.h).
//!
//! Tracked flows bypass the NAT rules, so a UDP flow to a removed endpoint is blackholed for as long as the client
//! keeps sending. So is a TCP connection whose SYN arrived while there were no rules, or went to a node that has
//! failed.

use std::{
    collections::BTreeSet,
    io,
    net::{IpAddr, SocketAddr, UdpSocket},
};

use api::net::ip_family::{Family, HasIpFamily};
use netlink_packet_netfilter::{
    NetfilterMessage, NetfilterMessageInner,
    conntrack::{self, ConntrackAttribute, ConntrackMessage, IPTuple, ProtoTuple, Status, Tuple},
};
use rtnetlink::sys::protocols::NETLINK_NETFILTER;

use crate::{
    error::{Error, Result},
    netlink::{Message, Socket},
    nft::{
        frontend::Protocol,
        netlink::{AddressFamily, request},
    },
    proxy::ruleset::EndpointsByFrontend,
};

/// Deletes the flows that lead to no valid endpoint, and returns their number. Blocks while it dumps the whole table.
pub fn delete_stale(valid_endpoints: &EndpointsByFrontend) -> Result<usize> {
    let families: BTreeSet<Family> =
        valid_endpoints.keys().map(|(_, destination)| Family::of(destination.ip())).collect();
    delete(families, &|entry| is_stale(entry, valid_endpoints))
}

/// Deletes the connections that were DNATed to one of these IPs and got no reply. The client's next SYN then passes the
/// rules again.
fn delete_unanswered(endpoint_ips: &BTreeSet<IpAddr>) -> Result<usize> {
    let families = endpoint_ips.iter().copied().map(Family::of).collect();
    delete(families, &|entry| is_unanswered(entry) && endpoint_ips.contains(&entry.reply.source.ip()))
}

fn delete(families: BTreeSet<Family>, is_selected: &dyn Fn(&Entry) -> bool) -> Result<usize> {
    let counts = families.into_iter().map(|family| delete_in(AddressFamily::Ip(family), is_selected));
    counts.sum::<io::Result<usize>>().map_err(Error::system("read", "the connection tracking table"))
}

fn delete_in(family: AddressFamily, is_selected: &dyn Fn(&Entry) -> bool) -> io::Result<usize> {
    let socket = Socket::open(NETLINK_NETFILTER)?;
    let mut deletions = Vec::new();
    let list = request(family, ConntrackMessage::Get(Vec::new()));
    socket.dump(list, |entry| deletions.extend(deletion_if(&entry, is_selected)))?;
    let count = deletions.len();
    // Errors are ignored: a flow may already have expired.
    socket.send_and_close(deletions.into_iter().map(|deletion| request(family, deletion)))?;
    Ok(count)
}

/// Returns the request that deletes an entry, if it is selected. Skips unparsable entries and those without ports.
fn deletion_if(entry: &Message<'_>, is_selected: &dyn Fn(&Entry) -> bool) -> Option<ConntrackMessage> {
    let NetfilterMessageInner::Conntrack(ConntrackMessage::New(attributes)) = entry.parse::<NetfilterMessage>()?.inner
    else {
        return None;
    };
    let (mut original, mut reply) = (None, None);
    let mut status = Status::empty();
    for attribute in attributes {
        match attribute {
            ConntrackAttribute::CtaTupleOrig(tuple) => original = Some(tuple),
            ConntrackAttribute::CtaTupleReply(tuple) => reply = Some(tuple),
            ConntrackAttribute::CtaStatus(flags) => status = flags,
            _ => {}
        }
    }
    // A deletion without a tuple would flush the whole table.
    let (original, reply) = (original?, reply?);
    is_selected(&Entry { original: Flow::parse(&original)?, reply: Flow::parse(&reply)?, status })
        .then(|| ConntrackMessage::Delete(vec![ConntrackAttribute::CtaTupleOrig(original)]))
}

/// A UDP flow is stale if its replies come from an address that is not a valid endpoint. A TCP flow is stale if it was
/// never DNATed.
fn is_stale(Entry { original, reply, .. }: &Entry, valid_endpoints: &EndpointsByFrontend) -> bool {
    let destination = original.destination;
    match original.protocol {
        conntrack::Protocol::Udp => {
            let wildcard = SocketAddr::new(destination.ip().family().unspecified(), destination.port());
            // A NodePort applies only to this host's addresses. Binding a socket tests whether the destination is one
            // of them.
            let node_port = || {
                valid_endpoints
                    .get(&(Protocol::Udp, wildcard))
                    .filter(|_| UdpSocket::bind((destination.ip(), 0)).is_ok())
            };
            let endpoints = valid_endpoints.get(&(Protocol::Udp, destination)).or_else(node_port);
            endpoints.is_some_and(|endpoints| !endpoints.contains(&reply.source))
        }
        conntrack::Protocol::Tcp => {
            valid_endpoints.contains_key(&(Protocol::Tcp, destination)) && reply.source == destination
        }
        _ => false,
    }
}

fn is_unanswered(entry: &Entry) -> bool {
    entry.status.contains(Status::DstNat) && !entry.status.contains(Status::SeenReply)
}

struct Entry {
    original: Flow,
    reply: Flow,
    status: Status,
}

/// One direction of a conntrack entry.
struct Flow {
    protocol: conntrack::Protocol,
    source: SocketAddr,
    destination: SocketAddr,
}

impl Flow {
    fn parse(tuple: &[Tuple]) -> Option<Flow> {
        let (mut source_ip, mut destination_ip) = (None, None);
        let (mut protocol, mut source_port, mut destination_port) = (None, None, None);
        for part in tuple {
            match part {
                Tuple::Ip(fields) => fields.iter().for_each(|field| match field {
                    IPTuple::SourceAddress(ip) => source_ip = Some(*ip),
                    IPTuple::DestinationAddress(ip) => destination_ip = Some(*ip),
                    _ => {}
                }),
                Tuple::Proto(fields) => fields.iter().for_each(|field| match field {
                    ProtoTuple::Protocol(number) => protocol = Some(*number),
                    ProtoTuple::SourcePort(port) => source_port = Some(*port),
                    ProtoTuple::DestinationPort(port) => destination_port = Some(*port),
                    _ => {}
                }),
                _ => {}
            }
        }
        Some(Flow {
            protocol: protocol?,
            source: SocketAddr::new(source_ip?, source_port?),
            destination: SocketAddr::new(destination_ip?, destination_port?),
        })
    }
}

pub async fn delete_stale_in_background(valid_endpoints: EndpointsByFrontend) {
    in_background(move || delete_stale(&valid_endpoints)).await;
}

pub async fn delete_unanswered_in_background(endpoint_ips: BTreeSet<IpAddr>) {
    in_background(move || delete_unanswered(&endpoint_ips)).await;
}

/// Deletes flows on a blocking thread. Failures are only logged, since the entries expire within minutes.
async fn in_background(deletion: impl FnOnce() -> Result<usize> + Send + 'static) {
    match utils::spawn_blocking(deletion).await {
        Ok(Ok(0)) | Err(_) => {}
        Ok(Ok(count)) => tracing::debug!(count, "deleted stale conntrack entries"),
        Ok(Err(error)) => {
            tracing::warn!(error = &error as &dyn std::error::Error, "failed to delete stale conntrack entries")
        }
    }
}

#[cfg(test)]
mod tests {
    use rtnetlink::packet_core::{Emitable, NLA_F_NESTED};

    use super::*;
    use crate::netlink::tests::{attribute, message};

    const IPCTNL_MSG_CT_NEW: u16 = 0x100;
    const CTA_TUPLE_ORIG: u16 = 1 | NLA_F_NESTED;
    const CTA_TUPLE_REPLY: u16 = 2 | NLA_F_NESTED;
    const CTA_TUPLE_ZONE: u16 = 3;

    /// Encodes a tuple's value as the kernel does.
    fn tuple(protocol: u8, source: SocketAddr, destination: SocketAddr) -> Vec<u8> {
        let ip = |v4_kind, address: SocketAddr| match address.ip() {
            IpAddr::V4(ip) => attribute(v4_kind, &ip.octets()),
            IpAddr::V6(ip) => attribute(v4_kind + 2, &ip.octets()),
        };
        let port = |kind, address: SocketAddr| attribute(kind, &address.port().to_be_bytes());
        let ips = [ip(1, source), ip(2, destination)].concat();
        let ports = [attribute(1, &[protocol]), port(2, source), port(3, destination)].concat();
        [attribute(1 | NLA_F_NESTED, &ips), attribute(2 | NLA_F_NESTED, &ports)].concat()
    }

    #[test]
    fn deletes_stale_entries_by_their_original_tuple() {
        let (tcp, udp, sctp) = (6, 17, 132);
        for addresses in [
            ["10.244.0.9:4000", "10.96.0.2:53", "10.244.0.2:53", "10.244.0.3:53"],
            ["[fd00::9]:4000", "[fd96::2]:53", "[fd00::2]:53", "[fd00::3]:53"],
        ] {
            let [client, service, endpoint, removed] = addresses.map(|text| text.parse::<SocketAddr>().unwrap());
            let valid_endpoints =
                [Protocol::Tcp, Protocol::Udp].map(|protocol| ((protocol, service), [endpoint].into())).into();
            let is_selected = |entry: &Entry| is_stale(entry, &valid_endpoints);
            for (protocol, replier, is_stale) in [
                (udp, endpoint, false),
                (udp, removed, true),
                (udp, service, true),
                (tcp, removed, false),
                (tcp, service, true),
                (sctp, service, false),
            ] {
                let zoned = [tuple(protocol, client, service), attribute(CTA_TUPLE_ZONE, &[0, 7])].concat();
                let original = attribute(CTA_TUPLE_ORIG, &zoned);
                let reply = attribute(CTA_TUPLE_REPLY, &tuple(protocol, replier, client));
                // The nfnetlink header, both tuples, and an attribute of an unknown type.
                let entry = [&[0; 4][..], &original, &reply, &attribute(99, &[1])].concat();
                let deletion = deletion_if(&message(IPCTNL_MSG_CT_NEW, &entry), &is_selected).map(|deletion| {
                    let mut bytes = vec![0; deletion.buffer_len()];
                    deletion.emit(&mut bytes);
                    bytes
                });
                assert_eq!(deletion, is_stale.then_some(original), "{protocol} {replier}");
                assert!(deletion_if(&message(IPCTNL_MSG_CT_NEW, &entry[..20]), &is_selected).is_none());
            }
        }
    }
}
