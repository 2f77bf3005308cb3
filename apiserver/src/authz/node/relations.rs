//! Resolves the Node authorizer's conditional verdicts against the store.

use api::{
    json::str_field,
    meta,
    util::hollow,
    well_known::{CUSTOM_DNS, VOLUME_NODE_LABEL},
};
use kinds::{catalog::core, status::Status};
use serde_json::Value;

use crate::{
    admission::plugins::node_restriction,
    authz::{
        Authorization,
        node::{
            Verdict,
            ingress::{is_gateway_reference, is_ingress_secret},
        },
        node_graph::{ReferenceKind, ReferencedObject},
        routes,
    },
    request::{
        info::{Route, Verb},
        query::Query,
        user::Identity,
    },
    storage::{Storage, keys},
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
                Some(volume) if meta::label(&volume, VOLUME_NODE_LABEL) != Some(&node) => false,
                // NodeRestriction limits what a patch may change.
                Some(volume) => target.verb == Verb::Patch || is_reclaimable(&authz.storage, &volume)?,
            };
            (node, is_allowed)
        }
        (Verdict::IfVolumeUsed(node), Route::Resource(target)) => {
            let claim = authz.storage.find(&target.kind, "", &target.name)?.map(|volume| claim_of(&volume));
            let is_used = match claim {
                Some(claim) => authz.node_graph.check(&authz.storage.store, |graph| graph.has(&node, &claim)).await?,
                None => true,
            };
            (node, is_used)
        }
        (Verdict::IfReferenced { node, kind: reference_kind, name }, Route::Resource(target)) => {
            let object = ReferencedObject { kind: reference_kind, namespace: target.namespace.clone(), name };
            let related = authz.node_graph.check(&authz.storage.store, |graph| graph.has(&node, &object)).await?
                || reference_kind == ReferenceKind::Secret
                    && (is_ingress_secret(&authz.storage, &object)? || is_volume_secret(authz, &node, &object).await?)
                || is_gateway_reference(&authz.storage, &object)?
                || reference_kind == ReferenceKind::ConfigMap
                    && NODE_CONFIG_MAPS.contains(&(&*object.namespace, &*object.name));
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
    Ok((!related).then(|| format!("no relationship found between node '{node}' and this object")))
}

fn claim_of(volume: &Value) -> ReferencedObject {
    let claim_ref = &volume["spec"]["claimRef"];
    let (namespace, name) = (str_field(claim_ref, "namespace").to_owned(), str_field(claim_ref, "name").to_owned());
    ReferencedObject { kind: ReferenceKind::Claim, namespace, name }
}

/// Whether a node may delete a volume and its data. The phase `Released` can be stale after an edit of the `claimRef`,
/// so this also checks that the claim is gone.
fn is_reclaimable(storage: &Storage, volume: &Value) -> Result<bool, Status> {
    let (claim, uid) = (claim_of(volume), str_field(&volume["spec"]["claimRef"], "uid"));
    if !node_restriction::is_released_for_deletion(volume) || uid.is_empty() {
        return Ok(false);
    }
    let claim = storage.find(core("persistentvolumeclaims"), &claim.namespace, &claim.name)?;
    Ok(claim.is_none_or(|claim| meta::uid(&claim) != uid))
}

/// Whether a CSI volume used by one of the node's pods references the Secret.
async fn is_volume_secret(authz: &Authorization, node: &str, secret: &ReferencedObject) -> Result<bool, Status> {
    const SECRET_REF_FIELDS: [&str; 3] = ["nodeStageSecretRef", "nodePublishSecretRef", "nodeExpandSecretRef"];
    let (range, state) = (keys::collection(core("persistentvolumes"), ""), authz.storage.store.snapshot());
    let mut claims = Vec::new();
    for kv in state.range(&range.start, &range.end) {
        let kv = kv?;
        let volume = authz.storage.parse_cache.of(&kv);
        let is_secret = |reference: &&str| {
            let secret_ref = &volume["spec"]["csi"][*reference];
            (str_field(secret_ref, "namespace"), str_field(secret_ref, "name")) == (&*secret.namespace, &*secret.name)
        };
        if SECRET_REF_FIELDS.iter().any(is_secret) {
            claims.push(claim_of(&volume));
        }
    }
    if claims.is_empty() {
        return Ok(false);
    }
    authz.node_graph.check(&authz.storage.store, |graph| claims.iter().any(|claim| graph.has(node, claim))).await
}
