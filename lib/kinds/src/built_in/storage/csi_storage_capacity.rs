//! CSIStorageCapacity: a CSI driver's free capacity for a StorageClass in a topology segment.

use api::{
    json::entries,
    meta::quantity::Quantity,
    validation::field::{Errors, Path},
};
use serde_json::Value;

use crate::{
    built_in::core::pod::warnings::{Warnings, deprecation_notice, node_term},
    kind::{Kind, Strategy},
    table::Column,
};

pub fn kind() -> Kind {
    Kind {
        columns: vec![Column::name(), Column::created()],
        generation_fields: &[],
        strategy: &CsiStorageCapacities,
        requires_resource_version: true,
        ..Kind::built_in("storage.k8s.io", "CSIStorageCapacity", "csistoragecapacities")
    }
}

struct CsiStorageCapacities;

impl Strategy for CsiStorageCapacities {
    fn validate(&self, errors: &mut Errors, object: &Value) {
        if let Some(capacity) = object.get("capacity")
            && Quantity::from_value(capacity).is_ok_and(Quantity::is_negative)
        {
            errors.invalid(&Path::root("capacity"), capacity, "must be greater than or equal to 0");
        }
    }

    fn warnings(&self, object: &Value, _old: Option<&Value>) -> Vec<String> {
        let (mut out, path, topology) = (Warnings::default(), Path::root("nodeTopology"), &object["nodeTopology"]);
        node_term(&mut out, &path, topology);
        for (label, _) in entries(topology, "matchLabels") {
            if let Some(notice) = deprecation_notice(label) {
                out.warn(&path.child("matchLabels").key(label), notice);
            }
        }
        out.0
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn rejects_negative_capacity() {
        for (object, expected) in [
            (json!({"storageClassName": "a", "capacity": "0"}), ""),
            (json!({"storageClassName": "a", "capacity": "-1"}), "capacity"),
            (json!({}), "storageClassName"),
        ] {
            let mut object = object.clone();
            object["metadata"] = json!({"name": "a", "namespace": "n"});
            let fields: Vec<String> = kind().validate(&object).into_iter().map(|cause| cause.field).collect();
            assert_eq!(fields.join(" "), expected, "{object}");
        }
        let topology = json!({"matchLabels": {"beta.kubernetes.io/os": "linux"}});
        assert_eq!(CsiStorageCapacities.warnings(&json!({"nodeTopology": topology}), None).len(), 1);
    }
}
