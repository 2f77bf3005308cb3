//! The TaintNodesByCondition admission plugin: a new Node starts with the `not-ready` taint.

use api::{
    json::{items, object_mut, push},
    meta::group_resource::NODES,
    well_known::NOT_READY_TAINT,
};
use kinds::status::Status;
use serde_json::json;

use crate::{admission::context::AdmissionContext, registry::change::Change};

pub fn run(_: &AdmissionContext<'_>, change: &mut Change<'_>) -> Result<(), Status> {
    if !change.is_new() || !change.kind.is(NODES) {
        return Ok(());
    }
    let spec = object_mut(&mut change.new, "spec");
    if !items(spec, "taints").iter().any(|taint| taint["key"] == NOT_READY_TAINT && taint["effect"] == "NoSchedule") {
        push(spec, "taints", json!({"key": NOT_READY_TAINT, "effect": "NoSchedule"}));
    }
    Ok(())
}
