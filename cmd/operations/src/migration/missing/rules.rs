//! What a restored object looks like, and what it needs before it may be created. Pure.

use api::{
    json::{copy_field, entries, items, object_mut},
    meta,
};
use serde_json::Value;

use crate::migration::{
    ObjectId, clean, group_kind,
    object::{pod_spec, remove},
    order::{self, Stage},
    volumes::workloads,
};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Origin {
    /// The objects may be of another cluster, whose volumes are not to be shared.
    Backup,
    /// The objects were deleted from this cluster, and get their volumes and addresses back.
    Trash,
}

impl Origin {
    /// Returns the object to create.
    pub fn prepare(self, saved: &Value) -> Value {
        let mut object = cleaned(saved);
        let fields: &[&str] = match (self, group_kind(saved)) {
            (Origin::Trash, ("", "PersistentVolumeClaim")) => &["volumeName"],
            // A released volume stays so: its data is not for the next claim of that name.
            (Origin::Trash, ("", "PersistentVolume")) if is_retained(saved) => &["claimRef"],
            (Origin::Trash, ("", "PersistentVolume")) => &["persistentVolumeReclaimPolicy"],
            (Origin::Trash, ("", "Service")) => &["clusterIP", "clusterIPs", "ipFamilies"],
            _ => &[],
        };
        for field in fields {
            copy_field(object_mut(&mut object, "spec"), &saved["spec"], field);
        }
        object
    }
}

/// Returns what an existing object must have to count as the saved one.
pub fn cleaned(saved: &Value) -> Value {
    let mut object = saved.clone();
    clean::clean(&mut object);
    if group_kind(saved) == ("", "PersistentVolume") && !is_retained(saved) {
        remove(&mut object, "/spec", &["persistentVolumeReclaimPolicy"]);
    }
    object
}

fn is_retained(volume: &Value) -> bool {
    volume["spec"]["persistentVolumeReclaimPolicy"] == "Retain"
}

/// Whether `current` is a Secret or a ConfigMap that lacks one of the saved values.
pub fn has_other_values(saved: &Value, current: &Value) -> bool {
    let differs = |field: &str| entries(saved, field).any(|(key, value)| current[field][key] != *value);
    matches!(group_kind(saved), ("", "Secret" | "ConfigMap")) && (differs("data") || differs("binaryData"))
}

/// Whether an object could start an application on an empty volume or with another password, without this claim or
/// Secret. An operator can create any claim for a custom resource.
pub fn needs(object: &Value, blocker: &ObjectId) -> bool {
    if meta::namespace(object) != blocker.namespace {
        return false;
    }
    match (order::stage(object), blocker.kind.as_str()) {
        (Stage::Workloads, "Secret") => names_secret(pod_spec(object), &blocker.name, false),
        (Stage::Workloads, _) => workloads::uses(object, blocker),
        (Stage::Custom, "Secret") => {
            names_secret(&object["spec"], &blocker.name, false) || blocker.name.starts_with(meta::name(object))
        }
        (Stage::Custom, _) => true,
        _ => false,
    }
}

/// Whether `name` is a value below a field such as `secretName` or `secretKeyRef`.
fn names_secret(value: &Value, name: &str, is_below_secret: bool) -> bool {
    match value {
        Value::String(text) => is_below_secret && text == name,
        Value::Array(list) => list.iter().any(|item| names_secret(item, name, is_below_secret)),
        Value::Object(fields) => fields
            .iter()
            .filter(|(key, _)| *key != "imagePullSecrets")
            .any(|(key, value)| names_secret(value, name, is_below_secret || key.to_lowercase().contains("secret"))),
        _ => false,
    }
}

/// Whether one of the objects binds a role to a ServiceAccount.
pub fn is_granted_a_role(account: &ObjectId, objects: &[Value]) -> bool {
    let mut subjects = objects.iter().flat_map(|object| items(object, "subjects"));
    subjects.any(|subject| subject["kind"] == account.kind && subject["name"] == account.name)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::cluster::reference;

    #[test]
    fn workload_needs_its_own_claims_and_secrets() {
        let object = |api_version: &str, kind: &str, spec: Value| {
            let metadata = json!({"namespace": "shop", "name": "db"});
            json!({"apiVersion": api_version, "kind": kind, "metadata": metadata, "spec": spec})
        };
        let container = json!({"name": "other", "envFrom": [{"secretRef": {"name": "login"}}]});
        let pod = json!({"containers": [container], "imagePullSecrets": [{"name": "pull"}]});
        let spec = json!({"template": {"spec": pod}, "volumeClaimTemplates": [{"metadata": {"name": "data"}}]});
        let set = object("apps/v1", "StatefulSet", spec);
        let custom = object("example.org/v1", "Database", json!({}));
        for (object, kind, namespace, name, expected) in [
            (&set, "Secret", "shop", "login", true),
            (&set, "Secret", "blog", "login", false),
            (&set, "Secret", "shop", "other", false),
            (&set, "Secret", "shop", "pull", false),
            (&set, "PersistentVolumeClaim", "shop", "data-db-1", true),
            (&set, "PersistentVolumeClaim", "shop", "cache", false),
            (&custom, "PersistentVolumeClaim", "shop", "cache", true),
            (&custom, "Secret", "shop", "db-app", true),
            (&custom, "Secret", "shop", "login", false),
        ] {
            let blocker = ObjectId::new(("", kind), namespace, name);
            assert_eq!(needs(object, &blocker), expected, "{} and {blocker}", object["kind"]);
        }
    }

    #[test]
    fn only_an_undeleted_claim_keeps_its_volume() {
        let mut claim = reference("PersistentVolumeClaim", "shop", "data");
        claim["spec"] = json!({"volumeName": "pvc-1"});
        assert_eq!(Origin::Trash.prepare(&claim)["spec"], claim["spec"]);
        assert_eq!(Origin::Backup.prepare(&claim)["spec"], json!({}));
    }
}
