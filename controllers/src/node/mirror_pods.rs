//! Mirror pods whose Node was deleted and registered again.
//!
//! A static pod stops when its mirror pod is deleted. So the garbage collector leaves mirror pods to the pod garbage
//! collector, which waits for the node to return, and then makes the new Node their owner.

use api::well_known::{MIRROR_POD_ANNOTATION, PREVIOUS_UID_ANNOTATION};
use client::{DeleteOptions, object};
use k8s_openapi::{api::core::v1::Node, apimachinery::pkg::apis::meta::v1::OwnerReference};
use serde_json::json;
use shared::views::pod::Pod;

use crate::framework::{
    plan::{ObjectRef, Plan, Step, Subresource, Write},
    pod_util,
};

/// A mirror pod's reference to its Node, if that is its only owner.
pub fn owner(pod: &Pod) -> Option<&OwnerReference> {
    object::annotation(pod, MIRROR_POD_ANNOTATION)?;
    let [owner] = pod.metadata.owner_references.as_deref()? else { return None };
    (owner.api_version == "v1" && owner.kind == "Node" && owner.name == pod_util::node(pod)).then_some(owner)
}

/// The owner reference of a mirror pod that belongs to an earlier Node of this name.
pub fn stale_owner<'a>(pod: &'a Pod, node: &Node) -> Option<&'a OwnerReference> {
    owner(pod).filter(|owner| owner.uid != object::uid(node) && !object::is_deleting(pod))
}

/// Handles a mirror pod whose owner is an earlier Node of this name. If the new Node's previous-UID annotation names
/// that owner, the new Node adopts the pod. Otherwise the Node may be another machine, so the pod is deleted.
pub fn plan(pod: &Pod, node: &Node) -> Plan {
    let Some(owner) = stale_owner(pod, node) else { return Plan::nothing() };
    let write = if object::annotation(node, PREVIOUS_UID_ANNOTATION) == Some(owner.uid.as_str()) {
        let owners = [OwnerReference { uid: object::uid(node).to_owned(), ..owner.clone() }];
        let patch = json!({"metadata": {"uid": pod.metadata.uid, "ownerReferences": owners}});
        Write::merge(ObjectRef::of(pod), Subresource::Main, patch)
    } else {
        Write::delete(ObjectRef::of(pod), DeleteOptions::uid(object::uid(pod)))
    };
    Plan::nothing().then(Step::parallel(vec![write]))
}

#[cfg(test)]
mod tests {
    use serde_json::from_value;

    use super::*;
    use crate::framework::plan::Action;

    #[test]
    fn only_a_re_registered_node_adopts_a_mirror_pod() {
        let owner = json!({"apiVersion": "v1", "kind": "Node", "name": "n", "uid": "old"});
        for (annotation, uid, previous, expected) in [
            (MIRROR_POD_ANNOTATION, "old", "older", ""),
            (MIRROR_POD_ANNOTATION, "new", "old", "adopt"),
            (MIRROR_POD_ANNOTATION, "new", "other", "delete"),
            ("kubernetes.io/other", "new", "old", ""),
        ] {
            let metadata = json!({"name": "p", "annotations": {annotation: "x"}, "ownerReferences": [owner]});
            let pod: Pod = from_value(json!({"metadata": metadata, "spec": {"nodeName": "n"}})).expect("a pod");
            let metadata = json!({"name": "n", "uid": uid, "annotations": {PREVIOUS_UID_ANNOTATION: previous}});
            let plan = plan(&pod, &from_value(json!({"metadata": metadata})).expect("a node"));
            let action = plan.writes().next().map_or("", |write| match &write.action {
                Action::Merge { patch, .. } if patch["metadata"]["ownerReferences"][0]["uid"] == uid => "adopt",
                Action::Delete { .. } => "delete",
                other => panic!("unexpected write: {other:?}"),
            });
            assert_eq!(action, expected, "{annotation} {uid} {previous}");
        }
    }
}
