//! DRA binding conditions: some devices are prepared after allocation, for example attached to the node. The pod is not
//! bound until they are ready.

use std::sync::Arc;

use client::{Client, object};
use k8s_openapi::{
    api::resource::v1::{DeviceRequestAllocationResult, ResourceClaim},
    jiff::{SignedDuration, Timestamp},
};

use super::{
    ClaimAllocation, Claimant,
    allocate::devices,
    bind::{can_release, release_claims},
    inventory::id,
};

/// How long devices may take to become ready after allocation.
const BINDING_TIMEOUT: SignedDuration = SignedDuration::from_secs(600);

/// Why binding failed, and the [`id`]s of the affected devices.
#[derive(Debug, PartialEq)]
pub struct BindingFailure {
    pub message: String,
    pub devices: Vec<String>,
}

/// Returns whether any newly allocated device has binding conditions.
pub fn has_binding_conditions(allocations: &[ClaimAllocation]) -> bool {
    let new_allocations = allocations.iter().filter_map(|(_, allocation)| allocation.as_ref());
    new_allocations.flat_map(devices).any(|device| conditions(device).next().is_some())
}

/// Waits until all of a pod's devices are ready. On failure, releases the claims so that it can get others.
pub async fn wait_until_ready(client: &Client, pod: Claimant<'_>) -> Result<(), BindingFailure> {
    if pod.claims.is_empty() {
        return Ok(());
    }
    let cache = client.checked_cache::<ResourceClaim>();
    let cache = cache.synced().await;
    let mut changes = cache.subscribe();
    loop {
        let names = pod.claims.iter().filter_map(|claimed| claimed.name.as_deref());
        let claims: Vec<Arc<ResourceClaim>> = names.filter_map(|name| cache.get(&pod.key.namespace, name)).collect();
        let now = now();
        let remaining =
            match claims.iter().map(|claim| time_left(claim, now)).collect::<Result<Vec<_>, BindingFailure>>() {
                Ok(items) => items.into_iter().flatten().min(),
                Err(failure) => {
                    let releasable: Vec<_> = claims.into_iter().filter(|claim| can_release(claim, pod.uid)).collect();
                    if let Err(error) = release_claims(client, pod.uid, &releasable).await {
                        tracing::debug!(pod = %pod.key, %error, "failed to release devices");
                    }
                    return Err(failure);
                }
            };
        let Some(remaining) = remaining else { return Ok(()) };
        tokio::select! {
            _ = changes.next() => {}
            () = tokio::time::sleep(remaining.unsigned_abs()) => {}
        }
    }
}

/// Returns the conditions that must be true before the pod is bound.
fn conditions(device: &DeviceRequestAllocationResult) -> impl Iterator<Item = &String> {
    device.binding_conditions.iter().flatten()
}

/// Returns the time left for a claim's devices to become ready, or `None` if they are. Fails if a failure condition is
/// true, the time is up, or the claim is not allocated.
pub(super) fn time_left(claim: &ResourceClaim, now: Timestamp) -> Result<Option<SignedDuration>, BindingFailure> {
    let name = object::name(claim);
    let status = claim.status.as_ref();
    let allocation = status.and_then(|status| status.allocation.as_ref());
    let lost =
        || BindingFailure { message: format!("resourceclaim {name:?} has lost its devices"), devices: Vec::new() };
    let allocation = allocation.ok_or_else(lost)?;
    let mut not_ready = Vec::new();
    for device in devices(allocation).filter(|device| conditions(device).next().is_some()) {
        let mut reported = status.iter().flat_map(|status| status.devices.iter().flatten());
        let reported = reported.find(|reported| {
            (&reported.driver, &reported.pool, &reported.device, &reported.share_id)
                == (&device.driver, &device.pool, &device.device, &device.share_id)
        });
        let true_condition = |kind: &String| {
            let mut items = reported.iter().flat_map(|reported| reported.conditions.iter().flatten());
            items.find(|condition| condition.type_ == *kind && condition.status == "True")
        };
        if let Some(failed) = device.binding_failure_conditions.iter().flatten().find_map(true_condition) {
            let summary = format!("device {} of resourceclaim {name:?} cannot be made ready", device.device);
            let message = format!("{summary}: {}: {}", failed.reason, failed.message);
            return Err(BindingFailure { message, devices: vec![id(&device.driver, &device.pool, &device.device)] });
        }
        if !conditions(device).all(|kind| true_condition(kind).is_some()) {
            not_ready.push(id(&device.driver, &device.pool, &device.device));
        }
    }
    if not_ready.is_empty() {
        return Ok(None);
    }
    let allocated_at = allocation.allocation_timestamp.as_ref().map_or(now, |time| time.0);
    let remaining = BINDING_TIMEOUT - now.duration_since(allocated_at);
    if remaining.is_positive() {
        Ok(Some(remaining))
    } else {
        let message = format!("devices of resourceclaim {name:?} were not made ready in time");
        Err(BindingFailure { message, devices: not_ready })
    }
}

#[expect(clippy::disallowed_methods, reason = "devices have a time within which they have to be ready")]
pub(super) fn now() -> Timestamp {
    Timestamp::now()
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn waits_until_ready_failed_or_timed_out() {
        let timestamp = |second: i64| Timestamp::from_second(second).expect("a time");
        let device = json!({"request": "r", "driver": "d", "pool": "p", "device": "0", "bindingConditions": ["attached"],
            "bindingFailureConditions": ["broken"]});
        let seconds = |remaining: Result<Option<SignedDuration>, BindingFailure>| {
            remaining.map(|remaining| remaining.map(|remaining| remaining.as_secs()))
        };
        let failure =
            |message: &str| Err(BindingFailure { message: message.to_owned(), devices: vec!["d/p/0".to_owned()] });
        let timed_out = "devices of resourceclaim \"c\" were not made ready in time";
        let broken = "device 0 of resourceclaim \"c\" cannot be made ready: AttachFailed: device is offline";
        for (true_condition, now, expected) in [
            (None, 100, Ok(Some(500))),
            (Some("attached"), 100, Ok(None)),
            (None, 600, failure(timed_out)),
            (Some("broken"), 100, failure(broken)),
        ] {
            let reported = true_condition.map(|kind| {
                let condition = json!({"type": kind, "status": "True", "reason": "AttachFailed", "message": "device is offline",
                    "lastTransitionTime": "1970-01-01T00:00:01Z"});
                json!({"driver": "d", "pool": "p", "device": "0", "conditions": [condition]})
            });
            let allocation = json!({"allocationTimestamp": "1970-01-01T00:00:00Z", "devices": {"results": [device]}});
            let status = json!({"allocation": allocation, "devices": reported.into_iter().collect::<Vec<_>>()});
            let claim = from_value(json!({"metadata": {"name": "c"}, "spec": {}, "status": status})).expect("a claim");
            assert_eq!(seconds(time_left(&claim, timestamp(now))), expected, "{true_condition:?} at {now}");
        }
    }
}
