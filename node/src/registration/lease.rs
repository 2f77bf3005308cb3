//! The node Lease: the heartbeat that the node lifecycle controller monitors.

use std::{sync::Arc, time::Duration};

use client::{Cache, CacheUpdate, Client, Heartbeat, Patch, Subscription, object};
use jiff::Timestamp;
use k8s_openapi::{
    api::{
        coordination::v1::{Lease, LeaseSpec},
        core::v1::Node,
    },
    apimachinery::pkg::apis::meta::v1::{MicroTime, ObjectMeta},
};
use utils::Backoff;

const NAMESPACE: &str = "kube-node-lease";
/// The lease duration as a multiple of the renewal interval.
const DURATION_FACTOR: u32 = 4;
pub const RENEW_INTERVAL: Duration = Duration::from_secs(10);
/// A failed renewal is repeated soon, so that one lost packet does not cost a quarter of the lease.
const BACKOFF_MIN: Duration = Duration::from_millis(200);
const BACKOFF_MAX: Duration = Duration::from_secs(7);

/// A node that cannot renew for this long is partitioned, and considered lost by then.
pub const WATCHDOG_TIMEOUT: Duration = Duration::from_secs(60);

/// A node's lease.
pub struct LeaseTerms<'a> {
    pub node: &'a str,
    /// How often it is renewed.
    pub renew_interval: Duration,
}

impl LeaseTerms<'_> {
    fn seconds(&self) -> i32 {
        i32::try_from((self.renew_interval * DURATION_FACTOR).as_secs()).unwrap_or(i32::MAX)
    }
}

/// Renews until dropped. Only a successful renewal beats `heartbeat`, so the watchdog notices when no API server is
/// reachable.
pub async fn run(client: Client, node: String, nodes: Arc<Cache<Node>>, heartbeat: Arc<Heartbeat>) {
    let mut exists = false;
    let mut backoff = Backoff::new(BACKOFF_MIN, BACKOFF_MAX);
    let mut changes = nodes.subscribe();
    loop {
        match renew(&client, &LeaseTerms { node: &node, renew_interval: RENEW_INTERVAL }, &nodes, exists).await {
            Ok(()) => {
                heartbeat.beat();
                exists = true;
                backoff.reset();
                tokio::select! {
                    () = tokio::time::sleep(RENEW_INTERVAL) => {}
                    // Renew at once for a re-created Node: the Lease was deleted with the old Node, and a node without
                    // a Lease gets no pod CIDR.
                    () = node_recreated(&mut changes, &node) => {}
                }
            }
            Err(error) => {
                if error.is_not_found() {
                    exists = false;
                }
                tracing::debug!(%error, "failed to renew the node lease");
                backoff.sleep().await;
            }
        }
    }
}

/// Resolves when the Node is created or re-created, or on a resync, which may hide a re-creation.
async fn node_recreated(changes: &mut Subscription<Node>, node: &str) {
    loop {
        match changes.next().await {
            Some(CacheUpdate::Change(change)) => {
                let uid = |object: &Option<Arc<Node>>| object.as_ref().map(|o| object::uid(&**o).to_owned());
                if change.key.name == node && change.new.is_some() && uid(&change.old) != uid(&change.new) {
                    return;
                }
            }
            Some(CacheUpdate::Resync) => return,
            None => std::future::pending().await,
        }
    }
}

/// Renews a Lease once, creating it unless it is known to exist.
pub async fn renew(
    client: &Client,
    terms: &LeaseTerms<'_>,
    nodes: &Cache<Node>,
    exists: bool,
) -> Result<(), client::Error> {
    let lease = lease(terms, nodes);
    if !exists {
        match client.create(&lease).await {
            Err(error) if error.is_already_exists() => {}
            result => return result.map(drop),
        }
    }
    client.patch::<Lease>(NAMESPACE, terms.node, &Patch::Merge(serde_json::json!(lease))).await.map(drop)
}

/// Builds a freshly renewed Lease owned by the Node.
fn lease(terms: &LeaseTerms<'_>, nodes: &Cache<Node>) -> Lease {
    Lease {
        metadata: ObjectMeta {
            name: Some(terms.node.to_owned()),
            namespace: Some(NAMESPACE.to_owned()),
            owner_references: nodes.get("", terms.node).map(|node| vec![object::owner_reference(&*node)]),
            ..ObjectMeta::default()
        },
        spec: Some(LeaseSpec {
            holder_identity: Some(terms.node.to_owned()),
            lease_duration_seconds: Some(terms.seconds()),
            renew_time: Some(MicroTime(Timestamp::now())),
            ..LeaseSpec::default()
        }),
    }
}
