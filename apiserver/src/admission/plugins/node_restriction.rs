//! The NodeRestriction admission plugin.
//!
//! A compromised node must not attract pods, capture traffic through pod labels, or cause or block deletions through
//! owner references and finalizers.

use api::{
    json::{is_true, items, non_empty_str, str_field},
    meta::{
        self,
        group_resource::{
            CSI_NODES, LEASES, NODES, PERSISTENT_VOLUME_CLAIMS, PERSISTENT_VOLUMES, POD_CERTIFICATE_REQUESTS, PODS,
            RESOURCE_SLICES,
        },
    },
    util::hollow::may_act_for,
    validation::names,
    well_known::{self, DIRECTORY_ANNOTATION, DIRECTORY_CREATED, USED_ON_ANNOTATION},
};
use kinds::{catalog::core, kind::Kind, status::Status};
use serde_json::Value;

use crate::{
    admission::context::AdmissionContext,
    authz::{node::relations::is_released_for_deletion, node_graph::references},
    registry::change::Change,
};

/// Node fields that the control plane assigns.
const ASSIGNED_FIELDS: &[&str] = &["podCIDR", "podCIDRs"];

/// PVC fields that a node must not change through status.
const PROTECTED_PVC_FIELDS: &[&str] = &[
    "/metadata/annotations",
    "/metadata/finalizers",
    "/metadata/labels",
    "/metadata/ownerReferences",
    "/status/accessModes",
    "/status/phase",
];

/// Checks a node's create or update, once the object is known to be valid.
pub fn run(context: &AdmissionContext<'_>, change: &mut Change<'_>) -> Result<(), Status> {
    let Some(node) = change.write.identity.node().filter(|_| change.is_validated()) else { return Ok(()) };
    let (kind, new) = (change.kind, &change.new);
    if !change.is_new() {
        return check_update(node, kind, &change.old, new);
    }
    let find =
        |plural, namespace, name| context.storage.find(core(plural), namespace, name).map(Option::unwrap_or_default);
    match kind.group_resource() {
        POD_CERTIFICATE_REQUESTS => {
            let (spec, namespace) = (&new["spec"], meta::namespace(new));
            let node_object = find("nodes", "", node)?;
            let pod = find("pods", namespace, str_field(spec, "podName"))?;
            let account = find("serviceaccounts", namespace, str_field(spec, "serviceAccountName"))?;
            check_pod_certificate_request(node, kind, new, &node_object, &pod, &account)
        }
        PODS => check_mirror_pod(node, kind, new, &find("nodes", "", node)?),
        _ => check_create(node, kind, new),
    }
}

/// Checks an object that a node creates.
fn check_create(node: &str, kind: &Kind, object: &Value) -> Result<(), Status> {
    let reject = |reason: String| Err(Status::forbidden(kind, meta::name(object), &reason));
    match kind.group_resource() {
        // A node may act for itself. The first of an agent's hollow (simulated) nodes may also act for the others.
        LEASES if !may_act_for(node, meta::name(object)) => {
            reject("can only access node lease with the same name as the requesting node".to_owned())
        }
        NODES | CSI_NODES if !may_act_for(node, meta::name(object)) => {
            reject(format!("node {node:?} is not allowed to modify node {:?}", meta::name(object)))
        }
        RESOURCE_SLICES if str_field(&object["spec"], "nodeName") != node => {
            reject("can only create ResourceSlice with the same NodeName as the requesting node".to_owned())
        }
        NODES => match node_change_violation(node, &Value::Null, object) {
            Some(reason) => reject(reason),
            None => Ok(()),
        },
        _ => Ok(()),
    }
}

/// Admits only mirror pods owned by the node. They must not reference other objects, which would become readable to it.
fn check_mirror_pod(node: &str, kind: &Kind, pod: &Value, node_object: &Value) -> Result<(), Status> {
    let (spec, owners) = (&pod["spec"], items(&pod["metadata"], "ownerReferences"));
    let is_this_node = |owner: &Value| {
        let identity = ["apiVersion", "kind", "name", "uid"].map(|field| str_field(owner, field));
        identity == ["v1", "Node", node, meta::uid(node_object)] && !is_true(owner, "blockOwnerDeletion")
    };
    let reason = if meta::annotation(pod, well_known::MIRROR_POD_ANNOTATION).is_none() {
        format!(
            "pod does not have {:?} annotation, node {node:?} can only create mirror pods",
            well_known::MIRROR_POD_ANNOTATION
        )
    } else if str_field(spec, "nodeName") != node {
        format!("node {node:?} can only create pods with spec.nodeName set to itself")
    } else if owners.len() != 1 || !owners.iter().all(is_this_node) {
        format!("node {node:?} can only create pods with an owner reference set to itself")
    } else if !references(pod).is_empty() || !items(spec, "resourceClaims").is_empty() {
        format!("node {node:?} can not create pods that refer to other objects")
    } else {
        return Ok(());
    };
    Err(Status::forbidden(kind, meta::name(pod), &reason))
}

/// Checks that a PodCertificateRequest matches the Node, its pod and the ServiceAccount (each null if missing).
fn check_pod_certificate_request(
    node: &str,
    kind: &Kind,
    request: &Value,
    node_object: &Value,
    pod: &Value,
    account: &Value,
) -> Result<(), Status> {
    let (spec, pod_spec) = (&request["spec"], &pod["spec"]);
    let uid_matches =
        |field: &str, object: &Value| !meta::uid(object).is_empty() && str_field(spec, field) == meta::uid(object);
    let is_own_pod = str_field(spec, "nodeName") == node
        && str_field(pod_spec, "nodeName") == node
        && non_empty_str(pod_spec, "serviceAccountName") == Some(str_field(spec, "serviceAccountName"))
        && [("nodeUID", node_object), ("podUID", pod), ("serviceAccountUID", account)]
            .iter()
            .all(|(uid_field, referenced)| uid_matches(uid_field, referenced));
    let reason = format!("node {node:?} can only request certificates for its own pods");
    if is_own_pod { Ok(()) } else { Err(Status::forbidden(kind, meta::name(request), &reason)) }
}

/// Checks an update by a node.
fn check_update(node: &str, kind: &Kind, old: &Value, new: &Value) -> Result<(), Status> {
    let reason = match kind.group_resource() {
        NODES => node_change_violation(node, old, new),
        PODS if differ(old, new, "/metadata/labels") => {
            Some(format!("node {node:?} cannot update labels through pod status"))
        }
        PODS if differ(old, new, "/metadata/ownerReferences") || differ(old, new, "/metadata/finalizers") => {
            Some(format!("node {node:?} cannot update ownerReferences or finalizers through pod status"))
        }
        // A node must not change these, because naming a claim here would give it access to the claim and its devices.
        PODS if differ(old, new, "/status/resourceClaimStatuses")
            || differ(old, new, "/status/extendedResourceClaimStatus") =>
        {
            Some(format!("node {node:?} cannot update resource claim statuses"))
        }
        PERSISTENT_VOLUME_CLAIMS if PROTECTED_PVC_FIELDS.iter().any(|pointer| differ(old, new, pointer)) => {
            Some(format!("node {node:?} can only update the capacity of a PersistentVolumeClaim"))
        }
        PERSISTENT_VOLUMES if !may_change_volume(node, old, new) => Some(format!(
            "node {node:?} can only set {DIRECTORY_ANNOTATION}={DIRECTORY_CREATED} and its own entry in \
             {USED_ON_ANNOTATION}, and remove the finalizer of a released volume"
        )),
        _ => None,
    };
    reason.map_or(Ok(()), |reason| Err(Status::forbidden(kind, meta::name(old), &reason)))
}

/// A node may only set the annotation which says that it has created a local volume's directory, record its own
/// use, and change the finalizers of a volume that is released for deletion.
fn may_change_volume(node: &str, old: &Value, new: &Value) -> bool {
    let mut expected = without_finalizers(old);
    if meta::annotation(new, DIRECTORY_ANNOTATION) == Some(DIRECTORY_CREATED) {
        expected["metadata"]["annotations"][DIRECTORY_ANNOTATION] = DIRECTORY_CREATED.into();
    }
    if let Some(machines) = meta::annotation(new, USED_ON_ANNOTATION)
        && other_machines(node, machines)
            .eq(other_machines(node, meta::annotation(old, USED_ON_ANNOTATION).unwrap_or("")))
    {
        expected["metadata"]["annotations"][USED_ON_ANNOTATION] = machines.into();
    }
    expected == without_finalizers(new) && (!differ(old, new, "/metadata/finalizers") || is_released_for_deletion(old))
}

fn other_machines<'a>(node: &'a str, machines: &'a str) -> impl Iterator<Item = &'a str> {
    machines.split_terminator(',').filter(move |machine| machine.split('/').next() != Some(node))
}

/// Strips finalizers and server-managed metadata.
fn without_finalizers(object: &Value) -> Value {
    let mut object = object.clone();
    if let Some(metadata) = object["metadata"].as_object_mut() {
        metadata.retain(|field, _| !matches!(field.as_str(), "finalizers" | "managedFields" | "resourceVersion"));
    }
    object
}

/// Returns the reason to reject a change to a Node. `old` is null on create.
fn node_change_violation(node: &str, old: &Value, new: &Value) -> Option<String> {
    let is_new = old.is_null();
    // A node may set taints only at registration.
    if !is_new && differ(old, new, "/spec/taints") {
        return Some(format!("node {node:?} is not allowed to modify taints"));
    }
    for field in ["ownerReferences", "finalizers"] {
        if differ(old, new, &format!("/metadata/{field}")) {
            return Some(format!("node {node:?} is not allowed to modify {field}"));
        }
    }
    for field in ASSIGNED_FIELDS {
        if differ(old, new, &format!("/spec/{field}")) {
            return Some(format!("node {node:?} is not allowed to modify {field}"));
        }
    }
    let labels = forbidden_labels(old, new);
    let verb = if is_new { "set the following" } else { "modify" };
    (!labels.is_empty()).then(|| format!("node {node:?} is not allowed to {verb} labels: {}", labels.join(", ")))
}

/// Returns the changed labels that a node may not set, sorted.
fn forbidden_labels<'a>(old: &'a Value, new: &'a Value) -> Vec<&'a str> {
    let labels = |object: &'a Value| object.pointer("/metadata/labels").and_then(Value::as_object);
    let (old, new) = (labels(old), labels(new));
    let keys = [old, new].into_iter().flatten().flat_map(|labels| labels.keys());
    let changed = keys.filter(|key| old.and_then(|labels| labels.get(*key)) != new.and_then(|labels| labels.get(*key)));
    let mut forbidden: Vec<&str> = changed.map(String::as_str).filter(|key| !names::is_kubelet_label(key)).collect();
    forbidden.sort_unstable();
    forbidden.dedup();
    forbidden
}

/// Compares a field, treating empty as absent.
fn differ(old: &Value, new: &Value, pointer: &str) -> bool {
    let field = |object: &Value| object.pointer(pointer).filter(|value| !is_empty(value)).cloned();
    field(old) != field(new)
}

fn is_empty(value: &Value) -> bool {
    match value {
        Value::Null => true,
        Value::Array(items) => items.is_empty(),
        Value::Object(fields) => fields.is_empty(),
        Value::String(text) => text.is_empty(),
        Value::Bool(_) | Value::Number(_) => false,
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use kinds::catalog::built_in;
    use serde_json::json;

    use super::*;

    #[test]
    fn node_records_only_its_own_use_of_a_volume() {
        let volume = |machines: &str| json!({"metadata": {"annotations": {USED_ON_ANNOTATION: machines}}});
        assert!(may_change_volume("a", &json!({"metadata": {}}), &volume("a/1")));
        for (new, is_allowed) in [("ab/1,a/2", true), ("a/2", false), ("ab/2,a/1", false), ("ab/1,c/1", false)] {
            assert_eq!(may_change_volume("a", &volume("a/1,ab/1"), &volume(new)), is_allowed, "{new}");
        }
    }

    fn kind(group: &str, plural: &str) -> &'static Arc<Kind> {
        built_in().by_plural(group, "v1", plural).unwrap()
    }

    /// Returns the denial's message, or "fine" if the request is admitted.
    fn outcome(result: Result<(), Status>) -> String {
        result.map_or_else(|status| status.message, |()| "fine".to_owned())
    }

    #[test]
    fn node_requests_certificates_only_for_own_pods() {
        let requests = kind("certificates.k8s.io", "podcertificaterequests");
        let request = |node: &str, [node_object, pod, account]: [&str; 3]| {
            json!({"metadata": {"name": "r"}, "spec": {"nodeName": node, "nodeUID": node_object, "podUID": pod,
                "serviceAccountName": "default", "serviceAccountUID": account}})
        };
        let object = |uid: &str, node: &str| json!({"metadata": {"uid": uid}, "spec": {"nodeName": node, "serviceAccountName": "default"}});
        // The UIDs of the Node, the pod and the ServiceAccount are "n", "p" and "s". The requesting node is "a".
        let (node_object, account) = (object("n", ""), object("s", ""));
        for (request, pod, is_allowed) in [
            (request("a", ["n", "p", "s"]), object("p", "a"), true),
            (request("a", ["n", "p", "s"]), object("p", "b"), false),
            (request("b", ["n", "p", "s"]), object("p", "a"), false),
            (request("a", ["n", "q", "s"]), object("p", "a"), false),
            (request("a", ["n", "p", "t"]), object("p", "a"), false),
            (request("a", ["m", "p", "s"]), object("p", "a"), false),
            (request("a", ["n", "", "s"]), Value::Null, false),
        ] {
            let outcome = check_pod_certificate_request("a", requests, &request, &node_object, &pod, &account);
            assert_eq!(outcome.is_ok(), is_allowed, "{request} {pod:?}");
        }
    }

    #[test]
    fn node_creates_only_mirror_pods() {
        let node_object = json!({"metadata": {"name": "a", "uid": "n"}});
        let owner = json!({"apiVersion": "v1", "kind": "Node", "name": "a", "uid": "n", "controller": true});
        let valid_pod = json!({"metadata": {"name": "p-a", "annotations": {well_known::MIRROR_POD_ANNOTATION: "x"}, "ownerReferences": [owner]},
            "spec": {"nodeName": "a", "containers": [{"name": "c"}], "volumes": [{"name": "h", "hostPath": {"path": "/"}}]}});
        let volumes = json!([{"name": "s", "secret": {"secretName": "s"}}]);
        for (pointer, value, fragment) in [
            ("/metadata/name", json!("q-a"), "fine"),
            ("/metadata/annotations", json!({}), "can only create mirror pods"),
            ("/spec/nodeName", json!("b"), "spec.nodeName set to itself"),
            ("/metadata/ownerReferences", json!([]), "an owner reference set to itself"),
            ("/metadata/ownerReferences/0/uid", json!("m"), "an owner reference set to itself"),
            ("/metadata/ownerReferences/0/name", json!("b"), "an owner reference set to itself"),
            ("/spec/volumes", volumes, "refer to other objects"),
            ("/spec/serviceAccountName", json!("admin"), "refer to other objects"),
            (
                "/spec/resourceClaims",
                json!([{"name": "x", "resourceClaimTemplateName": "t"}]),
                "refer to other objects",
            ),
        ] {
            let mut pod = valid_pod.clone();
            let (parent, key) = pointer.rsplit_once('/').unwrap();
            pod.pointer_mut(parent).unwrap()[key] = value;
            let message = outcome(check_mirror_pod("a", kind("", "pods"), &pod, &node_object));
            assert!(message.contains(fragment), "{pointer}: {message}");
        }
    }

    #[test]
    fn restricts_creates() {
        let (nodes, leases) = (kind("", "nodes"), kind("coordination.k8s.io", "leases"));
        let slices = built_in().by_plural("resource.k8s.io", "v1", "resourceslices").unwrap();
        for (kind, object, fragment) in [
            (nodes, json!({"metadata": {"name": "a", "labels": {"kubernetes.io/hostname": "a", "pool": "x"}}}), "fine"),
            (
                nodes,
                json!({"metadata": {"name": "a"}, "spec": {"taints": [{"key": "t", "effect": "NoSchedule"}]}}),
                "fine",
            ),
            (nodes, json!({"metadata": {"name": "b"}}), "node \"a\" is not allowed to modify node \"b\""),
            (nodes, json!({"metadata": {"generateName": "a"}}), "is not allowed to modify node"),
            (
                nodes,
                json!({"metadata": {"name": "a", "labels": {"pool": "x", "node-role.kubernetes.io/control-plane": "",
                    "node-restriction.kubernetes.io/x": "y"}}}),
                "labels: node-restriction.kubernetes.io/x, node-role.kubernetes.io/control-plane",
            ),
            (nodes, json!({"metadata": {"name": "a", "ownerReferences": [{"uid": "u"}]}}), "ownerReferences"),
            (nodes, json!({"metadata": {"name": "a", "finalizers": ["x/y"]}}), "finalizers"),
            (nodes, json!({"metadata": {"name": "a"}, "spec": {"podCIDR": "10.244.1.0/24"}}), "podCIDR"),
            (leases, json!({"metadata": {"name": "a"}}), "fine"),
            (leases, json!({"metadata": {"name": "b"}}), "can only access node lease with the same name"),
            (slices, json!({"metadata": {"name": "s"}, "spec": {"nodeName": "a"}}), "fine"),
            (slices, json!({"metadata": {"name": "s"}, "spec": {"nodeName": "b"}}), "with the same NodeName"),
            (kind("", "events"), json!({"metadata": {"name": "e"}}), "fine"),
        ] {
            let message = outcome(check_create("a", kind, &object));
            assert!(message.contains(fragment), "{object}: {message}");
        }
        // An agent's first hollow (simulated) node may act for its other hollow nodes.
        let sibling = json!({"metadata": {"name": "hollow-1.a"}});
        assert!([nodes, leases].iter().all(|kind| check_create("hollow-0.a", kind, &sibling).is_ok()));
    }

    #[test]
    fn restricts_node_updates() {
        let taint = json!([{"key": "t", "effect": "NoSchedule"}]);
        let old = json!({"metadata": {"name": "a", "labels": {"pool": "x", "node-role.kubernetes.io/w": ""}},
            "spec": {"taints": taint, "podCIDR": "10.244.1.0/24"}});
        for (pointer, value, fragment) in [
            ("/metadata/labels/pool", json!("y"), "fine"),
            ("/metadata/annotations", json!({"a": "b"}), "fine"),
            ("/metadata/finalizers", json!([]), "fine"),
            ("/spec/unschedulable", json!(true), "fine"),
            ("/metadata/labels", json!({"pool": "x"}), "modify labels: node-role.kubernetes.io/w"),
            ("/metadata/labels/node-restriction.kubernetes.io~1x", json!(""), "modify labels: node-restriction"),
            ("/metadata/finalizers", json!(["x.y/z"]), "modify finalizers"),
            ("/metadata/ownerReferences", json!([{"kind": "Node", "name": "b", "uid": "u"}]), "modify ownerReferences"),
            ("/spec/taints", json!([]), "modify taints"),
            ("/spec/podCIDR", json!("10.244.2.0/24"), "modify podCIDR"),
        ] {
            let mut new = old.clone();
            let (parent, key) = pointer.rsplit_once('/').unwrap();
            new.pointer_mut(parent).unwrap()[key.replace("~1", "/")] = value;
            let message = outcome(check_update("a", kind("", "nodes"), &old, &new));
            assert!(message.contains(fragment), "{pointer}: {message}");
        }
    }

    #[test]
    fn restricts_pod_status_updates() {
        let old = json!({"metadata": {"name": "p", "labels": {"app": "web"}}, "status": {"phase": "Running"}});
        for (pointer, value, fragment) in [
            ("/status/phase", json!("Failed"), "fine"),
            ("/metadata/annotations", json!({"h": "i"}), "fine"),
            ("/metadata/labels/app", json!("hijack"), "cannot update labels"),
            ("/metadata/labels/new", json!("x"), "cannot update labels"),
            ("/metadata/finalizers", json!(["a/b"]), "or finalizers"),
            ("/status/extendedResourceClaimStatus", json!({"resourceClaimName": "x"}), "claim statuses"),
            ("/status/resourceClaimStatuses", json!([{"name": "c", "resourceClaimName": "x"}]), "claim statuses"),
        ] {
            let mut new = old.clone();
            let (parent, key) = pointer.rsplit_once('/').unwrap();
            new.pointer_mut(parent).unwrap()[key] = value;
            let message = outcome(check_update("a", kind("", "pods"), &old, &new));
            assert!(message.contains(fragment), "{pointer}: {message}");
        }
    }

    #[test]
    fn restricts_pvc_status_updates() {
        let (kind, old) = (kinds::catalog::core("persistentvolumeclaims"), json!({"status": {"phase": "Bound"}}));
        for (new, is_allowed) in [
            (json!({"status": {"phase": "Bound", "capacity": {"storage": "2Gi"}}}), true),
            (json!({"status": {"phase": "Lost"}}), false),
            (json!({"metadata": {"ownerReferences": [{"uid": "gone"}]}, "status": {"phase": "Bound"}}), false),
        ] {
            assert_eq!(check_update("n", kind, &old, &new).is_ok(), is_allowed, "{new}");
        }
    }
}
