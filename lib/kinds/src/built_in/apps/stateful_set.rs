//! StatefulSet: pods with stable names, ordering and volumes.

use std::{borrow::Cow, collections::HashSet};

use api::{
    json::{int, items, items_mut, non_empty_str, object_mut, set_default, str_field},
    validation::{
        field::{Errors, NestedErrors, Path},
        names,
    },
};
use serde_json::{Value, json};

use super::workload;
use crate::{
    built_in::printer,
    kind::{GenerateNameCheck, Kind, Scale, Strategy, Subresource, UpdateScope, cow_strs},
    table::Column,
};

pub fn kind() -> Kind {
    Kind {
        short_names: cow_strs(&["sts"]),
        categories: cow_strs(&["all"]),
        // The name is the prefix of pod hostnames.
        name_rule: names::dns1123_label,
        subresources: vec![Subresource::status(), Subresource::scale(Scale::STANDARD)],
        columns: vec![
            Column::name(),
            Column::string("Ready", "Ready pods out of the desired number."),
            Column::age(),
            Column::string("Containers", "Names of the containers.").wide(),
            Column::string("Images", "Images of the containers.").wide(),
        ],
        strategy: &StatefulSets,
        generate_name_check: GenerateNameCheck::OnCreate,
        validates_only_spec: true,
        create_only_fields: &["spec.volumeClaimTemplates"],
        ..Kind::built_in("apps", "StatefulSet", "statefulsets")
    }
}

/// Status counts that may not exceed `replicas`.
const STATUS_COUNT_FIELDS: &[&str] = &["readyReplicas", "currentReplicas", "updatedReplicas", "availableReplicas"];

struct StatefulSets;

impl Strategy for StatefulSets {
    fn default(&self, object: &mut Value) {
        workload::default(object);
        let spec = object_mut(object, "spec");
        for claim in items_mut(spec, "volumeClaimTemplates") {
            claim["apiVersion"] = "v1".into();
            claim["kind"] = "PersistentVolumeClaim".into();
        }
        let strategy = object_mut(spec, "updateStrategy");
        if str_field(strategy, "type").is_empty() {
            strategy["type"] = "RollingUpdate".into();
            set_default(strategy, "rollingUpdate", json!({}));
        }
        // An explicit type without `rollingUpdate` gets no defaults.
        if let Some(update) = rolling_update_mut(strategy) {
            set_default(update, "partition", 0);
            set_default(update, "maxUnavailable", 1);
        }
    }

    fn validated_form<'v>(&self, object: &'v Value) -> Cow<'v, Value> {
        with_claim_volumes(object)
    }

    fn validate(&self, errors: &mut Errors, object: &Value) {
        let (spec, path) = (&object["spec"], Path::root("spec"));
        let selector = workload::selector(spec);
        if selector.is_none() {
            workload::validate_long_running(errors, &spec["template"]["spec"]);
        }
        workload::validate_with_selector(errors, object, selector);
        let policy = str_field(spec, "podManagementPolicy");
        if !["OrderedReady", "Parallel"].contains(&policy) {
            errors.invalid_str(&path.child("podManagementPolicy"), policy, "must be OrderedReady or Parallel");
        }
        // The controller overwrites these in each pod, so ignore errors in the template's values.
        for key in ["hostname", "subdomain"] {
            errors.nested_errors(&path.child("template.spec").child(key), NestedErrors::Suppress);
        }
        validate_update_strategy(errors, &path.child("updateStrategy"), &spec["updateStrategy"]);
    }

    fn validate_create(&self, errors: &mut Errors, object: &Value) {
        if let Some(service) = non_empty_str(&object["spec"], "serviceName") {
            errors.invalid_each(&Path::root("spec.serviceName"), service, names::dns1123_label(service));
        }
    }

    fn validate_update(&self, errors: &mut Errors, new: &Value, old: &Value, scope: UpdateScope) {
        if scope == UpdateScope::Status {
            workload::validate_status(errors, new, old, STATUS_COUNT_FIELDS);
        }
    }

    fn warnings(&self, object: &Value, old: Option<&Value>) -> Vec<String> {
        let mut warnings = workload::warnings(object, old);
        if int(&object["spec"], "revisionHistoryLimit").is_some_and(|limit| limit < 0) {
            warnings.push("spec.revisionHistoryLimit: a negative value retains all historical revisions".to_owned());
        }
        warnings
    }

    fn cell_fields(&self) -> Option<&'static [&'static str]> {
        Some(printer::WORKLOAD_CELL_FIELDS)
    }

    fn cells(&self, object: &Value, _now: i64) -> Vec<Value> {
        let ready = printer::number(object, "/status/readyReplicas");
        let ready = format!("{ready}/{}", printer::number(object, "/spec/replicas"));
        let (containers, images) = printer::containers_and_images(&object["spec"]["template"]);
        vec![ready.into(), containers.into(), images.into()]
    }
}

fn rolling_update_mut(strategy: &mut Value) -> Option<&mut Value> {
    if str_field(strategy, "type") == "RollingUpdate" { strategy.get_mut("rollingUpdate") } else { None }
}

/// Returns the set with a volume per claim template, replacing any volume of the same name.
fn with_claim_volumes(object: &Value) -> Cow<'_, Value> {
    let claims = items(&object["spec"], "volumeClaimTemplates");
    if claims.is_empty() || object.pointer("/spec/template/spec").is_none() {
        return Cow::Borrowed(object);
    }
    let mut seen = HashSet::new();
    let names: Vec<&str> =
        claims.iter().map(|claim| str_field(&claim["metadata"], "name")).filter(|name| seen.insert(*name)).collect();
    let mut object = object.clone();
    let pod = &mut object["spec"]["template"]["spec"];
    let other_volumes =
        items(pod, "volumes").iter().filter(|volume| !seen.contains(str_field(volume, "name"))).cloned();
    let claim_volumes = names.iter().map(|name| json!({"name": name, "persistentVolumeClaim": {"claimName": name}}));
    pod["volumes"] = claim_volumes.chain(other_volumes).collect();
    Cow::Owned(object)
}

fn validate_update_strategy(errors: &mut Errors, path: &Path<'_>, strategy: &Value) {
    let update = strategy.get("rollingUpdate");
    let update_path = path.child("rollingUpdate");
    if str_field(strategy, "type") != "RollingUpdate" {
        errors.nested_errors(&update_path, NestedErrors::Suppress);
    }
    match (str_field(strategy, "type"), update) {
        ("RollingUpdate", Some(update)) => {
            if update.get("maxUnavailable").is_some() && workload::int_or_percent(update, "maxUnavailable") == 0 {
                errors.invalid(&update_path.child("maxUnavailable"), &update["maxUnavailable"], "cannot be 0");
            }
        }
        ("OnDelete", Some(update)) => {
            errors.invalid(&update_path, update, "only allowed for updateStrategy 'RollingUpdate'")
        }
        ("RollingUpdate" | "OnDelete", None) => {}
        _ => errors.invalid(path, strategy, "must be of type RollingUpdate or OnDelete"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::table;

    fn stateful_set(overrides: &Value) -> Value {
        let mut object = json!({"metadata": {"name": "a", "namespace": "n"}, "spec": {
            "selector": {"matchLabels": {"a": "b"}},
            "template": {"metadata": {"labels": {"a": "b"}}, "spec": {"containers": [
                {"name": "c", "image": "i", "volumeMounts": [{"name": "data", "mountPath": "/data"}]}]}},
            "volumeClaimTemplates": [{"metadata": {"name": "data"}, "spec": {"accessModes": ["ReadWriteOnce"],
                "resources": {"requests": {"storage": "1Gi"}}}}]}});
        for (key, value) in overrides.as_object().expect("fields of a spec") {
            object["spec"][key] = value.clone();
        }
        kind().default(&mut object);
        object
    }

    #[test]
    fn defaults_update_strategy() {
        let table = [
            (json!({}), json!({"type": "RollingUpdate", "rollingUpdate": {"partition": 0, "maxUnavailable": 1}})),
            (json!({"type": "RollingUpdate"}), json!({"type": "RollingUpdate"})),
            (
                json!({"rollingUpdate": {"partition": 2}}),
                json!({"type": "RollingUpdate", "rollingUpdate": {"partition": 2, "maxUnavailable": 1}}),
            ),
            (json!({"type": "OnDelete"}), json!({"type": "OnDelete"})),
        ];
        for (input, stored) in table {
            let object = stateful_set(&json!({"updateStrategy": input}));
            assert_eq!(object["spec"]["updateStrategy"], stored, "{input}");
            assert_eq!(kind().validate(&object), [], "{input}");
        }
    }

    #[test]
    fn reports_invalid_fields() {
        let rolling = |overrides: Value| json!({"updateStrategy": {"rollingUpdate": overrides}});
        let table = [
            (rolling(json!({"maxUnavailable": "0%"})), "spec.updateStrategy.rollingUpdate.maxUnavailable"),
            (rolling(json!({"partition": -1})), "spec.updateStrategy.rollingUpdate.partition"),
            (json!({"updateStrategy": {"type": "OnDelete", "rollingUpdate": {}}}), "spec.updateStrategy.rollingUpdate"),
            (json!({"updateStrategy": {"type": "Recreate"}}), "spec.updateStrategy"),
            (json!({"podManagementPolicy": "Chaos"}), "spec.podManagementPolicy"),
            (json!({"serviceName": "a.b"}), "spec.serviceName"),
            (json!({"volumeClaimTemplates": []}), "spec.template.spec.containers[0].volumeMounts[0].name"),
        ];
        for (overrides, expected) in table {
            let object = stateful_set(&overrides);
            let causes = kind().validate(&object).into_iter().chain(kind().validate_create(&object));
            let fields: Vec<String> = causes.map(|cause| cause.field).collect();
            assert_eq!(fields.join(" "), expected, "{overrides}");
        }
        let (old, new) = (stateful_set(&json!({})), stateful_set(&json!({"serviceName": "b", "replicas": 5})));
        let fields: Vec<String> =
            kind().validate_update(&new, &old, UpdateScope::Main).into_iter().map(|cause| cause.field).collect();
        assert_eq!(fields, ["spec.serviceName"]);
    }

    #[test]
    fn stored_invalid_volume_does_not_block_another_volume() {
        let with_volumes = |volumes: Value| {
            let mut object = stateful_set(&json!({}));
            object["spec"]["template"]["spec"]["volumes"] = volumes;
            kind().default(&mut object);
            object
        };
        let invalid = json!({"name": "a", "hostPath": {"path": "/a/../b"}});
        let old = with_volumes(json!([invalid]));
        let new = with_volumes(json!([invalid, {"name": "b", "emptyDir": {}}]));
        assert_ne!(kind().validate(&old), []);
        assert_eq!(kind().validate_write(&new, Some(&old), UpdateScope::Main), []);
    }

    #[test]
    fn changed_claim_template_is_reported_only_as_immutable() {
        let old = stateful_set(&json!({}));
        let mut new = old.clone();
        new["spec"]["volumeClaimTemplates"][0]["spec"]["accessModes"] = json!(["Sometimes"]);
        assert_ne!(kind().validate(&new), []);
        let causes = kind().validate_write(&new, Some(&old), UpdateScope::Main);
        let fields: Vec<String> = causes.into_iter().map(|cause| cause.field).collect();
        assert_eq!(fields, ["spec.volumeClaimTemplates"]);
    }

    #[test]
    fn table_counts_pods() {
        let mut object = stateful_set(&json!({"replicas": 3}));
        object["status"] = json!({"readyReplicas": 2});
        assert_eq!(json!(table::cells(&kind(), &object, 0)), json!(["a", "2/3", "<unknown>", "c", "i"]));
        assert_eq!(object["spec"]["volumeClaimTemplates"][0]["kind"], "PersistentVolumeClaim");
    }
}
