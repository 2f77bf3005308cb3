//! Why a pod cannot have its volumes, devices or host ports, which ends its cycle before any node is filtered. Pure.

use std::sync::Arc;

use client::NotSynced;
use k8s_openapi::api::resource::v1::ResourceClaim;

#[derive(Debug, thiserror::Error)]
pub enum PreFilterError {
    /// The pod is parked without a report until the cache has synced.
    #[error(transparent)]
    NotSynced(#[from] NotSynced),
    /// The pod is parked without a report until the claim changes.
    #[error("a claim is being created or allocated")]
    ClaimPending,
    /// A failed binding has left the claim of the pod's extended resources. It is deleted first.
    #[error("the claim of an earlier attempt still exists")]
    StaleClaim(Arc<ResourceClaim>),
    /// No node can satisfy the claims. The message goes into the pod's `PodScheduled` condition.
    #[error("{0}")]
    Unschedulable(String),
}
