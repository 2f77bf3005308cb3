//! The ReplicaSet and ReplicationController controllers.

use std::{marker::PhantomData, sync::Arc};

use client::{Change, CheckedCache, Key, NotSynced, object};
use jiff::Timestamp;
use k8s_openapi::api::{apps::v1::ReplicaSet, core::v1::ReplicationController};
use shared::views::pod::Pod;

use crate::{
    framework::{
        builder::ControllerBuilder,
        caches::{Caches, owned_by, owned_in, owned_or_matching},
        mappers::{all_keys, owners, potential_adopters},
        plan::Plan,
        runner::{Controller, ReconcileError, Triggers},
        workqueue::WorkItem,
    },
    replicaset::{
        self, ReplicatedSet,
        deletion_order::{self, PodsPerNode},
    },
    selection::ControllerId,
};

pub fn start(builder: &mut ControllerBuilder<'_>) {
    let caches = builder.caches().clone();
    let sets = Arc::new(ReplicaSetController::<ReplicaSet> { caches: caches.clone(), kind: PhantomData });
    builder.run_if_enabled(ControllerId::ReplicaSet, Arc::clone(&sets), set_triggers(&sets));
    let controllers =
        Arc::new(ReplicaSetController::<ReplicationController> { caches: caches.clone(), kind: PhantomData });
    builder.run_if_enabled(ControllerId::ReplicationController, Arc::clone(&controllers), set_triggers(&controllers));
}

/// Runs once for ReplicaSets and once for ReplicationControllers.
struct ReplicaSetController<S> {
    caches: Caches,
    kind: PhantomData<S>,
}

/// Cache access that differs between the two kinds.
trait CachedSet: ReplicatedSet {
    const CONTROLLER_NAME: &'static str;
    fn cache(caches: &Caches) -> &CheckedCache<Self>;
    /// Returns the set's pods and, for a ReplicaSet, those of the other sets with the same owner.
    fn related_pods(caches: &Caches, set: &Self) -> Result<Vec<Arc<Pod>>, NotSynced>;
}

impl CachedSet for ReplicaSet {
    const CONTROLLER_NAME: &'static str = "replicaset-controller";

    fn cache(caches: &Caches) -> &CheckedCache<Self> {
        &caches.replica_sets
    }

    fn related_pods(caches: &Caches, set: &Self) -> Result<Vec<Arc<Pod>>, NotSynced> {
        let (sets, pods) = (caches.replica_sets.read()?, caches.pods.read()?);
        let siblings =
            object::controller(set).map(|o| owned_in(sets, object::namespace(set), &o.uid)).unwrap_or_default();
        if siblings.is_empty() {
            return Ok(owned_by(pods, set));
        }
        Ok(siblings.iter().flat_map(|s| owned_by(pods, &**s)).collect())
    }
}

impl CachedSet for ReplicationController {
    const CONTROLLER_NAME: &'static str = "replication-controller";

    fn cache(caches: &Caches) -> &CheckedCache<Self> {
        &caches.replication_controllers
    }

    fn related_pods(caches: &Caches, set: &Self) -> Result<Vec<Arc<Pod>>, NotSynced> {
        Ok(owned_by(caches.pods.read()?, set))
    }
}

impl<S: CachedSet> Controller for ReplicaSetController<S> {
    const NAME: &'static str = S::CONTROLLER_NAME;
    const WORKERS: usize = 8;

    fn keys(&self) -> Result<Vec<Key>, NotSynced> {
        all_keys(S::cache(&self.caches))
    }

    async fn plan(&self, item: &WorkItem, now: Timestamp) -> Result<Plan, ReconcileError> {
        let Some(set) = S::cache(&self.caches).read()?.by_key(&item.key) else { return Ok(Plan::nothing()) };
        let selector = set.selector();
        let pods = owned_or_matching(self.caches.pods.read()?, &item.key.namespace, object::uid(&*set), &selector);
        let has_surplus = pods.len() > usize::try_from(set.replicas()).unwrap_or(0);
        let pods_per_node = if has_surplus {
            deletion_order::count_per_node(&S::related_pods(&self.caches, &set)?)
        } else {
            PodsPerNode::new()
        };
        Ok(replicaset::plan(&replicaset::Input {
            set: &*set,
            pods: &pods,
            pods_per_node: &pods_per_node,
            failure: item.failure.as_deref(),
            now,
        }))
    }
}

fn set_triggers<S: CachedSet>(sets: &Arc<ReplicaSetController<S>>) -> Triggers {
    let (caches, for_pods) = (&sets.caches, Arc::clone(sets));
    Triggers::new().on(S::cache(caches), "the set changed", |change| vec![change.key.clone()]).try_on(
        &caches.pods,
        "a pod changed",
        move |change| for_pods.affected_keys(change),
    )
}

impl<S: CachedSet> ReplicaSetController<S> {
    /// Returns the keys of the pod's old and new owners, and of sets that could adopt it.
    fn affected_keys(&self, change: &Change<Pod>) -> Result<Vec<Key>, NotSynced> {
        let mut keys = owners::<S, _>(change);
        keys.extend(potential_adopters(S::cache(&self.caches), change, S::selector)?);
        Ok(keys)
    }
}
