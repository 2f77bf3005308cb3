//! ControllerRevision: an immutable snapshot of a DaemonSet's or StatefulSet's template.

use api::{
    meta,
    validation::field::{Errors, Path},
};
use serde_json::Value;

use crate::{
    built_in::printer,
    kind::{Kind, Strategy},
    table::Column,
};

pub fn kind() -> Kind {
    Kind {
        columns: vec![
            Column::name(),
            Column::string("Controller", "The controller that owns the revision."),
            Column::string("Revision", "The revision number."),
            Column::age(),
        ],
        generation_fields: &[],
        strategy: &ControllerRevisions,
        ..Kind::built_in("apps", "ControllerRevision", "controllerrevisions")
    }
}

struct ControllerRevisions;

impl Strategy for ControllerRevisions {
    fn validate_create(&self, errors: &mut Errors, object: &Value) {
        if !object["data"].is_object() {
            errors.required(&Path::root("data"), "must be an object");
        }
    }

    fn cells(&self, object: &Value, _now: i64) -> Vec<Value> {
        let controller = meta::controller(object).map_or_else(|| printer::NONE.to_owned(), printer::owner);
        vec![controller.into(), object["revision"].clone()]
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::{kind::UpdateScope, table};

    #[test]
    fn data_is_an_immutable_object() {
        let revision = |data: Value| json!({"metadata": {"name": "a", "namespace": "n"}, "data": data, "revision": 2});
        for (data, error_count) in [(json!({}), 0), (json!([]), 1), (json!("{}"), 1), (Value::Null, 1)] {
            assert_eq!(kind().validate_create(&revision(data.clone())).len(), error_count, "{data}");
        }
        assert_eq!(
            kind().validate_update(&revision(json!({"a": 1})), &revision(json!({})), UpdateScope::Main).len(),
            1
        );
    }

    #[test]
    fn table_shows_owner() {
        let owner = json!({"apiVersion": "apps/v1", "kind": "StatefulSet", "name": "web", "controller": true});
        let object = json!({"metadata": {"name": "a", "ownerReferences": [owner]}, "revision": 3});
        assert_eq!(json!(table::cells(&kind(), &object, 0)), json!(["a", "statefulset.apps/web", 3, "<unknown>"]));
    }
}
