//! The StatefulSet controller.

use std::sync::Arc;

use api::meta::selector::Selector;
use client::{Change, Key, NotSynced, object};
use jiff::Timestamp;
use k8s_openapi::api::{apps::v1::StatefulSet, core::v1::PersistentVolumeClaim};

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

/// Indexes claims by their key without the ordinal.
const BY_PREFIX: &str = "prefix";

pub fn start(builder: &mut ControllerBuilder<'_>) {
    let caches = builder.caches().clone();
    caches.claims.add_index(BY_PREFIX, |claim| Vec::from_iter(claim_prefix(claim)));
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

fn claim_prefix(claim: &PersistentVolumeClaim) -> Option<String> {
    let (prefix, _) = object::name(claim).rsplit_once('-')?;
    Some(format!("{}/{prefix}", object::namespace(claim)))
}

/// Returns the [`claim_prefix`] for each of a set's claim templates.
fn claim_prefixes(set: &StatefulSet) -> Vec<String> {
    let templates = set.spec.volume_claim_templates.iter().flatten();
    templates
        .map(|template| format!("{}/{}-{}", object::namespace(set), object::name(template), object::name(set)))
        .collect()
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
        let mut claims = Vec::new();
        for prefix in claim_prefixes(&set) {
            claims.extend(self.0.claims.read()?.by_index(BY_PREFIX, &prefix));
        }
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::meta;

    #[test]
    fn set_reads_only_its_own_claims() {
        let mut set = StatefulSet { metadata: meta("web"), ..StatefulSet::default() };
        let claim = |name: &str| PersistentVolumeClaim { metadata: meta(name), ..PersistentVolumeClaim::default() };
        set.spec.volume_claim_templates = Some(vec![claim("my-data")]);
        let own = statefulset::claims(&set, 12).next().expect("a claim");
        assert_eq!(claim_prefixes(&set), Vec::from_iter(claim_prefix(&own)));
        for other in ["my-data-db-0", "my-data-web-2-0", "data"] {
            assert_ne!(claim_prefix(&claim(other)), claim_prefix(&own), "{other}");
        }
    }
}
