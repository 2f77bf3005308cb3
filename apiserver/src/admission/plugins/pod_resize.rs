//! The PodResizeValidator admission plugin: rejects a resize beyond the node's allocatable resources. The kubelet
//! decides whether it fits right now.

use api::{
    json::str_field,
    meta::{
        self,
        cause::{Cause, CauseReason},
        quantity::Quantity,
    },
};
use kinds::{
    catalog::core,
    kind::SubresourceAction,
    policy::quota::{amounts, pod_totals},
    status::Status,
};
use serde_json::Value;

use crate::{
    admission::context::AdmissionContext,
    registry::change::Change,
    storage::{self, keys},
};

pub fn run(_: &AdmissionContext<'_>, change: &mut Change<'_>) -> Result<(), Status> {
    let Some(node) = node_of_resized_pod(change)? else { return Ok(()) };
    let Some(message) = shortfall(&change.new["spec"], &node) else { return Ok(()) };
    let mut status = Status::forbidden(change.kind, meta::name(&change.new), &message);
    status.details.causes.push(Cause {
        reason: CauseReason::NodeCapacity,
        message: String::new(),
        field: String::new(),
    });
    Err(status)
}

/// Returns the pod's Node, if the write resizes a pod that has one.
pub(super) fn node_of_resized_pod(change: &Change<'_>) -> Result<Option<Value>, Status> {
    let name = str_field(&change.new["spec"], "nodeName");
    let is_resized = matches!(change.write.target.action(), Some(SubresourceAction::Resize))
        && meta::generation(&change.new) != meta::generation(&change.old);
    if !is_resized || name.is_empty() {
        return Ok(None);
    }
    let reject = |message: &str| Status::forbidden(change.kind, meta::name(&change.new), message);
    let node = change.state.get(&keys::object(core("nodes"), "", name))?;
    let node = node.ok_or_else(|| reject(&format!("node {name:?} not found")))?;
    storage::codec::decode(&node.value, node.mod_revision).map(Some).map_err(Status::internal)
}

/// Describes the resources for which the pod alone exceeds the node's allocatable.
fn shortfall(spec: &Value, node: &Value) -> Option<String> {
    type ToInteger = fn(Quantity) -> i64;
    let (mut requests, allocatable) = (pod_totals(spec, "requests"), amounts(&node["status"], "allocatable"));
    for (name, amount) in amounts(spec, "overhead") {
        let sum = requests.entry(name).or_default();
        *sum = *sum + amount;
    }
    let describe_shortfall = |(name, to_integer): &(&str, ToInteger)| {
        let [requested, allocatable] =
            [&requests, &allocatable].map(|quantities| quantities.get(*name).copied().unwrap_or_default());
        (requested > allocatable)
            .then(|| format!("{name}, requested: {}, allocatable: {}", to_integer(requested), to_integer(allocatable)))
    };
    let rows: [(&str, ToInteger); 2] = [("cpu", Quantity::milli), ("memory", Quantity::units)];
    let lacking: Vec<String> = rows.iter().filter_map(describe_shortfall).collect();
    let lacking = lacking.join("; ");
    (!lacking.is_empty()).then(|| format!("node didn't have enough allocatable resources: {lacking}"))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn rejects_resize_beyond_allocatable() {
        let node = json!({"status": {"allocatable": {"cpu": "2", "memory": "1Gi"}}});
        let describe_shortfall = |cpu: &str, memory: &str| {
            let requests = json!({"requests": {"cpu": cpu, "memory": memory}});
            shortfall(
                &json!({"containers": [{"name": "c", "resources": requests}], "overhead": {"cpu": "100m"}}),
                &node,
            )
        };
        assert_eq!(describe_shortfall("1900m", "1Gi"), None);
        let both = "node didn't have enough allocatable resources: cpu, requested: 90100, allocatable: 2000; \
                    memory, requested: 2147483648, allocatable: 1073741824";
        assert_eq!(describe_shortfall("90", "2Gi").as_deref(), Some(both));
    }
}
