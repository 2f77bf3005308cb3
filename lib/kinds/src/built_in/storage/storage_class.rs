//! StorageClass: a provisioner and its parameters.

use std::collections::{BTreeMap, BTreeSet};

use api::{
    json::{entries, is_true, items, non_empty_str, str_field},
    meta,
    validation::{
        field::{Errors, Path},
        names,
    },
    well_known::{DEFAULT_STORAGE_CLASS_ANNOTATION, LOCAL_PROVISIONER},
};
use serde_json::{Value, json};

use crate::{
    built_in::core::pod::warnings::{Warnings, deprecation_notice},
    kind::{Kind, Scope, Strategy, cow_strs},
    table::{Cell, Column},
};

pub fn kind() -> Kind {
    Kind {
        short_names: cow_strs(&["sc"]),
        scope: Scope::Cluster,
        columns: vec![
            Column { cell: Cell::Computed, ..Column::name() },
            Column::string("Provisioner", "The provisioner of the volumes.").string_at("/provisioner"),
            Column::string("ReclaimPolicy", "The reclaim policy of provisioned volumes.").string_at("/reclaimPolicy"),
            Column::string("VolumeBindingMode", "When volumes are provisioned and bound.")
                .string_at("/volumeBindingMode"),
            Column::string("AllowVolumeExpansion", "Whether volumes can be expanded."),
            Column::age(),
        ],
        generation_fields: &[],
        strategy: &StorageClasses,
        returns_deleted_object: true,
        ..Kind::built_in("storage.k8s.io", "StorageClass", "storageclasses")
    }
}

/// Returns the built-in StorageClass.
pub fn local() -> Value {
    json!({"metadata": {"name": "local", "annotations": {DEFAULT_STORAGE_CLASS_ANNOTATION: "true"}}, "provisioner": LOCAL_PROVISIONER,
        "reclaimPolicy": "Delete", "volumeBindingMode": "WaitForFirstConsumer", "allowVolumeExpansion": true})
}

struct StorageClasses;

impl Strategy for StorageClasses {
    fn validate(&self, errors: &mut Errors, object: &Value) {
        validate_driver_and_parameters(errors, object, "provisioner");
        errors.one_of(&Path::root("reclaimPolicy"), non_empty_str(object, "reclaimPolicy"), &["Delete", "Retain"]);
        validate_topologies(errors, items(object, "allowedTopologies"));
    }

    fn warnings(&self, object: &Value, _old: Option<&Value>) -> Vec<String> {
        let (mut out, list) = (Warnings::default(), Path::root("allowedTopologies"));
        for (index, term) in items(object, "allowedTopologies").iter().enumerate() {
            let term_path = list.index(index);
            let list = term_path.child("matchLabelExpressions");
            for (index, expression) in items(term, "matchLabelExpressions").iter().enumerate() {
                if let Some(notice) = deprecation_notice(str_field(expression, "key")) {
                    out.warn(&list.index(index).child("key"), notice);
                }
            }
        }
        let provisioner = str_field(object, "provisioner");
        if provisioner.strip_prefix("kubernetes.io/").is_some_and(|name| name != "no-provisioner") {
            out.warn(&Path::root("provisioner"), "in-tree provisioners are not supported by minik8s; use a CSI driver");
        }
        if provisioner == LOCAL_PROVISIONER && object["parameters"].as_object().is_some_and(|all| !all.is_empty()) {
            out.warn(&Path::root("parameters"), "not supported by minik8s' local provisioner; claims get no volume");
        }
        if provisioner == LOCAL_PROVISIONER && object["volumeBindingMode"] == "Immediate" {
            let message = "Immediate is not supported by minik8s' local provisioner; set WaitForFirstConsumer";
            out.warn(&Path::root("volumeBindingMode"), message);
        }
        out.0
    }

    fn cells(&self, object: &Value, _now: i64) -> Vec<Value> {
        let is_default = meta::annotation(object, DEFAULT_STORAGE_CLASS_ANNOTATION) == Some("true");
        let name = format!("{}{}", meta::name(object), if is_default { " (default)" } else { "" });
        vec![name.into(), is_true(object, "allowVolumeExpansion").into()]
    }
}

/// Limits on the number and total size of parameters.
const MAX_PARAMETERS: usize = 512;
const MAX_PARAMETERS_BYTES: usize = 256 * 1024;

/// Validates a class's driver name and opaque parameters.
pub fn validate_driver_and_parameters(errors: &mut Errors, object: &Value, driver_field: &str) {
    if let Some(name) = non_empty_str(object, driver_field) {
        errors.invalid_each(&Path::root(driver_field), name, names::qualified_name(&name.to_lowercase()));
    }
    let path = Path::root("parameters");
    let (mut count, mut size) = (0, 0);
    for (key, value) in entries(object, "parameters") {
        count += 1;
        size += key.len() + value.len();
        if key.is_empty() {
            errors.invalid_str(&path, key, "parameter names must not be empty");
        }
    }
    if count > MAX_PARAMETERS {
        errors.too_long(&path, MAX_PARAMETERS);
    } else if size > MAX_PARAMETERS_BYTES {
        errors.too_long(&path, MAX_PARAMETERS_BYTES);
    }
}

/// Rejects empty and duplicate topology terms.
fn validate_topologies(errors: &mut Errors, terms: &[Value]) {
    // `seen` starts with the empty term, so that an empty term is reported as a duplicate.
    let (mut seen, list) = (BTreeSet::from([BTreeMap::new()]), Path::root("allowedTopologies"));
    for (index, term) in terms.iter().enumerate() {
        let expressions = items(term, "matchLabelExpressions").iter();
        let topology: BTreeMap<&str, BTreeSet<&str>> = expressions
            .map(|expression| {
                (str_field(expression, "key"), items(expression, "values").iter().filter_map(Value::as_str).collect())
            })
            .collect();
        if !seen.insert(topology) {
            errors.duplicate(&list.index(index).child("matchLabelExpressions"), &term["matchLabelExpressions"]);
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::table;

    #[test]
    fn validates_classes() {
        let zone = |values: Value| json!({"matchLabelExpressions": [{"key": "zone", "values": values}]});
        let table = [
            (json!({"provisioner": "Example.com/nfs", "reclaimPolicy": "Retain"}), ""),
            (json!({}), "provisioner"),
            (json!({"provisioner": "a b"}), "provisioner"),
            (json!({"provisioner": "a", "reclaimPolicy": "Recycle"}), "reclaimPolicy"),
            (json!({"provisioner": "a", "volumeBindingMode": "Never"}), "volumeBindingMode"),
            (
                json!({"provisioner": "a", "allowedTopologies": [zone(json!(["a", "b"])), zone(json!(["b", "a"]))]}),
                "allowedTopologies[1].matchLabelExpressions",
            ),
        ];
        for (mut object, expected) in table {
            object["metadata"] = json!({"name": "a"});
            kind().default(&mut object);
            let fields: Vec<String> = kind().validate(&object).into_iter().map(|cause| cause.field).collect();
            assert_eq!(fields.join(" "), expected, "{object}");
        }
    }

    #[test]
    fn table_marks_default_class() {
        let mut object = json!({"metadata": {"name": "a", "annotations": {DEFAULT_STORAGE_CLASS_ANNOTATION: "true"}}, "provisioner": "p"});
        kind().default(&mut object);
        let cells = json!(table::cells(&kind(), &object, 0));
        assert_eq!(cells, json!(["a (default)", "p", "Delete", "Immediate", false, "<unknown>"]));
    }
}
