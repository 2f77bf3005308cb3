//! CSIDriver: a CSI driver's capabilities and requirements.

use api::{
    json::{is_true, items, str_field},
    meta,
    validation::field::{Errors, Path},
};
use serde_json::Value;

use crate::{
    built_in::printer,
    kind::{Context, GenerateNameCheck, Kind, Scope, Strategy, UpdateScope},
    table::Column,
};

pub fn kind() -> Kind {
    Kind {
        scope: Scope::Cluster,
        columns: vec![
            Column::name(),
            Column::boolean("AttachRequired", "Whether volumes are attached to a node before they are mounted."),
            Column::boolean("PodInfoOnMount", "Whether pod information is passed on mount."),
            Column::boolean("StorageCapacity", "Whether the driver publishes storage capacity."),
            Column::string("TokenRequests", "The audiences of the tokens passed to the driver."),
            Column::boolean("RequiresRepublish", "Whether volumes are republished periodically."),
            Column::string("Modes", "The supported volume lifecycle modes."),
            Column::age(),
        ],
        generation_fields: &[],
        strategy: &CsiDrivers,
        requires_resource_version: true,
        returns_deleted_object: true,
        generate_name_check: GenerateNameCheck::OnCreate,
        ..Kind::built_in("storage.k8s.io", "CSIDriver", "csidrivers")
    }
}

struct CsiDrivers;

impl Strategy for CsiDrivers {
    /// The generation starts unset and counts spec changes.
    fn prepare_update(&self, new: &mut Value, old: &Value, _scope: UpdateScope, _context: &Context<'_>) {
        if new["spec"] != old["spec"] {
            meta::set_generation(new, meta::generation(old) + 1);
        }
    }

    fn validate(&self, errors: &mut Errors, object: &Value) {
        let spec = &object["spec"];
        let modes = Path::root("spec.volumeLifecycleModes");
        for mode in items(spec, "volumeLifecycleModes") {
            errors.one_of(&modes, mode.as_str(), &["Ephemeral", "Persistent"]);
        }
        if let Some(flag) = spec.get("serviceAccountTokenInSecrets")
            && items(spec, "tokenRequests").is_empty()
        {
            let path = Path::root("spec");
            errors.invalid(
                &path.child("serviceAccountTokenInSecrets"),
                flag,
                "may only be set when `tokenRequests` is specified",
            );
        }
    }

    fn warnings(&self, object: &Value, old: Option<&Value>) -> Vec<String> {
        let token_requests = |object: &Value| items(&object["spec"], "tokenRequests").to_vec();
        let is_set = object["spec"].get("serviceAccountTokenInSecrets").is_some();
        if is_set
            || token_requests(object).is_empty()
            || old.is_some_and(|old| token_requests(old) == token_requests(object))
        {
            return Vec::new();
        }
        vec![
            "spec.serviceAccountTokenInSecrets is unset; if supported by this CSI driver, set to true to prevent possible \
             logging of tokens in volume attributes"
                .to_owned(),
        ]
    }

    fn cells(&self, object: &Value, _now: i64) -> Vec<Value> {
        let spec = &object["spec"];
        let audiences: Vec<&str> =
            items(spec, "tokenRequests").iter().map(|request| str_field(request, "audience")).collect();
        let modes: Vec<&str> = items(spec, "volumeLifecycleModes").iter().filter_map(Value::as_str).collect();
        vec![
            is_true(spec, "attachRequired").into(),
            is_true(spec, "podInfoOnMount").into(),
            is_true(spec, "storageCapacity").into(),
            if audiences.is_empty() { printer::UNSET.into() } else { audiences.join(",").into() },
            is_true(spec, "requiresRepublish").into(),
            printer::or_none(modes.join(",")).into(),
        ]
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::table;

    #[test]
    fn generation_starts_at_first_change() {
        let context = Context { now: 0, user: "", uid: "", groups: &[], extra: &[] };
        let old = json!({"metadata": {"name": "a"}, "spec": {"podInfoOnMount": false}});
        let mut new = old.clone();
        CsiDrivers.prepare_update(&mut new, &old, UpdateScope::Main, &context);
        assert_eq!(meta::generation(&new), 0);
        new["spec"]["podInfoOnMount"] = true.into();
        CsiDrivers.prepare_update(&mut new, &old, UpdateScope::Main, &context);
        assert_eq!(meta::generation(&new), 1);
    }

    #[test]
    fn defaults_and_validates_drivers() {
        let mut object = json!({"metadata": {"name": "a"}, "spec": {"tokenRequests": [{"audience": "b"}]}});
        kind().default(&mut object);
        assert_eq!(kind().validate(&object), []);
        assert_eq!(CsiDrivers.warnings(&object, None).len(), 1);
        let cells = json!(table::cells(&kind(), &object, 0)[1..7]);
        assert_eq!(cells, json!([true, false, false, "b", false, "Persistent"]));
        object["spec"]["tokenRequests"] = json!([{"audience": "b", "expirationSeconds": 1}, {"audience": "b"}]);
        object["spec"]["volumeLifecycleModes"] = json!(["Short"]);
        let fields: Vec<String> = kind().validate(&object).into_iter().map(|cause| cause.field).collect();
        let expected = ["volumeLifecycleModes", "tokenRequests[0].expirationSeconds", "tokenRequests[1].audience"];
        assert_eq!(fields, expected.map(|field| format!("spec.{field}")));
    }
}
