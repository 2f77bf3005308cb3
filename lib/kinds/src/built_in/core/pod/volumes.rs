//! Validates a pod's volumes.

use std::collections::{HashMap, HashSet};

use api::{
    json::{get, items, member, non_empty_str, str_field},
    meta::quantity::Quantity,
    pod::ephemeral_claim_name,
    validation::{
        field::{Errors, Path},
        names,
    },
};
use serde_json::Value;

use super::projected::{validate_downward_items, validate_projected};
use crate::{
    built_in::core::volume_source::{self, VolumeSourceTypes},
    object_meta,
};

/// Volumes by name.
pub type Volumes<'v> = HashMap<&'v str, &'v Value>;

/// The limit on `<volume name>:<targetPortal>`, which names the iSCSI interface of a custom initiator.
const MAX_ISCSI_INTERFACE_BYTES: usize = 64;

/// Returns the valid volumes. `pod_name` is empty for a template.
pub fn validate<'v>(errors: &mut Errors, path: &Path<'_>, spec: &'v Value, pod_name: &str) -> Volumes<'v> {
    let (list_path, volumes) = (path.child("volumes"), items(spec, "volumes"));
    let ephemeral = volumes.iter().filter(|volume| !pod_name.is_empty() && get(volume, "ephemeral").is_some());
    let ephemeral_claims: HashSet<String> =
        ephemeral.map(|volume| ephemeral_claim_name(pod_name, str_field(volume, "name"))).collect();
    let mut valid = Volumes::new();
    for (index, volume) in volumes.iter().enumerate() {
        let (field_path, name) = (list_path.index(index), str_field(volume, "name"));
        if let Some((kind, found)) = SOURCES.find(errors, &field_path, volume) {
            validate_source(errors, &field_path, kind, found);
            validate_derived_names(errors, &field_path.child("name"), volume, kind, pod_name);
        }
        if valid.contains_key(name) {
            errors.duplicate(&field_path.child("name"), &name.into());
        } else if errors.count_under(&field_path) == 0 {
            valid.insert(name, volume);
        }
        let claim = str_field(member(volume, "persistentVolumeClaim"), "claimName");
        if errors.is_strict() && ephemeral_claims.contains(claim) {
            let detail = "is the claim of one of this pod's ephemeral volumes";
            errors.invalid_str(&field_path.child("persistentVolumeClaim.claimName"), claim, detail);
        }
    }
    valid
}

/// Validates the names that are built from the volume's name.
fn validate_derived_names(errors: &mut Errors, path: &Path<'_>, volume: &Value, kind: &str, pod_name: &str) {
    let (name, iscsi) = (str_field(volume, "name"), member(volume, "iscsi"));
    if kind == "ephemeral" && !pod_name.is_empty() && !name.is_empty() {
        let claim = ephemeral_claim_name(pod_name, name);
        for message in names::dns1123_subdomain(&claim) {
            errors.invalid_str(path, name, &format!("the name of its claim, {claim:?}, {message}"));
        }
    }
    if get(iscsi, "initiatorName").is_some()
        && name.len() + 1 + str_field(iscsi, "targetPortal").len() > MAX_ISCSI_INTERFACE_BYTES
    {
        let detail = format!("with `initiatorName`, NAME:targetPortal may have {MAX_ISCSI_INTERFACE_BYTES} bytes");
        errors.invalid_str(path, name, &detail);
    }
}

const SOURCES: VolumeSourceTypes = VolumeSourceTypes {
    kinds: &[
        "emptyDir",
        "hostPath",
        "gitRepo",
        "gcePersistentDisk",
        "awsElasticBlockStore",
        "secret",
        "nfs",
        "iscsi",
        "glusterfs",
        "flocker",
        "persistentVolumeClaim",
        "rbd",
        "cinder",
        "cephfs",
        "quobyte",
        "downwardAPI",
        "fc",
        "flexVolume",
        "configMap",
        "azureFile",
        "vsphereVolume",
        "photonPersistentDisk",
        "portworxVolume",
        "azureDisk",
        "storageos",
        "projected",
        "scaleIO",
        "csi",
        "ephemeral",
        "image",
    ],
    may_coexist: None,
};

fn validate_source(errors: &mut Errors, volume_path: &Path<'_>, kind: &str, source: &Value) {
    let field_path = &volume_path.child(kind);
    match kind {
        "emptyDir" => {
            if let Some(limit) = source.get("sizeLimit")
                && Quantity::from_value(limit).is_ok_and(Quantity::is_negative)
            {
                errors.forbidden(&field_path.child("sizeLimit"), "must not be negative");
            }
        }
        "downwardAPI" => validate_downward_items(errors, field_path, source),
        "projected" => validate_projected(errors, field_path, source),
        "csi" => {
            validate_secret_ref(errors, &field_path.child("nodePublishSecretRef"), source.get("nodePublishSecretRef"));
            if let Some(name) = non_empty_str(&source["nodePublishSecretRef"], "name").filter(|_| errors.is_strict()) {
                // Kubernetes omits `nodePublishSecretRef` from the path.
                errors.invalid_each(&field_path.child("name"), name, names::dns1123_subdomain(name));
            }
        }
        "ephemeral" if errors.is_strict() => {
            let metadata = &source["volumeClaimTemplate"]["metadata"];
            validate_claim_metadata(errors, &field_path.child("volumeClaimTemplate.metadata"), metadata);
        }
        "gitRepo" => {
            let directory = str_field(source, "directory");
            errors.invalid_each(
                &field_path.child("directory"),
                directory,
                names::relative_path_without_backsteps(directory),
            );
        }
        "cinder" | "storageos" => validate_secret_ref(errors, &field_path.child("secretRef"), source.get("secretRef")),
        _ => volume_source::check(errors, volume_path, kind, source),
    }
}

fn validate_secret_ref(errors: &mut Errors, field_path: &Path<'_>, secret: Option<&Value>) {
    if secret.is_some_and(|secret| str_field(secret, "name").is_empty()) {
        errors.required(&field_path.child("name"), "");
    }
}

fn validate_claim_metadata(errors: &mut Errors, path: &Path<'_>, metadata: &Value) {
    object_meta::labels(errors, &path.child("labels"), metadata);
    object_meta::annotations(errors, &path.child("annotations"), metadata);
    for (key, value) in metadata.as_object().into_iter().flatten() {
        if !value.is_null() && key != "labels" && key != "annotations" {
            // Kubernetes' spelling.
            let key = if key == "uid" { "uID" } else { key };
            errors.forbidden(&path.child(key), "a claim template may have only labels and annotations");
        }
    }
}
