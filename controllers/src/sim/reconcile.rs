//! One reconcile of each controller: the real plans, with the input that the real controllers would gather.

use std::sync::Arc;

use api::meta::selector::Selector;
use client::{Key, Metadata, object};
use jiff::Timestamp;
use k8s_openapi::{
    api::{
        apps::v1::{ControllerRevision, DaemonSet, Deployment, ReplicaSet, StatefulSet},
        batch::v1::{CronJob, Job},
        core::v1::{Node, PersistentVolume, PersistentVolumeClaim, ResourceQuota},
        policy::v1::PodDisruptionBudget,
        storage::v1::StorageClass,
    },
    apimachinery::pkg::apis::meta::v1::ObjectMeta,
};
use kinds::catalog::core;
use serde_json::Value;
use shared::{
    storage::{claim_ref, class},
    views::pod::Pod,
};

use super::{
    api_server::{Id, NAMESPACE, SimApiServer, id},
    caches::{SimCaches, target},
};
use crate::{
    cronjob, daemonset, deployment, disruption,
    framework::{plan::Plan, pod_util},
    garbagecollector::{self, Dependent, OwnerState, WaitGraph, graph::DeletionState},
    job,
    node::pod_gc,
    persistentvolume,
    replicaset::{self, ReplicatedSet, deletion_order},
    resourcequota, statefulset,
    testing::at,
};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ControllerKind {
    Budgets,
    CronJobs,
    DaemonSets,
    Deployments,
    GarbageCollector,
    Jobs,
    PodGc,
    Quotas,
    ReplicaSets,
    StatefulSets,
    Volumes,
}

/// A controller and one of its keys.
pub type Task = (ControllerKind, Id);

/// Returns every task that could run now.
pub fn tasks(server: &SimApiServer) -> Vec<Task> {
    let mut tasks = Vec::new();
    for (id, object) in &server.objects {
        let controller = match id.0.as_str() {
            "poddisruptionbudgets" => ControllerKind::Budgets,
            "cronjobs" => ControllerKind::CronJobs,
            "daemonsets" => ControllerKind::DaemonSets,
            "deployments" => ControllerKind::Deployments,
            "jobs" => ControllerKind::Jobs,
            "pods" => ControllerKind::PodGc,
            "resourcequotas" => ControllerKind::Quotas,
            "replicasets" => ControllerKind::ReplicaSets,
            "statefulsets" => ControllerKind::StatefulSets,
            "persistentvolumeclaims" | "persistentvolumes" => ControllerKind::Volumes,
            _ => ControllerKind::GarbageCollector,
        };
        tasks.push((controller, id.clone()));
        let metadata = &object["metadata"];
        if controller != ControllerKind::GarbageCollector
            && !(metadata["ownerReferences"].is_null() && metadata["finalizers"].is_null())
        {
            tasks.push((ControllerKind::GarbageCollector, id.clone()));
        }
        // Also add a task for the owning Job, which may no longer exist: that task removes the finalizers of a deleted
        // Job's pods.
        let owners = metadata["ownerReferences"].as_array().into_iter().flatten();
        let jobs = owners.filter(|owner| owner["kind"] == "Job").filter_map(|owner| owner["name"].as_str());
        tasks.extend(jobs.map(|name| (ControllerKind::Jobs, self::id("jobs", name))));
    }
    tasks.sort();
    tasks.dedup();
    tasks
}

pub fn reconcile(server: &SimApiServer, caches: &SimCaches, (controller, id): &Task, failure: Option<&str>) -> Plan {
    let (key, now) = (&id.1, at(server.now));
    let plan = match controller {
        ControllerKind::Budgets => {
            caches.get::<PodDisruptionBudget>(key).map(|it| reconcile_budget(server, caches, &it, now))
        }
        ControllerKind::CronJobs => caches.get::<CronJob>(key).map(|cron| {
            let jobs = caches.owned_or_matching::<Job>(object::uid(&*cron), &Selector::nothing());
            cronjob::plan(&cronjob::Input { cron: &cron, jobs: &jobs, since: None, now })
        }),
        ControllerKind::DaemonSets => caches.get::<DaemonSet>(key).map(|set| {
            let (uid, selector) = (object::uid(&*set), Selector::from_typed(&set.spec.selector));
            let (pods, nodes) = (caches.owned_or_matching::<Pod>(uid, &selector), caches.all::<Node>());
            let revisions = caches.owned_or_matching::<ControllerRevision>(uid, &selector);
            let input = daemonset::Input { set: &set, pods: &pods, nodes: &nodes, revisions: &revisions, failure, now };
            daemonset::plan(&input)
        }),
        ControllerKind::Deployments => {
            caches.get::<Deployment>(key).map(|it| reconcile_deployment(caches, &it, failure, now))
        }
        ControllerKind::GarbageCollector => Some(collect_garbage(server, id)),
        ControllerKind::Jobs => Some(reconcile_job(caches, key, failure, now)),
        ControllerKind::PodGc => caches.get::<Pod>(key).map(|pod| {
            let node = pod_util::node(&pod);
            let exists = node.is_empty() || server.objects.contains_key(&self::id("nodes", node));
            // A missing node counts as gone since second 0, so its pods are deleted without the usual wait.
            let node_missing_since = (!exists).then(|| at(0));
            pod_gc::plan(&pod_gc::Input { pod: &pod, node_missing_since, is_out_of_service: false, now })
        }),
        ControllerKind::Quotas => caches.get::<ResourceQuota>(key).map(|quota| {
            let pods = server.all("pods").map(|(_, pod)| Value::clone(pod)).collect();
            resourcequota::plan(&resourcequota::Input { quota: &quota, objects: &[(core("pods").clone(), pods)], now })
        }),
        ControllerKind::ReplicaSets => caches.get::<ReplicaSet>(key).map(|set| {
            let pods = caches.owned_or_matching::<Pod>(object::uid(&*set), &set.selector());
            let pods_per_node = deletion_order::count_per_node(&pods);
            replicaset::plan(&replicaset::Input {
                set: &*set,
                pods: &pods,
                pods_per_node: &pods_per_node,
                failure,
                now,
            })
        }),
        ControllerKind::StatefulSets => caches.get::<StatefulSet>(key).map(|set| {
            let (uid, selector) = (object::uid(&*set), Selector::from_typed(&set.spec.selector));
            let (pods, claims) =
                (caches.owned_or_matching::<Pod>(uid, &selector), caches.all::<PersistentVolumeClaim>());
            let revisions = caches.owned_or_matching::<ControllerRevision>(uid, &selector);
            let input =
                statefulset::Input { set: &set, pods: &pods, revisions: &revisions, claims: &claims, failure, now };
            statefulset::plan(&input)
        }),
        ControllerKind::Volumes if id.0 == "persistentvolumes" => {
            caches.get::<PersistentVolume>(key).map(|it| reconcile_volume(server, caches, &it, now))
        }
        ControllerKind::Volumes => caches.get::<PersistentVolumeClaim>(key).map(|claim| {
            let class = caches.get::<StorageClass>(&Key::new("", class(&claim)));
            persistentvolume::plan_claim(&persistentvolume::ClaimInput {
                claim: &claim,
                volumes: &caches.all::<PersistentVolume>(),
                class: class.as_deref(),
                default_class: None,
                nodes: &caches.all::<Node>(),
                pods: &caches.all::<Pod>(),
                now,
            })
        }),
    };
    plan.unwrap_or_default()
}

fn reconcile_budget(server: &SimApiServer, caches: &SimCaches, budget: &PodDisruptionBudget, now: Timestamp) -> Plan {
    let evicted = budget.status.iter().flat_map(|status| status.disrupted_pods.iter().flatten());
    let is_unseen = |pod: Id| server.objects.contains_key(&pod) && caches.get::<Pod>(&pod.1).is_none();
    if evicted.into_iter().any(|(name, _)| is_unseen(id("pods", name))) {
        // An evicted pod is not in the cache yet. The real controller waits for it too.
        return Plan::nothing();
    }
    let selector = budget.spec.as_ref().and_then(|spec| spec.selector.as_ref());
    let selector = selector.map_or(Selector::nothing(), Selector::from_typed);
    let mut pods = caches.all::<Pod>();
    pods.retain(|pod| selector.matches(pod.metadata.labels.as_ref()));
    // `expected_scale` is unused, because simulated budgets have an integer `minAvailable`.
    disruption::plan(&disruption::Input { budget, pods: &pods, expected_scale: Ok(0), now })
}

fn reconcile_deployment(caches: &SimCaches, deployment: &Deployment, failure: Option<&str>, now: Timestamp) -> Plan {
    let selector = Selector::from_typed(&deployment.spec.selector);
    let sets = caches.owned_or_matching::<ReplicaSet>(object::uid(deployment), &selector);
    let pods_of_set =
        |set: &Arc<ReplicaSet>| caches.owned_or_matching::<Pod>(object::uid(&**set), &Selector::nothing());
    let pods: Vec<Arc<Pod>> = sets.iter().flat_map(pods_of_set).collect();
    let same_name_set = caches.get::<ReplicaSet>(&Key::new(NAMESPACE, deployment::new_name(deployment)));
    let same_name_set = same_name_set.as_deref();
    deployment::plan(&deployment::Input { deployment, sets: &sets, same_name_set, pods: &pods, failure, now })
}

fn reconcile_job(caches: &SimCaches, key: &Key, failure: Option<&str>, now: Timestamp) -> Plan {
    let job = caches.get::<Job>(key);
    let uid = job.as_ref().map(|job| object::uid(&**job));
    let mut orphaned = caches.all::<Pod>();
    orphaned.retain(|pod| job::name_of(pod) == Some(&*key.name));
    orphaned.retain(|pod| object::controller(&**pod).map(|owner| &*owner.uid) != uid);
    let plan = Plan::nothing().then(job::remove_finalizers(&orphaned));
    let Some(job) = &job else { return plan };
    let pods = caches.owned_or_matching::<Pod>(object::uid(&**job), &Selector::nothing());
    let mut backoff = job::PodBackoff::default();
    pods.iter().for_each(|pod| backoff.observe(pod));
    job::plan(plan, &job::Input { job, pods: &pods, backoff: &backoff, failure, now })
}

fn reconcile_volume(server: &SimApiServer, caches: &SimCaches, volume: &PersistentVolume, now: Timestamp) -> Plan {
    let claim = claim_ref(volume).and_then(|key| {
        let cached = caches
            .get::<PersistentVolumeClaim>(&key)
            .filter(|claim| persistentvolume::matches_claim_ref(volume, claim));
        let fetch = || {
            let claim = server.get(&("persistentvolumeclaims".to_owned(), key)).ok()?;
            Some(Arc::new(object::from_value::<PersistentVolumeClaim>(&claim).expect("a claim")))
        };
        cached.or_else(fetch)
    });
    persistentvolume::plan_volume(&persistentvolume::VolumeInput {
        volume,
        claim: claim.as_deref(),
        class: None,
        nodes: &caches.all::<Node>(),
        now,
    })
}

fn collect_garbage(server: &SimApiServer, id: &Id) -> Plan {
    let Some(object) = server.objects.get(id) else { return Plan::nothing() };
    let metadata = metadata_of(object);
    let state = |owner: &str| server.by_uid(owner).map(|owner| DeletionState::of(&metadata_of(owner)));
    let owners = metadata.owner_references.iter().map(|owner| match state(&owner.uid) {
        None => OwnerState::Gone,
        Some(DeletionState::Foreground) => OwnerState::Waiting,
        Some(_) => OwnerState::Alive,
    });
    let is_owned = |(_, object): &(&Id, &Arc<Value>)| {
        let owners = object["metadata"]["ownerReferences"].as_array();
        owners.is_some_and(|owners| owners.iter().any(|owner| owner["uid"] == metadata.uid))
    };
    let dependents = server.objects.iter().filter(is_owned);
    let dependents = dependents.map(|(id, object)| Dependent { target: target(id), metadata: metadata_of(object) });
    garbagecollector::plan(&garbagecollector::Input {
        target: target(id),
        metadata: &metadata,
        owners: &owners.collect::<Vec<_>>(),
        dependents: &dependents.collect::<Vec<_>>(),
        wait_graph: WaitGraph::Acyclic,
    })
}

fn metadata_of(object: &Value) -> Metadata {
    let meta: ObjectMeta = object::from_value(&object["metadata"]).expect("metadata");
    Metadata {
        namespace: meta.namespace.unwrap_or_default(),
        name: meta.name.unwrap_or_default(),
        uid: meta.uid.unwrap_or_default(),
        resource_version: meta.resource_version.unwrap_or_default(),
        creation_timestamp: meta.creation_timestamp,
        deletion_timestamp: meta.deletion_timestamp,
        finalizers: meta.finalizers.unwrap_or_default(),
        owner_references: meta.owner_references.unwrap_or_default(),
    }
}
