//! The PersistentVolume and ephemeral volume controllers.

use std::sync::Arc;

use api::well_known::VOLUME_NODE_LABEL;
use client::{Change, Client, Key, NotSynced, object};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Node, PersistentVolume, PersistentVolumeClaim, Pod as WholePod};
use parking_lot::Mutex;
use shared::{
    storage::{SELECTED_NODE_ANNOTATION, candidates_for, claim_ref, claimed_by, class, volume_name},
    views::pod::Pod,
};

use crate::{
    framework::{
        builder::ControllerBuilder,
        caches::Caches,
        mappers::all_keys,
        plan::Plan,
        pod_util,
        runner::{Controller, ReconcileError, Triggers},
        workqueue::WorkItem,
    },
    persistentvolume::{
        ClaimInput, PodUse, VolumeInput, default_class_name, matches_claim_ref, move_expiry::Renewals, plan_claim,
        plan_pod, plan_volume, trash_opt_out,
    },
    selection::ControllerId,
};

pub fn start(builder: &mut ControllerBuilder<'_>) {
    let caches = builder.caches().clone();
    let [for_pods, for_claims] = [(); 2].map(|()| caches.clone());
    let triggers = Triggers::new()
        .try_on(&caches.pods, "a pod needs an ephemeral volume", move |change| {
            let Some(pod) = &change.new else { return Ok(Vec::new()) };
            Ok(if needs_ephemeral_claim(&for_pods, pod)? { vec![change.key.clone()] } else { Vec::new() })
        })
        // Any deleted claim may free the name that an ephemeral volume needs.
        .try_on(&caches.claims, "a claim is gone", move |change| {
            Ok(if change.new.is_none() { ephemeral_owners(&for_claims, &change.key)? } else { Vec::new() })
        });
    builder.run_if_enabled(
        ControllerId::EphemeralVolume,
        Arc::new(EphemeralVolumeController { caches: caches.clone(), client: builder.executor.client.clone() }),
        triggers,
    );
    let [for_claims, for_volumes, for_classes, for_nodes, for_pods] = [(); 5].map(|()| caches.clone());
    let triggers = Triggers::new()
        .try_on(&caches.claims, "the claim changed", move |change| keys_for_claim(&for_claims, change))
        .try_on(&caches.volumes, "a volume changed", move |change| keys_for_volume(&for_volumes, change))
        .try_on(&caches.storage_classes, "a class changed", move |change| {
            keys_for_class(&for_classes, &change.key.name)
        })
        .try_on(&caches.nodes, "a node was added or deleted", move |change: &Change<Node>| {
            if change.old.is_some() == change.new.is_some() {
                return Ok(Vec::new());
            }
            Ok(keys_for_node(&change.key.name, &for_nodes.claims_for_volume("")?, &for_nodes.volumes.read()?.list()))
        })
        .try_on(&caches.pods, "a pod started or stopped using claims", move |change| keys_for_pod(&for_pods, change));
    builder.run_if_enabled(
        ControllerId::PersistentVolume,
        Arc::new(PersistentVolumeController {
            caches,
            client: builder.executor.client.clone(),
            moves: Mutex::default(),
        }),
        triggers,
    );
}

/// Claims that have no volume yet.
fn pending_claims(caches: &Caches, predicate: impl Fn(&PersistentVolumeClaim) -> bool) -> Result<Vec<Key>, NotSynced> {
    Ok(caches.claims_for_volume("")?.iter().filter(|claim| predicate(claim)).map(|claim| Key::of(&**claim)).collect())
}

fn keys_for_class(caches: &Caches, name: &str) -> Result<Vec<Key>, NotSynced> {
    // Claims without a class may get this one as the default.
    let mut keys = pending_claims(caches, |claim| [name, ""].contains(&class(claim)))?;
    let volumes = caches.volumes.read()?.list();
    let of_class = volumes.iter().filter(|volume| trash_opt_out::class_name(volume) == Some(name));
    keys.extend(of_class.map(|volume| Key::of(&**volume)));
    Ok(keys)
}

fn keys_for_claim(caches: &Caches, change: &Change<PersistentVolumeClaim>) -> Result<Vec<Key>, NotSynced> {
    // A deleted claim releases its volume.
    let volumes = if change.new.is_none() { claimed_by(caches.volumes.read()?, &change.key) } else { Vec::new() };
    let bound_volume = change.new.iter().filter_map(|claim| Some(Key::new("", volume_name(claim)?)));
    Ok([change.key.clone()]
        .into_iter()
        .chain(bound_volume)
        .chain(volumes.iter().map(|volume| Key::of(&**volume)))
        .collect())
}

fn keys_for_volume(caches: &Caches, change: &Change<PersistentVolume>) -> Result<Vec<Key>, NotSynced> {
    let claim_key = change.new.iter().chain(&change.old).find_map(|volume| claim_ref(volume));
    // A claim may name a volume before it exists, and any pending claim may bind a free one.
    let waiting = if claim_key.is_none() { caches.claims_for_volume("")? } else { Vec::new() };
    let others = caches.claims_for_volume(&change.key.name)?.into_iter().chain(waiting).map(|claim| Key::of(&*claim));
    Ok([change.key.clone()].into_iter().chain(claim_key).chain(others).collect())
}

/// Returns the claims of a changed pod, whose `Unused` condition and protection depend on it.
fn keys_for_pod(caches: &Caches, change: &Change<Pod>) -> Result<Vec<Key>, NotSynced> {
    let usage = |pod: &Option<Arc<Pod>>| pod.as_ref().map(|pod| (object::uid(&**pod).to_owned(), PodUse::of(pod)));
    if usage(&change.old) == usage(&change.new) {
        return Ok(Vec::new());
    }
    let mut keys = Vec::new();
    for name in change.new.iter().chain(&change.old).flat_map(|pod| pod.claims()) {
        let key = Key::new(&change.key.namespace, name);
        if caches.claims.read()?.exists(&key) {
            keys.push(key);
        }
    }
    Ok(keys)
}

/// Returns the pending claims for which a node is selected, and its local volumes. No other plan reads the node.
fn keys_for_node(name: &str, pending: &[Arc<PersistentVolumeClaim>], volumes: &[Arc<PersistentVolume>]) -> Vec<Key> {
    let claims = pending.iter().filter(|claim| object::annotation(&***claim, SELECTED_NODE_ANNOTATION) == Some(name));
    let volumes = volumes.iter().filter(|volume| object::label(&***volume, VOLUME_NODE_LABEL) == Some(name));
    claims.map(|claim| Key::of(&**claim)).chain(volumes.map(|volume| Key::of(&**volume))).collect()
}

/// Returns the pods with an ephemeral claim of this name, which starts with the pod name and a hyphen.
fn ephemeral_owners(caches: &Caches, claim: &Key) -> Result<Vec<Key>, NotSynced> {
    let cache = caches.pods.read()?;
    let names = claim.name.match_indices('-').map(|(index, _)| &claim.name[..index]);
    let pods = names.filter_map(|name| cache.get(&claim.namespace, name));
    Ok(pods.filter(|pod| pod.ephemeral_claims().any(|name| name == claim.name)).map(|pod| Key::of(&*pod)).collect())
}

/// Returns whether a pod has an ephemeral volume without a claim.
fn needs_ephemeral_claim(caches: &Caches, pod: &Pod) -> Result<bool, NotSynced> {
    if object::is_deleting(pod) || pod_util::is_finished(pod) {
        return Ok(false);
    }
    for name in pod.ephemeral_claims() {
        if !caches.claims.read()?.exists(&Key::new(object::namespace(pod), name)) {
            return Ok(true);
        }
    }
    Ok(false)
}

struct EphemeralVolumeController {
    caches: Caches,
    client: Client,
}

impl Controller for EphemeralVolumeController {
    const NAME: &'static str = "ephemeral-volume-controller";
    const WORKERS: usize = 4;

    fn keys(&self) -> Result<Vec<Key>, NotSynced> {
        let mut keys = Vec::new();
        for pod in self.caches.pods.read()?.list() {
            if needs_ephemeral_claim(&self.caches, &pod)? {
                keys.push(Key::of(&*pod));
            }
        }
        Ok(keys)
    }

    async fn plan(&self, item: &WorkItem, _now: Timestamp) -> Result<Plan, ReconcileError> {
        let Some(pod) = self.caches.pods.read()?.by_key(&item.key) else { return Ok(Plan::nothing()) };
        if !needs_ephemeral_claim(&self.caches, &pod)? {
            return Ok(Plan::nothing());
        }
        // The cached pod omits the claim templates.
        let full_pod = match self.client.get::<WholePod>(&item.key.namespace, &item.key.name).await {
            Ok(full_pod) if object::uid(&full_pod) == object::uid(&*pod) => full_pod,
            Err(error) if !error.is_not_found() => return Err(error.into()),
            _ => return Ok(Plan::nothing()),
        };
        let claims = self.caches.claims.read()?;
        let exists = |name: &str| claims.exists(&Key::new(&item.key.namespace, name));
        Ok(plan_pod(&full_pod, exists))
    }
}

/// Keys with a namespace are claims, and those without are volumes.
struct PersistentVolumeController {
    caches: Caches,
    client: Client,
    moves: Mutex<Renewals>,
}

impl Controller for PersistentVolumeController {
    const NAME: &'static str = "persistentvolume-controller";
    /// One worker, so that two claims cannot bind the same volume at once.
    const WORKERS: usize = 1;

    fn keys(&self) -> Result<Vec<Key>, NotSynced> {
        Ok([all_keys(&self.caches.claims)?, all_keys(&self.caches.volumes)?].concat())
    }

    async fn plan(&self, item: &WorkItem, now: Timestamp) -> Result<Plan, ReconcileError> {
        let (caches, nodes) = (&self.caches, self.caches.nodes.read()?.list());
        if item.key.namespace.is_empty() {
            let Some(volume) = caches.volumes.read()?.by_key(&item.key) else {
                self.moves.lock().forget(&item.key.name);
                return Ok(Plan::nothing());
            };
            let expiry = self.moves.lock().plan(&volume, now);
            if !expiry.steps.is_empty() {
                return Ok(expiry);
            }
            let claim = match claim_ref(&volume) {
                Some(key) => self.fetch_claim(&volume, &key).await?,
                None => None,
            };
            let class = match trash_opt_out::class_name(&volume) {
                Some(name) => caches.storage_classes.read()?.get("", name),
                None => None,
            };
            let (claim, class) = (claim.as_deref(), class.as_deref());
            let plan = plan_volume(&VolumeInput { volume: &volume, claim, class, nodes: &nodes, now });
            return Ok(plan.requeue_after(expiry.after));
        }
        let Some(claim) = caches.claims.read()?.by_key(&item.key) else { return Ok(Plan::nothing()) };
        let classes = caches.storage_classes.read()?.list();
        let volumes = match volume_name(&claim) {
            Some(name) => caches.volumes.read()?.get("", name).into_iter().collect(),
            None => candidates_for(caches.volumes.read()?, &claim),
        };
        Ok(plan_claim(&ClaimInput {
            claim: &claim,
            volumes: &volumes,
            class: caches.storage_classes.read()?.get("", class(&claim)).as_deref(),
            default_class: default_class_name(&classes),
            nodes: &nodes,
            pods: &caches.pods_using_claim(&item.key)?,
            now,
        }))
    }
}

impl PersistentVolumeController {
    /// Returns a volume's claim. Asks the API server if the cache lacks it or holds an earlier claim with the same
    /// name, because treating the claim as gone may delete the volume's data.
    async fn fetch_claim(
        &self,
        volume: &PersistentVolume,
        key: &Key,
    ) -> Result<Option<Arc<PersistentVolumeClaim>>, ReconcileError> {
        if let Some(claim) = self.caches.claims.read()?.by_key(key).filter(|claim| matches_claim_ref(volume, claim)) {
            return Ok(Some(claim));
        }
        match self.client.get(&key.namespace, &key.name).await {
            Ok(claim) => Ok(Some(Arc::new(claim))),
            Err(error) if error.is_not_found() => Ok(None),
            Err(error) => Err(error.into()),
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn node_enqueues_only_its_own_claims_and_volumes() {
        let claims = ["a", "b"].map(|node| -> Arc<PersistentVolumeClaim> {
            let metadata = json!({"namespace": "n", "name": node, "annotations": {SELECTED_NODE_ANNOTATION: node}});
            Arc::new(from_value(json!({"metadata": metadata})).expect("a claim"))
        });
        let volumes = ["a", "b"].map(|node| -> Arc<PersistentVolume> {
            let metadata = json!({"name": node, "labels": {VOLUME_NODE_LABEL: node}});
            Arc::new(from_value(json!({"metadata": metadata})).expect("a volume"))
        });
        assert_eq!(keys_for_node("a", &claims, &volumes), [Key::new("n", "a"), Key::new("", "a")]);
        assert!(keys_for_node("new", &claims, &volumes).is_empty());
    }
}
