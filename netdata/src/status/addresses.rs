//! Publishes the machine's addresses on the Node (see [`node_addresses`]).

use std::{sync::Arc, time::Duration};

use api::net::ip_family::HasIpFamily;
use client::{CacheUpdate, Client, Subscription, object};
use k8s_openapi::api::core::v1::Node;
use tokio::time::sleep;
use utils::Backoff;

use crate::{
    Config,
    error::Result,
    host::monitor,
    podnet::{self, links::Links, node_addresses},
};

const INITIAL_BACKOFF: Duration = Duration::from_secs(1);
const MAX_BACKOFF: Duration = Duration::from_secs(30);

/// Coalesces the netlink events of an interface that comes up.
const DEBOUNCE: Duration = Duration::from_millis(100);

/// Runs until dropped.
pub async fn report(client: Client, config: Arc<Config>, links: Arc<Links>) {
    let nodes = client.cache::<Node>();
    let mut link_events = monitor::subscribe(config.cluster_cidr.families(), podnet::affects_routes);
    nodes.synced().await;
    let mut changes = nodes.subscribe();
    let mut backoff = Backoff::new(INITIAL_BACKOFF, MAX_BACKOFF);
    loop {
        changes.skip();
        if let Some(node) = nodes.get("", &config.node_name)
            && let Err(error) = publish(&client, &config, &links, &node).await
        {
            tracing::debug!(%error, "failed to publish the machine's addresses; retrying");
            backoff.sleep().await;
            continue;
        }
        backoff.reset();
        tokio::select! {
            is_open = annotation_changed(&mut changes, &config.node_name) => if !is_open { return },
            Some(()) = link_events.recv() => sleep(DEBOUNCE).await,
        }
    }
}

async fn publish(client: &Client, config: &Config, links: &Links, node: &Node) -> Result<()> {
    let mut addresses = links.host_addresses().await?;
    // The interfaces of CNI plugins and of another Service proxy have addresses in the cluster's ranges.
    addresses.retain(|address| {
        let mut ranges = config.cluster_cidr.iter().chain(config.service_cidr.iter());
        config.cluster_cidr.get(address.ip.family()).is_some() && !ranges.any(|range| range.contains(address.ip))
    });
    let value = node_addresses::format(addresses, config.node_ips);
    podnet::annotate(client, node, node_addresses::ANNOTATION, Some(&value)).await
}

/// Waits until the Node is created or its annotation changes. Returns false when the cache is dropped.
async fn annotation_changed(changes: &mut Subscription<Node>, node_name: &str) -> bool {
    loop {
        let change = match changes.next().await {
            None => return false,
            Some(CacheUpdate::Resync) => return true,
            Some(CacheUpdate::Change(change)) => change,
        };
        let [old, new] = [&change.old, &change.new]
            .map(|node| node.as_deref().map(|node| object::annotation(node, node_addresses::ANNOTATION)));
        if change.key.name == node_name && old != new {
            return true;
        }
    }
}
