//! Hollow nodes, as in kubemark: simulated Nodes with Leases and pod statuses but no containers. One unprivileged
//! process runs thousands for scale tests. [`api::util::hollow`] defines their names.
//!
//! Invariant: the pod cache holds only pods that need action. A running pod drops out of it.

use std::{
    collections::{BTreeSet, HashSet},
    net::{IpAddr, Ipv4Addr},
    sync::Arc,
    time::Duration,
};

use api::{
    conditions::is_node_ready,
    util::hollow::{self, HOLLOW_AGENT_LABEL},
    well_known::HOSTNAME_LABEL,
};
use client::{
    Cache, CacheUpdate, Change, Client, DeleteOptions, Heartbeat, Key, ListParams, Patch, object,
    watchdog::CONTROLLER_STALL_TIMEOUT,
};
use futures_util::{StreamExt, stream::FuturesUnordered};
use host::paths::Paths;
use jiff::Timestamp;
use k8s_openapi::{
    api::core::v1::{Node, NodeStatus, Pod},
    apimachinery::pkg::api::resource::Quantity,
};
use netdata::Family;
use serde_json::json;
use tokio::{
    task::JoinSet,
    time::{MissedTickBehavior, interval, sleep, timeout},
};
use utils::lock_file::LockedFile;

use crate::{
    Config, Error,
    agent::supervise,
    dir_lock,
    eviction::Pressure,
    key_files, network,
    registration::{
        bootstrap,
        credentials::JoinedNode,
        labels, lease,
        node_status::{self, NodeProperties},
    },
};

mod pods;

use pods::{Action, plan};

/// An unroutable address: hollow nodes do not listen.
const UNROUTABLE_IP: IpAddr = IpAddr::V4(Ipv4Addr::new(240, 0, 0, 1));
/// Per-node capacity, as in the Kubernetes scheduler benchmarks.
const CAPACITY: [(&str, &str); 4] = [("cpu", "4"), ("memory", "32Gi"), ("ephemeral-storage", "100Gi"), ("pods", "110")];
/// With more nodes than this rate allows, each gets a longer lease.
const MAX_RENEWALS_PER_SECOND: u32 = 50;
/// Nodes and pods reconciled concurrently.
const CONCURRENCY: usize = 32;
/// How long a failed work item waits before it is retried.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// How long to wait for a write to reach the cache.
const CACHE_WAIT_TIMEOUT: Duration = Duration::from_secs(1);
/// Longer agent names are not valid label values once the node number is appended.
const MAX_NAME_LEN: usize = 50;

/// Runs hollow nodes until dropped.
pub struct Hollow {
    _tasks: JoinSet<()>,
    /// Keeps a second process from using the same identity directory.
    _lock: LockedFile,
}

impl Hollow {
    /// Joins the cluster and starts `count` nodes. Host-specific settings are ignored. Runs on the main thread.
    pub async fn start(config: Config, count: usize) -> Result<Hollow, Error> {
        let agent_name = config.node_name.clone();
        if agent_name.len() > MAX_NAME_LEN {
            return Err(Error::Refused(format!("{agent_name:?} is too long for a hollow node name: use --node-name")));
        }
        let mut labels = labels::parse_labels(&config.labels)?;
        labels.insert(HOLLOW_AGENT_LABEL.to_owned(), agent_name.clone());
        let taints = config.taints.iter().map(|t| labels::parse_taint(t)).collect::<Result<Vec<_>, _>>()?;
        let dir = Paths::hollow(&config.data_dir);
        let lock = dir_lock::lock(&dir)?;
        host::util::blocking::in_place(|| key_files::adopt_all(&config.data_dir));
        let servers = bootstrap::servers(&config, &dir)?;
        let node_name = hollow::name(&agent_name, 0);
        let joined = JoinedNode::join(&config, &servers, &node_name, UNROUTABLE_IP, dir).await?;
        let client = joined.renewal.client.clone();

        let mut properties = NodeProperties::gather(&node_name, UNROUTABLE_IP.into(), &labels, taints, config.data_dir);
        let capacity = CAPACITY.map(|(name, amount)| (name.to_owned(), Quantity(amount.to_owned())));
        (properties.capacity, properties.allocatable) = (capacity.clone().into(), capacity.into());
        properties.info.container_runtime_version = format!("hollow://{}", env!("CARGO_PKG_VERSION"));
        let nodes = Arc::new(HollowNodes {
            nodes: client.cache_with_selectors(ListParams::labels(format!("{HOLLOW_AGENT_LABEL}={agent_name}"))),
            // As a field selector for pods, the key of the hollow agent label selects those that this agent must
            // start or stop.
            pods: client.cache_with_selectors(ListParams::fields(format!("{HOLLOW_AGENT_LABEL}={agent_name}"))),
            families: network::families(&joined.renewal.identity.cluster)?.collect(),
            client: client.clone(),
            agent_name,
            count,
            properties,
        });
        let mut tasks = JoinSet::new();
        tasks.spawn(supervise(&client, "loop/hollow", CONTROLLER_STALL_TIMEOUT, nodes, HollowNodes::run));
        let kubernetes_service = ListParams::fields("metadata.namespace=default,metadata.name=kubernetes");
        joined.spawn_loops(client.cache_with_selectors(kubernetes_service), &mut tasks);
        Ok(Hollow { _tasks: tasks, _lock: lock })
    }
}

/// Returns the lease renewal interval for `count` nodes.
fn renewal_interval(count: usize) -> Duration {
    let count = u32::try_from(count).unwrap_or(u32::MAX);
    (Duration::from_secs(1) * count / MAX_RENEWALS_PER_SECOND).max(lease::RENEW_INTERVAL)
}

/// A work item. Nodes sort first because they become NotReady if their leases lapse.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
enum WorkItem {
    /// The node with this index, below `HollowNodes::count`.
    Node(usize),
    Pod(Key),
}

struct HollowNodes {
    client: Client,
    agent_name: String,
    count: usize,
    /// The template for every node's properties.
    properties: NodeProperties,
    families: Vec<Family>,
    nodes: Arc<Cache<Node>>,
    /// Pods that need action.
    pods: Arc<Cache<Pod>>,
}

impl HollowNodes {
    /// Simulates the nodes until dropped.
    async fn run(self: Arc<Self>, heartbeat: Arc<Heartbeat>) {
        let (mut node_updates, mut pod_updates) = (self.nodes.subscribe(), self.pods.subscribe());
        let synced = async { tokio::join!(self.nodes.synced(), self.pods.synced()) };
        heartbeat.while_waiting(synced).await;
        let (mut due, mut in_flight, mut work) = (self.all_work_items(), HashSet::new(), FuturesUnordered::new());
        // Round-robin, to spread renewals over time.
        let mut ticks = interval(renewal_interval(self.count) / u32::try_from(self.count).unwrap_or(u32::MAX).max(1));
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut next_node = 0;
        loop {
            heartbeat.beat();
            while work.len() < CONCURRENCY {
                let Some(next) = due.iter().find(|next| !in_flight.contains(*next)).cloned() else { break };
                due.remove(&next);
                in_flight.insert(next.clone());
                work.push(self.reconcile(next));
            }
            tokio::select! {
                Some((done, result)) = work.next() => {
                    in_flight.remove(&done);
                    if result.is_err() {
                        due.insert(done);
                    }
                }
                _ = ticks.tick() => {
                    due.insert(WorkItem::Node(next_node));
                    next_node = (next_node + 1) % self.count;
                }
                update = node_updates.next() => match update {
                    Some(CacheUpdate::Change(change)) => due.extend(self.unready_node(&change)),
                    Some(CacheUpdate::Resync) => due.append(&mut self.all_work_items()),
                    None => return,
                },
                update = pod_updates.next() => match update {
                    Some(CacheUpdate::Change(change)) => due.extend(change.new.as_ref().map(|_| WorkItem::Pod(change.key.clone()))),
                    Some(CacheUpdate::Resync) => due.append(&mut self.all_work_items()),
                    None => return,
                },
            }
        }
    }

    fn all_work_items(&self) -> BTreeSet<WorkItem> {
        let pods = self.pods.list();
        (0..self.count).map(WorkItem::Node).chain(pods.iter().map(|pod| WorkItem::Pod(Key::of(&**pod)))).collect()
    }

    /// Returns a work item for a node that was deleted or marked NotReady.
    fn unready_node(&self, change: &Change<Node>) -> Option<WorkItem> {
        let (number, _) = hollow::parse_name(&change.key.name)?;
        let healthy = change.new.as_ref().is_some_and(|node| is_node_ready(node));
        (number < self.count && !healthy).then_some(WorkItem::Node(number))
    }

    async fn reconcile(&self, due: WorkItem) -> (WorkItem, Result<(), client::Error>) {
        let result = match &due {
            WorkItem::Node(number) => self.reconcile_node(&hollow::name(&self.agent_name, *number)).await,
            WorkItem::Pod(key) => self.reconcile_pod(key).await,
        };
        if let Err(error) = &result {
            tracing::debug!(?due, %error, "failed to sync hollow node or pod");
            sleep(RETRY_DELAY).await;
        }
        (due, result)
    }

    /// Reconciles the Node and renews its Lease.
    async fn reconcile_node(&self, name: &str) -> Result<(), client::Error> {
        let cached = self.nodes.get("", name);
        let exists = cached.is_some();
        if let Some(node) = cached.filter(|node| !is_node_ready(node)) {
            let old_status = node.status.clone().unwrap_or_default();
            let new_status = self.status(&self.properties_of(name), &old_status);
            let revision = node_status::patch_status(&self.client, name, &new_status, &old_status, &[], None).await?;
            // A stale cache would cause a duplicate write.
            let _ = timeout(CACHE_WAIT_TIMEOUT, self.nodes.wait_for(revision)).await;
            self.restore_pod_readiness(name).await?;
        } else if !exists {
            let properties = self.properties_of(name);
            node_status::register(&self.client, &properties, &self.status(&properties, &NodeStatus::default())).await?;
        }
        let terms = lease::LeaseTerms { node: name, renew_interval: renewal_interval(self.count) };
        match lease::renew(&self.client, &terms, &self.nodes, exists).await {
            // The Lease was deleted with the previous Node, so create it again.
            Err(error) if error.is_not_found() => lease::renew(&self.client, &terms, &self.nodes, false).await,
            result => result,
        }
    }

    fn properties_of(&self, name: &str) -> NodeProperties {
        let mut properties = NodeProperties { name: name.to_owned(), ..self.properties.clone() };
        properties.labels.insert(HOSTNAME_LABEL.to_owned(), name.to_owned());
        properties
    }

    fn status(&self, properties: &NodeProperties, old_status: &NodeStatus) -> NodeStatus {
        let mut status = node_status::status(properties, &Ok(()), &Pressure::default(), old_status, Timestamp::now());
        // Publish no address that the API server could dial.
        status.addresses.iter_mut().for_each(|addresses| addresses.retain(|address| address.type_ == "Hostname"));
        status.daemon_endpoints = None;
        status
    }

    /// Restores the readiness of a node's pods, which was cleared while the node was NotReady.
    async fn restore_pod_readiness(&self, node: &str) -> Result<(), client::Error> {
        let pods = self.client.list::<Pod>("", &ListParams::fields(format!("spec.nodeName={node}"))).await?;
        for pod in &pods.items {
            self.sync_pod(pod).await?;
        }
        Ok(())
    }

    async fn reconcile_pod(&self, key: &Key) -> Result<(), client::Error> {
        let Some(pod) = self.pods.by_key(key) else { return Ok(()) };
        if let Some(revision) = self.sync_pod(&pod).await? {
            let _ = timeout(CACHE_WAIT_TIMEOUT, self.pods.wait_for(revision)).await;
        }
        Ok(())
    }

    /// Syncs a pod. Returns the new revision if its status was written.
    async fn sync_pod(&self, pod: &Pod) -> Result<Option<u64>, client::Error> {
        let (namespace, name, uid) = (object::namespace(pod), object::name(pod), object::uid(pod));
        let outcome = match plan(pod, &self.families, Timestamp::now()) {
            None => return Ok(None),
            Some(Action::UpdateStatus(status)) => {
                let patch = Patch::Strategic(json!({"metadata": {"uid": uid}, "status": status}));
                let patched = self.client.patch_status::<shared::views::pod::Pod>(namespace, name, &patch).await;
                patched.map(|pod| Some(object::revision(&pod)))
            }
            Some(Action::Delete) => {
                let options = DeleteOptions::uid(uid).grace(0);
                self.client.delete::<Pod>(namespace, name, &options).await.map(|()| None)
            }
        };
        match outcome {
            // The pod was deleted or replaced.
            Err(error) if error.is_not_found() || error.is_conflict() => Ok(None),
            done => done,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn renewal_interval_grows_with_node_count() {
        for (count, seconds) in [(1, 10), (500, 10), (1000, 20), (5000, 100)] {
            assert_eq!(renewal_interval(count), Duration::from_secs(seconds), "{count}");
        }
    }
}
