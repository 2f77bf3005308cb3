//! ReplicationController: the predecessor of ReplicaSet.

use api::{
    json::{entries, object_mut},
    meta::selector::Selector,
    validation::field::Errors,
};
use serde_json::Value;

use crate::{
    built_in::{
        apps::{replica_set, workload},
        printer,
    },
    kind::{GarbageCollection, GenerateNameCheck, Kind, Scale, Strategy, Subresource, UpdateScope, cow_strs},
};

pub fn kind() -> Kind {
    Kind {
        short_names: cow_strs(&["rc"]),
        categories: cow_strs(&["all"]),
        subresources: vec![Subresource::status(), Subresource::scale(Scale::STANDARD)],
        columns: replica_set::columns(),
        selectable_fields: cow_strs(&["status.replicas"]),
        strategy: &ReplicationControllers,
        generate_name_check: GenerateNameCheck::Never,
        garbage_collection: GarbageCollection::OrphanDependents,
        ..Kind::built_in("", "ReplicationController", "replicationcontrollers")
    }
}

struct ReplicationControllers;

impl Strategy for ReplicationControllers {
    fn default(&self, object: &mut Value) {
        workload::default(object);
        let Some(labels) = object.pointer("/spec/template/metadata/labels").cloned() else { return };
        let is_empty = |value: Option<&Value>| value.and_then(Value::as_object).is_none_or(serde_json::Map::is_empty);
        if is_empty(object.pointer("/spec/selector")) {
            object["spec"]["selector"] = labels.clone();
        }
        if is_empty(object.pointer("/metadata/labels")) {
            object_mut(object, "metadata")["labels"] = labels;
        }
    }

    fn validate(&self, errors: &mut Errors, object: &Value) {
        let labels: Vec<(&str, &str)> = entries(&object["spec"], "selector").collect();
        // Without a selector there is nothing to match the template against. The schema rules report it as missing.
        let selector = if labels.is_empty() { Selector::everything() } else { Selector::from_pairs(labels) };
        workload::validate(errors, object, Some(selector));
    }

    fn validate_update(&self, errors: &mut Errors, new: &Value, old: &Value, scope: UpdateScope) {
        if scope == UpdateScope::Status {
            workload::validate_status(errors, new, old, replica_set::STATUS_COUNT_FIELDS);
        }
    }

    fn warnings(&self, object: &Value, old: Option<&Value>) -> Vec<String> {
        workload::warnings(object, old)
    }

    fn cells(&self, object: &Value, _now: i64) -> Vec<Value> {
        let spec = object.get("spec").unwrap_or(&Value::Null);
        replica_set::cells(object, printer::labels(spec, "selector"))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::table;

    #[test]
    fn selector_and_labels_come_from_the_template() {
        let mut object = json!({"metadata": {"name": "a", "namespace": "n"}, "spec": {
            "template": {"metadata": {"labels": {"a": "b"}}, "spec": {"containers": [{"name": "c", "image": "i"}]}}}});
        kind().default(&mut object);
        assert_eq!(object["spec"]["selector"], json!({"a": "b"}));
        assert_eq!(object["metadata"]["labels"], json!({"a": "b"}));
        assert_eq!(kind().validate(&object), []);
        object["spec"]["selector"] = json!({"a": "c"});
        let fields: Vec<String> = kind().validate(&object).into_iter().map(|c| c.field).collect();
        assert_eq!(fields, ["spec.template.metadata.labels"]);
        assert_eq!(table::cells(&kind(), &object, 0)[7], "a=c");
    }
}
