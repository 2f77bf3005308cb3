//! Keeps clients from changing the list of disabled components. Nodes obey it at once, so the permission to patch
//! namespaces would otherwise turn off Services, DNS and NetworkPolicies.
//!
//! The rest of the write is accepted, so that `kubectl replace` and restores of the namespace work. Nor does
//! such a write turn off the encryption of pod traffic by leaving out its annotation.

use api::{
    components::{ANNOTATION, NAMESPACE},
    meta::{self, group_resource::NAMESPACES},
    well_known::ENCRYPT_PUBLIC_TRAFFIC_ANNOTATION,
};
use kinds::status::Status;
use serde_json::Map;

use crate::{admission::context::AdmissionContext, registry::change::Change};

pub fn run(_: &AdmissionContext<'_>, change: &mut Change<'_>) -> Result<(), Status> {
    // The user does not identify the leader's own write: auto-deployed manifests have the same one.
    if change.write.skips_admission || !change.kind.is(NAMESPACES) || meta::name(&change.new) != NAMESPACE {
        return Ok(());
    }
    if let Some(stored) = meta::annotation(&change.old, ENCRYPT_PUBLIC_TRAFFIC_ANNOTATION)
        && meta::annotation(&change.new, ENCRYPT_PUBLIC_TRAFFIC_ANNOTATION).is_none()
    {
        meta::set_annotation(&mut change.new, ENCRYPT_PUBLIC_TRAFFIC_ANNOTATION, stored);
    }
    let stored = meta::annotation(&change.old, ANNOTATION);
    if meta::annotation(&change.new, ANNOTATION) == stored {
        return Ok(());
    }
    match stored {
        Some(list) => meta::set_annotation(&mut change.new, ANNOTATION, list),
        None => meta::unset_annotation(&mut change.new, ANNOTATION),
    }
    if change.new["metadata"]["annotations"].as_object().is_some_and(Map::is_empty) {
        meta::unset(&mut change.new, "annotations");
    }
    change.warnings.push(format!("the annotation {ANNOTATION} was not changed: the servers' --disable flags set it"));
    Ok(())
}
