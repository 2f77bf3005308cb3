//! The PersistentVolumeClaimResize admission plugin.

use api::{
    json::{is_true, str_field},
    meta::{self, group_resource::PERSISTENT_VOLUME_CLAIMS, quantity::Quantity},
};
use kinds::{catalog::built_in, status::Status};
use serde_json::Value;

use crate::{admission::context::AdmissionContext, registry::change::Change};

/// Rejects a volume expansion that the StorageClass does not allow.
pub fn run(_: &AdmissionContext<'_>, change: &mut Change<'_>) -> Result<(), Status> {
    if change.is_new() || !change.kind.is(PERSISTENT_VOLUME_CLAIMS) {
        return Ok(());
    }
    let requested = |claim: &Value| {
        let size = claim.pointer("/spec/resources/requests/storage")?;
        Some(Quantity::from_value(size).ok()?.units())
    };
    if requested(&change.new) <= requested(&change.old) {
        return Ok(());
    }
    let classes = built_in().by_plural("storage.k8s.io", "v1", "storageclasses").expect("classes are built in");
    let class = str_field(&change.new["spec"], "storageClassName");
    if change.list_related(classes)?.iter().any(|it| meta::name(it) == class && is_true(it, "allowVolumeExpansion")) {
        return Ok(());
    }
    let message = "only dynamically provisioned pvc can be resized and the storageclass that provisions the pvc must \
                   support resize";
    Err(Status::forbidden(change.kind, meta::name(&change.new), message))
}
