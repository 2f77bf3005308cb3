//! Decides whether a pod may begin to use its claims. The scheduler checks most of this too, but a pod with a `nodeName`
//! bypasses it, and a force-deleted pod is no longer in its view.

use std::collections::BTreeMap;

use api::scheduling::node_affinity;
use client::{Client, Key, object};
use k8s_openapi::api::core::v1::{Node, Pod};
use parking_lot::Mutex;
use shared::storage::{claim_of, matches_node_affinity};

use super::{VolumeError, used_volumes};
use crate::podenv::env::{BoundClaim, Sources};

/// Worded as by the kubelet.
const IN_USE: &str = "volume uses the ReadWriteOncePod access mode and is already in use by another pod";

/// The claims in use on this node, by pod UID.
#[derive(Default)]
pub struct ClaimUsers(Mutex<BTreeMap<String, HeldClaims>>);

/// A pod's claims, each with the name of its PersistentVolume. For an adopted pod, that is unknown until its first refresh.
type HeldClaims = BTreeMap<Key, Option<String>>;

impl ClaimUsers {
    /// Checks the claims that the pod does not use yet. It gets all of them or none, so that two pods never wait for
    /// each other.
    pub async fn admit(&self, client: &Client, pod: &Pod, sources: &Sources) -> Result<(), VolumeError> {
        let held = self.0.lock().get(object::uid(pod)).cloned().unwrap_or_default();
        let mut new_claims = Vec::new();
        let mut adopted_claims = Vec::new();
        for volume in used_volumes(pod) {
            let Some(key) = claim_of(pod, volume).map(|name| Key::new(object::namespace(pod), name)) else { continue };
            let Some(found) = sources.bound_claims.get(&key.name) else { continue };
            match (held.get(&key), found) {
                (None, Ok(bound)) => {
                    check_binding(bound).map_err(|error| VolumeError::set_up(&volume.name, error))?;
                    check_node_affinity(client, pod, bound)
                        .await
                        .map_err(|error| VolumeError::set_up(&volume.name, error))?;
                    new_claims.push((key, bound));
                }
                (None, Err(error)) => return Err(VolumeError::set_up(&volume.name, error)),
                (Some(None), Ok(bound)) => adopted_claims.push((key, bound)),
                (Some(_), _) => {}
            }
        }
        let mut users = self.0.lock();
        for (key, bound) in &new_claims {
            if is_exclusive(bound) && users.values().any(|claims| holds(claims, key, bound)) {
                return Err(VolumeError::set_up(object::name(&*bound.volume), IN_USE));
            }
        }
        for (key, bound) in new_claims.into_iter().chain(adopted_claims) {
            let volume = object::name(&*bound.volume).to_owned();
            users.entry(object::uid(pod).to_owned()).or_default().insert(key, Some(volume));
        }
        Ok(())
    }

    /// Makes the claims unusable that the pod was not admitted to.
    pub fn withhold(&self, pod: &Pod, sources: &mut Sources, reason: &str) {
        let held = self.0.lock().get(object::uid(pod)).cloned().unwrap_or_default();
        for (name, claim) in &mut sources.bound_claims {
            if !held.keys().any(|key| key.name == *name) {
                *claim = Err(reason.to_owned());
            }
        }
    }

    /// Records the claims of those of a pod's volumes that an earlier agent has set up.
    pub fn adopt(&self, pod: &Pod, was_set_up: impl Fn(&str) -> bool) {
        let volumes = used_volumes(pod).filter(|volume| was_set_up(&volume.name));
        let claims =
            volumes.filter_map(|volume| Some((Key::new(object::namespace(pod), claim_of(pod, volume)?), None)));
        self.0.lock().insert(object::uid(pod).to_owned(), claims.collect());
    }

    pub fn release(&self, pod_uid: &str) {
        self.0.lock().remove(pod_uid);
    }
}

/// The volume counts, not the claim: after a forced deletion, either may return with another of the two.
fn holds(claims: &HeldClaims, key: &Key, bound: &BoundClaim) -> bool {
    claims.iter().any(|(held, volume)| match volume {
        Some(volume) => volume == object::name(&*bound.volume),
        None => held == key,
    })
}

fn is_exclusive(bound: &BoundClaim) -> bool {
    bound.volume.spec.iter().flat_map(|spec| spec.access_modes.iter().flatten()).any(|mode| mode == "ReadWriteOncePod")
}

/// A claim stays Bound for a moment after its volume was given to another.
fn check_binding(bound: &BoundClaim) -> Result<(), String> {
    let uid = bound.volume.spec.as_ref().and_then(|spec| spec.claim_ref.as_ref()?.uid.as_deref());
    if uid.is_some_and(|uid| !uid.is_empty() && uid != object::uid(&*bound.claim)) {
        return Err(format!("persistentvolume {:?} is bound to another claim", object::name(&*bound.volume)));
    }
    Ok(())
}

async fn check_node_affinity(client: &Client, pod: &Pod, bound: &BoundClaim) -> Result<(), String> {
    let Some(spec) = bound.volume.spec.as_ref().filter(|spec| spec.node_affinity.is_some()) else { return Ok(()) };
    // The local provisioner has a check of its own, which knows of moves.
    if spec.csi.is_some() && shared::storage::csi_source(&bound.volume).is_none() {
        return Ok(());
    }
    let name = pod.spec.as_ref().and_then(|spec| spec.node_name.as_deref()).unwrap_or_default();
    let node: Node = client.get("", name).await.map_err(|error| utils::with_causes(&error))?;
    if matches_node_affinity(
        &bound.volume,
        node_affinity::Node { name, labels: &node.metadata.labels.unwrap_or_default() },
    ) {
        return Ok(());
    }
    Err(format!(
        "NodeAffinity check failed: persistentvolume {:?} cannot be used on {name}",
        object::name(&*bound.volume)
    ))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use serde_json::{Value, from_value, json};

    use super::*;

    fn pod(uid: &str) -> Pod {
        let containers = json!([{"name": "c", "volumeMounts": [{"name": "v", "mountPath": "/v"}]}]);
        let volumes = json!([{"name": "v", "persistentVolumeClaim": {"claimName": "c"}}]);
        let spec = json!({"nodeName": "node", "containers": containers, "volumes": volumes});
        from_value(json!({"metadata": {"uid": uid}, "spec": spec})).unwrap()
    }

    async fn refusal(users: &ClaimUsers, uid: &str, spec: &Value) -> String {
        refusal_of_volume(users, uid, json!({"spec": spec})).await
    }

    async fn refusal_of_volume(users: &ClaimUsers, uid: &str, volume: Value) -> String {
        let client = Client::in_process(axum::Router::new().fallback(async || "{}"));
        let bound = BoundClaim { claim: Arc::default(), volume: Arc::new(from_value(volume).unwrap()) };
        let sources = Sources { bound_claims: [("c".to_owned(), Ok(bound))].into(), ..Sources::default() };
        users.admit(&client, &pod(uid), &sources).await.err().map(|error| error.to_string()).unwrap_or_default()
    }

    #[tokio::test]
    async fn read_write_once_pod_has_one_new_user() {
        let users = ClaimUsers::default();
        let spec = json!({"accessModes": ["ReadWriteOncePod"]});
        assert_eq!(refusal(&users, "first", &spec).await, "");
        users.adopt(&pod("running"), |_| true);
        for holder in ["first", "running"] {
            assert_eq!(refusal(&users, holder, &spec).await, "");
            assert!(refusal(&users, "second", &spec).await.ends_with(IN_USE));
            users.release(holder);
        }
        assert_eq!(refusal(&users, "second", &spec).await, "");
    }

    #[tokio::test]
    async fn recreated_claim_with_another_volume_is_not_in_use() {
        let users = ClaimUsers::default();
        let volume = |name| json!({"metadata": {"name": name}, "spec": {"accessModes": ["ReadWriteOncePod"]}});
        assert_eq!(refusal_of_volume(&users, "first", volume("old")).await, "");
        assert_eq!(refusal_of_volume(&users, "second", volume("new")).await, "");
    }

    #[tokio::test]
    async fn adoption_grants_no_claim_that_was_refused() {
        let users = ClaimUsers::default();
        let spec = json!({"accessModes": ["ReadWriteOncePod"]});
        users.adopt(&pod("holder"), |_| true);
        users.adopt(&pod("refused"), |_| false);
        assert!(refusal(&users, "refused", &spec).await.ends_with(IN_USE));
    }

    #[tokio::test]
    async fn refuses_the_volume_of_another_node_or_claim() {
        let term = json!({"matchExpressions": [{"key": "disk", "operator": "Exists"}]});
        let elsewhere = json!({"nodeAffinity": {"required": {"nodeSelectorTerms": [term]}}});
        for (spec, expected) in [(elsewhere, "NodeAffinity"), (json!({"claimRef": {"uid": "other"}}), "another claim")]
        {
            assert!(refusal(&ClaimUsers::default(), "pod", &spec).await.contains(expected));
        }
    }

    #[test]
    fn refresh_withholds_only_the_claims_that_the_pod_does_not_hold() {
        let users = ClaimUsers::default();
        users.adopt(&pod("p"), |_| true);
        let bound = |name: &str| (name.to_owned(), Ok(BoundClaim { claim: Arc::default(), volume: Arc::default() }));
        let mut sources = Sources { bound_claims: ["c", "new"].map(bound).into(), ..Sources::default() };
        users.withhold(&pod("p"), &mut sources, IN_USE);
        assert!(sources.bound_claims["c"].is_ok());
        assert_eq!(sources.bound_claims["new"].as_ref().err().unwrap(), IN_USE);
    }
}
