//! VolumeAttributesClass: mutable volume attributes.

use api::{
    meta,
    validation::field::{Errors, Path},
    well_known::VAC_PROTECTION_FINALIZER,
};
use serde_json::Value;

use super::storage_class::validate_driver_and_parameters;
use crate::{
    kind::{Context, Kind, Scope, Strategy, UpdateScope, cow_strs},
    table::Column,
};

pub fn kind() -> Kind {
    Kind {
        short_names: cow_strs(&["vac"]),
        scope: Scope::Cluster,
        columns: vec![
            Column::name(),
            Column::string("DriverName", "The name of the CSI driver.").string_at("/driverName"),
            Column::age(),
        ],
        generation_fields: &[],
        strategy: &VolumeAttributesClasses,
        returns_deleted_object: true,
        ..Kind::built_in("storage.k8s.io", "VolumeAttributesClass", "volumeattributesclasses")
    }
}

struct VolumeAttributesClasses;

impl Strategy for VolumeAttributesClasses {
    fn prepare_create(&self, object: &mut Value, _context: &Context<'_>) {
        meta::add_finalizer(object, VAC_PROTECTION_FINALIZER);
    }

    fn validate(&self, errors: &mut Errors, object: &Value) {
        validate_driver_and_parameters(errors, object, "driverName");
    }

    fn validate_update(&self, errors: &mut Errors, new: &Value, old: &Value, _scope: UpdateScope) {
        for key in ["driverName", "parameters"] {
            if new.get(key) != old.get(key) {
                errors.forbidden(&Path::root(key), "updates are forbidden; switch volumes to another class instead");
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use api::meta::cause::Cause;
    use serde_json::json;

    use super::*;

    #[test]
    fn class_is_immutable() {
        let class = |value: &str| json!({"metadata": {"name": "a"}, "driverName": "d", "parameters": {"speed": value}});
        assert_eq!(kind().validate(&class("1")), []);
        let fields = |causes: Vec<Cause>| causes.into_iter().map(|cause| cause.field).collect::<Vec<_>>().join(" ");
        assert_eq!(fields(kind().validate_update(&class("2"), &class("1"), UpdateScope::Main)), "parameters");
        assert_eq!(fields(kind().validate(&json!({"metadata": {"name": "a"}}))), "driverName parameters");
    }
}
