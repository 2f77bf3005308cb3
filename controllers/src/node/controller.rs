//! The node IPAM, node lifecycle, taint eviction and pod garbage collection controllers.

use std::{collections::HashMap, sync::Arc, time::Duration};

use api::{
    net::{cidr::Cidr, ip_family::Dual},
    util::hollow::HOLLOW_AGENT_LABEL,
};
use client::{Change, Client, Key, NotSynced, object};
use jiff::Timestamp;
use k8s_openapi::api::{
    coordination::v1::Lease,
    core::v1::{Node, Taint},
};
use parking_lot::Mutex;
use shared::views::pod::Pod;

use crate::{
    Config,
    framework::{
        builder::ControllerBuilder,
        caches::Caches,
        mappers::all_keys,
        plan::Plan,
        pod_util,
        runner::{self, Controller, ReconcileError, Triggers},
        workqueue::WorkItem,
    },
    node::{
        self, ipam, lifecycle, mirror_pods, pod_gc, taint_eviction,
        zones::{self, EvictionDecision, Peer},
    },
    selection::ControllerId,
};

const LEASE_NAMESPACE: &str = "kube-node-lease";

pub fn start(builder: &mut ControllerBuilder<'_>, config: &Config) {
    let caches = builder.caches().clone();
    let started = runner::now();
    let triggers = Triggers::new().on(&caches.nodes, "a node changed", |change| vec![change.key.clone()]).on(
        &caches.leases,
        "a node lease was created",
        lease_created,
    );
    builder.run_if_enabled(
        ControllerId::NodeIpam,
        Arc::new(NodeIpamController { caches: caches.clone(), cluster_cidr: config.cluster_cidr }),
        triggers,
    );
    let lifecycle_controller = NodeLifecycleController {
        caches: caches.clone(),
        grace: config.node_monitor_grace,
        started,
        last_heartbeats: Mutex::default(),
    };
    let lifecycle_controller = Arc::new(lifecycle_controller);
    builder.run_if_enabled(
        ControllerId::NodeLifecycle,
        Arc::clone(&lifecycle_controller),
        lifecycle_triggers(&lifecycle_controller),
    );
    let evictions = Arc::new(TaintEvictionController {
        caches: caches.clone(),
        taint_times: Mutex::new(taint_eviction::TaintTimes::new(started)),
    });
    let for_nodes = Arc::clone(&evictions);
    let triggers = Triggers::new().on(&caches.pods, "a pod was scheduled", pod_placement_changed).try_on(
        &caches.nodes,
        "a node's taints changed",
        move |change| for_nodes.taints_changed(change),
    );
    builder.run_if_enabled(ControllerId::TaintEviction, evictions, triggers);
    let pod_gc_controller = Arc::new(PodGcController {
        client: builder.executor.client.clone(),
        caches: caches.clone(),
        missing_nodes: Mutex::default(),
    });
    let for_nodes = Arc::clone(&pod_gc_controller);
    let triggers = Triggers::new().on(&caches.pods, "a pod changed", pod_placement_changed).try_on(
        &caches.nodes,
        "a node was added or deleted",
        move |change| for_nodes.node_changed(change),
    );
    builder.run_if_enabled(ControllerId::PodGc, pod_gc_controller, triggers);
    let pod_cache = caches.pods.clone();
    let triggers = Triggers::new().try_on(&caches.pods, "a pod terminated", move |change| {
        let is_terminated = |pod: &Option<Arc<Pod>>| pod.as_ref().is_some_and(|pod| pod_util::is_finished(pod));
        let just_finished = is_terminated(&change.new) && !is_terminated(&change.old);
        Ok(if just_finished && pod_cache.read()?.len() > pod_gc::TERMINATED_POD_THRESHOLD {
            vec![terminated_pods_key()]
        } else {
            Vec::new()
        })
    });
    builder.run_if_enabled(ControllerId::PodGc, Arc::new(TerminatedPodGcController { caches }), triggers);
}

/// Returns the node of a newly created Lease.
fn lease_created(change: &Change<Lease>) -> Vec<Key> {
    let new = change.key.namespace == LEASE_NAMESPACE && change.old.is_none();
    if new { vec![Key::new("", &change.key.name)] } else { Vec::new() }
}

/// Uses one worker, so that two nodes cannot get the same CIDR.
struct NodeIpamController {
    caches: Caches,
    cluster_cidr: Dual<Cidr>,
}

impl Controller for NodeIpamController {
    const NAME: &'static str = "node-ipam-controller";
    const WORKERS: usize = 1;

    fn keys(&self) -> Result<Vec<Key>, NotSynced> {
        all_keys(&self.caches.nodes)
    }

    async fn plan(&self, item: &WorkItem, _now: Timestamp) -> Result<Plan, ReconcileError> {
        let Some(node) = self.caches.nodes.read()?.by_key(&item.key) else { return Ok(Plan::nothing()) };
        // The common case. Only a node without a CIDR needs the full scan below.
        if node.spec.as_ref().is_some_and(|s| s.pod_cidr.is_some()) {
            return Ok(Plan::nothing());
        }
        // A hollow (simulated) node's pods have no network, and a few hundred such nodes would exhaust the CIDRs.
        if object::label(&*node, HOLLOW_AGENT_LABEL).is_some() {
            return Ok(Plan::nothing());
        }
        // Allocate only for nodes with a Lease, to avoid conflicting with clients that create Node objects manually.
        if self.caches.leases.read()?.get(LEASE_NAMESPACE, &item.key.name).is_none() {
            return Ok(Plan::nothing());
        }
        let nodes = self.caches.nodes.read()?.list();
        let pods = self.caches.pods.read()?.list();
        let (nodes, pods) = (nodes.iter().map(|n| &**n), pods.iter().map(|p| &**p));
        Ok(ipam::plan(&node, &ipam::CidrUsage::of(&node, nodes, pods, self.cluster_cidr)))
    }
}

struct NodeLifecycleController {
    caches: Caches,
    grace: Duration,
    /// When this controller started. Grace periods count from then at the earliest.
    started: Timestamp,
    /// When this process last saw each node renew its Lease or post its readiness.
    last_heartbeats: Mutex<HashMap<String, Timestamp>>,
}

impl Controller for NodeLifecycleController {
    const NAME: &'static str = "node-lifecycle-controller";
    const WORKERS: usize = 4;

    fn keys(&self) -> Result<Vec<Key>, NotSynced> {
        all_keys(&self.caches.nodes)
    }

    async fn plan(&self, item: &WorkItem, now: Timestamp) -> Result<Plan, ReconcileError> {
        let Some(node) = self.caches.nodes.read()?.by_key(&item.key) else { return Ok(Plan::nothing()) };
        let (last_heartbeat, grace) = (self.last_heartbeat(&item.key.name), self.grace(&item.key.name)?);
        let is_unresponsive = pod_util::remaining(last_heartbeat, grace, now).is_none();
        let pods = if is_unresponsive { self.caches.pods_on(&item.key.name)? } else { Vec::new() };
        // The zone check scans all nodes, and matters only for unhealthy ones.
        let is_healthy = !is_unresponsive && node::readiness(&node) == "True";
        let eviction = if is_healthy { EvictionDecision::Now } else { self.eviction_decision(&node, now)? };
        Ok(lifecycle::plan(&lifecycle::Input { node: &node, last_heartbeat, grace, eviction, pods: &pods, now }))
    }
}

impl NodeLifecycleController {
    fn last_heartbeat(&self, node: &str) -> Timestamp {
        self.last_heartbeats.lock().get(node).copied().unwrap_or(self.started).max(self.started)
    }

    fn grace(&self, node: &str) -> Result<Duration, NotSynced> {
        Ok(lifecycle::grace(self.grace, self.caches.leases.read()?.get(LEASE_NAMESPACE, node).as_deref()))
    }

    fn eviction_decision(&self, node: &Node, now: Timestamp) -> Result<EvictionDecision, NotSynced> {
        let nodes = self.caches.nodes.read()?.list();
        let mut peers = Vec::with_capacity(nodes.len());
        for node in &nodes {
            let name = object::name(&**node);
            let is_healthy = node::readiness(node) == "True"
                && pod_util::remaining(self.last_heartbeat(name), self.grace(name)?, now).is_some();
            peers.push(Peer { node, is_healthy });
        }
        Ok(zones::decide_eviction(node, &peers, now))
    }

    fn unhealthy_keys(&self) -> Result<Vec<Key>, NotSynced> {
        let nodes = self.caches.nodes.read()?.list();
        Ok(nodes.iter().filter(|n| node::readiness(n) != "True").map(|n| Key::of(&**n)).collect())
    }

    /// Records a Lease renewal. Enqueues the node only if its readiness is `Unknown`.
    fn lease_renewed(&self, change: &Change<Lease>) -> Result<Vec<Key>, NotSynced> {
        if change.key.namespace != LEASE_NAMESPACE {
            return Ok(Vec::new());
        }
        let key = Key::new("", &change.key.name);
        if change.new.is_none() {
            // An agent may have renewed its Lease after its Node was deleted.
            if !self.caches.nodes.read()?.exists(&key) {
                self.last_heartbeats.lock().remove(&key.name);
            }
            return Ok(Vec::new());
        }
        let renewal = |l: &Option<Arc<Lease>>| l.as_ref().and_then(|l| l.spec.as_ref()?.renew_time.clone());
        if renewal(&change.old) == renewal(&change.new) {
            return Ok(Vec::new());
        }
        self.last_heartbeats.lock().insert(change.key.name.clone(), runner::now());
        let is_unknown = self.caches.nodes.read()?.by_key(&key).is_some_and(|n| node::readiness(&n) == "Unknown");
        Ok(if is_unknown { vec![key] } else { Vec::new() })
    }

    fn node_changed(&self, change: &Change<Node>) -> Result<Vec<Key>, NotSynced> {
        let Some(new) = &change.new else {
            self.last_heartbeats.lock().remove(&change.key.name);
            return self.unhealthy_keys();
        };
        let heartbeat_time = |n: &Node| node::condition(n, "Ready").and_then(|c| c.last_heartbeat_time.clone());
        let old_readiness = change.old.as_ref().map(|n| node::readiness(n).to_owned());
        let readiness_changed = old_readiness.as_deref() != Some(node::readiness(new));
        let reported =
            change.old.as_ref().is_none_or(|old| heartbeat_time(old) != heartbeat_time(new)) || readiness_changed;
        // A change to `Unknown` is this controller's own write, so it does not count as a heartbeat.
        if reported && node::readiness(new) != "Unknown" {
            self.last_heartbeats.lock().insert(change.key.name.clone(), runner::now());
        } else if change.old.is_none() {
            // A new node gets a full grace period.
            self.last_heartbeats.lock().entry(change.key.name.clone()).or_insert_with(runner::now);
        }
        let taints_differ = change.old.as_ref().is_none_or(|old| {
            node::taints(old) != node::taints(new) || node::condition_taints(old) != node::condition_taints(new)
        });
        Ok(match (readiness_changed, taints_differ) {
            // Cluster health affects the eviction of every unhealthy node.
            (true, _) => self.unhealthy_keys()?.into_iter().chain([change.key.clone()]).collect(),
            (false, true) => vec![change.key.clone()],
            (false, false) => Vec::new(),
        })
    }

    /// Enqueues an `Unknown` node if one of its pods reports ready.
    fn pod_changed(&self, change: &Change<Pod>) -> Result<Vec<Key>, NotSynced> {
        let Some(pod) = change.new.as_ref().filter(|p| pod_util::is_ready(p)) else {
            return Ok(Vec::new());
        };
        let key = Key::new("", pod_util::node(pod));
        let is_unknown = self.caches.nodes.read()?.by_key(&key).is_some_and(|n| node::readiness(&n) == "Unknown");
        Ok(if is_unknown { vec![key] } else { Vec::new() })
    }
}

fn lifecycle_triggers(lifecycle_controller: &Arc<NodeLifecycleController>) -> Triggers {
    let caches = &lifecycle_controller.caches;
    let (for_leases, for_nodes, for_pods) =
        (Arc::clone(lifecycle_controller), Arc::clone(lifecycle_controller), Arc::clone(lifecycle_controller));
    Triggers::new()
        .try_on(&caches.leases, "the lease was renewed", move |change| for_leases.lease_renewed(change))
        .try_on(&caches.nodes, "a node changed", move |change| for_nodes.node_changed(change))
        .try_on(&caches.pods, "a pod is ready", move |change| for_pods.pod_changed(change))
}

/// Enqueues a pod when it is scheduled, first seen on a node, starts terminating, or its tolerations change.
fn pod_placement_changed(change: &Change<Pod>) -> Vec<Key> {
    let is_relevant = |pod: &&Arc<Pod>| !pod_util::node(pod).is_empty() || object::is_deleting(&***pod);
    let Some(new) = change.new.as_ref().filter(is_relevant) else { return Vec::new() };
    let same = change.old.as_ref().is_some_and(|old| {
        pod_util::node(old) == pod_util::node(new)
            && object::is_deleting(&**old) == object::is_deleting(&**new)
            && old.spec.as_ref().map(|s| &s.tolerations) == new.spec.as_ref().map(|s| &s.tolerations)
    });
    if same { Vec::new() } else { vec![change.key.clone()] }
}

struct TaintEvictionController {
    caches: Caches,
    taint_times: Mutex<taint_eviction::TaintTimes>,
}

impl Controller for TaintEvictionController {
    const NAME: &'static str = "taint-eviction-controller";
    const WORKERS: usize = 8;

    fn keys(&self) -> Result<Vec<Key>, NotSynced> {
        let nodes = self.caches.nodes.read()?.list();
        let tainted = nodes.iter().filter(|n| !node::no_execute_taints(n).is_empty());
        let mut keys = Vec::new();
        for node in tainted {
            keys.extend(self.caches.pods_on(object::name(&**node))?.iter().map(|pod| Key::of(&**pod)));
        }
        Ok(keys)
    }

    async fn plan(&self, item: &WorkItem, now: Timestamp) -> Result<Plan, ReconcileError> {
        let Some(pod) = self.caches.pods.read()?.by_key(&item.key) else { return Ok(Plan::nothing()) };
        let name = pod_util::node(&pod);
        let Some(node) = self.caches.nodes.read()?.get("", name) else { return Ok(Plan::nothing()) };
        let mut taints = Vec::new();
        for taint in node::no_execute_taints(&node) {
            taints.push((taint, self.taint_times.lock().since(name, taint, now)));
        }
        Ok(taint_eviction::plan(&taint_eviction::Input { pod: &pod, taints: &taints, now }))
    }
}

impl TaintEvictionController {
    /// Returns the pods of a node whose `NoExecute` taints changed.
    fn taints_changed(&self, change: &Change<Node>) -> Result<Vec<Key>, NotSynced> {
        let taints = |node: &Option<Arc<Node>>| -> Vec<Taint> {
            node.iter().flat_map(|node| node::no_execute_taints(node)).cloned().collect()
        };
        let (old, new) = (taints(&change.old), taints(&change.new));
        if old == new {
            return Ok(Vec::new());
        }
        self.taint_times.lock().retain(&change.key.name, &new);
        Ok(self.caches.pods_on(&change.key.name)?.iter().map(|p| Key::of(&**p)).collect())
    }
}

struct PodGcController {
    client: Client,
    caches: Caches,
    missing_nodes: Mutex<pod_gc::MissingNodes>,
}

impl Controller for PodGcController {
    const NAME: &'static str = "pod-garbage-collector";
    const WORKERS: usize = 4;

    fn keys(&self) -> Result<Vec<Key>, NotSynced> {
        all_keys(&self.caches.pods)
    }

    async fn plan(&self, item: &WorkItem, now: Timestamp) -> Result<Plan, ReconcileError> {
        let Some(pod) = self.caches.pods.read()?.by_key(&item.key) else { return Ok(Plan::nothing()) };
        let node = pod_util::node(&pod);
        let cached = self.caches.nodes.read()?.get("", node);
        if cached.as_ref().is_some_and(|node| mirror_pods::stale_owner(&pod, node).is_some()) {
            // This mirror pod's owner is not the cached Node. Read the Node from the API server before acting, because
            // the cached one may be older than the pod.
            return Ok(mirror_pods::plan(&pod, &self.client.get::<Node>("", node).await?));
        }
        let is_out_of_service = cached.is_some_and(|node| node::is_out_of_service(&node));
        let node_exists = node.is_empty() || self.caches.nodes.read()?.exists(&Key::new("", node));
        let node_missing_since = (!node_exists).then(|| self.missing_nodes.lock().observe(node, now));
        Ok(pod_gc::plan(&pod_gc::Input { pod: &pod, node_missing_since, is_out_of_service, now }))
    }
}

impl PodGcController {
    fn node_changed(&self, change: &Change<Node>) -> Result<Vec<Key>, NotSynced> {
        match (&change.old, &change.new) {
            (Some(old), Some(new))
                if old.metadata.uid == new.metadata.uid
                    && node::is_out_of_service(old) == node::is_out_of_service(new) =>
            {
                return Ok(Vec::new());
            }
            (Some(_), Some(_)) => {}
            // After a deletion, the quarantine starts when the first of the pods below is planned.
            (_, None) | (None, _) => self.missing_nodes.lock().forget(&change.key.name),
        }
        Ok(self.caches.pods_on(&change.key.name)?.iter().map(|p| Key::of(&**p)).collect())
    }
}

/// The only work queue key of `TerminatedPodGcController`, which handles all terminated pods at once.
fn terminated_pods_key() -> Key {
    Key::new("", "pods")
}

struct TerminatedPodGcController {
    caches: Caches,
}

impl Controller for TerminatedPodGcController {
    /// The part of Kubernetes' PodGC that deletes excess terminated pods. The name is a metric label, so it must not
    /// change.
    const NAME: &'static str = "ended-pods-controller";
    const WORKERS: usize = 1;

    fn keys(&self) -> Result<Vec<Key>, NotSynced> {
        Ok(vec![terminated_pods_key()])
    }

    async fn plan(&self, _: &WorkItem, _: Timestamp) -> Result<Plan, ReconcileError> {
        Ok(pod_gc::delete_excess_terminated(&self.caches.pods.read()?.list(), pod_gc::TERMINATED_POD_THRESHOLD))
    }
}
