//! Helpers for ResourceClaims and device taints (Dynamic Resource Allocation).

use api::scheduling::taint::NO_EXECUTE;
use k8s_openapi::{
    api::{
        core::v1::{Pod, PodExtendedResourceClaimStatus, PodResourceClaim, PodResourceClaimStatus},
        resource::v1::{
            DeviceClaim, DeviceRequestAllocationResult, DeviceTaint, DeviceTaintRule, DeviceToleration, ResourceClaim,
            ResourceClaimConsumerReference,
        },
    },
    jiff::{SignedDuration, Timestamp},
};

/// The finalizer that keeps a claim while its devices are allocated.
pub const DELETE_PROTECTION_FINALIZER: &str = "resource.kubernetes.io/delete-protection";
/// The annotation on a generated claim that names its entry in the pod's `resourceClaims`.
pub const POD_CLAIM_NAME_ANNOTATION: &str = "resource.kubernetes.io/pod-claim-name";
/// The limit on `status.reservedFor`.
pub const MAX_CONSUMERS: usize = 256;

/// Returns the name of the ResourceClaim for a pod's claim, or `None` if it is not generated yet.
pub fn name_of<'a>(claim: &'a PodResourceClaim, statuses: Option<&'a [PodResourceClaimStatus]>) -> Option<&'a str> {
    let generated = || statuses?.iter().find(|status| status.name == claim.name)?.resource_claim_name.as_deref();
    claim.resource_claim_name.as_deref().or_else(generated)
}

/// Whether a pod's claim needs no ResourceClaim, which a status without a name says.
pub fn is_not_needed(claim: &PodResourceClaim, statuses: Option<&[PodResourceClaimStatus]>) -> bool {
    name_of(claim, statuses).is_none() && statuses.unwrap_or_default().iter().any(|status| status.name == claim.name)
}

/// Returns the claim that the scheduler has created for a pod's extended resources.
pub fn extended_claim_status(pod: &Pod) -> Option<&PodExtendedResourceClaimStatus> {
    pod.status.as_ref()?.extended_resource_claim_status.as_ref()
}

/// Returns the devices that a claim requests.
pub fn requested_devices(claim: &ResourceClaim) -> Option<&DeviceClaim> {
    claim.spec.as_ref()?.devices.as_ref()
}

/// Returns the consumers in `status.reservedFor`.
pub fn consumers(claim: &ResourceClaim) -> &[ResourceClaimConsumerReference] {
    claim.status.as_ref().and_then(|status| status.reserved_for.as_deref()).unwrap_or_default()
}

/// Returns the devices allocated to a claim.
pub fn allocated_devices(claim: &ResourceClaim) -> impl Iterator<Item = &DeviceRequestAllocationResult> {
    let allocation = claim.status.iter().flat_map(|status| &status.allocation);
    allocation.flat_map(|allocation| &allocation.devices).flat_map(|devices| devices.results.iter().flatten())
}

pub fn is_allocated(claim: &ResourceClaim) -> bool {
    claim.status.as_ref().is_some_and(|status| status.allocation.is_some())
}

pub fn is_reserved_for(claim: &ResourceClaim, pod_uid: &str) -> bool {
    consumers(claim).iter().any(|consumer| consumer.uid == pod_uid)
}

/// Builds the consumer reference for a pod.
pub fn pod_consumer(name: &str, uid: &str) -> ResourceClaimConsumerReference {
    ResourceClaimConsumerReference {
        api_group: None,
        resource: "pods".to_owned(),
        name: name.to_owned(),
        uid: uid.to_owned(),
    }
}

/// Whether a rule selects a device, given as driver, pool and name. A rule without a selector selects nothing.
pub fn rule_selects(rule: &DeviceTaintRule, device: [&str; 3]) -> bool {
    rule.spec.device_selector.as_ref().is_some_and(|selector| {
        let expected = [&selector.driver, &selector.pool, &selector.device];
        expected
            .into_iter()
            .zip(device)
            .all(|(expected, actual)| expected.as_deref().is_none_or(|expected| expected == actual))
    })
}

/// Whether a taint prevents new pods from using a device.
pub fn blocks_scheduling(taint: &DeviceTaint, tolerations: &[DeviceToleration], now: Timestamp) -> bool {
    matches!(&*taint.effect, "NoSchedule" | NO_EXECUTE)
        && (!tolerations.iter().any(|toleration| tolerates(toleration, taint))
            // A pod whose toleration has expired would be evicted at once.
            || eviction_time(taint, tolerations, now).is_some_and(|end| end <= now))
}

/// Returns when a taint evicts the pods that use a device, or `None` if it never does.
pub fn eviction_time(taint: &DeviceTaint, tolerations: &[DeviceToleration], now: Timestamp) -> Option<Timestamp> {
    let tolerated = || {
        tolerations
            .iter()
            .filter(|toleration| tolerates(toleration, taint))
            .map(|toleration| toleration.toleration_seconds)
    };
    if taint.effect != NO_EXECUTE || tolerated().any(|seconds| seconds.is_none()) {
        return None;
    }
    let seconds = tolerated().flatten().min().unwrap_or(0).max(0);
    let since = taint.time_added.as_ref().map_or(now, |time| time.0);
    Some(since.checked_add(SignedDuration::from_secs(seconds)).unwrap_or(Timestamp::MAX))
}

fn tolerates(toleration: &DeviceToleration, taint: &DeviceTaint) -> bool {
    let equals = |field: &Option<String>, other: &str| field.as_deref().unwrap_or_default() == other;
    let is_wildcard = |field: &Option<String>| field.as_deref().unwrap_or_default().is_empty();
    let value = taint.value.as_deref().unwrap_or_default();
    (is_wildcard(&toleration.effect) || equals(&toleration.effect, &taint.effect))
        && (is_wildcard(&toleration.key) || equals(&toleration.key, &taint.key))
        && (equals(&toleration.operator, "Exists") || equals(&toleration.value, value))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, from_value, json};

    use super::*;

    #[test]
    fn untolerated_taints_block_scheduling() {
        let second = |second: i64| Timestamp::from_second(second).expect("a time");
        let tolerating = |seconds: Value| json!([{"key": "k", "operator": "Exists", "tolerationSeconds": seconds}]);
        for (effect, tolerations, is_blocked) in [
            ("None", json!([]), false),
            ("NoSchedule", json!([]), true),
            ("NoSchedule", tolerating(json!(5)), false),
            ("NoSchedule", json!([{"operator": "Exists", "effect": "NoExecute"}]), true),
            ("NoExecute", json!([]), true),
            ("NoExecute", json!([{"key": "k", "operator": "Equal", "value": "other"}]), true),
            ("NoExecute", tolerating(Value::Null), false),
            ("NoExecute", tolerating(json!(20)), false),
            ("NoExecute", tolerating(json!(5)), true),
        ] {
            // The taint is added at second 100 and checked at second 110.
            let taint = json!({"key": "k", "value": "v", "effect": effect, "timeAdded": "1970-01-01T00:01:40Z"});
            let taint = from_value(taint).expect("a taint");
            let parsed_tolerations: Vec<DeviceToleration> = from_value(tolerations.clone()).expect("tolerations");
            assert_eq!(
                blocks_scheduling(&taint, &parsed_tolerations, second(110)),
                is_blocked,
                "{effect} {tolerations}"
            );
        }
    }
}
