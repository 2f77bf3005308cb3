//! Copies a StorageClass's opt-out from the trash to its local volumes, since nodes cannot read classes. Pure.

use api::{cluster_api::trash::OPT_OUT_ANNOTATION, well_known::LOCAL_PROVISIONER};
use client::object;
use k8s_openapi::api::{core::v1::PersistentVolume, storage::v1::StorageClass};
use serde_json::json;

use crate::framework::plan::{ObjectRef, Subresource, Write};

/// Marks an opt-out as that of the volume's class, with which it ends.
const INHERITED_ANNOTATION: &str = "minik8s.io/trash-from-class";
/// What a volume has while its class opts out.
pub const INHERITED: [(&str, &str); 2] = [(OPT_OUT_ANNOTATION, "false"), (INHERITED_ANNOTATION, "true")];

pub fn is_set_on(class: &StorageClass) -> bool {
    object::annotation(class, OPT_OUT_ANNOTATION) == Some("false")
}

/// Returns the class of a volume of the local provisioner.
pub fn class_name(volume: &PersistentVolume) -> Option<&str> {
    let spec = volume.spec.as_ref()?;
    let is_local = spec.csi.as_ref()?.driver == LOCAL_PROVISIONER;
    spec.storage_class_name.as_deref().filter(|_| is_local)
}

/// Returns the write that makes a volume follow its class. A volume's own setting stays, and that of a deleted class
/// ends.
pub fn sync(volume: &PersistentVolume, class: Option<&StorageClass>) -> Option<Write> {
    let is_inherited = object::annotation(volume, INHERITED_ANNOTATION).is_some();
    let annotations = match (object::annotation(volume, OPT_OUT_ANNOTATION), is_inherited, class.is_some_and(is_set_on))
    {
        (None, _, true) => INHERITED.into_iter().collect(),
        (Some("false"), true, true) | (_, false, _) => return None,
        (Some("false"), true, false) => json!({OPT_OUT_ANNOTATION: null, INHERITED_ANNOTATION: null}),
        // An administrator has changed it on the volume.
        (_, true, _) => json!({INHERITED_ANNOTATION: null}),
    };
    let patch = json!({"metadata": {"resourceVersion": volume.metadata.resource_version, "annotations": annotations}});
    Some(Write::merge(ObjectRef::of(volume), Subresource::Main, patch))
}
