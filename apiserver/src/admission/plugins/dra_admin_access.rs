//! The namespace check for admin access to DRA devices.

use api::{
    meta::{self, status::Status},
    validation::field::{Errors, Path, is_true, items},
};

use crate::{admission::lookup, app::App, registry::change::Change};

pub const GROUP: &str = "resource.k8s.io";

/// Admin access exposes devices that others use, so the namespace must opt in.
pub fn run(app: &App, change: &mut Change<'_>) -> Result<(), Status> {
    const LABEL: &str = "resource.kubernetes.io/admin-access";
    if !change.is_new() || change.kind.group != GROUP || !change.kind.namespaced() {
        return Ok(());
    }
    let (root, outer_spec) = (Path::root("spec"), &change.new["spec"]);
    let template = root.child("spec");
    // A ResourceClaimTemplate nests the claim's spec at `spec.spec`.
    let (spec_path, spec) = match outer_spec.get("spec") {
        Some(spec) => (&template, spec),
        None => (&root, outer_spec),
    };
    let (list, mut errors) = (spec_path.child("devices"), Errors::new());
    let list = list.child("requests");
    for (index, request) in items(&spec["devices"], "requests").iter().enumerate() {
        if is_true(&request["exactly"], "adminAccess") {
            let message =
                format!("admin access to devices requires the `{LABEL}: true` label on the containing namespace");
            errors.forbidden(&list.index(index).child("exactly").child("adminAccess"), &message);
        }
    }
    if errors.0.is_empty() {
        return Ok(());
    }
    let namespace = lookup::namespace(&app.storage, change)?;
    match meta::label(&namespace, LABEL) {
        Some("true") => Ok(()),
        _ => Err(Status::invalid(change.kind, meta::name(&change.new), errors.0)),
    }
}
