//! The DenyServiceExternalIPs admission plugin. A Service may keep or lose its `externalIPs`, but not gain any.

use api::{
    json::items,
    meta::{self, group_resource::SERVICES},
};
use kinds::status::Status;

use crate::{admission::context::AdmissionContext, registry::change::Change};

pub fn run(_: &AdmissionContext<'_>, change: &mut Change<'_>) -> Result<(), Status> {
    if !change.kind.is(SERVICES) {
        return Ok(());
    }
    let old = items(&change.old["spec"], "externalIPs");
    if items(&change.new["spec"], "externalIPs").iter().any(|ip| !old.contains(ip)) {
        let message = "Use of external IPs is denied by admission control";
        return Err(Status::forbidden(change.kind, meta::name(&change.new), message));
    }
    Ok(())
}
