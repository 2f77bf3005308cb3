//! PersistentVolumeClaim (PVC): a request for storage.

use api::{
    json::{copy_field, entries, non_empty_str, object_mut, str_field},
    meta,
    validation::{
        field::{Errors, Path},
        names,
    },
    well_known::{MOUNT_OPTIONS_ANNOTATION, PVC_PROTECTION_FINALIZER, STORAGE_CLASS_ANNOTATION},
};
use serde_json::{Value, json};

use super::{
    pod::{warnings, warnings::Warnings},
    resource_names::{amount, amounts, is_extended},
};
use crate::{
    built_in::printer,
    kind::{Context, Kind, Strategy, Subresource, UpdateScope, cow_strs},
    table::Column,
};

pub fn kind() -> Kind {
    Kind {
        short_names: cow_strs(&["pvc"]),
        subresources: vec![Subresource::status()],
        columns: vec![
            Column::name(),
            Column::string("Status", "The phase of the claim."),
            Column::string("Volume", "The volume.").string_at("/spec/volumeName"),
            Column::string("Capacity", "The capacity of the bound volume."),
            Column::string("Access Modes", "The access modes of the bound volume."),
            Column::string("StorageClass", "The name of the StorageClass."),
            Column::string("VolumeAttributesClass", "The name of the VolumeAttributesClass."),
            Column::age(),
            Column::string("VolumeMode", "Filesystem or Block.").wide(),
        ],
        generation_fields: &[],
        strategy: &PersistentVolumeClaims,
        returns_deleted_object: true,
        ..Kind::built_in("", "PersistentVolumeClaim", "persistentvolumeclaims")
    }
}

struct PersistentVolumeClaims;

impl Strategy for PersistentVolumeClaims {
    fn prepare_create(&self, object: &mut Value, _context: &Context<'_>) {
        sync_data_source(object_mut(object, "spec"), &Value::Null);
        object["status"] = json!({"phase": "Pending"});
        // Delays deletion while a pod uses the claim.
        meta::add_finalizer(object, PVC_PROTECTION_FINALIZER);
    }

    fn prepare_update(&self, new: &mut Value, old: &Value, scope: UpdateScope, _context: &Context<'_>) {
        match scope {
            UpdateScope::Main => sync_data_source(object_mut(new, "spec"), &old["spec"]),
            // Drop `healthStatus`, as Kubernetes does by default: its feature gate is off.
            _ => drop(object_mut(new, "status").as_object_mut().and_then(|status| status.remove("healthStatus"))),
        }
    }

    fn validate_update(&self, errors: &mut Errors, new: &Value, old: &Value, scope: UpdateScope) {
        if scope == UpdateScope::Main {
            validate_spec_update(errors, new, old)
        } else {
            validate_status(errors, &new["status"])
        }
    }

    fn warnings(&self, object: &Value, _old: Option<&Value>) -> Vec<String> {
        let mut out = Warnings::default();
        warn_deprecated_annotations(&mut out, object);
        let path = Path::root("spec");
        let field_path = path.child("resources");
        for key in ["requests", "limits"] {
            warnings::fractional_bytes(&mut out, &field_path.child(key), &object["spec"]["resources"][key]);
        }
        out.0
    }

    fn cells(&self, object: &Value, _now: i64) -> Vec<Value> {
        let (spec, status) = (&object["spec"], &object["status"]);
        let (capacity, modes) = match str_field(spec, "volumeName") {
            "" => Default::default(),
            _ => (size(&status["capacity"]), printer::access_modes(status)),
        };
        vec![
            phase(object).into(),
            capacity.into(),
            modes.into(),
            storage_class(object).into(),
            printer::text_or_unset(spec, "volumeAttributesClassName").into(),
            printer::text_or_unset(spec, "volumeMode").into(),
        ]
    }
}

/// Returns the displayed phase of a volume or claim.
pub fn phase(object: &Value) -> &str {
    if meta::deletion_timestamp(object).is_some() { "Terminating" } else { str_field(&object["status"], "phase") }
}

/// Returns the storage class of a volume or claim.
pub fn storage_class(object: &Value) -> &str {
    meta::annotation(object, STORAGE_CLASS_ANNOTATION).unwrap_or_else(|| str_field(&object["spec"], "storageClassName"))
}

/// Returns the `storage` quantity of a resource list.
pub fn size(amounts: &Value) -> &str {
    non_empty_str(amounts, "storage").unwrap_or("0")
}

pub fn warn_deprecated_annotations(out: &mut Warnings, object: &Value) {
    let path = Path::root("metadata.annotations");
    for (key, notice) in [
        (STORAGE_CLASS_ANNOTATION, r#"deprecated since v1.8; use "storageClassName" attribute instead"#),
        (MOUNT_OPTIONS_ANNOTATION, r#"deprecated since v1.31; use "mountOptions" attribute instead"#),
    ] {
        if meta::annotation(object, key).is_some() {
            out.warn(&path.key(key), notice);
        }
    }
}

/// Keeps `dataSource` and `dataSourceRef` in sync. Clients that predate `dataSourceRef` set only `dataSource`, which by
/// itself may name only a PersistentVolumeClaim or a VolumeSnapshot. `old` is the previous spec, or null on create.
fn sync_data_source(spec: &mut Value, old: &Value) {
    const SOURCE: &str = "dataSource";
    const REFERENCE: &str = "dataSourceRef";
    let Some(fields) = spec.as_object_mut() else { return };
    // Cross-namespace data sources are not supported.
    let is_cross_namespace = |reference: &mut Value| non_empty_str(reference, "namespace").is_some();
    if old.get(REFERENCE).is_none() && fields.get_mut(REFERENCE).is_some_and(is_cross_namespace) {
        fields.remove(REFERENCE);
    }
    let is_known = |source: &Value| {
        let kind = (non_empty_str(source, "apiGroup").unwrap_or_default(), str_field(source, "kind"));
        [("", "PersistentVolumeClaim"), ("snapshot.storage.k8s.io", "VolumeSnapshot")].contains(&kind)
    };
    let had_source = old.get(SOURCE).or_else(|| old.get(REFERENCE)).is_some();
    match (fields.get(SOURCE).cloned(), fields.get(REFERENCE).cloned()) {
        (Some(source), None) if had_source || is_known(&source) => drop(fields.insert(REFERENCE.to_owned(), source)),
        (Some(_), None) => drop(fields.remove(SOURCE)),
        (None, Some(mut reference)) if non_empty_str(&reference, "namespace").is_none() => {
            // `dataSource` has no namespace field.
            drop(reference.as_object_mut().and_then(|fields| fields.remove("namespace")));
            fields.insert(SOURCE.to_owned(), reference);
        }
        _ => {}
    }
}

/// Validates a spec update. The class and volume name can be set once, and a bound claim can grow.
fn validate_spec_update(errors: &mut Errors, new: &Value, old: &Value) {
    const ATTRIBUTES: &str = "volumeAttributesClassName";
    let (class, old_class, status) = (
        meta::annotation(new, STORAGE_CLASS_ANNOTATION),
        meta::annotation(old, STORAGE_CLASS_ANNOTATION),
        &old["status"],
    );
    let (new, old, path) = (&new["spec"], &old["spec"], Path::root("spec"));
    // Undo each permitted change in a copy. Any difference that remains is forbidden.
    let mut masked = new.clone();
    if str_field(old, "volumeName").is_empty() {
        copy_field(&mut masked, old, "volumeName");
    }
    let new_class = new.get("storageClassName").filter(|_| old.get("storageClassName").is_none());
    let sets_class = new_class.is_some_and(|name| old_class.is_none_or(|class| name == class));
    if sets_class {
        copy_field(&mut masked, old, "storageClassName");
    }
    if class.unwrap_or_default() != old_class.unwrap_or_default() && !(sets_class && class.is_none()) {
        let path = Path::root("metadata.annotations");
        errors.invalid_str(&path.child(STORAGE_CLASS_ANNOTATION), class.unwrap_or_default(), "field is immutable");
    }
    if str_field(status, "phase") == "Bound" {
        copy_field(&mut masked, old, ATTRIBUTES);
        let requests = object_mut(object_mut(&mut masked, "resources"), "requests");
        copy_field(requests, &old["resources"]["requests"], "storage");
    }
    if masked != *old {
        errors.forbidden(
            &path,
            "spec is immutable after creation except resources.requests and volumeAttributesClassName for bound claims",
        );
    }
    let size = |amounts: &Value, key| amount(amounts, key, "storage").unwrap_or_default();
    let requested = size(&new["resources"], "requests");
    if requested < size(&old["resources"], "requests") && requested <= size(status, "capacity") {
        let field_path = path.child("resources");
        let field_path = field_path.child("requests");
        errors.forbidden(&field_path.child("storage"), "field can not be less than status.capacity");
    }
    errors.immutable(&Path::root("volumeMode"), new.get("volumeMode"), old.get("volumeMode"));
    // A VolumeAttributesClass cannot be unset once one has been applied to the volume.
    let is_applied = status.get("currentVolumeAttributesClassName").is_some();
    if is_applied && new.get(ATTRIBUTES) != old.get(ATTRIBUTES) && str_field(new, ATTRIBUTES).is_empty() {
        errors.forbidden(&path.child(ATTRIBUTES), "may be changed, but not removed");
    }
}

/// The valid `allocatedResourceStatuses`.
const RESIZE_STATUSES: [&str; 5] = [
    "ControllerResizeInProgress",
    "ControllerResizeInfeasible",
    "NodeResizePending",
    "NodeResizeInProgress",
    "NodeResizeInfeasible",
];

fn validate_status(errors: &mut Errors, status: &Value) {
    let path = Path::root("status");
    for key in ["capacity", "allocatedResources"] {
        let field_path = path.child(key);
        for (name, amount) in amounts(status, key).filter(|(_, amount)| amount.is_negative()) {
            errors.invalid(&field_path.key(name), &amount.to_string().into(), "must be greater than or equal to 0");
        }
    }
    for key in ["allocatedResources", "allocatedResourceStatuses"] {
        for name in status.get(key).and_then(Value::as_object).into_iter().flat_map(|fields| fields.keys()) {
            let messages = names::qualified_name(name);
            if !messages.is_empty() {
                errors.invalid_each(&path.child(key), name, messages);
            } else if name != "storage" && !is_extended(name) {
                errors.not_supported(&path.child(key), name, &["storage"]);
            }
        }
    }
    for (_, progress) in entries(status, "allocatedResourceStatuses") {
        errors.one_of(&path.child("allocatedResourceStatuses"), Some(progress), &RESIZE_STATUSES);
    }
}

#[cfg(test)]
mod tests {
    use api::meta::cause::Cause;

    use super::*;
    use crate::table;

    fn claim() -> Value {
        let mut object = json!({"metadata": {"name": "a", "namespace": "n"}, "spec": {"storageClassName": "fast",
            "accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}});
        kind().default(&mut object);
        object
    }

    fn bound() -> Value {
        let mut object = claim();
        object["spec"]["volumeName"] = "v".into();
        object["status"] = json!({"phase": "Bound", "capacity": {"storage": "1Gi"}, "accessModes": ["ReadWriteOnce"]});
        object
    }

    fn error_fields(causes: Vec<Cause>) -> String {
        causes.into_iter().map(|cause| cause.field).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn validates_claims() {
        let table = [
            (json!({"storageClassName": ""}), ""),
            (json!({"storageClassName": "A"}), "spec.storageClassName"),
            (json!({"accessModes": []}), "spec.accessModes"),
            (json!({"accessModes": ["ReadWriteOncePod", "ReadOnlyMany"]}), "spec.accessModes"),
            (json!({"resources": {}}), "spec.resources[storage]"),
            (json!({"resources": {"requests": {"storage": "0"}}}), "spec.resources[storage]"),
            (json!({"dataSource": {"kind": "Job", "name": "b"}}), "spec.dataSource"),
        ];
        for (spec, expected) in table {
            let mut object = claim();
            for (key, value) in spec.as_object().expect("fields") {
                object["spec"][key] = value.clone();
            }
            assert_eq!(error_fields(kind().validate(&object)), expected, "{spec}");
        }
    }

    #[test]
    fn bound_claim_can_expand() {
        let change = |old: &Value, pointer: &str, value: Value| {
            let mut new = old.clone();
            *new.pointer_mut(pointer).expect("the pointer exists") = value;
            error_fields(kind().validate_update(&new, old, UpdateScope::Main))
        };
        const SIZE: &str = "/spec/resources/requests/storage";
        assert_eq!(change(&claim(), SIZE, json!("2Gi")), "spec");
        assert_eq!(change(&bound(), SIZE, json!("2Gi")), "");
        assert_eq!(change(&bound(), SIZE, json!("1Mi")), "spec.resources.requests.storage");
        assert_eq!(change(&bound(), "/spec/resources", json!({})), "spec.resources.requests.storage");
        assert_eq!(change(&bound(), "/spec/volumeName", json!("w")), "spec");
        assert_eq!(change(&claim(), "/spec/volumeMode", json!("Block")), "spec volumeMode");
        let mut classless = claim();
        classless["spec"].as_object_mut().expect("fields").remove("storageClassName");
        assert_eq!(
            error_fields(kind().validate_update(&bound(), &classless, UpdateScope::Main)),
            "",
            "class and volume name can be set once"
        );
    }

    #[test]
    fn syncs_data_source_fields() {
        let pvc_source = json!({"kind": "PersistentVolumeClaim", "name": "b"});
        let job = json!({"apiGroup": "batch", "kind": "Job", "name": "b"});
        let [same_namespace, cross_namespace] =
            ["", "m"].map(|namespace| json!({"kind": "PersistentVolumeClaim", "name": "b", "namespace": namespace}));
        let table = [
            (json!({"dataSource": pvc_source}), json!({"dataSource": pvc_source, "dataSourceRef": pvc_source})),
            (json!({"dataSourceRef": job}), json!({"dataSource": job, "dataSourceRef": job})),
            (
                json!({"dataSourceRef": same_namespace}),
                json!({"dataSource": pvc_source, "dataSourceRef": same_namespace}),
            ),
            (json!({"dataSource": job}), json!({})),
            (json!({"dataSourceRef": cross_namespace}), json!({})),
        ];
        for (mut spec, expected) in table {
            sync_data_source(&mut spec, &Value::Null);
            assert_eq!(spec, expected);
        }
    }

    #[test]
    fn table_shows_volume() {
        let cells = json!(table::cells(&kind(), &bound(), 0));
        assert_eq!(cells, json!(["a", "Bound", "v", "1Gi", "RWO", "fast", "<unset>", "<unknown>", "Filesystem"]));
        assert_eq!(json!(table::cells(&kind(), &claim(), 0)[2..5]), json!(["", "", ""]));
    }
}
