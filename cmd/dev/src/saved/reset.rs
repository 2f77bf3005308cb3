//! Adapts saved objects to a clone, in which no pod has run yet. Pure.
//!
//! Invariant: no built-in object claims that a pod is ready, and none waits for a process of the original.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    path::Path,
};

use api::{
    json::{items_mut, object_mut, str_field},
    meta, pod,
    volume_move::MOVE_ANNOTATION,
    well_known::{AVOIDED_NODES_ANNOTATION, PREVIOUS_UID_ANNOTATION},
};
use apiserver::clone::Record;
use operations::local_volume::local_handle;
use serde_json::{Value, json};
use shared::{agent_ports::WIREGUARD_ANNOTATION, network_policy};

use super::objects::{self, remove_fields};

/// The lock of client-go's leader election on a ConfigMap or Endpoints.
const LEADER_ANNOTATION: &str = "control-plane.alpha.kubernetes.io/leader";
/// What the API server and the control plane, and not the node, write to a pod's status.
const KEPT_POD_STATUS: [&str; 4] = ["qosClass", "conditions", "resourceClaimStatuses", "extendedResourceClaimStatus"];

pub struct Target<'a> {
    /// The UID of the namespace `kube-system`.
    pub cluster_id: String,
    pub kubelets: &'a BTreeMap<String, Kubelet>,
    pub original_data_dir: &'a Path,
    pub data_dir: &'a Path,
    /// In RFC 3339.
    pub now: String,
}

pub struct Kubelet {
    pub ips: Vec<IpAddr>,
    pub port: u16,
}

/// What [`reset`] needs to know of the saved cluster.
pub struct Original {
    node_addresses: BTreeSet<IpAddr>,
    cluster_id: Option<String>,
}

impl Original {
    /// The records that [`Original::of`] needs.
    pub const RESOURCES: [&str; 2] = ["namespaces", "nodes"];

    pub fn of(records: &[Record]) -> Original {
        let system = objects::of_resource(records, "namespaces").find(|it| meta::name(it) == "kube-system");
        Original {
            node_addresses: objects::node_addresses(records),
            cluster_id: system.map(|namespace| meta::uid(namespace).to_owned()),
        }
    }
}

pub fn reset(record: &mut Record, original: &Original, target: &Target<'_>) {
    if !record.value.is_object() {
        return;
    }
    reset_object(Record::resource_of(&record.key), &mut record.value, target, &original.node_addresses);
    move_host_paths(&mut record.value, target);
    if let Some(original_id) = &original.cluster_id {
        replace_uid(&mut record.value, original_id, &target.cluster_id);
    }
}

fn reset_object(resource: &str, object: &mut Value, target: &Target<'_>, node_addresses: &BTreeSet<IpAddr>) {
    let is_node = |entry: &Value, field| str_field(entry, field).parse().is_ok_and(|ip| node_addresses.contains(&ip));
    match resource {
        "nodes" => reset_node(object, target),
        "pods" if !pod::is_terminal_phase(pod::phase(object)) => reset_pod(object),
        "deployments.apps" | "replicasets.apps" | "statefulsets.apps" | "replicationcontrollers" => {
            zero_counts(object, &["readyReplicas", "availableReplicas"]);
            if object["spec"]["replicas"] != 0 {
                mark_unavailable(object, "MinimumReplicasUnavailable", &target.now);
            }
        }
        "daemonsets.apps" => zero_counts(object, &["numberReady", "numberAvailable"]),
        "jobs.batch" => zero_counts(object, &["ready"]),
        "poddisruptionbudgets.policy" => zero_counts(object, &["currentHealthy", "disruptionsAllowed"]),
        "apiservices.apiregistration.k8s.io" if object["spec"]["service"].is_object() => {
            mark_unavailable(object, "MissingEndpoints", &target.now);
        }
        "endpointslices.discovery.k8s.io" => {
            let lists_peers = meta::label(object, network_policy::PEER).is_some();
            retain(object, "/endpoints", |endpoint| !lists_peers && !is_pod(endpoint));
        }
        "endpoints" => {
            let has_pods = |list: &Value| list.as_array().is_some_and(|addresses| addresses.iter().any(is_pod));
            retain(object, "/subsets", |it| !has_pods(&it["addresses"]) && !has_pods(&it["notReadyAddresses"]));
            meta::unset_annotation(object, LEADER_ANNOTATION);
        }
        "services" | "ingresses.networking.k8s.io" => {
            retain(object, "/status/loadBalancer/ingress", |ingress| !is_node(ingress, "ip"));
        }
        "gateways.gateway.networking.k8s.io" => retain(object, "/status/addresses", |it| !is_node(it, "value")),
        // A candidate acquires a Lease without a holder at once.
        "leases.coordination.k8s.io" => remove_fields(object, "/spec", &["holderIdentity"]),
        "configmaps" => meta::unset_annotation(object, LEADER_ANNOTATION),
        "persistentvolumes" if local_handle(object).is_some() => meta::unset_annotation(object, MOVE_ANNOTATION),
        "persistentvolumes" => keep_storage(object, "/spec/persistentVolumeReclaimPolicy"),
        "volumesnapshotcontents.snapshot.storage.k8s.io" => keep_storage(object, "/spec/deletionPolicy"),
        _ => {}
    }
}

/// Sets the new address now: a webhook may have to admit the node's registration, and is reached through its node.
fn reset_node(node: &mut Value, target: &Target<'_>) {
    remove_fields(
        node,
        "/metadata/annotations",
        &[AVOIDED_NODES_ANNOTATION, PREVIOUS_UID_ANNOTATION, WIREGUARD_ANNOTATION],
    );
    remove_fields(node, "/status", &["conditions", "addresses", "images", "volumesInUse"]);
    if let Some(Kubelet { ips, port }) = target.kubelets.get(meta::name(node))
        && let Some(status) = object_mut(node, "status").as_object_mut()
    {
        let addresses = ips.iter().map(|ip| json!({"type": "InternalIP", "address": ip}));
        status.insert("addresses".to_owned(), addresses.collect());
        status.insert("daemonEndpoints".to_owned(), json!({"kubeletEndpoint": {"Port": port}}));
    }
}

/// The node takes the pod for a new one, and so starts it without back-off, whatever its restart policy.
fn reset_pod(pod: &mut Value) {
    remove_fields(pod, "/spec", &["ephemeralContainers"]);
    retain(pod, "/status/conditions", |condition| condition["type"] == "PodScheduled");
    if let Some(status) = object_mut(pod, "status").as_object_mut() {
        status.retain(|field, _| KEPT_POD_STATUS.contains(&field.as_str()));
        status.insert("phase".to_owned(), "Pending".into());
    }
}

/// The storage is still the original's, so a deletion in the clone must leave it.
fn keep_storage(object: &mut Value, policy_pointer: &str) {
    if let Some(policy) = object.pointer_mut(policy_pointer) {
        *policy = "Retain".into();
    }
}

fn zero_counts(object: &mut Value, fields: &[&str]) {
    for field in fields {
        if let Some(count) = object.get_mut("status").and_then(|status| status.get_mut(field)) {
            *count = 0.into();
        }
    }
}

fn mark_unavailable(object: &mut Value, reason: &str, now: &str) {
    let conditions = items_mut(object_mut(object, "status"), "conditions");
    for condition in conditions.iter_mut().filter(|condition| condition["type"] == "Available") {
        condition["status"] = "False".into();
        condition["reason"] = reason.into();
        condition["message"] = "The pods have not started since the cluster was cloned.".into();
        condition["lastTransitionTime"] = now.into();
    }
}

/// Keeps the clone's pods out of the original's data directory. Templates change like their pods, so nothing rolls out.
fn move_host_paths(value: &mut Value, target: &Target<'_>) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(|item| move_host_paths(item, target)),
        Value::Object(fields) => {
            for (name, field) in fields {
                if matches!(name.as_str(), "hostPath" | "local")
                    && let Some(Value::String(path)) = field.get_mut("path")
                    && let Ok(rest) = Path::new(path.as_str()).strip_prefix(target.original_data_dir)
                {
                    *path = target.data_dir.join(rest).display().to_string();
                }
                move_host_paths(field, target);
            }
        }
        _ => {}
    }
}

fn replace_uid(object: &mut Value, old: &str, new: &str) {
    if meta::uid(object) == old {
        meta::set_uid(object, new);
    }
    let owners = items_mut(object_mut(object, "metadata"), "ownerReferences");
    for owner in owners.iter_mut().filter(|owner| owner["uid"] == old) {
        owner["uid"] = new.into();
    }
}

fn is_pod(endpoint: &Value) -> bool {
    endpoint["targetRef"]["kind"] == "Pod"
}

fn retain(object: &mut Value, pointer: &str, keep: impl FnMut(&Value) -> bool) {
    if let Some(list) = object.pointer_mut(pointer).and_then(Value::as_array_mut) {
        list.retain(keep);
    }
}
