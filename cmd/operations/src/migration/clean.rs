//! Removes from an object what its cluster assigned to it, so that another cluster accepts it. Pure.

use api::{
    json::{items, items_mut, object_mut, set_default, str_field},
    meta,
    well_known::{
        BETA_STORAGE_PROVISIONER_ANNOTATION, BIND_COMPLETED_ANNOTATION, BOUND_BY_CONTROLLER_ANNOTATION,
        CREDENTIAL_ROTATION_ANNOTATION, JOB_CONTROLLER_UID_LABEL, JOB_TRACKING_FINALIZER, LEGACY_TOKEN_TYPE,
        NAMESPACE_NAME_LABEL, REVISION_ANNOTATION, SERVICE_ACCOUNT_UID_ANNOTATION, SIGNING_KEY_ANNOTATION,
        STORAGE_CLASS_ANNOTATION, STORAGE_PROVISIONER_ANNOTATION, TRUST_VERSION_ANNOTATION, USED_ON_ANNOTATION,
    },
};
use ingress_config::hosts::JOURNAL_ANNOTATION;
use serde_json::{Map, Value, json};

use super::object::{ObjectId, RBAC, remove};

const KEPT_METADATA: [&str; 4] = ["name", "namespace", "labels", "annotations"];
const ASSIGNED_ANNOTATIONS: &[&str] = &[
    JOB_TRACKING_FINALIZER,
    "cni.projectcalico.org/containerID",
    "cni.projectcalico.org/podIP*",
    REVISION_ANNOTATION,
    "deprecated.daemonset.template.generation",
    "helmcharts.cattle.io/managed-by",
    SERVICE_ACCOUNT_UID_ANNOTATION,
    CREDENTIAL_ROTATION_ANNOTATION,
    SIGNING_KEY_ANNOTATION,
    TRUST_VERSION_ANNOTATION,
    USED_ON_ANNOTATION,
    JOURNAL_ANNOTATION,
    "objectset.rio.cattle.io/*",
    BIND_COMPLETED_ANNOTATION,
    BOUND_BY_CONTROLLER_ANNOTATION,
    BETA_STORAGE_PROVISIONER_ANNOTATION,
    "volume.kubernetes.io/*",
];
const ASSIGNED_LABELS: &[&str] = &["kubernetes.io/legacy-token-*", NAMESPACE_NAME_LABEL, "objectset.rio.cattle.io/*"];
const JOB_UID_LABELS: &[&str] = &["controller-uid", JOB_CONTROLLER_UID_LABEL];

pub fn clean(object: &mut Value) {
    let id = ObjectId::of(object);
    match (id.group.as_str(), id.kind.as_str()) {
        ("", "Namespace") => remove(object, "", &["spec"]),
        ("", "Service") => clean_service(object_mut(object, "spec")),
        ("", "Pod") => clean_pod(object_mut(object, "spec")),
        ("", "PersistentVolumeClaim") => clean_claim(object),
        ("", "PersistentVolume") => {
            remove(object, "/spec/claimRef", &["uid", "resourceVersion"]);
            // Deleting the copy must not delete the data of the original.
            object_mut(object, "spec")["persistentVolumeReclaimPolicy"] = "Retain".into();
        }
        ("", "ServiceAccount") => remove_items(object, "secrets", &|secret| is_generated_token(&id.name, secret)),
        ("", "Secret") if object["type"] == LEGACY_TOKEN_TYPE => {
            remove(object, "/data", &["token", "ca.crt", "namespace"]);
        }
        ("batch", "Job") if object["spec"]["manualSelector"] != true => {
            remove(object, "/spec", &["selector"]);
            remove(object, "/metadata/labels", JOB_UID_LABELS);
            remove(object, "/spec/template/metadata/labels", JOB_UID_LABELS);
        }
        (RBAC, "ClusterRole") if object["aggregationRule"].is_object() => remove(object, "", &["rules"]),
        _ => {}
    }
    remove(object, "", &["status"]);
    remove(object, "/metadata/annotations", ASSIGNED_ANNOTATIONS);
    remove(object, "/metadata/labels", ASSIGNED_LABELS);
    if let Some(metadata) = object_mut(object, "metadata").as_object_mut() {
        metadata.retain(|key, value| {
            KEPT_METADATA.contains(&key.as_str()) && !value.as_object().is_some_and(Map::is_empty)
        });
    }
}

pub fn node_ports(service: &Value) -> impl Iterator<Item = u64> {
    let ports = items(&service["spec"], "ports").iter().map(|port| &port["nodePort"]);
    ports.chain([&service["spec"]["healthCheckNodePort"]]).filter_map(Value::as_u64)
}

/// Removes and returns the node ports of a Service that are taken, so that the server allocates others.
pub fn release_node_ports(object: &mut Value, is_taken: &dyn Fn(u64) -> bool) -> Vec<u64> {
    let mut released = Vec::new();
    if super::group_kind(object) == ("", "Service") {
        let mut release = |parent: &mut Value, key: &str| {
            if let Some(port) = parent[key].as_u64().filter(|port| is_taken(*port)) {
                remove(parent, "", &[key]);
                released.push(port);
            }
        };
        let spec = object_mut(object, "spec");
        items_mut(spec, "ports").iter_mut().for_each(|port| release(port, "nodePort"));
        release(spec, "healthCheckNodePort");
    }
    released
}

/// Whether an entry in the `secrets` of a ServiceAccount was added by the token controller.
pub fn is_generated_token(account: &str, secret: &Value) -> bool {
    let suffix = str_field(secret, "name").strip_prefix(account).and_then(|rest| rest.strip_prefix("-token-"));
    suffix.is_some_and(|suffix| suffix.len() == meta::GENERATED_SUFFIX_LEN)
}

fn clean_service(spec: &mut Value) {
    if spec["clusterIP"] != "None" {
        remove(spec, "", &["clusterIP", "clusterIPs"]);
    }
    // Other families were asked for, and a cluster that lacks them must refuse the Service.
    if spec["ipFamilies"] == json!(["IPv4"]) || spec["ipFamilyPolicy"] == "PreferDualStack" {
        remove(spec, "", &["ipFamilies"]);
    }
}

fn clean_pod(spec: &mut Value) {
    remove(spec, "", &["nodeName", "priority", "preemptionPolicy", "overhead", "ephemeralContainers"]);
    let is_token = |item: &Value| str_field(item, "name").starts_with("kube-api-access-");
    remove_items(spec, "volumes", &is_token);
    for list in ["initContainers", "containers"] {
        items_mut(spec, list).iter_mut().for_each(|container| remove_items(container, "volumeMounts", &is_token));
    }
}

fn clean_claim(claim: &mut Value) {
    let volume = str_field(&claim["spec"], "volumeName");
    if volume.is_empty() {
        return;
    }
    if volume.starts_with("pvc-") || meta::annotation(claim, STORAGE_PROVISIONER_ANNOTATION).is_some() {
        remove(claim, "/spec", &["volumeName", "dataSource", "dataSourceRef"]);
    } else if meta::annotation(claim, STORAGE_CLASS_ANNOTATION).is_none() {
        // The default class would not match the volume.
        set_default(&mut claim["spec"], "storageClassName", "");
    }
}

fn remove_items(parent: &mut Value, key: &str, is_removed: &dyn Fn(&Value) -> bool) {
    if let Some(list) = parent.get_mut(key).and_then(Value::as_array_mut) {
        list.retain(|item| !is_removed(item));
        if list.is_empty() {
            remove(parent, "", &[key]);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn journal_of_host_owners_is_not_copied() {
        let metadata = json!({"name": "kube-node-lease", "annotations": {JOURNAL_ANNOTATION: "[]"}});
        let mut namespace = json!({"apiVersion": "v1", "kind": "Namespace", "metadata": metadata});
        clean(&mut namespace);
        assert_eq!(namespace["metadata"], json!({"name": "kube-node-lease"}));
    }
}
