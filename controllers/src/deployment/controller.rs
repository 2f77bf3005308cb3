//! The Deployment controller.

use std::sync::Arc;

use api::meta::selector::Selector;
use client::{Change, Key, NotSynced, object};
use jiff::Timestamp;
use k8s_openapi::api::apps::v1::{Deployment, ReplicaSet};
use shared::views::pod::Pod;

use crate::{
    deployment,
    framework::{
        builder::ControllerBuilder,
        caches::{Caches, owned_by, owned_or_matching},
        mappers::{all_keys, owners},
        plan::Plan,
        runner::{Controller, ReconcileError, Triggers},
        workqueue::WorkItem,
    },
};

pub fn start(builder: &mut ControllerBuilder<'_>) {
    let caches = builder.caches().clone();
    let deployments = Arc::new(DeploymentController { caches });
    builder.run(Arc::clone(&deployments), deployment_triggers(&deployments));
}

struct DeploymentController {
    caches: Caches,
}

impl Controller for DeploymentController {
    const NAME: &'static str = "deployment-controller";
    const WORKERS: usize = 8;

    fn keys(&self) -> Result<Vec<Key>, NotSynced> {
        all_keys(&self.caches.deployments)
    }

    async fn plan(&self, item: &WorkItem, now: Timestamp) -> Result<Plan, ReconcileError> {
        let Some(deployment) = self.caches.deployments.read()?.by_key(&item.key) else { return Ok(Plan::nothing()) };
        let namespace = &item.key.namespace;
        let selector = Selector::from_typed(&deployment.spec.selector);
        let cache = self.caches.replica_sets.read()?;
        let sets = owned_or_matching(cache, namespace, object::uid(&*deployment), &selector);
        let mut pods = Vec::new();
        if deployment::needs_pods(&deployment) {
            for set in &sets {
                pods.extend(owned_by(self.caches.pods.read()?, &**set));
            }
        }
        let same_name_set = cache.get(namespace, &deployment::new_name(&deployment));
        Ok(deployment::plan(&deployment::Input {
            deployment: &deployment,
            sets: &sets,
            same_name_set: same_name_set.as_deref(),
            pods: &pods,
            failure: item.failure.as_deref(),
            now,
        }))
    }
}

fn deployment_triggers(deployments: &Arc<DeploymentController>) -> Triggers {
    let caches = &deployments.caches;
    let (for_sets, for_pods) = (Arc::clone(deployments), Arc::clone(deployments));
    Triggers::new()
        .on(&caches.deployments, "the deployment changed", |change| vec![change.key.clone()])
        .try_on(&caches.replica_sets, "a replica set changed", move |change| for_sets.affected_keys(change))
        .try_on(&caches.pods, "a pod is gone", move |change| for_pods.affected_by_pod(change))
}

impl DeploymentController {
    /// Enqueues the owner of a ReplicaSet and, for an orphan, the Deployments that could adopt it.
    fn affected_keys(&self, change: &Change<ReplicaSet>) -> Result<Vec<Key>, NotSynced> {
        let mut keys = owners::<Deployment, _>(change);
        if let Some(set) = change.new.as_ref().filter(|s| object::controller(&***s).is_none()) {
            let deployments = self.caches.deployments.read()?.list_in(&change.key.namespace);
            let matching = deployments.iter().filter(|d| {
                let selector = Selector::from_typed(&d.spec.selector);
                !selector.is_everything() && selector.matches(set.metadata.labels.as_ref())
            });
            keys.extend(matching.map(|d| Key::of(&**d)));
        }
        Ok(keys)
    }

    /// Enqueues `Recreate` Deployments when one of their pods terminates.
    fn affected_by_pod(&self, change: &Change<Pod>) -> Result<Vec<Key>, NotSynced> {
        let is_terminated = change.new.as_ref().is_none_or(|p| crate::framework::pod_util::is_finished(p));
        if !is_terminated {
            return Ok(Vec::new());
        }
        let mut keys = Vec::new();
        for set in owners::<ReplicaSet, _>(change) {
            let Some(set) = self.caches.replica_sets.read()?.by_key(&set) else { continue };
            let Some(owner) = object::controller(&*set) else { continue };
            let key = Key::new(object::namespace(&*set), &owner.name);
            if self.caches.deployments.read()?.by_key(&key).is_some_and(|d| deployment::needs_pods(&d)) {
                keys.push(key);
            }
        }
        Ok(keys)
    }
}
