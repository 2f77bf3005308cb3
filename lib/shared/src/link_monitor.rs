//! Watches netlink for changes of the machine's links, routes and addresses.

use api::net::ip_family::Family;
use futures_util::StreamExt;
use rtnetlink::{
    MulticastGroup,
    packet_core::NetlinkPayload,
    packet_route::{
        RouteNetlinkMessage,
        address::{AddressHeaderFlags, AddressMessage},
    },
};
use tokio::sync::mpsc;

/// The index of `lo` in every network namespace.
pub const LOOPBACK_INDEX: u32 = 1;

/// Signals link, route, rule and address changes that match the filter. Signals are coalesced.
pub fn subscribe(
    families: impl Iterator<Item = Family>,
    is_relevant: fn(&RouteNetlinkMessage) -> bool,
) -> mpsc::Receiver<()> {
    let (sender, receiver) = mpsc::channel(1);
    let groups_for_family = |family| match family {
        Family::V4 => [MulticastGroup::Ipv4Route, MulticastGroup::Ipv4Rule, MulticastGroup::Ipv4Ifaddr],
        Family::V6 => [MulticastGroup::Ipv6Route, MulticastGroup::Ipv6Rule, MulticastGroup::Ipv6Ifaddr],
    };
    let groups: Vec<MulticastGroup> =
        [MulticastGroup::Link].into_iter().chain(families.flat_map(groups_for_family)).collect();
    match rtnetlink::new_multicast_connection(&groups) {
        Err(error) => tracing::warn!(%error, "failed to subscribe to link changes"),
        Ok((connection, _, mut messages)) => {
            tokio::spawn(async move {
                let connection_task = tokio::spawn(connection);
                while let Some((message, _)) = messages.next().await {
                    let NetlinkPayload::InnerMessage(message) = message.payload else { continue };
                    // The API's virtual IP is renewed several times a second.
                    if matches!(&message, RouteNetlinkMessage::NewAddress(address) if is_lease(address)) {
                        continue;
                    }
                    if is_relevant(&message) && sender.try_send(()) == Err(mpsc::error::TrySendError::Closed(())) {
                        break;
                    }
                    if sender.is_closed() {
                        break;
                    }
                }
                connection_task.abort();
            });
        }
    }
    receiver
}

/// Whether an address is the lease of the API's virtual IP, and so not one of the host's own.
pub fn is_lease(AddressMessage { header, .. }: &AddressMessage) -> bool {
    header.index == LOOPBACK_INDEX
        && header.flags.contains(AddressHeaderFlags::Deprecated)
        && !header.flags.contains(AddressHeaderFlags::Permanent)
}
