//! The Node authorizer. Pure.
//!
//! Nodes get the kubelet's permissions, plus what the service proxy, DNS and the pod network need. [`relations`]
//! resolves conditional verdicts. [`key_filter`] limits what a read returns, and NodeRestriction admission what a write
//! may change.

mod gateway;
pub mod ingress;
pub mod key_filter;
pub mod relations;
pub mod volume_secrets;

use std::borrow::Cow;

use api::{
    meta::selector::FieldSelector,
    net::gateway::GROUP as GATEWAY_GROUP,
    util::hollow::{self, may_act_for},
    well_known::VOLUME_NODE_LABEL,
};

use crate::{
    authz::node_graph::ReferenceKind,
    request::{
        info::{RequestInfo, Verb},
        query::Query,
    },
};

/// A decision, possibly conditional on cluster state. The string of a conditional variant is the requesting node's
/// name.
#[derive(Debug, PartialEq, Eq)]
pub enum Verdict {
    Allow,
    /// The reason, which may be empty.
    Deny(String),
    /// Allowed if the pod that the request names is bound to this node.
    IfPodOnNode(String),
    /// Allowed if the VolumeAttachment or ResourceSlice belongs to this node.
    IfOwnedByNode(String),
    /// Allowed if the volume is a local directory of this node. A delete also requires that it has been released.
    /// A node may also patch a `hostPath` or `local` volume that its pods use.
    IfVolumeReleased(String),
    /// Allowed if a pod bound to this node uses the volume.
    IfVolumeUsed(String),
    /// Allowed if a pod that is bound to this node refers to the object of this name, or if the node needs the
    /// object for a CSI volume, its Ingress and Gateway proxy, or cluster DNS.
    IfReferenced {
        node: String,
        kind: ReferenceKind,
        name: String,
    },
}

impl Verdict {
    pub fn deny() -> Verdict {
        Verdict::Deny(String::new())
    }

    pub fn allow_if(condition: bool) -> Verdict {
        if condition { Verdict::Allow } else { Verdict::deny() }
    }
}

/// Resources that every node may read in full, for services, DNS and the pod network.
const NODE_READABLE_RESOURCES: &[&str] = &[
    "services",
    "endpoints",
    "endpointslices.discovery.k8s.io",
    "nodes",
    "namespaces",
    "networkpolicies.networking.k8s.io",
    "ingresses.networking.k8s.io",
    "ingressclasses.networking.k8s.io",
    "middlewares.traefik.containo.us",
    "middlewares.traefik.io",
    "runtimeclasses.node.k8s.io",
    "csidrivers.storage.k8s.io",
    "clustertrustbundles.certificates.k8s.io",
];

/// The namespace of node Leases.
pub const NODE_LEASE_NAMESPACE: &str = "kube-node-lease";

/// A node reads what its pods need. It writes Events, and objects that belong to it or its pods.
pub fn authorize(node: &str, target: &RequestInfo, query: &Query) -> Verdict {
    use Verb::{Create, Delete, Get, List, Patch, Update, Watch};
    let resource = target.kind.resource();
    match (resource.as_str(), target.subresource(), target.verb) {
        (resource, "", Get | List | Watch) if NODE_READABLE_RESOURCES.contains(&resource) => Verdict::Allow,
        (_, "", Get | List | Watch) if target.kind.group == GATEWAY_GROUP => Verdict::Allow,
        ("nodes", "", Create) => Verdict::Allow,
        ("nodes", "" | "status", Get | Update | Patch) => Verdict::allow_if(may_act_for(node, &target.name)),
        ("pods", "", Get) => Verdict::IfPodOnNode(node.to_owned()),
        ("pods", "", List | Watch) => own_pods(node, target, query),
        // NodeRestriction limits these to mirror pods.
        ("pods", "", Create) => Verdict::Allow,
        ("pods", "status", Get | Update | Patch) => Verdict::IfPodOnNode(node.to_owned()),
        ("pods", "", Delete) => Verdict::IfPodOnNode(node.to_owned()),
        ("pods", "eviction", Create) => Verdict::IfPodOnNode(node.to_owned()),
        ("secrets", "", Get | List | Watch) => referenced(node, ReferenceKind::Secret, target, query),
        ("configmaps", "", Get | List | Watch) => referenced(node, ReferenceKind::ConfigMap, target, query),
        ("persistentvolumeclaims", "", Get) | ("persistentvolumeclaims", "status", Get | Update | Patch) => {
            referenced(node, ReferenceKind::Claim, target, query)
        }
        ("csinodes.storage.k8s.io", "", Create) => Verdict::Allow,
        ("csinodes.storage.k8s.io", "", Get | Update | Patch | Delete) => Verdict::allow_if(target.name == node),
        ("volumeattachments.storage.k8s.io", "", Get) => Verdict::IfOwnedByNode(node.to_owned()),
        ("persistentvolumes", "", Get) => Verdict::IfVolumeUsed(node.to_owned()),
        ("persistentvolumes", "", List | Watch) => own_volumes(node, query),
        ("persistentvolumes", "", Delete | Patch) => Verdict::IfVolumeReleased(node.to_owned()),
        ("resourceclaims.resource.k8s.io", "", Get) => referenced(node, ReferenceKind::DeviceClaim, target, query),
        ("resourceslices.resource.k8s.io", "", Create) => Verdict::Allow,
        ("resourceslices.resource.k8s.io", "", Get | Update | Patch | Delete) => {
            Verdict::IfOwnedByNode(node.to_owned())
        }
        ("resourceslices.resource.k8s.io", "", List | Watch) => own_slices(node, query),
        ("secrets" | "configmaps", ..) => Verdict::Deny("can only read resources of this type".to_owned()),
        ("serviceaccounts", "", Get) | ("serviceaccounts", "token", Create) => {
            referenced(node, ReferenceKind::ServiceAccount, target, query)
        }
        ("events" | "events.events.k8s.io", "", Create | Update | Patch) => Verdict::Allow,
        ("podcertificaterequests.certificates.k8s.io", "", Create | Get) => Verdict::Allow,
        ("leases.coordination.k8s.io", "", Create | Get | Update | Patch | Delete) => own_lease(node, target),
        _ => Verdict::deny(),
    }
}

/// Allows only pods bound to the node, by name or field selector.
fn own_pods(node: &str, target: &RequestInfo, query: &Query) -> Verdict {
    if !target.name.is_empty() {
        return Verdict::IfPodOnNode(node.to_owned());
    }
    let fields = field_selector(query);
    let selects_node = fields.exact("spec.nodeName").is_some_and(|name| may_act_for(node, name));
    // An agent that simulates hollow nodes selects the pods of all of them at once.
    let selects_hollow_agent =
        hollow::agent_of_first_node(node).is_some_and(|agent| fields.exact(hollow::HOLLOW_AGENT_LABEL) == Some(agent));
    match selects_node || selects_hollow_agent {
        true => Verdict::Allow,
        false => Verdict::Deny("can only list/watch pods with spec.nodeName field selector".to_owned()),
    }
}

fn own_slices(node: &str, query: &Query) -> Verdict {
    match field_selector(query).exact("spec.nodeName") == Some(node) {
        true => Verdict::Allow,
        false => Verdict::Deny("can only list/watch resourceslices with spec.nodeName field selector".to_owned()),
    }
}

/// Allows only the node's local volumes.
fn own_volumes(node: &str, query: &Query) -> Verdict {
    match query.get("labelSelector") == Some(&*format!("{VOLUME_NODE_LABEL}={node}")) {
        true => Verdict::Allow,
        false => Verdict::Deny(format!("can only list/watch volumes with the label {VOLUME_NODE_LABEL}")),
    }
}

/// Allows single objects only; a list or watch must select by name.
fn referenced(node: &str, kind: ReferenceKind, target: &RequestInfo, query: &Query) -> Verdict {
    if target.namespace.is_empty() {
        return Verdict::Deny("can only read namespaced object of this type".to_owned());
    }
    match &*name_of(target, query) {
        "" => Verdict::Deny("No Object name found".to_owned()),
        name => Verdict::IfReferenced { node: node.to_owned(), kind, name: name.to_owned() },
    }
}

/// Returns the name of the single object that a request targets, also from a `metadata.name` field selector.
pub fn name_of<'r>(target: &'r RequestInfo, query: &Query) -> Cow<'r, str> {
    match target.verb {
        Verb::List | Verb::Watch if target.name.is_empty() => {
            Cow::Owned(field_selector(query).exact("metadata.name").unwrap_or_default().to_owned())
        }
        _ => Cow::Borrowed(&target.name),
    }
}

/// An invalid selector grants nothing here, and is rejected later.
fn field_selector(query: &Query) -> FieldSelector {
    FieldSelector::parse(query.get("fieldSelector").unwrap_or_default()).unwrap_or_default()
}

fn own_lease(node: &str, target: &RequestInfo) -> Verdict {
    // On create the name is only in the body; NodeRestriction checks it.
    let is_own = may_act_for(node, &target.name) || target.verb == Verb::Create;
    match (target.namespace == NODE_LEASE_NAMESPACE, is_own) {
        (true, true) => Verdict::Allow,
        (true, false) => {
            Verdict::Deny("can only access node lease with the same name as the requesting node".to_owned())
        }
        (false, _) => Verdict::Deny(format!("can only access leases in the {NODE_LEASE_NAMESPACE:?} system namespace")),
    }
}

#[cfg(test)]
mod tests {
    use crate::{
        authz::routes::tests::{decide, user},
        request::user::NODES,
    };

    #[test]
    fn verdicts_by_node_and_resource() {
        let node = user("system:node:a", NODES);
        // Only the first of an agent's hollow (simulated) nodes may act for the others.
        let hollow = user("system:node:hollow-0.a", NODES);
        let second = user("system:node:hollow-1.a", NODES);
        for (identity, method, uri, want) in [
            (&node, "GET", "/api/v1/services?watch=1", "yes"),
            (&node, "GET", "/api/v1/pods?watch=1", "no"),
            (&node, "GET", "/api/v1/pods", "no"),
            (&node, "GET", "/api/v1/pods?fieldSelector=spec.nodeName%3Da", "yes"),
            (&node, "GET", "/api/v1/pods?watch=1&fieldSelector=spec.nodeName%3Da,status.phase%21%3DFailed", "yes"),
            (&node, "GET", "/api/v1/pods?fieldSelector=spec.nodeName%3Db", "no"),
            (&node, "GET", "/api/v1/pods?fieldSelector=spec.nodeName%21%3Da", "no"),
            (&node, "GET", "/api/v1/pods?fieldSelector=nonsense", "no"),
            (&node, "GET", "/api/v1/namespaces/n/pods/p", "if pod on node"),
            (&node, "GET", "/api/v1/watch/namespaces/n/pods/p", "if pod on node"),
            (&node, "DELETE", "/api/v1/namespaces/n/pods", "no"),
            (&node, "POST", "/api/v1/namespaces/n/pods", "yes"),
            (&node, "PUT", "/api/v1/namespaces/n/pods/p", "no"),
            (&node, "GET", "/api/v1/secrets", "no"),
            (&node, "GET", "/api/v1/namespaces/n/secrets", "no"),
            (&node, "GET", "/api/v1/namespaces/n/secrets?watch=1", "no"),
            (&node, "GET", "/api/v1/namespaces/n/secrets/x", "if x referenced"),
            (&node, "GET", "/api/v1/namespaces/n/secrets?fieldSelector=metadata.name%3Dx", "if x referenced"),
            (&node, "GET", "/api/v1/secrets?fieldSelector=metadata.name%3Dx", "no"),
            (&node, "GET", "/api/v1/namespaces/n/configmaps/x", "if x referenced"),
            (&node, "PUT", "/api/v1/namespaces/n/configmaps/x", "no"),
            (&node, "GET", "/api/v1/configmaps", "no"),
            (&node, "GET", "/api/v1/namespaces/n/persistentvolumeclaims/x", "if x referenced"),
            (&node, "GET", "/api/v1/persistentvolumes?watch=1", "no"),
            (&node, "GET", "/api/v1/persistentvolumes?labelSelector=minik8s.io%2Fnode%3Da", "yes"),
            (&node, "GET", "/api/v1/persistentvolumes?labelSelector=minik8s.io%2Fnode%3Dother", "no"),
            (&node, "GET", "/api/v1/persistentvolumes/v", "if volume used"),
            (&node, "DELETE", "/api/v1/persistentvolumes/v", "if volume released"),
            (&node, "PATCH", "/api/v1/persistentvolumes/v", "if volume released"),
            (&node, "PUT", "/api/v1/persistentvolumes/v", "no"),
            (&node, "GET", "/apis/storage.k8s.io/v1/volumeattachments/v", "if owned by node"),
            (&node, "GET", "/apis/storage.k8s.io/v1/volumeattachments", "no"),
            (&node, "PATCH", "/apis/storage.k8s.io/v1/csinodes/a", "yes"),
            (&node, "PATCH", "/apis/storage.k8s.io/v1/csinodes/b", "no"),
            (&node, "GET", "/api/v1/namespaces/n/serviceaccounts/x", "if x referenced"),
            (&node, "GET", "/api/v1/namespaces/n/serviceaccounts", "no"),
            (&node, "POST", "/api/v1/namespaces/n/serviceaccounts/x/token", "if x referenced"),
            (&node, "POST", "/api/v1/namespaces/n/secrets", "no"),
            (&node, "PATCH", "/api/v1/nodes/a/status", "yes"),
            (&node, "PATCH", "/api/v1/nodes/b/status", "no"),
            (&node, "DELETE", "/api/v1/nodes/a", "no"),
            (&node, "PATCH", "/api/v1/namespaces/n/pods/p/status", "if pod on node"),
            (&node, "DELETE", "/api/v1/namespaces/n/pods/p", "if pod on node"),
            (&node, "PATCH", "/api/v1/namespaces/n/pods/p", "no"),
            (&node, "GET", "/api/v1/namespaces/n/pods/p/exec", "no"),
            (&node, "POST", "/api/v1/namespaces/n/events", "yes"),
            (&node, "PUT", "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases/a", "yes"),
            (&node, "PUT", "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases/b", "no"),
            (&node, "PUT", "/apis/coordination.k8s.io/v1/namespaces/default/leases/a", "no"),
            (&node, "POST", "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases", "yes"),
            (&node, "POST", "/apis/coordination.k8s.io/v1/namespaces/default/leases", "no"),
            (&node, "GET", "/apis/coordination.k8s.io/v1/leases", "no"),
            (&node, "GET", "/api/v1/pods?fieldSelector=minik8s.io/hollow%3Da", "no"),
            (&node, "PATCH", "/api/v1/nodes/hollow-1.a/status", "no"),
            (&hollow, "GET", "/api/v1/pods?fieldSelector=minik8s.io/hollow%3Da", "yes"),
            (&hollow, "GET", "/api/v1/pods?fieldSelector=minik8s.io/hollow%3Db", "no"),
            (&hollow, "GET", "/api/v1/pods?fieldSelector=minik8s.io/hollow%21%3Db", "no"),
            (&hollow, "GET", "/api/v1/pods?fieldSelector=spec.nodeName%3Dhollow-1.a", "yes"),
            (&hollow, "GET", "/api/v1/pods?fieldSelector=spec.nodeName%3Da", "no"),
            (&hollow, "PATCH", "/api/v1/nodes/hollow-1.a/status", "yes"),
            (&hollow, "PATCH", "/api/v1/nodes/a/status", "no"),
            (&hollow, "PATCH", "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases/hollow-1.a", "yes"),
            (&hollow, "PATCH", "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases/hollow-1.b", "no"),
            (&second, "PATCH", "/api/v1/nodes/hollow-2.a/status", "no"),
        ] {
            assert_eq!(decide(identity, method, uri), want, "{} {method} {uri}", identity.user);
        }
    }
}
