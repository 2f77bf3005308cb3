//! Writes claim allocations and reservations before a pod is bound.

use std::{sync::Arc, time::Duration};

use client::{CheckedCache, Client, DeleteOptions, Key, Patch, object};
use k8s_openapi::{
    api::{
        core::v1::PodExtendedResourceClaimStatus,
        resource::v1::{AllocationResult, ResourceClaim},
    },
    apimachinery::pkg::apis::meta::v1::Time,
};
use serde_json::{Value, json};
use shared::{
    resource_claim::{DELETE_PROTECTION_FINALIZER, consumers, is_allocated, is_reserved_for, pod_consumer},
    views::pod::Pod,
};

use super::{ClaimAllocation, Claimant, binding_conditions::now};

/// Attempts on conflict, since a shared claim has other writers.
const MAX_ATTEMPTS: usize = 5;
/// The retry delay after a write with an unknown outcome.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Allocates and reserves a pod's claims. The cache reflects their state before this returns, even on failure.
pub async fn reserve_claims(client: &Client, pod: Claimant<'_>, allocations: &[ClaimAllocation]) -> client::Result<()> {
    if allocations.is_empty() {
        return Ok(());
    }
    let cache = client.checked_cache::<ResourceClaim>();
    for claim_allocation in allocations {
        reserve_claim(client, &cache, pod, claim_allocation).await?;
    }
    Ok(())
}

async fn reserve_claim(
    client: &Client,
    cache: &CheckedCache<ResourceClaim>,
    pod: Claimant<'_>,
    (claim, allocation): &ClaimAllocation,
) -> client::Result<()> {
    let (namespace, name) = (object::namespace(&**claim), object::name(&**claim));
    let mut claim = ResourceClaim::clone(claim);
    // The claim for extended resources does not exist yet.
    if claim.metadata.resource_version.is_none() {
        claim = client.create(&claim).await?;
    }
    let mut tries = 0;
    loop {
        // `Ok(Ok(_))` is the written claim. `Ok(Err(_))` is a conflict, with the latest version of the claim.
        let result = match write_reservation(client, pod, &claim, allocation.as_ref()).await {
            Err(error) if error.is_conflict() => {
                client.get::<ResourceClaim>(namespace, name).await.map(|latest| Err((error, Box::new(latest))))
            }
            result => result.map(Ok),
        };
        let (error, latest) = match result {
            Ok(Ok(written)) => {
                cache.informer().wait_for(object::revision(&written)).await;
                return Ok(());
            }
            Ok(Err((error, latest))) => (error, *latest),
            // Retry until the outcome is known: the write may have succeeded, so the devices cannot be freed yet. If it
            // did succeed, the retry conflicts and `is_applied` below detects that.
            Err(error) if error.is_transient() && !error.needs_operator() => {
                tokio::time::sleep(RETRY_DELAY).await;
                continue;
            }
            Err(error) => return Err(error),
        };
        cache.informer().wait_for(object::revision(&latest)).await;
        let is_same = object::uid(&latest) == object::uid(&claim);
        if is_same && is_applied(&latest, pod.uid, allocation.as_ref()) {
            return Ok(());
        }
        tries += 1;
        // The decision is valid only while the claim's identity and allocation state are unchanged. The argument
        // `allocation` is `Some` only if the claim was unallocated when the pod was scheduled.
        if tries == MAX_ATTEMPTS || !is_same || is_allocated(&latest) == allocation.is_some() {
            return Err(error);
        }
        claim = latest;
    }
}

/// Returns whether the claim is already reserved for the pod, and allocated with the intended node selector. The
/// devices are not compared.
fn is_applied(claim: &ResourceClaim, pod_uid: &str, intended: Option<&AllocationResult>) -> bool {
    let current = claim.status.as_ref().and_then(|status| status.allocation.as_ref());
    let matches_intended =
        |current: &AllocationResult| intended.is_none_or(|intended| intended.node_selector == current.node_selector);
    is_reserved_for(claim, pod_uid) && current.is_some_and(matches_intended)
}

async fn write_reservation(
    client: &Client,
    pod: Claimant<'_>,
    claim: &ResourceClaim,
    allocation: Option<&AllocationResult>,
) -> client::Result<ResourceClaim> {
    let (namespace, name) = (object::namespace(claim), object::name(claim));
    let mut version = claim.metadata.resource_version.clone();
    let mut finalizers = claim.metadata.finalizers.clone().unwrap_or_default();
    if allocation.is_some() && !finalizers.iter().any(|finalizer| finalizer == DELETE_PROTECTION_FINALIZER) {
        finalizers.push(DELETE_PROTECTION_FINALIZER.to_owned());
        let patch = json!({"metadata": {"resourceVersion": version, "finalizers": finalizers}});
        let patched: ResourceClaim = client.patch(namespace, name, &Patch::Merge(patch)).await?;
        version = patched.metadata.resource_version;
    }
    let mut reserved_for = consumers(claim).to_vec();
    if !is_reserved_for(claim, pod.uid) {
        reserved_for.push(pod_consumer(&pod.key.name, pod.uid));
    }
    let mut status = json!({"reservedFor": reserved_for});
    if let Some(allocation) = allocation {
        status["allocation"] = json!(allocation);
        // The binding timeout counts from here.
        status["allocation"]["allocationTimestamp"] = json!(Time(now()));
    }
    let patch = json!({"metadata": {"resourceVersion": version}, "status": status});
    client.patch_status(namespace, name, &Patch::Merge(patch)).await
}

/// Names the claim of the extended resources in the pod's status, for its node.
pub async fn record_extended_claim(
    client: &Client,
    pod: Claimant<'_>,
    status: &PodExtendedResourceClaimStatus,
) -> client::Result<()> {
    let patch = Patch::Merge(json!({"metadata": {"uid": pod.uid}, "status": {"extendedResourceClaimStatus": status}}));
    client.patch_status::<Pod>(&pod.key.namespace, &pod.key.name, &patch).await.map(drop)
}

/// Deletes the claim of a pod's extended resources, unless a binding that seemed to fail has succeeded.
pub async fn delete_stale_claim(client: &Client, pod: Claimant<'_>, claim: Arc<ResourceClaim>) -> client::Result<()> {
    let Key { namespace, name } = pod.key;
    if client.get::<Pod>(namespace, name).await?.spec.and_then(|spec| spec.node_name).is_some() {
        return Ok(());
    }
    release_claims(client, pod.uid, &[Arc::clone(&claim)]).await?;
    client
        .delete::<ResourceClaim>(namespace, object::name(&*claim), &DeleteOptions::uid(object::uid(&*claim)))
        .await
        .map(drop)
}

/// Returns whether an unscheduled pod may release a claim: it is reserved for this pod or for none.
pub fn can_release(claim: &ResourceClaim, pod_uid: &str) -> bool {
    is_allocated(claim) && (consumers(claim).is_empty() || is_reserved_for(claim, pod_uid))
}

/// Releases a pod's claims so that it can get other devices. The cache reflects that before this returns.
pub async fn release_claims(client: &Client, pod_uid: &str, claims: &[Arc<ResourceClaim>]) -> client::Result<()> {
    let cache = client.checked_cache::<ResourceClaim>();
    for claim in claims {
        let version = &claim.metadata.resource_version;
        let patch = json!({"metadata": {"resourceVersion": version}, "status": release_patch(claim, pod_uid)});
        let (namespace, name) = (object::namespace(&**claim), object::name(&**claim));
        let released: ResourceClaim = client.patch_status(namespace, name, &Patch::Merge(patch)).await?;
        cache.informer().wait_for(object::revision(&released)).await;
    }
    Ok(())
}

/// Returns the status patch that removes a pod's reservation, and the allocation if it was the last.
fn release_patch(claim: &ResourceClaim, pod_uid: &str) -> Value {
    match consumers(claim).iter().filter(|consumer| consumer.uid != pod_uid).collect::<Vec<_>>()[..] {
        [] => json!({"reservedFor": null, "allocation": null}),
        ref others => json!({"reservedFor": others}),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::from_value;

    use super::*;

    #[test]
    fn detects_write_with_unknown_outcome() {
        let allocation_on = |node: &str| {
            json!({"nodeSelector": {"nodeSelectorTerms": [{"matchFields": [
            {"key": "metadata.name", "operator": "In", "values": [node]}]}]}})
        };
        let intended: AllocationResult = from_value(allocation_on("a")).expect("an allocation");
        // Columns: the claim's allocation, its consumer, and `is_applied` for pod `u` with and without `intended`.
        for (allocation, consumer_uid, expected) in [
            (allocation_on("a"), "u", (true, true)),
            (allocation_on("b"), "u", (false, true)),
            (allocation_on("a"), "v", (false, false)),
            (Value::Null, "u", (false, false)),
        ] {
            let status = json!({"allocation": allocation, "reservedFor": [pod_consumer("p", consumer_uid)]});
            let claim = from_value(json!({"metadata": {"name": "c"}, "spec": {}, "status": status})).expect("a claim");
            assert_eq!(
                (is_applied(&claim, "u", Some(&intended)), is_applied(&claim, "u", None)),
                expected,
                "{claim:?}"
            );
        }
    }

    #[test]
    fn devices_are_free_after_the_last_pod() {
        let free = json!({"reservedFor": null, "allocation": null});
        for (reserved_for, releasable, expected_patch) in [
            (json!([]), true, free.clone()),
            (json!([pod_consumer("p", "u")]), true, free),
            (
                json!([pod_consumer("p", "u"), pod_consumer("q", "v")]),
                true,
                json!({"reservedFor": [pod_consumer("q", "v")]}),
            ),
            (json!([pod_consumer("q", "v")]), false, json!({"reservedFor": [pod_consumer("q", "v")]})),
        ] {
            let status = json!({"allocation": {}, "reservedFor": reserved_for});
            let claim = from_value(json!({"metadata": {"name": "c"}, "spec": {}, "status": status})).expect("a claim");
            assert_eq!(
                (can_release(&claim, "u"), release_patch(&claim, "u")),
                (releasable, expected_patch),
                "{reserved_for}"
            );
        }
    }
}
