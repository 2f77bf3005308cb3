//! Keeps the fields of disabled plugins as the client sent them. A kind's strategy sets these fields on every new
//! object, because it does not know which plugins are enabled. Pure.

use api::json::object_mut;
use kinds::kind::Kind;
use serde_json::Value;

use super::selection::{AdmissionPlugins, Plugin};

/// A top-level field and one of its members.
type FieldPath = [&'static str; 2];

/// Each plugin's fields, by group and resource.
const FIELDS: [(Plugin, [&str; 2], FieldPath); 7] = [
    (Plugin::ServiceAccount, ["", "pods"], ["spec", "serviceAccountName"]),
    (Plugin::ServiceAccount, ["", "pods"], ["spec", "serviceAccount"]),
    (Plugin::Priority, ["", "pods"], ["spec", "priority"]),
    (Plugin::Priority, ["", "pods"], ["spec", "preemptionPolicy"]),
    (Plugin::StorageObjectInUseProtection, ["", "persistentvolumeclaims"], ["metadata", "finalizers"]),
    (Plugin::StorageObjectInUseProtection, ["", "persistentvolumes"], ["metadata", "finalizers"]),
    (Plugin::StorageObjectInUseProtection, ["storage.k8s.io", "volumeattributesclasses"], ["metadata", "finalizers"]),
];

pub struct PreservedFields(Vec<(FieldPath, Option<Value>)>);

impl PreservedFields {
    pub fn of(plugins: &AdmissionPlugins, kind: &Kind, object: &Value) -> Self {
        let fields = FIELDS
            .into_iter()
            .filter(|(plugin, resource, _)| !plugins.is_enabled(*plugin) && *resource == [&*kind.group, &*kind.plural]);
        Self(fields.map(|(.., path @ [parent, field])| (path, object[parent].get(field).cloned())).collect())
    }

    pub fn restore(self, object: &mut Value) {
        for ([parent, field], value) in self.0 {
            let Some(fields) = object_mut(object, parent).as_object_mut() else { continue };
            match value {
                Some(value) => fields.insert(field.to_owned(), value),
                None => fields.remove(field),
            };
        }
    }
}
