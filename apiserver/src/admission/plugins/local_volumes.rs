//! Warns about claim fields that the local provisioner ignores.

use api::{
    json::{non_empty_str, str_field},
    meta::{self, group_resource::PERSISTENT_VOLUME_CLAIMS},
    well_known::LOCAL_PROVISIONER,
};
use kinds::{catalog::built_in, status::Status};
use serde_json::Value;

use crate::{admission::context::AdmissionContext, registry::change::Change};

const ATTRIBUTES_CLASS: &str = "volumeAttributesClassName";

pub fn run(_: &AdmissionContext<'_>, change: &mut Change<'_>) -> Result<(), Status> {
    if !change.kind.is(PERSISTENT_VOLUME_CLAIMS) {
        return Ok(());
    }
    let spec = &change.new["spec"];
    if non_empty_str(spec, ATTRIBUTES_CLASS).is_none() || spec[ATTRIBUTES_CLASS] == change.old["spec"][ATTRIBUTES_CLASS]
    {
        return Ok(());
    }
    let classes = built_in().by_plural("storage.k8s.io", "v1", "storageclasses").expect("classes are built in");
    let name = str_field(spec, "storageClassName");
    let is_local = |class: &Value| meta::name(class) == name && class["provisioner"] == LOCAL_PROVISIONER;
    if change.list_related(classes)?.iter().any(is_local) {
        change
            .warnings
            .push(format!("spec.{ATTRIBUTES_CLASS}: not supported by minik8s' local provisioner, and ignored"));
    }
    Ok(())
}
