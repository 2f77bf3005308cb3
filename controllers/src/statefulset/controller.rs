//! The StatefulSet controller.

use std::sync::Arc;

use api::meta::selector::Selector;
use client::{Change, Key, NotSynced, object};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;

use crate::{
    framework::{
        builder::ControllerBuilder,
        caches::{Caches, owned_or_matching},
        history::Revisioned,
        mappers::{all_keys, pod_mapper},
        plan::Plan,
        runner::{Controller, ReconcileError, Triggers},
        workqueue::WorkItem,
    },
    statefulset,
};

pub fn start(builder: &mut ControllerBuilder<'_>) {
    let caches = builder.caches().clone();
    let claim_caches = caches.clone();
    let triggers = Triggers::new()
        .on(&caches.stateful_sets, "the set changed", |change| vec![change.key.clone()])
        .try_on(&caches.pods, "a pod changed", pod_mapper(&caches, |caches| &caches.stateful_sets))
        .try_on(&caches.claims, "a claim is gone", move |change| owners_of_deleted_claim(&claim_caches, change));
    builder.run(Arc::new(StatefulSetController(caches)), triggers);
}

/// Returns the StatefulSets that must re-create a deleted claim.
fn owners_of_deleted_claim(caches: &Caches, change: &Change<PersistentVolumeClaim>) -> Result<Vec<Key>, NotSynced> {
    if change.new.is_some() {
        return Ok(Vec::new());
    }
    let sets = caches.stateful_sets.read()?.list_in(&change.key.namespace);
    let sets = sets.iter().filter(|set| statefulset::has_claim(set, &change.key.name));
    Ok(sets.map(|set| Key::of(&**set)).collect())
}

struct StatefulSetController(Caches);

impl Controller for StatefulSetController {
    const NAME: &'static str = "statefulset-controller";
    const WORKERS: usize = 8;

    fn keys(&self) -> Result<Vec<Key>, NotSynced> {
        all_keys(&self.0.stateful_sets)
    }

    async fn plan(&self, item: &WorkItem, now: Timestamp) -> Result<Plan, ReconcileError> {
        let Some(set) = self.0.stateful_sets.read()?.by_key(&item.key) else { return Ok(Plan::nothing()) };
        let (namespace, uid, selector) =
            (&item.key.namespace, object::uid(&*set), Selector::from_typed(set.selector()));
        let pods = owned_or_matching(self.0.pods.read()?, namespace, uid, &selector);
        let revisions = owned_or_matching(self.0.revisions.read()?, namespace, uid, &selector);
        let has_claims = set.spec.volume_claim_templates.as_ref().is_some_and(|templates| !templates.is_empty());
        let claims = if has_claims { self.0.claims.read()?.list_in(namespace) } else { Vec::new() };
        Ok(statefulset::plan(&statefulset::Input {
            set: &set,
            pods: &pods,
            revisions: &revisions,
            claims: &claims,
            failure: item.failure.as_deref(),
            now,
        }))
    }
}
