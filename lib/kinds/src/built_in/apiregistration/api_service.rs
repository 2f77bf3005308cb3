//! APIService: registers a group version with the aggregation layer.

use api::{
    json::{is_true, items, non_empty_str, str_field},
    meta::{self, time},
    validation::{
        field::{Errors, Path},
        names,
    },
};
use serde_json::{Value, json};

use crate::{
    kind::{Context, FinalizerNames, Kind, Scope, Strategy, Subresource, cow_strs},
    table::Column,
};

pub fn kind() -> Kind {
    Kind {
        categories: cow_strs(&["api-extensions"]),
        scope: Scope::Cluster,
        name_rule: names::path_segment,
        subresources: vec![Subresource::status()],
        columns: vec![
            Column::name(),
            Column::string("Service", "The service that serves this API, or Local."),
            Column::string("Available", "Whether the API is available."),
            Column::age(),
        ],
        generation_fields: &[],
        strategy: &ApiServices,
        requires_resource_version: true,
        finalizers: FinalizerNames::Unrestricted,
        status_metadata_fields: &[],
        ..Kind::built_in("apiregistration.k8s.io", "APIService", "apiservices")
    }
}

struct ApiServices;

impl Strategy for ApiServices {
    fn prepare_create(&self, object: &mut Value, context: &Context<'_>) {
        if object.pointer("/spec/service").is_none() {
            object["status"] = json!({"conditions": [{"type": "Available", "status": "True", "reason": "Local",
                "message": "Local APIServices are always available", "lastTransitionTime": time::rfc3339(context.now)}]});
        }
    }

    fn validate(&self, errors: &mut Errors, object: &Value) {
        let (path, spec) = (Path::root("spec"), &object["spec"]);
        let (group, version) = (str_field(spec, "group"), str_field(spec, "version"));
        let (name, expected_name) = (meta::name(object), format!("{version}.{group}"));
        if !name.is_empty() && names::path_segment(name).is_empty() && name != expected_name {
            errors.invalid_str(&Path::root("metadata").child("name"), name, &format!("must be {expected_name:?}"));
        }
        if !group.is_empty() {
            errors.invalid_each(&path.child("group"), group, names::dns1123_subdomain(group));
        } else if version != "v1" {
            errors.required(&path.child("group"), "only v1 may have an empty group and it better be legacy kube");
        }
        errors.invalid_each(&path.child("version"), version, names::dns1035_label(version));
        let (insecure_path, insecure) = (path.child("insecureSkipTLSVerify"), is_true(spec, "insecureSkipTLSVerify"));
        let bundle = non_empty_str(spec, "caBundle");
        match spec.get("service") {
            None => {
                if insecure {
                    errors.invalid(&insecure_path, &true.into(), "local APIs may not have insecureSkipTLSVerify");
                }
                if let Some(bundle) = bundle {
                    errors.invalid_str(&path.child("caBundle"), bundle, "local APIs may not have a caBundle");
                }
            }
            Some(_) if insecure && bundle.is_some() => {
                errors.invalid(&insecure_path, &true.into(), "may not be true if caBundle is present")
            }
            Some(_) => {}
        }
    }

    fn validate_create(&self, errors: &mut Errors, object: &Value) {
        // `names::path_segment` returns errors. A `generateName` that has any is already reported by the name rule.
        if let Some(base) = non_empty_str(&object["metadata"], "generateName")
            && names::path_segment(base).is_empty()
        {
            errors.invalid_str(
                &Path::root("metadata.generateName"),
                base,
                "may not be set: the name must be <version>.<group>",
            );
        }
    }

    fn cells(&self, object: &Value, _now: i64) -> Vec<Value> {
        let service = object.pointer("/spec/service");
        let service =
            service.map(|service| format!("{}/{}", str_field(service, "namespace"), str_field(service, "name")));
        let condition =
            items(&object["status"], "conditions").iter().find(|item| str_field(item, "type") == "Available");
        let available = match condition {
            Some(condition) if str_field(condition, "status") != "True" => {
                format!("{} ({})", str_field(condition, "status"), str_field(condition, "reason"))
            }
            Some(_) => "True".to_owned(),
            None => "Unknown".to_owned(),
        };
        vec![service.unwrap_or_else(|| "Local".to_owned()).into(), available.into()]
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::table;

    const CONTEXT: Context<'static> = Context { now: 0, user: "", uid: "", groups: &[], extra: &[] };

    fn service(name: &str, overrides: Value) -> Value {
        let mut object = json!({"metadata": {"name": name}, "spec": {"group": "a.b", "version": "v1",
            "groupPriorityMinimum": 1, "versionPriority": 1}});
        object["spec"].as_object_mut().expect("an object").extend(overrides.as_object().expect("an object").clone());
        ApiServices.prepare_create(&mut object, &CONTEXT);
        object
    }

    #[test]
    fn validates_api_services() {
        let backend = json!({"namespace": "n", "name": "s"});
        let table = [
            ("v1.a.b", json!({}), ""),
            ("v1.a", json!({}), "metadata.name"),
            ("v1.", json!({"group": ""}), ""),
            ("v2.", json!({"group": "", "version": "v2"}), "spec.group"),
            ("v1.a.b", json!({"insecureSkipTLSVerify": true}), "spec.insecureSkipTLSVerify"),
            ("v1.a.b", json!({"service": backend, "insecureSkipTLSVerify": true}), ""),
            ("v1.a.b", json!({"service": backend, "versionPriority": 1001}), "spec.versionPriority"),
            ("v1.a.b", json!({"service": {}}), "spec.service.namespace spec.service.name"),
        ];
        for (name, overrides, expected) in table {
            let mut object = service(name, overrides.clone());
            kind().default(&mut object);
            let fields: Vec<String> = kind().validate(&object).into_iter().map(|cause| cause.field).collect();
            assert_eq!(fields.join(" "), expected, "{name} {overrides}");
        }
    }

    #[test]
    fn table_shows_service_and_availability() {
        let backend = json!({"service": {"namespace": "n", "name": "s"}});
        assert_eq!(json!(table::cells(&kind(), &service("a", json!({})), 0)[1..3]), json!(["Local", "True"]));
        assert_eq!(json!(table::cells(&kind(), &service("a", backend), 0)[1..3]), json!(["n/s", "Unknown"]));
    }
}
