//! Why a pod cannot have its volumes, devices or host ports, which ends its cycle before any node is filtered. Pure.

use client::NotSynced;

#[derive(Debug, thiserror::Error)]
pub enum PreFilterError {
    /// The pod is parked without a report until the cache has synced.
    #[error(transparent)]
    NotSynced(#[from] NotSynced),
    /// The pod is parked without a report until the claim changes.
    #[error("a claim is being created or allocated")]
    ClaimPending,
    /// No node can satisfy the claims. The message goes into the pod's `PodScheduled` condition.
    #[error("{0}")]
    Unschedulable(String),
}
