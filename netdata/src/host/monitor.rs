//! Watches netlink for link, route and address changes and for deleted nftables tables. Detects node IP changes.

use std::{net::IpAddr, time::Duration};

use api::net::ip_family::Family;
use rtnetlink::packet_route::RouteNetlinkMessage;
pub use shared::link_monitor::subscribe;
use tokio::{sync::mpsc, time::sleep};

use crate::nft::netlink::Deletions;

/// Lets a burst of changes finish: the default route follows a new address within this time.
const SETTLE_DELAY: Duration = Duration::from_secs(1);
/// While the node IP is gone, poll this often: finding the new one may need the servers' host names, and there is no
/// notification when they resolve again.
const POLL_INTERVAL: Duration = Duration::from_secs(5);

/// Signals that `table` may have been deleted. Restarting a firewall often flushes the whole ruleset.
pub fn watch_table_deletion(table: String) -> mpsc::Receiver<()> {
    let (sender, receiver) = mpsc::channel(1);
    match Deletions::subscribe() {
        Err(error) => tracing::debug!(%error, "failed to subscribe to nftables table deletions"),
        Ok(deletions) => {
            tokio::spawn(async move {
                loop {
                    tokio::select! {
                        () = sender.closed() => return,
                        result = deletions.wait_for(&table) => match result {
                            Ok(()) => {
                                // Signals are coalesced.
                                let _ = sender.try_send(());
                            }
                            Err(error) => return tracing::warn!(%error, "failed to read nftables events; no longer watching for table deletions"),
                        },
                    }
                }
            });
        }
    }
    receiver
}

/// Waits until the host has lost the address `from` and `find` returns a usable replacement.
pub async fn wait_for_address_change(from: IpAddr, find: impl AsyncFn() -> Option<IpAddr>) -> IpAddr {
    // Subscribe before the first check so that no change is missed.
    let mut changes = subscribe([Family::of(from)].into_iter(), may_change_address);
    loop {
        let is_assigned = utils::host_address::is_assigned(from);
        if let Some(to) = find().await.filter(|to| has_moved(from, is_assigned, *to)) {
            return to;
        }
        tokio::select! {
            Some(()) = changes.recv() => sleep(SETTLE_DELAY).await,
            () = sleep(POLL_INTERVAL), if !is_assigned => {}
            // Without notifications, assume that the address does not change.
            else => return std::future::pending().await,
        }
    }
}

/// Calls `find` at once, and after each change of an address or default route, until it returns a value.
pub async fn wait_for<T>(family: Family, find: impl Fn() -> Option<T>) -> T {
    let mut changes = subscribe([family].into_iter(), may_change_address);
    loop {
        if let Some(found) = find() {
            return found;
        }
        let has_notifications = changes.recv().await.is_some();
        sleep(if has_notifications { SETTLE_DELAY } else { POLL_INTERVAL }).await;
    }
}

/// Whether a node or server that had this address at its last start can keep it.
pub fn can_keep(ip: IpAddr) -> bool {
    !is_offline(ip) && utils::host_address::is_assigned(ip)
}

/// Whether the address is used only while there is no network.
fn is_offline(ip: IpAddr) -> bool {
    ip.is_loopback() || ip == Family::of(ip).offline_address()
}

/// Returns whether a message may affect the node IP.
fn may_change_address(message: &RouteNetlinkMessage) -> bool {
    match message {
        RouteNetlinkMessage::NewAddress(_) | RouteNetlinkMessage::DelAddress(_) => true,
        RouteNetlinkMessage::NewRoute(route) => route.header.destination_prefix_length == 0,
        _ => false,
    }
}

/// Returns whether `to` replaces `from`. An address that is still assigned is kept, except those that are used only
/// while there is no network. Pure.
fn has_moved(from: IpAddr, is_assigned: bool, to: IpAddr) -> bool {
    let is_not_link_local = match to {
        IpAddr::V4(v4) => !v4.is_link_local(),
        IpAddr::V6(v6) => !v6.is_unicast_link_local(),
    };
    let reachable = is_not_link_local && !is_offline(to) && !to.is_unspecified();
    reachable && to != from && (!is_assigned || is_offline(from))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_ip_changes_only_when_old_address_is_gone() {
        for (from, is_assigned, to, moved) in [
            ("192.168.1.5", false, "192.168.2.7", true),
            ("192.168.1.5", true, "192.168.2.7", false),
            ("192.168.1.5", true, "192.168.1.5", false),
            // The address came back, or the lookup is stale.
            ("192.168.1.5", false, "192.168.1.5", false),
            // No usable address.
            ("192.168.1.5", false, "127.0.0.1", false),
            ("192.168.1.5", false, "169.254.3.4", false),
            ("192.168.1.5", false, "0.0.0.0", false),
            ("192.168.1.5", false, "192.0.0.8", false),
            // The node started without a network.
            ("192.0.0.8", true, "192.168.1.5", true),
            ("127.0.0.1", true, "192.168.1.5", true),
            ("127.0.0.1", true, "127.0.0.1", false),
        ] {
            let ip = |text: &str| text.parse::<IpAddr>().unwrap();
            assert_eq!(has_moved(ip(from), is_assigned, ip(to)), moved, "{from} {is_assigned} {to}");
        }
    }
}
