//! The namespace check for admin access to DRA devices.

use api::{
    json::{is_true, items},
    meta,
    validation::field::{Errors, Path},
};
use kinds::status::Status;
use serde_json::Value;

use crate::{
    admission::{context::AdmissionContext, lookup},
    registry::change::Change,
};

pub const GROUP: &str = "resource.k8s.io";
const LABEL: &str = "resource.kubernetes.io/admin-access";

/// Admin access exposes devices that others use, so the namespace must opt in.
pub fn run(context: &AdmissionContext<'_>, change: &mut Change<'_>) -> Result<(), Status> {
    if change.kind.group != GROUP || !change.kind.namespaced() {
        return Ok(());
    }
    let paths = if change.is_new() {
        admin_requests(&change.new)
    } else {
        Vec::from_iter(new_admin_allocation(&change.new, &change.old))
    };
    let mut errors = Errors::new();
    for path in paths {
        let message = format!("admin access to devices requires the `{LABEL}: true` label on the containing namespace");
        errors.forbidden(&Path::root(&path), &message);
    }
    if errors.causes.is_empty() {
        return Ok(());
    }
    let namespace = lookup::namespace(context.storage, change)?;
    match meta::label(&namespace, LABEL) {
        Some("true") => Ok(()),
        _ => Err(Status::invalid(change.kind, meta::name(&change.new), errors.causes)),
    }
}

/// Returns the path of each request for admin access.
fn admin_requests(object: &Value) -> Vec<String> {
    // A ResourceClaimTemplate nests the claim's spec at `spec.spec`.
    let (path, spec) = object["spec"].get("spec").map_or(("spec", &object["spec"]), |spec| ("spec.spec", spec));
    let requests = items(&spec["devices"], "requests").iter().enumerate();
    let requests = requests.filter(|(_, request)| is_true(&request["exactly"], "adminAccess"));
    requests.map(|(index, _)| format!("{path}.devices.requests[{index}].exactly.adminAccess")).collect()
}

/// Returns the path of the first device that is allocated with admin access, unless the claim already had one.
fn new_admin_allocation(new: &Value, old: &Value) -> Option<String> {
    let first = |claim: &Value| {
        items(&claim["status"]["allocation"]["devices"], "results")
            .iter()
            .position(|result| is_true(result, "adminAccess"))
    };
    let index = first(new).filter(|_| first(old).is_none())?;
    Some(format!("status.allocation.devices.results[{index}].adminAccess"))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn finds_admin_access_in_requests_and_new_allocations() {
        let spec = json!({"devices": {"requests": [{}, {"exactly": {"adminAccess": true}}]}});
        let claim = json!({"spec": spec});
        assert_eq!(admin_requests(&claim), ["spec.devices.requests[1].exactly.adminAccess"]);
        assert_eq!(admin_requests(&json!({"spec": claim})), ["spec.spec.devices.requests[1].exactly.adminAccess"]);
        let allocated = json!({"status": {"allocation": {"devices": {"results": [{}, {"adminAccess": true}]}}}});
        let path = "status.allocation.devices.results[1].adminAccess";
        assert_eq!(new_admin_allocation(&allocated, &claim).as_deref(), Some(path));
        assert_eq!(new_admin_allocation(&allocated, &allocated), None);
    }
}
