//! The DaemonSet controller.

use std::sync::Arc;

use api::meta::selector::Selector;
use client::{Change, Key, NotSynced, object};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Node, Taint};

use crate::{
    daemonset,
    framework::{
        builder::ControllerBuilder,
        caches::{Caches, owned_or_matching},
        history::Revisioned,
        mappers::{all_keys, pod_mapper},
        plan::Plan,
        runner::{Controller, ReconcileError, Triggers},
        workqueue::WorkItem,
    },
};

pub fn start(builder: &mut ControllerBuilder<'_>) {
    let caches = builder.caches().clone();
    let node_trigger_caches = caches.clone();
    let triggers = Triggers::new()
        .on(&caches.daemon_sets, "the set changed", |change| vec![change.key.clone()])
        .try_on(&caches.pods, "a pod changed", pod_mapper(&caches, |caches| &caches.daemon_sets))
        .try_on(&caches.nodes, "a node changed", move |change| {
            Ok(if eligibility_changed(change) { all_keys(&node_trigger_caches.daemon_sets)? } else { vec![] })
        });
    builder.run(Arc::new(DaemonSetController(caches)), triggers);
}

/// Returns whether a node's labels or taints changed. Most node updates are heartbeats.
fn eligibility_changed(change: &Change<Node>) -> bool {
    let labels_and_taints = |node: &Option<Arc<Node>>| {
        let node = node.as_ref()?;
        let taints: Vec<Taint> = node.spec.iter().flat_map(|spec| spec.taints.iter().flatten()).cloned().collect();
        Some((node.metadata.labels.clone(), taints))
    };
    labels_and_taints(&change.old) != labels_and_taints(&change.new)
}

struct DaemonSetController(Caches);

impl Controller for DaemonSetController {
    const NAME: &'static str = "daemonset-controller";
    const WORKERS: usize = 4;

    fn keys(&self) -> Result<Vec<Key>, NotSynced> {
        all_keys(&self.0.daemon_sets)
    }

    async fn plan(&self, item: &WorkItem, now: Timestamp) -> Result<Plan, ReconcileError> {
        let Some(set) = self.0.daemon_sets.read()?.by_key(&item.key) else { return Ok(Plan::nothing()) };
        let (namespace, uid, selector) =
            (&item.key.namespace, object::uid(&*set), Selector::from_typed(set.selector()));
        let pods = owned_or_matching(self.0.pods.read()?, namespace, uid, &selector);
        let revisions = owned_or_matching(self.0.revisions.read()?, namespace, uid, &selector);
        Ok(daemonset::plan(&daemonset::Input {
            set: &set,
            pods: &pods,
            nodes: &self.0.nodes.read()?.list(),
            revisions: &revisions,
            failure: item.failure.as_deref(),
            now,
        }))
    }
}
