//! CSINode: the CSI drivers installed on a node.

use std::collections::HashSet;

use api::{
    json::{copy_field, items, str_field},
    validation::{
        field::{Errors, Path},
        names,
    },
};
use serde_json::Value;

use crate::{
    kind::{Context, Kind, Scope, Strategy, Subresource, UpdateScope},
    table::Column,
};

pub fn kind() -> Kind {
    Kind {
        scope: Scope::Cluster,
        subresources: vec![Subresource::status()],
        columns: vec![Column::name(), Column::integer("Drivers", "How many drivers the node has."), Column::age()],
        generation_fields: &[],
        strategy: &CsiNodes,
        requires_resource_version: true,
        returns_deleted_object: true,
        status_metadata_fields: &[],
        ..Kind::built_in("storage.k8s.io", "CSINode", "csinodes")
    }
}

/// The limit on a driver's node ID.
const MAX_NODE_ID_BYTES: usize = 256;

struct CsiNodes;

impl Strategy for CsiNodes {
    fn validate(&self, errors: &mut Errors, object: &Value) {
        let path = Path::root("spec");
        let list = path.child("drivers");
        for (index, driver) in items(&object["spec"], "drivers").iter().enumerate() {
            let (driver_path, id) = (list.index(index), str_field(driver, "nodeID"));
            if id.len() > MAX_NODE_ID_BYTES {
                errors.invalid_str(&driver_path.child("nodeID"), id, "must be no more than 256 bytes");
            }
            let mut seen = HashSet::new();
            for key in items(driver, "topologyKeys").iter().filter_map(Value::as_str) {
                if !seen.insert(key) {
                    errors.duplicate(&driver_path, &key.into());
                }
                if key.is_empty() {
                    errors.required(&driver_path, "topology keys must not be empty");
                }
                errors.invalid_each(&driver_path, key, names::qualified_name(key));
            }
        }
    }

    /// Ignores status writes: Kubernetes has the status behind a feature gate that is off by default.
    fn prepare_update(&self, new: &mut Value, old: &Value, scope: UpdateScope, _context: &Context<'_>) {
        if scope == UpdateScope::Status {
            *new = old.clone();
        }
    }

    /// A driver entry is immutable except for `allocatable`.
    fn validate_update(&self, errors: &mut Errors, new: &Value, old: &Value, _scope: UpdateScope) {
        let path = Path::root("spec");
        for new in items(&new["spec"], "drivers") {
            let old_entry = items(&old["spec"], "drivers").iter().find(|old| old["name"] == new["name"]);
            let Some(old) = old_entry else { continue };
            let mut masked = new.clone();
            copy_field(&mut masked, old, "allocatable");
            errors.immutable(&path.child("drivers"), Some(&masked), Some(old));
        }
    }

    fn cells(&self, object: &Value, _now: i64) -> Vec<Value> {
        vec![items(&object["spec"], "drivers").len().into()]
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn driver_entries_are_immutable() {
        let node = |driver: Value| json!({"metadata": {"name": "a"}, "spec": {"drivers": [driver]}});
        let old = node(json!({"name": "d", "nodeID": "1", "allocatable": {"count": 1}}));
        assert_eq!(kind().validate(&old), []);
        for (driver, count) in [
            (json!({"name": "d", "nodeID": "1", "allocatable": {"count": 2}}), 0),
            (json!({"name": "d", "nodeID": "2"}), 1),
            (json!({"name": "e", "nodeID": "2"}), 0),
        ] {
            assert_eq!(kind().validate_update(&node(driver.clone()), &old, UpdateScope::Main).len(), count, "{driver}");
        }
        let causes = kind().validate(&node(json!({"name": "d", "nodeID": "1".repeat(MAX_NODE_ID_BYTES + 1)})));
        assert_eq!(causes[0].field, "spec.drivers[0].nodeID");
    }
}
