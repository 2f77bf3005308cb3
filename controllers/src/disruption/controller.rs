//! The disruption controller: updates PodDisruptionBudgets when their pods or the scale of their workloads change.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use api::meta::selector::Selector;
use client::{Change, Client, Key, NotSynced, Object, object};

use jiff::Timestamp;
use k8s_openapi::{
    api::{apps::v1::ReplicaSet, policy::v1::PodDisruptionBudget},
    apimachinery::pkg::apis::meta::v1::OwnerReference,
};

use shared::views::pod::Pod;

use crate::{
    disruption,
    framework::{
        builder::ControllerBuilder,
        caches::{Caches, matching},
        mappers::{all_keys, selector_for},
        plan::Plan,
        runner::{Controller, ReconcileError, Triggers},
        scale::{ScaleLookup, get_scale},
        workqueue::WorkItem,
    },
};

pub fn start(builder: &mut ControllerBuilder<'_>) {
    let caches = builder.caches().clone();
    let [pod_caches, deployment_caches, replica_set_caches, stateful_set_caches] = [(); 4].map(|()| caches.clone());
    let triggers = Triggers::new()
        .on(&caches.budgets, "the budget changed", |change| vec![change.key.clone()])
        .try_on(&caches.pods, "a pod changed", move |change| budgets_selecting_pod(&pod_caches, change))
        .try_on(&caches.deployments, "a workload was scaled", move |change| {
            budgets_if_rescaled(&deployment_caches, change, |deployment| deployment.spec.replicas)
        })
        .try_on(&caches.replica_sets, "a workload was scaled", move |change| {
            budgets_if_rescaled(&replica_set_caches, change, |set| set.spec.replicas)
        })
        .try_on(&caches.stateful_sets, "a workload was scaled", move |change| {
            budgets_if_rescaled(&stateful_set_caches, change, |set| set.spec.replicas)
        });
    builder.run(Arc::new(DisruptionController { client: builder.executor.client.clone(), caches }), triggers);
}

fn selector(budget: &PodDisruptionBudget) -> Selector {
    let selector = budget.spec.as_ref().and_then(|spec| spec.selector.as_ref());
    selector.map_or(Selector::nothing(), Selector::from_typed)
}

fn budgets_selecting_pod(caches: &Caches, change: &Change<Pod>) -> Result<Vec<Key>, NotSynced> {
    let versions: Vec<Arc<Pod>> = change.old.iter().chain(&change.new).cloned().collect();
    Ok(budgets_selecting(&caches.budgets.read()?.list_in(&change.key.namespace), &versions))
}

fn budgets_selecting(budgets: &[Arc<PodDisruptionBudget>], pods: &[Arc<Pod>]) -> Vec<Key> {
    let affected = budgets.iter().filter(|budget| {
        let selector = selector_for(budget.spec.as_ref().and_then(|spec| spec.selector.as_ref()), pods);
        pods.iter().any(|pod| selector.matches(pod.metadata.labels.as_ref()))
    });
    affected.map(|budget| Key::of(&**budget)).collect()
}

/// Returns the budgets of a workload's pods if its scale has changed, or the owner whose scale counts in its place.
fn budgets_if_rescaled<K: Object>(
    caches: &Caches,
    change: &Change<K>,
    replicas: impl Fn(&K) -> Option<i32>,
) -> Result<Vec<Key>, NotSynced> {
    let summary = |workload: &K| (replicas(workload), object::controller(workload).map(|owner| owner.uid.clone()));
    if change.old.as_deref().map(summary) == change.new.as_deref().map(summary) {
        return Ok(Vec::new());
    }
    let Key { namespace, name } = &change.key;
    let budgets = caches.budgets.read()?.list_in(namespace);
    if budgets.is_empty() {
        return Ok(Vec::new());
    }
    let sets = caches.replica_sets.read()?.list_in(namespace);
    Ok(budgets_selecting(&budgets, &pods_of_workload(name, &sets, caches.pods.read()?.list_in(namespace))))
}

/// Returns the pods that a workload controls, directly or through ReplicaSets. It compares names and not UIDs, because
/// the scale is read by name.
fn pods_of_workload(name: &str, sets: &[Arc<ReplicaSet>], mut pods: Vec<Arc<Pod>>) -> Vec<Arc<Pod>> {
    let owned = sets.iter().filter(|set| object::controller(&***set).is_some_and(|owner| owner.name == name));
    let names: BTreeSet<&str> = owned.map(|set| object::name(&**set)).chain([name]).collect();
    pods.retain(|pod| object::controller(&**pod).is_some_and(|owner| names.contains(owner.name.as_str())));
    pods
}

struct DisruptionController {
    client: Client,
    caches: Caches,
}

impl Controller for DisruptionController {
    const NAME: &'static str = "disruption-controller";
    const WORKERS: usize = 4;

    fn keys(&self) -> Result<Vec<Key>, NotSynced> {
        all_keys(&self.caches.budgets)
    }

    async fn plan(&self, item: &WorkItem, now: Timestamp) -> Result<Plan, ReconcileError> {
        let Some(budget) = self.caches.budgets.read()?.by_key(&item.key) else { return Ok(Plan::nothing()) };
        self.wait_for_evicted_pods(&budget).await?;
        let pods = matching(self.caches.pods.read()?, &item.key.namespace, &selector(&budget));
        let is_fixed = disruption::fixed_min_available(&budget).is_some();
        let expected_scale = if is_fixed { Ok(0) } else { self.expected_scale(&item.key.namespace, &pods).await? };
        Ok(disruption::plan(&disruption::Input { budget: &budget, pods: &pods, expected_scale, now }))
    }
}

impl DisruptionController {
    /// Waits until the cache has every evicted pod that the API server still has. A pod missing from the cache would be
    /// treated as deleted, then counted as healthy when it appears.
    async fn wait_for_evicted_pods(&self, budget: &PodDisruptionBudget) -> Result<(), ReconcileError> {
        let (pods, namespace) = (self.caches.pods.read()?, object::namespace(budget));
        let evicted = budget.status.iter().flat_map(|status| status.disrupted_pods.iter().flatten());
        let mut unseen: Vec<&str> = evicted.map(|(name, _)| name.as_str()).collect();
        unseen.retain(|name| !pods.exists(&Key::new(namespace, *name)));
        for name in unseen {
            match self.client.get::<Pod>(namespace, name).await {
                Ok(pod) => pods.wait_for(object::revision(&pod)).await,
                Err(error) if error.is_not_found() => {}
                Err(error) => return Err(error.into()),
            }
        }
        Ok(())
    }

    /// Returns the total scale of the pods' controllers. Unmanaged pods are not counted. The outer error is a failed
    /// read, which is retried; the inner one says why the scale is unknown, and goes into the budget's status.
    async fn expected_scale(&self, namespace: &str, pods: &[Arc<Pod>]) -> Result<Result<i32, String>, ReconcileError> {
        let mut controllers: BTreeMap<String, OwnerReference> = BTreeMap::new();
        for pod in pods {
            let Some(controller) = object::controller(&**pod) else { continue };
            let set = self.caches.replica_sets.read()?.get(namespace, &controller.name);
            let set = set.filter(|set| object::uid(&**set) == controller.uid);
            // Use the Deployment's scale, because its ReplicaSets change size during a rollout.
            let parent = set.as_ref().and_then(|set| object::controller(&**set)).filter(|it| it.kind == "Deployment");
            let controller = parent.unwrap_or(controller).clone();
            controllers.insert(controller.uid.clone(), controller);
        }
        let mut sum = 0_i32;
        for controller in controllers.values() {
            let OwnerReference { api_version, kind, name, .. } = controller;
            let catalog = self.caches.catalog().borrow().clone();
            match get_scale(&self.client, &catalog, namespace, api_version, kind, name).await? {
                ScaleLookup::Found { scale, .. } => {
                    let count = scale["spec"]["replicas"].as_i64().and_then(|count| i32::try_from(count).ok());
                    sum = sum.saturating_add(count.unwrap_or(0));
                }
                // Leaving it out would lower the number of pods that must stay healthy.
                ScaleLookup::NotFound(_) => return Ok(Err(format!("{kind} {name} was not found"))),
                ScaleLookup::ClusterScoped => {
                    return Ok(Err(format!("{kind} {name} is not in the budget's namespace")));
                }
                ScaleLookup::NotScalable => {
                    return Ok(Err(format!("{kind} {name} does not implement the scale subresource")));
                }
            }
        }
        Ok(Ok(sum))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;
    use crate::testing::{labels, meta, pod};

    #[test]
    fn scaled_workload_enqueues_only_the_budgets_of_its_pods() {
        let owner = |name: &str| {
            Some(vec![OwnerReference { name: name.to_owned(), controller: Some(true), ..OwnerReference::default() }])
        };
        let mut set = ReplicaSet { metadata: meta("web-1"), ..ReplicaSet::default() };
        set.metadata.owner_references = owner("web");
        let sets = [Arc::new(set)];
        let pods = [("web", "web-1"), ("db", "db")].map(|(app, controller)| {
            let mut pod = pod(app);
            pod.metadata.labels = Some(labels(&[("app", app)]));
            pod.metadata.owner_references = owner(controller);
            Arc::new(pod)
        });
        let budgets = ["web", "db"].map(|app| -> Arc<PodDisruptionBudget> {
            let spec = json!({"selector": {"matchLabels": {"app": app}}});
            Arc::new(from_value(json!({"metadata": {"name": app}, "spec": spec})).expect("a budget"))
        });
        for (workload, expected) in [("web", "web"), ("web-1", "web"), ("db", "db"), ("other", "")] {
            let keys = budgets_selecting(&budgets, &pods_of_workload(workload, &sets, pods.to_vec()));
            assert_eq!(Vec::from_iter(keys.into_iter().map(|key| key.name)).join(" "), expected, "{workload}");
        }
    }
}
