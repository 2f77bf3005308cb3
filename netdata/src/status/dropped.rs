//! Records events for the packets that the node's rules drop by default, with the flag that would allow them.

use std::time::Duration;

use client::events::EventNote;
use tokio::{task::spawn_blocking, time::sleep};

use crate::{
    Config,
    nft::{counters, netlink::AddressFamily},
    podnet::antispoof,
    proxy::routed_clients,
};

const CHECK_INTERVAL: Duration = Duration::from_secs(30);

/// A named counter in the node's tables, and the event for an increase.
struct Watched {
    family: AddressFamily,
    counter: &'static str,
    note: fn() -> EventNote,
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
            let (family, table) = (*family, config.names.table.clone());
            let Ok(Ok(counts)) = spawn_blocking(move || counters::counters(family, &table)).await else { continue };
            let dropped = counts.get(*counter).copied().unwrap_or(0);
            if dropped > *reported {
                record_event(note());
            }
            *reported = dropped;
        }
    }
}

fn spoofed() -> EventNote {
    let message = "A pod sends from addresses other than its own. If it routes for VPN clients, let it masquerade, or \
                   start the node with --allowed-pod-sources NAMESPACE=CIDR";
    EventNote::warning("SpoofedPacketsDropped", message)
}

fn routed() -> EventNote {
    let message = "A host that is not a node connects to pods, cluster IPs or cluster DNS through this node. To allow \
                   that, start all nodes with --routed-clients CIDR";
    EventNote::warning("RoutedPacketsDropped", message)
}
