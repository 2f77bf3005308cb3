//! Names for the extended resources that DRA drivers provide.

/// With its name after this prefix, every DeviceClass is an extended resource.
pub const DEVICE_CLASS_PREFIX: &str = "deviceclass.resource.kubernetes.io/";
/// Marks the ResourceClaim of a pod's extended resources.
pub const CLAIM_ANNOTATION: &str = "resource.kubernetes.io/extended-resource-claim";

/// Returns the name of the ResourceClaim for a pod's extended resources. Kubernetes generates one; a fixed name means
/// that a pod never has two, and lets quotas tell which pod is already charged for a claim.
pub fn claim_name(pod_name: &str, pod_uid: &str) -> String {
    // The result has at most 63 characters, as a generated name does.
    let prefix: String = pod_name.chars().take(35).collect();
    let suffix: String = pod_uid.chars().take(8).collect();
    format!("{}-extended-resources-{suffix}", prefix.trim_end_matches('.'))
}
