//! The PodTopologyLabels admission plugin.

use api::{
    json::str_field,
    meta::{self, group_resource::PODS},
    well_known::{REGION_LABEL, ZONE_LABEL},
};
use kinds::{catalog::core, kind::SubresourceAction, status::Status};
use serde_json::Value;

use crate::{
    admission::context::AdmissionContext,
    registry::change::Change,
    storage::{self, keys},
};

/// Copies the node's topology labels to a pod or its Binding.
pub fn run(_: &AdmissionContext<'_>, change: &mut Change<'_>) -> Result<(), Status> {
    let node = match change.write.target.action() {
        Some(SubresourceAction::Bind) => str_field(&change.new["target"], "name"),
        None if change.is_new() && change.kind.is(PODS) => str_field(&change.new["spec"], "nodeName"),
        _ => return Ok(()),
    };
    // A missing node is not an error here.
    let node = if node.is_empty() { None } else { change.state.get(&keys::object(core("nodes"), "", node))? };
    let labels = node.map(|kv| storage::codec::labels(&kv.value)).unwrap_or_default();
    for label in [ZONE_LABEL, REGION_LABEL] {
        if let Some(value) = labels.get(label).and_then(Value::as_str) {
            meta::set_label(&mut change.new, label, value);
        }
    }
    Ok(())
}
