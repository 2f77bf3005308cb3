//! Resolves the Node authorizer's conditional verdicts against the store.

use std::collections::BTreeSet;

use api::{
    json::str_field,
    meta,
    util::hollow,
    well_known::{CUSTOM_DNS, VOLUME_NODE_LABEL},
};
use kinds::{catalog::core, status::Status};
use serde_json::Value;

use crate::{
    authz::{
        Authorization,
        node::{
            Verdict,
            gateway::{is_gateway_reference, listener_references},
            key_filter::Usage,
            volume_secrets::claim_of,
        },
        node_graph::{ReferenceKind, ReferencedObject},
        routes,
    },
    request::{
        info::{Route, Verb},
        query::Query,
        user::Identity,
    },
    storage::{Storage, index::Freshness, keys},
};

/// The ConfigMaps that every node reads: cluster DNS, and the records of `minik8s image import`.
const NODE_CONFIG_MAPS: [(&str, &str); 2] = [CUSTOM_DNS, ("kube-system", "minik8s-imported-images")];

/// Runs the built-in rules and the Node authorizer, without RBAC. Returns the reason for a denial.
pub async fn denial_reason(
    authz: &Authorization,
    identity: &Identity,
    route: &Route,
    query: &Query,
) -> Result<Option<String>, Status> {
    let (node, related) = match (routes::authorize(identity, route, query), route) {
        (Verdict::Allow, _) => return Ok(None),
        (Verdict::Deny(reason), _) => return Ok(Some(reason)),
        (Verdict::IfPodOnNode(node), Route::Resource(target)) => {
            let key = keys::object(&target.kind, &target.namespace, &target.name);
            let snapshot = authz.storage.store.snapshot();
            // Allow the request if the pod does not exist, so that the node gets 404 instead of 403. Nodes often ask
            // about pods that are already gone.
            let pod = snapshot.get(&key)?.map(|kv| authz.storage.parse_cache.get_shallow(&kv.value, kv.mod_revision));
            let related = pod.is_none_or(|pod| hollow::may_act_for(&node, str_field(&pod["spec"], "nodeName")));
            (node, related)
        }
        (Verdict::IfOwnedByNode(node), Route::Resource(target)) => {
            let stored_object = authz.storage.find(&target.kind, "", &target.name)?;
            let is_on_node =
                stored_object.is_none_or(|stored_object| str_field(&stored_object["spec"], "nodeName") == node);
            (node, is_on_node)
        }
        (Verdict::IfVolumeReleased(node), Route::Resource(target)) => {
            let is_allowed = match authz.storage.find(&target.kind, "", &target.name)? {
                None => true,
                Some(volume) if meta::label(&volume, VOLUME_NODE_LABEL) != Some(&node) => {
                    let claim = claim_of(&volume);
                    target.verb == Verb::Patch
                        && volume["status"]["phase"] == "Bound"
                        && is_directory_on(&authz.storage, &volume, &node)?
                        && authz.node_graph.check(&authz.storage.store, |graph| graph.has(&node, &claim)).await?
                }
                // NodeRestriction limits what a patch may change.
                Some(volume) => target.verb == Verb::Patch || is_reclaimable(&authz.storage, &volume)?,
            };
            (node, is_allowed)
        }
        (Verdict::IfVolumeUsed(node), Route::Resource(target)) => {
            let is_used = match authz.storage.find(&target.kind, "", &target.name)? {
                Some(volume) if is_directory_on(&authz.storage, &volume, &node)? => true,
                Some(volume) => {
                    let claim = claim_of(&volume);
                    authz.node_graph.check(&authz.storage.store, |graph| graph.has(&node, &claim)).await?
                }
                None => true,
            };
            (node, is_used)
        }
        (Verdict::IfReferenced { node, kind: reference_kind, name }, Route::Resource(target)) => {
            let object = ReferencedObject { kind: reference_kind, namespace: target.namespace.clone(), name };
            let related = needs_whole(authz, &node, &object, Freshness::Latest).await?
                || !proxy_usages(authz, &object, Freshness::Latest).await?.is_empty();
            (node, related)
        }
        (
            Verdict::IfPodOnNode(node)
            | Verdict::IfOwnedByNode(node)
            | Verdict::IfVolumeReleased(node)
            | Verdict::IfVolumeUsed(node)
            | Verdict::IfReferenced { node, .. },
            _,
        ) => (node, false),
    };
    Ok((!related).then(|| no_relationship(&node)))
}

/// Whether a volume is a path that a node may have. The node backs it up, also while no pod uses it.
fn is_directory_on(storage: &Storage, volume: &Value, node: &str) -> Result<bool, Status> {
    let spec = &volume["spec"];
    if !spec["local"].is_object() && !spec["hostPath"].is_object() {
        return Ok(false);
    }
    let Some(terms) = spec["nodeAffinity"]["required"]["nodeSelectorTerms"].as_array() else { return Ok(true) };
    let object = storage.find(core("nodes"), "", node)?.unwrap_or_default();
    let labels = serde_json::from_value(object["metadata"]["labels"].clone()).unwrap_or_default();
    let node = api::scheduling::node_affinity::Node { name: node, labels: &labels };
    Ok(terms.iter().any(|term| serde_json::from_value(term.clone()).is_ok_and(|term| node.matches(&term))))
}

pub fn no_relationship(node: &str) -> String {
    format!("no relationship found between node '{node}' and this object")
}

/// Whether a node needs all of an object: for one of its pods, or as its own configuration.
pub async fn needs_whole(
    authz: &Authorization,
    node: &str,
    object: &ReferencedObject,
    freshness: Freshness,
) -> Result<bool, Status> {
    if object.kind == ReferenceKind::ConfigMap && NODE_CONFIG_MAPS.contains(&(&*object.namespace, &*object.name)) {
        return Ok(true);
    }
    Ok(authz.node_graph.check_with(freshness, &authz.storage.store, |graph| graph.has(node, object)).await?
        || object.kind == ReferenceKind::Secret && is_volume_secret(authz, node, object, freshness).await?)
}

/// Whether a pod that is bound to the node has an image in the registry.
pub async fn uses_registry(authz: &Authorization, node: &str, registry: &str) -> Result<bool, Status> {
    let registry = ReferencedObject::registry(registry);
    authz.node_graph.check(&authz.storage.store, |graph| graph.has(node, &registry)).await
}

/// Returns what the built-in proxy of every node uses an object for.
pub async fn proxy_usages(
    authz: &Authorization,
    object: &ReferencedObject,
    freshness: Freshness,
) -> Result<BTreeSet<Usage>, Status> {
    let (index, store) = (&authz.ingress_secrets, &authz.storage.store);
    let is_secret = object.kind == ReferenceKind::Secret;
    let mut usages = BTreeSet::new();
    if is_secret && index.check_with(freshness, store, |secrets| !secrets.usages(object).is_empty()).await? {
        usages = index.query(store, |secrets| secrets.usages(object)).await?.0;
    }
    let gateway_usage = if is_secret { Usage::Certificate } else { Usage::CaBundle };
    if !usages.contains(&gateway_usage) && is_gateway_reference(&authz.storage, object)? {
        usages.insert(gateway_usage);
    }
    Ok(usages)
}

/// Returns for each Secret whether it has any [`proxy_usages`].
pub async fn are_proxy_secrets(authz: &Authorization, secrets: &[ReferencedObject]) -> Result<Vec<bool>, Status> {
    let of_gateways = listener_references(&authz.storage, "Secret")?;
    let is_of_gateway = |it: &ReferencedObject| of_gateways.contains(&(it.namespace.clone(), it.name.clone()));
    let used = authz.ingress_secrets.query(&authz.storage.store, |index| {
        Vec::from_iter(secrets.iter().map(|it| !index.usages(it).is_empty() || is_of_gateway(it)))
    });
    Ok(used.await?.0)
}

/// Whether a node may delete a volume and its data. The phase `Released` can be stale after an edit of the `claimRef`,
/// so this also checks that the claim is gone.
fn is_reclaimable(storage: &Storage, volume: &Value) -> Result<bool, Status> {
    let (claim, uid) = (claim_of(volume), str_field(&volume["spec"]["claimRef"], "uid"));
    if !is_released_for_deletion(volume) || uid.is_empty() {
        return Ok(false);
    }
    let claim = storage.find(core("persistentvolumeclaims"), &claim.namespace, &claim.name)?;
    Ok(claim.is_none_or(|claim| meta::uid(&claim) != uid))
}

/// Whether a volume is Released and has the reclaim policy Delete.
pub fn is_released_for_deletion(volume: &Value) -> bool {
    str_field(&volume["spec"], "persistentVolumeReclaimPolicy") == "Delete"
        && str_field(&volume["status"], "phase") == "Released"
}

/// Whether a CSI volume used by one of the node's pods references the Secret.
async fn is_volume_secret(
    authz: &Authorization,
    node: &str,
    secret: &ReferencedObject,
    freshness: Freshness,
) -> Result<bool, Status> {
    let (index, store) = (&authz.volume_secrets, &authz.storage.store);
    if !index.check_with(freshness, store, |volumes| !volumes.claims(secret).is_empty()).await? {
        return Ok(false);
    }
    let (claims, _) = index.query(store, |volumes| Vec::from_iter(volumes.claims(secret).into_iter().cloned())).await?;
    authz.node_graph.check_with(freshness, store, |graph| claims.iter().any(|claim| graph.has(node, claim))).await
}
