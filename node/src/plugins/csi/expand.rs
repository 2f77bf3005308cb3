//! Expands a mounted volume, and reports the progress in its claim. The driver's resizer reads that, to let a user
//! recover from a failed expansion with a smaller request.

use api::meta::quantity;
use client::{Client, object};
use jiff::Timestamp;
use k8s_openapi::{
    api::core::v1::{PersistentVolumeClaim, PersistentVolumeClaimCondition},
    apimachinery::pkg::{api::resource::Quantity, apis::meta::v1::Time},
};
use shared::storage::{capacity_bytes, storage_bytes};
use tonic::Code;

use super::{Error, drivers::NodeClient, volume::CsiVolume};
use crate::{
    plugins::messages::csi::{CapacityRange, NodeExpandVolumeRequest},
    podenv::env::BoundClaim,
};

const STORAGE: &str = "storage";
const IN_PROGRESS: &str = "NodeResizeInProgress";
const ERROR_CONDITION: &str = "NodeResizeError";
const RESIZE_CONDITIONS: [&str; 4] = ["Resizing", "FileSystemResizePending", "ControllerResizeError", ERROR_CONDITION];
const NOT_REQUIRED_ANNOTATION: &str = "volume.kubernetes.io/node-expansion-not-required";

/// Whether the volume has grown beyond its claim, or beyond the size at which this node has it.
pub fn is_needed(volume: &CsiVolume, bytes_on_node: Option<i64>) -> bool {
    let Some(bound) = volume.bound_claim.as_ref().filter(|_| !volume.read_only) else { return false };
    [claim_bytes(&bound.claim), bytes_on_node].into_iter().flatten().any(|bytes| bytes < capacity_bytes(&bound.volume))
}

/// Returns whether this node has done its part. The size in `request` is set here.
pub async fn run(
    client: &Client,
    node_client: &mut NodeClient,
    bound: &BoundClaim,
    mut request: NodeExpandVolumeRequest,
) -> Result<bool, Error> {
    let mut claim: PersistentVolumeClaim =
        client.get(object::namespace(&*bound.claim), object::name(&*bound.claim)).await?;
    // Older resizers set neither this nor a resize status.
    let allocated = claim.status.as_ref().and_then(|status| status.allocated_resources.as_ref()?.get(STORAGE)).cloned();
    let capacity = bound.volume.spec.as_ref().and_then(|spec| spec.capacity.as_ref()?.get(STORAGE));
    let Some(size) = allocated.as_ref().or(capacity) else { return Ok(true) };
    let required_bytes = quantity::units(size);
    request.capacity_range = Some(CapacityRange { required_bytes });
    match resize_status(&claim) {
        None if claim_bytes(&claim) >= Some(required_bytes) => {
            if needs_every_node(&claim) {
                node_client.call::<()>("NodeExpandVolume", &request).await?;
            }
            return Ok(true);
        }
        None if allocated.is_none() => {}
        Some(IN_PROGRESS) => {}
        Some("NodeResizePending") => {
            set_resize_status(&mut claim, IN_PROGRESS);
            claim = client.update_status(&claim).await?;
        }
        // It is the resizer's turn.
        _ => return Ok(false),
    }
    let result = node_client.call("NodeExpandVolume", &request).await;
    match &result {
        Ok(()) => mark_finished(&mut claim, size),
        Err(error) => mark_failed(&mut claim, required_bytes, error, Timestamp::now()),
    }
    client.update_status(&claim).await?;
    match result {
        // The driver cannot expand a volume that is in use, and the pod may run without.
        Err(error) if error.final_code() == Some(Code::FailedPrecondition) => Ok(false),
        result => result.map(|()| true),
    }
}

/// Whether each node expands the volume, although the first has updated the claim.
fn needs_every_node(claim: &PersistentVolumeClaim) -> bool {
    let mut modes = claim.spec.iter().flat_map(|spec| spec.access_modes.iter().flatten());
    modes.any(|mode| mode == "ReadWriteMany") && object::annotation(claim, NOT_REQUIRED_ANNOTATION).is_none()
}

fn mark_finished(claim: &mut PersistentVolumeClaim, size: &Quantity) {
    let status = claim.status.get_or_insert_default();
    status.capacity.get_or_insert_default().insert(STORAGE.to_owned(), size.clone());
    status.allocated_resource_statuses.get_or_insert_default().remove(STORAGE);
    status.conditions.get_or_insert_default().retain(|condition| !RESIZE_CONDITIONS.contains(&&*condition.type_));
}

fn mark_failed(claim: &mut PersistentVolumeClaim, required_bytes: i64, error: &Error, now: Timestamp) {
    let Some(code) = error.final_code().filter(|_| resize_status(claim).is_some()) else { return };
    let requested_bytes =
        storage_bytes(claim.spec.as_ref().and_then(|spec| spec.resources.as_ref()?.requests.as_ref()));
    let conditions = claim.status.get_or_insert_default().conditions.get_or_insert_default();
    let has_failed_before = conditions.iter().any(|condition| condition.type_ == ERROR_CONDITION);
    if !has_failed_before {
        conditions.push(PersistentVolumeClaimCondition {
            type_: ERROR_CONDITION.to_owned(),
            status: "True".to_owned(),
            message: Some(format!("failed to expand pvc with {error}")),
            last_transition_time: Some(Time(now)),
            ..PersistentVolumeClaimCondition::default()
        });
    }
    // The resizer takes up a changed request only once the node has given up.
    let is_outdated = has_failed_before && requested_bytes != required_bytes;
    if is_outdated || matches!(code, Code::InvalidArgument | Code::OutOfRange | Code::NotFound) {
        set_resize_status(claim, "NodeResizeInfeasible");
    }
}

fn claim_bytes(claim: &PersistentVolumeClaim) -> Option<i64> {
    claim.status.as_ref()?.capacity.as_ref()?.get(STORAGE).map(quantity::units)
}

fn resize_status(claim: &PersistentVolumeClaim) -> Option<&str> {
    claim.status.as_ref()?.allocated_resource_statuses.as_ref()?.get(STORAGE).map(String::as_str)
}

fn set_resize_status(claim: &mut PersistentVolumeClaim, value: &str) {
    let statuses = claim.status.get_or_insert_default().allocated_resource_statuses.get_or_insert_default();
    statuses.insert(STORAGE.to_owned(), value.to_owned());
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;
    use crate::plugins::grpc;

    #[test]
    fn gives_up_on_an_infeasible_or_outdated_size() {
        for (request, codes, expected) in [
            ("9", &[Code::OutOfRange][..], "NodeResizeInfeasible"),
            ("9", &[Code::Internal, Code::Internal], IN_PROGRESS),
            ("5", &[Code::Internal, Code::Internal], "NodeResizeInfeasible"),
            ("5", &[Code::Internal, Code::Unavailable], IN_PROGRESS),
        ] {
            let mut claim = from_value(json!({"spec": {"resources": {"requests": {STORAGE: request}}}})).unwrap();
            set_resize_status(&mut claim, IN_PROGRESS);
            for &code in codes {
                let error = Error::Call { method: "", error: grpc::Error::Status { code, message: String::new() } };
                mark_failed(&mut claim, 9, &error, Timestamp::UNIX_EPOCH);
            }
            assert_eq!(resize_status(&claim), Some(expected), "{request} {codes:?}");
            mark_finished(&mut claim, &Quantity("5".to_owned()));
            assert_eq!((resize_status(&claim), claim_bytes(&claim)), (None, Some(5)));
            assert_eq!(claim.status.unwrap().conditions, Some(Vec::new()));
        }
    }
}
