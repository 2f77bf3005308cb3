//! VolumeAttachment: the intent to attach a volume to a node.

use api::{
    json::{copy_field, entries, is_true, str_field},
    validation::{
        field::{Errors, Path},
        names,
    },
};
use serde_json::{Value, json};

use crate::{
    built_in::core::persistent_volume,
    kind::{Context, Kind, Scope, Strategy, Subresource, UpdateScope},
    table::Column,
};

pub fn kind() -> Kind {
    let attacher = Column::string("Attacher", "The driver that attaches the volume.").string_at("/spec/attacher");
    Kind {
        scope: Scope::Cluster,
        subresources: vec![Subresource::status()],
        columns: vec![
            Column::name(),
            Column { format: "name".into(), ..attacher },
            Column::string("PV", "The volume.").string_at("/spec/source/persistentVolumeName"),
            Column::string("Node", "The node.").string_at("/spec/nodeName"),
            Column::boolean("Attached", "Whether the volume is attached."),
            Column::age(),
        ],
        generation_fields: &[],
        strategy: &VolumeAttachments,
        requires_resource_version: true,
        returns_deleted_object: true,
        status_metadata_fields: &[],
        ..Kind::built_in("storage.k8s.io", "VolumeAttachment", "volumeattachments")
    }
}

/// The size limit of `attachmentMetadata`.
const MAX_METADATA_BYTES: usize = 256 * 1024;

struct VolumeAttachments;

impl Strategy for VolumeAttachments {
    fn prepare_create(&self, object: &mut Value, _context: &Context<'_>) {
        object["status"] = json!({"attached": false});
    }

    /// A status update cannot change metadata.
    fn prepare_update(&self, new: &mut Value, old: &Value, scope: UpdateScope, _context: &Context<'_>) {
        if scope == UpdateScope::Status {
            copy_field(new, old, "metadata");
        }
    }

    fn validate(&self, errors: &mut Errors, object: &Value) {
        let size: usize =
            entries(&object["status"], "attachmentMetadata").map(|(key, value)| key.len() + value.len()).sum();
        if size > MAX_METADATA_BYTES {
            errors.too_long(&Path::root("status").child("attachmentMetadata"), MAX_METADATA_BYTES);
        }
        let path = Path::root("spec");
        let (path, source) = (path.child("source"), &object["spec"]["source"]);
        match (source.get("persistentVolumeName"), source.get("inlineVolumeSpec")) {
            (None, None) => errors.required(&path, "a volume is required"),
            (None, Some(spec)) => validate_inline_spec(errors, &path.child("inlineVolumeSpec"), spec),
            (Some(_), inline_spec) => {
                let (field_path, name) =
                    (path.child("persistentVolumeName"), str_field(source, "persistentVolumeName"));
                if inline_spec.is_some() {
                    errors.forbidden(&path, "must specify exactly one of inlineVolumeSpec and persistentVolumeName");
                } else if name.is_empty() {
                    errors.required(&field_path, "");
                }
                errors.invalid_each(&field_path, name, names::dns1123_subdomain(name));
            }
        }
    }

    fn cells(&self, object: &Value, _now: i64) -> Vec<Value> {
        vec![is_true(&object["status"], "attached").into()]
    }
}

/// Validates `inlineVolumeSpec`, a restricted PersistentVolumeSpec.
fn validate_inline_spec(errors: &mut Errors, field_path: &Path<'_>, spec: &Value) {
    for key in ["claimRef", "capacity", "nodeAffinity", "storageClassName"] {
        if spec.get(key).is_some() {
            errors.forbidden(&field_path.child(key), "may not be specified in the context of inline volumes");
        }
    }
    for (key, allowed) in [("persistentVolumeReclaimPolicy", "Retain"), ("volumeMode", "Filesystem")] {
        if spec.get(key).is_some_and(|value| value != allowed) {
            errors
                .forbidden(&field_path.child(key), &format!("may only be {allowed} in the context of inline volumes"));
        }
    }
    if spec.get("csi").is_none() {
        errors.required(&field_path.child("csi"), "has to be specified in the context of inline volumes");
    }
    persistent_volume::validate_source(errors, field_path, spec, "");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requires_exactly_one_source() {
        let inline = json!({"accessModes": ["ReadWriteOnce"], "csi": {"driver": "a", "volumeHandle": "h"}});
        let field_path = "spec.source.inlineVolumeSpec";
        let table = [
            (json!({"persistentVolumeName": "v"}), String::new()),
            (json!({"inlineVolumeSpec": inline}), String::new()),
            (json!({"inlineVolumeSpec": inline, "persistentVolumeName": "v"}), "spec.source".to_owned()),
            (json!({}), "spec.source".to_owned()),
            (
                json!({"inlineVolumeSpec": {"accessModes": ["ReadWriteOnce"], "nfs": {"server": "a", "path": "/b"},
                "capacity": {"storage": "1"}}}),
                format!("{field_path}.capacity {field_path}.csi"),
            ),
        ];
        for (source, expected) in table {
            let spec = json!({"attacher": "a", "nodeName": "n", "source": source});
            let object = json!({"metadata": {"name": "a"}, "spec": spec});
            let fields: Vec<String> = kind().validate(&object).into_iter().map(|cause| cause.field).collect();
            assert_eq!(fields.join(" "), expected, "{source}");
        }
    }
}
