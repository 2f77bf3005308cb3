//! Records events for the packets that the node's rules drop by default, with the flag that would allow them.

use std::{net::IpAddr, time::Duration};

use client::events::EventNote;
use tokio::time::sleep;
use utils::spawn_blocking;

use crate::{
    Config,
    nft::{batch::Table, counters, netlink::AddressFamily},
    podnet::antispoof,
    proxy::routed_clients,
};

const CHECK_INTERVAL: Duration = Duration::from_secs(30);

/// A named counter in the node's tables, and the event for an increase.
struct Watched {
    family: AddressFamily,
    counter: &'static str,
    /// Takes the table's family and name, and may read from it.
    note: fn(AddressFamily, &str) -> EventNote,
    reported: u64,
}

/// Records an event for each interval in which packets were dropped. Runs until dropped.
pub async fn report(config: &Config, record_event: &(dyn Fn(EventNote) + Sync)) {
    let mut watched =
        vec![Watched { family: AddressFamily::Bridge, counter: antispoof::COUNTER, note: spoofed, reported: 0 }];
    for family in config.cluster_cidr.families().map(AddressFamily::Ip) {
        watched.push(Watched { family, counter: routed_clients::COUNTER, note: routed, reported: 0 });
    }
    loop {
        sleep(CHECK_INTERVAL).await;
        for Watched { family, counter, note, reported } in &mut watched {
            let (family, note, table) = (*family, *note, config.names.table.clone());
            let Ok(Ok(counts)) = spawn_blocking(move || counters::counters(family, &table)).await else { continue };
            let dropped = counts.get(*counter).copied().unwrap_or(0);
            let table = config.names.table.clone();
            if dropped > *reported
                && let Ok(note) = spawn_blocking(move || note(family, &table)).await
            {
                record_event(note);
            }
            *reported = dropped;
        }
    }
}

fn spoofed(_: AddressFamily, _: &str) -> EventNote {
    let message = "A pod sends from addresses other than its own. If it routes for VPN clients, let it masquerade, or \
                   start the node with --allowed-pod-sources NAMESPACE=CIDR";
    EventNote::warning("SpoofedPacketsDropped", message)
}

fn routed(family: AddressFamily, table: &str) -> EventNote {
    let AddressFamily::Ip(family) = family else { return routed_note(Vec::new()) };
    routed_note(counters::set_addresses(Table { family, name: table }, routed_clients::SOURCES_SET).unwrap_or_default())
}

fn routed_note(mut sources: Vec<IpAddr>) -> EventNote {
    // The same sources give the same message, so that the event is counted and not repeated.
    sources.sort();
    let list = Vec::from_iter(sources.iter().map(IpAddr::to_string)).join(", ");
    let from = if sources.is_empty() { String::new() } else { format!(", from {list}") };
    let message = format!(
        "A host that is not a node connects to pods, cluster IPs or cluster DNS through this node{from}. To allow \
         that, start all nodes with --routed-clients CIDR"
    );
    EventNote::warning("RoutedPacketsDropped", message)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn event_names_the_routed_sources() {
        let message = routed_note(vec![[192, 0, 2, 9].into(), [192, 0, 2, 7].into()]).message;
        assert!(message.contains("this node, from 192.0.2.7, 192.0.2.9. To allow"), "{message}");
    }
}
