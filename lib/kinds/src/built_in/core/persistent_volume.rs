//! PersistentVolume: storage that outlives the pods that use it.

use api::{
    json::{copy_field, non_empty_str, set_default, set_default_str, str_field},
    meta,
    meta::{quantity::Quantity, time},
    validation::{
        field::{Errors, Path},
        names,
        names::Rule,
    },
    volume_move, well_known,
    well_known::{
        ARCH_LABEL, BETA_ARCH_LABEL, BETA_INSTANCE_TYPE_LABEL, BETA_OS_LABEL, BETA_REGION_LABEL, BETA_ZONE_LABEL,
        INSTANCE_TYPE_LABEL, MOUNT_OPTIONS_ANNOTATION, OS_LABEL, PV_PROTECTION_FINALIZER,
    },
};
use serde_json::{Value, json};

use super::{
    persistent_volume_claim::{phase, size, storage_class, warn_deprecated_annotations},
    pod::{warnings, warnings::Warnings},
    resource_names::amounts,
    volume_source,
    volume_source::VolumeSourceTypes,
};
use crate::{
    built_in::printer,
    kind::{Context, Kind, Scope, Strategy, Subresource, UpdateScope, cow_strs},
    table::Column,
};

pub fn kind() -> Kind {
    Kind {
        short_names: cow_strs(&["pv"]),
        scope: Scope::Cluster,
        subresources: vec![Subresource::status()],
        columns: vec![
            Column::name(),
            Column::string("Capacity", "The capacity of the volume."),
            Column::string("Access Modes", "The ways the volume can be mounted."),
            Column::string("Reclaim Policy", "What happens to the volume when its claim is released.")
                .string_at("/spec/persistentVolumeReclaimPolicy"),
            Column::string("Status", "The phase of the volume."),
            Column::string("Claim", "The bound claim."),
            Column::string("StorageClass", "The name of the StorageClass."),
            Column::string("VolumeAttributesClass", "The name of the VolumeAttributesClass."),
            Column::string("Reason", "Why it failed.").string_at("/status/reason"),
            Column::age(),
            Column::string("VolumeMode", "Filesystem or Block.").wide(),
        ],
        generation_fields: &[],
        strategy: &PersistentVolumes,
        returns_deleted_object: true,
        ..Kind::built_in("", "PersistentVolume", "persistentvolumes")
    }
}

/// Volume sources in the order Kubernetes checks them; the first one wins.
const SOURCES: VolumeSourceTypes = VolumeSourceTypes {
    kinds: &[
        "hostPath",
        "gcePersistentDisk",
        "awsElasticBlockStore",
        "glusterfs",
        "flocker",
        "nfs",
        "rbd",
        "quobyte",
        "cephfs",
        "iscsi",
        "cinder",
        "fc",
        "flexVolume",
        "azureFile",
        "vsphereVolume",
        "photonPersistentDisk",
        "portworxVolume",
        "azureDisk",
        "scaleIO",
        "local",
        "storageos",
        "csi",
    ],
    may_coexist: Some("flexVolume"),
};

/// Sources that do not support the mount options annotation.
const SOURCES_WITHOUT_MOUNT_OPTIONS: [&str; 9] =
    ["hostPath", "flocker", "fc", "flexVolume", "portworxVolume", "scaleIO", "local", "storageos", "csi"];

struct PersistentVolumes;

impl Strategy for PersistentVolumes {
    fn default(&self, object: &mut Value) {
        if let Some(spec) = object.get_mut("spec") {
            set_default_str(spec, "persistentVolumeReclaimPolicy", "Retain");
            set_default(spec, "volumeMode", "Filesystem");
        }
    }

    fn prepare_create(&self, object: &mut Value, context: &Context<'_>) {
        object["status"] = json!({"phase": "Pending", "lastPhaseTransitionTime": time::rfc3339(context.now)});
        meta::add_finalizer(object, PV_PROTECTION_FINALIZER);
    }

    fn prepare_update(&self, new: &mut Value, old: &Value, scope: UpdateScope, context: &Context<'_>) {
        const TRANSITION_TIME: &str = "lastPhaseTransitionTime";
        let (UpdateScope::Status, Some(status), old_status) = (scope, new.get_mut("status"), &old["status"]) else {
            return;
        };
        let is_same_phase = status["phase"] == old_status["phase"];
        if is_same_phase && status.get(TRANSITION_TIME).is_none() {
            copy_field(status, old_status, TRANSITION_TIME);
        } else if !is_same_phase
            && (status.get(TRANSITION_TIME).is_none() || status.get(TRANSITION_TIME) == old_status.get(TRANSITION_TIME))
        {
            status[TRANSITION_TIME] = time::rfc3339(context.now).into();
        }
    }

    fn validate(&self, errors: &mut Errors, object: &Value) {
        let (path, spec) = (Path::root("spec"), &object["spec"]);
        validate_capacity(errors, &path.child("capacity"), spec);
        validate_source(errors, &path, spec, meta::name(object));
        let policy_path = path.child("persistentVolumeReclaimPolicy");
        errors.one_of(
            &policy_path,
            non_empty_str(spec, "persistentVolumeReclaimPolicy"),
            &["Delete", "Recycle", "Retain"],
        );
        errors.one_of(&path.child("volumeMode"), spec["volumeMode"].as_str(), &["Block", "Filesystem"]);
        let host_path = spec["hostPath"]["path"].as_str().unwrap_or_default();
        if str_field(spec, "persistentVolumeReclaimPolicy") == "Recycle" && is_root(host_path) {
            errors.forbidden(&policy_path, "may not be 'recycle' for a hostPath mount of '/'");
        }
        for key in ["storageClassName", "volumeAttributesClassName"] {
            if let Some(class) = non_empty_str(spec, key) {
                errors.invalid_each(&path.child(key), class, names::dns1123_subdomain(class));
            }
        }
        if let Some(class) = spec.get("volumeAttributesClassName") {
            if class == "" {
                errors.required(&path.child("volumeAttributesClassName"), "");
            }
            if spec.get("csi").is_none() {
                errors.required(&path.child("csi"), "has to be specified when using volumeAttributesClassName");
            }
        }
        if meta::annotation(object, MOUNT_OPTIONS_ANNOTATION).is_some()
            && SOURCES.kinds.iter().all(|key| spec.get(key).is_none() || SOURCES_WITHOUT_MOUNT_OPTIONS.contains(key))
        {
            let path = Path::root("metadata.annotations");
            errors
                .forbidden(&path.child(MOUNT_OPTIONS_ANNOTATION), "may not specify mount options for this volume type");
        }
    }

    fn validate_update(&self, errors: &mut Errors, new: &Value, old: &Value, scope: UpdateScope) {
        if scope != UpdateScope::Main {
            return;
        }
        let is_moved = volume_move::is_switch(new, old);
        let (new, old, path) = (&new["spec"], &old["spec"], Path::root("spec"));
        let mut masked = new.clone();
        // The expansion secret may be added later.
        const EXPAND_SECRET: &str = "controllerExpandSecretRef";
        if let (Some(new), Some(old)) = (masked.get_mut("csi"), old.get("csi"))
            && old.get(EXPAND_SECRET).is_none()
        {
            copy_field(new, old, EXPAND_SECRET);
        }
        if SOURCES.kinds.iter().any(|key| masked.get(key) != old.get(key)) {
            errors.forbidden(
                &path.child("persistentvolumesource"),
                "spec.persistentvolumesource is immutable after creation",
            );
        }
        errors.immutable(&Path::root("volumeMode"), new.get("volumeMode"), old.get("volumeMode"));
        if !is_moved
            && old.get("nodeAffinity").is_some_and(|affinity| !is_same_affinity(&new["nodeAffinity"], affinity))
        {
            errors.immutable(&Path::root("nodeAffinity"), new.get("nodeAffinity"), old.get("nodeAffinity"));
        }
        if old.get("volumeAttributesClassName").is_some() && new.get("volumeAttributesClassName").is_none() {
            errors.forbidden(&path.child("volumeAttributesClassName"), "may be changed, but not removed");
        }
    }

    fn warnings(&self, object: &Value, _old: Option<&Value>) -> Vec<String> {
        let (mut out, path, spec) = (Warnings::default(), Path::root("spec"), &object["spec"]);
        warn_deprecated_annotations(&mut out, object);
        if str_field(spec, "persistentVolumeReclaimPolicy") == "Recycle" {
            let message = "The Recycle reclaim policy is deprecated. Instead, the recommended approach is to use dynamic \
                       provisioning.";
            out.warn(&path.child("persistentVolumeReclaimPolicy"), message);
        }
        let field_path = path.child("nodeAffinity");
        warnings::node_selector(&mut out, &field_path.child("required"), &spec["nodeAffinity"]["required"]);
        warnings::volume_source(&mut out, &path, spec);
        if ["csi", "hostPath", "local", "nfs"].iter().all(|source| spec[source].is_null()) {
            out.warn(&path, "this volume type is not supported by minik8s; use its CSI driver");
        }
        if meta::annotation(object, "pv.beta.kubernetes.io/gid").is_some() {
            let message = "pv.beta.kubernetes.io/gid is not supported by minik8s; set the pod's supplementalGroups";
            out.warn(&Path::root("metadata.annotations"), message);
        }
        out.0
    }

    fn cells(&self, object: &Value, _now: i64) -> Vec<Value> {
        let spec = &object["spec"];
        let claim =
            spec.get("claimRef").map(|claim| format!("{}/{}", str_field(claim, "namespace"), str_field(claim, "name")));
        vec![
            size(&spec["capacity"]).into(),
            printer::access_modes(spec).into(),
            phase(object).into(),
            claim.unwrap_or_default().into(),
            storage_class(object).into(),
            printer::text_or_unset(spec, "volumeAttributesClassName").into(),
            printer::text_or_unset(spec, "volumeMode").into(),
        ]
    }
}

/// The beta node labels and their successors.
const RENAMED_LABELS: [(&str, &str); 5] = [
    (BETA_ZONE_LABEL, well_known::ZONE_LABEL),
    (BETA_REGION_LABEL, well_known::REGION_LABEL),
    (BETA_OS_LABEL, OS_LABEL),
    (BETA_ARCH_LABEL, ARCH_LABEL),
    (BETA_INSTANCE_TYPE_LABEL, INSTANCE_TYPE_LABEL),
];

/// Compares node affinities, or parts of them. A beta label may have been replaced by its successor.
fn is_same_affinity(new: &Value, old: &Value) -> bool {
    match (new, old) {
        (Value::Array(new), Value::Array(old)) => {
            new.len() == old.len() && new.iter().zip(old).all(|(new, old)| is_same_affinity(new, old))
        }
        (Value::Object(fields), Value::Object(old_fields)) => {
            let is_renamed = RENAMED_LABELS.contains(&(str_field(old, "key"), str_field(new, "key")));
            fields.len() == old_fields.len()
                && fields.iter().all(|(name, value)| is_renamed && name == "key" || is_same_affinity(value, &old[name]))
        }
        _ => new == old,
    }
}

fn is_root(path: &str) -> bool {
    path.starts_with('/') && path.split('/').all(|segment| matches!(segment, "" | "."))
}

fn validate_capacity(errors: &mut Errors, field_path: &Path<'_>, spec: &Value) {
    let has_storage = spec["capacity"].get("storage").is_some();
    let mut count = 0;
    for (name, amount) in amounts(spec, "capacity") {
        count += 1;
        if amount < Quantity::ZERO {
            errors.invalid(&field_path.key(name), &amount.to_string().into(), "must be a valid resource quantity");
        }
        if amount <= Quantity::ZERO {
            errors.invalid(&field_path.key(name), &amount.to_string().into(), "must be greater than zero");
        }
    }
    if count == 0 {
        errors.required(field_path, "");
    }
    if count != 1 || !has_storage {
        errors.not_supported(field_path, &spec["capacity"].to_string(), &["storage"]);
    }
}

/// Validates the volume source, of which there must be exactly one. `name` is the volume's, whose length iSCSI limits.
pub fn validate_source(errors: &mut Errors, path: &Path<'_>, spec: &Value, name: &str) {
    let Some((kind, source)) = SOURCES.find(errors, path, spec) else { return };
    let field_path = path.child(kind);
    volume_source::check(errors, path, kind, source);
    validate_secret_refs(errors, &field_path, kind, source);
    if let Some(flex) = spec.get("flexVolume").filter(|_| kind != "flexVolume") {
        volume_source::check(errors, path, "flexVolume", flex);
    }
    if kind == "local" && spec.get("nodeAffinity").is_none() {
        errors.required(&path.child("nodeAffinity"), "Local volume requires node affinity");
    }
    if kind == "azureFile" && source["secretNamespace"] == "" {
        errors.required(&field_path.child("secretNamespace"), "");
    }
    let portal = str_field(source, "targetPortal");
    if source.get("initiatorName").is_some() && name.len() + ":".len() + portal.len() > 64 {
        let detail = "total length of <volume name>:<iscsi.targetPortal> must be under 64 characters if iscsi.initiatorName is specified";
        // Kubernetes' spelling.
        errors.invalid_str(&field_path.child("targetportal"), portal, detail);
    }
}

/// Validates secret references, which need a namespace because volumes have none.
fn validate_secret_refs(errors: &mut Errors, field_path: &Path<'_>, kind: &str, source: &Value) {
    const REFERENCE_FIELDS: [(&str, Rule); 2] =
        [("name", names::dns1123_subdomain), ("namespace", names::dns1123_label)];
    let (keys, reference_fields): (&[&str], _) = match kind {
        "csi" => (
            &["controllerPublishSecretRef", "controllerExpandSecretRef", "nodePublishSecretRef", "nodeExpandSecretRef"],
            &REFERENCE_FIELDS[..],
        ),
        "cinder" | "storageos" => (&["secretRef"], &REFERENCE_FIELDS[..]),
        "iscsi" => (&["secretRef"], &REFERENCE_FIELDS[..1]),
        _ => return,
    };
    for (key, secret) in keys.iter().filter_map(|key| Some((key, source.get(key)?))) {
        let field_path = field_path.child(key);
        for (field, rule) in reference_fields {
            match non_empty_str(secret, field) {
                None => errors.required(&field_path.child(field), ""),
                Some(text) if kind == "csi" => errors.invalid_each(&field_path.child(field), text, rule(text)),
                Some(_) => {}
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::table;

    fn volume(spec: Value) -> Value {
        let mut object = json!({"metadata": {"name": "a"},
            "spec": {"capacity": {"storage": "1Gi"}, "accessModes": ["ReadWriteOnce"]}});
        for (key, value) in spec.as_object().expect("fields") {
            object["spec"][key] = value.clone();
        }
        kind().default(&mut object);
        object
    }

    #[test]
    fn requires_one_valid_source() {
        let nfs = json!({"server": "a", "path": "/b"});
        let table = [
            (json!({"nfs": nfs}), ""),
            (json!({}), "spec"),
            (json!({"nfs": nfs, "hostPath": {"path": "/a"}}), "spec.nfs"),
            (json!({"nfs": nfs, "capacity": {"cpu": "1"}}), "spec.capacity"),
            (json!({"nfs": nfs, "volumeAttributesClassName": "a"}), "spec.csi"),
            (json!({"local": {"path": "/a"}}), "spec.nodeAffinity"),
            (
                json!({"hostPath": {"path": "/./"}, "persistentVolumeReclaimPolicy": "Recycle"}),
                "spec.persistentVolumeReclaimPolicy",
            ),
            (
                json!({"csi": {"driver": "A.io", "volumeHandle": "h", "nodePublishSecretRef": {"name": "s"}}}),
                "spec.csi.nodePublishSecretRef.namespace",
            ),
            (json!({"iscsi": {"targetPortal": "a", "iqn": "x", "lun": 1}}), "spec.iscsi.iqn"),
        ];
        for (spec, expected) in table {
            let fields: Vec<String> = kind().validate(&volume(spec.clone())).into_iter().map(|c| c.field).collect();
            assert_eq!(fields.join(" "), expected, "{spec}");
        }
    }

    #[test]
    fn source_is_immutable() {
        let csi = |secret_ref: Value| {
            volume(json!({"csi": {"driver": "a", "volumeHandle": "h", "controllerExpandSecretRef": secret_ref}}))
        };
        let (mut old, secret) = (csi(Value::Null), json!({"name": "s", "namespace": "n"}));
        old["spec"]["csi"].as_object_mut().expect("fields").remove("controllerExpandSecretRef");
        let error_fields = |new: &Value, old: &Value| -> Vec<String> {
            kind().validate_update(new, old, UpdateScope::Main).into_iter().map(|cause| cause.field).collect()
        };
        assert!(error_fields(&csi(secret.clone()), &old).is_empty(), "the expansion secret may be added");
        assert_eq!(error_fields(&old, &csi(secret)), ["spec.persistentvolumesource"]);
    }

    #[test]
    fn only_the_switch_of_a_move_changes_the_node_affinity() {
        use volume_move::{MOVE_ANNOTATION, MoveRecord, Phase};
        use well_known::{LOCAL_PROVISIONER, VOLUME_NODE_LABEL};
        for (driver, phase, old_node, new_node, is_allowed) in [
            (LOCAL_PROVISIONER, Some(Phase::Switched), "a", "b", true),
            (LOCAL_PROVISIONER, Some(Phase::Switched), "b", "a", false),
            (LOCAL_PROVISIONER, Some(Phase::Switched), "a", "c", false),
            (LOCAL_PROVISIONER, Some(Phase::Held), "a", "b", false),
            (LOCAL_PROVISIONER, None, "a", "b", false),
            ("other", Some(Phase::Switched), "a", "b", false),
        ] {
            let [old, mut new] = [old_node, new_node].map(|node| {
                let term = json!({"matchExpressions": [{"key": "host", "operator": "In", "values": [node]}]});
                let mut volume = volume(json!({"csi": {"driver": driver, "volumeHandle": "h"},
                    "nodeAffinity": {"required": {"nodeSelectorTerms": [term]}}}));
                meta::set_label(&mut volume, VOLUME_NODE_LABEL, node);
                volume
            });
            if let Some(phase) = phase {
                let record = MoveRecord { from: "a".into(), to: "b".into(), phase, ..MoveRecord::default() };
                meta::set_annotation(&mut new, MOVE_ANNOTATION, &record.encode());
            }
            let errors = kind().validate_update(&new, &old, UpdateScope::Main);
            assert_eq!(errors.is_empty(), is_allowed, "{driver} {phase:?} {old_node} {new_node}");
        }
    }

    #[test]
    fn table_shows_claim() {
        let mut object = volume(json!({"nfs": {}, "claimRef": {"namespace": "n", "name": "c"}}));
        PersistentVolumes.prepare_create(&mut object, &Context { now: 0, user: "", uid: "", groups: &[], extra: &[] });
        let cells = json!(table::cells(&kind(), &object, 0)[1..8]);
        assert_eq!(cells, json!(["1Gi", "RWO", "Retain", "Pending", "n/c", "", "<unset>"]));
    }
}
