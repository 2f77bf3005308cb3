//! StorageVersionMigration: a request to rewrite a resource's objects in the current storage version.

use api::{
    json::{copy_field, items, non_empty_str, str_field},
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
        columns: vec![
            Column { format: "".into(), ..Column::name() },
            Column::string("Resource", "The resource to migrate."),
            Column::string("Status", "The state of the migration."),
        ],
        generation_fields: &[],
        strategy: &StorageVersionMigrations,
        requires_resource_version: true,
        status_metadata_fields: &[],
        ..Kind::built_in("storagemigration.k8s.io", "StorageVersionMigration", "storageversionmigrations")
    }
}

const TERMINAL_CONDITIONS: [&str; 2] = ["Succeeded", "Failed"];

struct StorageVersionMigrations;

impl Strategy for StorageVersionMigrations {
    /// A status update cannot change metadata.
    fn prepare_update(&self, new: &mut Value, old: &Value, scope: UpdateScope, _context: &Context<'_>) {
        if scope == UpdateScope::Status {
            copy_field(new, old, "metadata");
        }
    }

    fn validate(&self, errors: &mut Errors, object: &Value) {
        let (path, resource) = (Path::root("spec"), &object["spec"]["resource"]);
        let path = path.child("resource");
        match non_empty_str(resource, "resource") {
            None => errors.required(&path.child("resource"), ""),
            Some(plural)
                if !names::dns1123_label(plural).is_empty() || plural.starts_with(|c: char| c.is_ascii_digit()) =>
            {
                errors.invalid_str(&path.child("resource"), plural, "must be the plural name of a kind, such as pods");
            }
            Some(_) => {}
        }
        if let Some(group) = non_empty_str(resource, "group")
            && !names::dns1123_subdomain(group).is_empty()
        {
            errors.invalid_str(&path.child("group"), group, "must be an API group, such as apps");
        }
    }

    fn validate_update(&self, errors: &mut Errors, new: &Value, old: &Value, scope: UpdateScope) {
        if scope != UpdateScope::Status {
            return;
        }
        let (path, new, old) = (Path::root("status"), &new["status"], &old["status"]);
        let (field_path, version) = (path.child("resourceVersion"), str_field(new, "resourceVersion"));
        let is_number = version.bytes().all(|b| b.is_ascii_digit()) && !version.starts_with('0');
        if !is_number {
            errors.invalid_str(&field_path, version, "must be a number");
        }
        if non_empty_str(old, "resourceVersion").is_some() {
            errors.immutable(&field_path, new.get("resourceVersion"), old.get("resourceVersion"));
        }
        let field_path = path.child("conditions");
        if TERMINAL_CONDITIONS.iter().all(|condition_type| has_condition(new, condition_type)) {
            errors.invalid(&field_path, &new["conditions"], "a migration cannot succeed and fail");
        }
        for condition_type in TERMINAL_CONDITIONS
            .into_iter()
            .filter(|condition_type| has_condition(old, condition_type) && !has_condition(new, condition_type))
        {
            errors.invalid(
                &field_path,
                &new["conditions"],
                &format!("{condition_type} condition cannot be removed once it is true"),
            );
        }
    }

    fn cells(&self, object: &Value, _now: i64) -> Vec<Value> {
        let resource = &object["spec"]["resource"];
        let group_resource = [str_field(resource, "resource"), str_field(resource, "group")].join(".");
        let conditions =
            items(&object["status"], "conditions").iter().filter(|condition| condition["status"] == "True");
        let mut state = conditions.map(|condition| str_field(condition, "type"));
        let state = state.rfind(|kind| *kind == "Running" || TERMINAL_CONDITIONS.contains(kind));
        vec![group_resource.trim_end_matches('.').into(), state.unwrap_or("Unknown").into()]
    }
}

fn has_condition(status: &Value, kind: &str) -> bool {
    items(status, "conditions").iter().any(|condition| condition["type"] == kind && condition["status"] == "True")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::table;

    #[test]
    fn terminal_conditions_are_final() {
        let with_conditions = |condition_types: &[&str]| {
            let conditions: Vec<Value> = condition_types
                .iter()
                .map(|condition_type| json!({"type": condition_type, "status": "True"}))
                .collect();
            json!({"metadata": {"name": "a"}, "spec": {"resource": {"resource": "deployments", "group": "apps"}},
                "status": {"conditions": conditions}})
        };
        let count = |new: &[&str], old: &[&str]| {
            kind().validate_update(&with_conditions(new), &with_conditions(old), UpdateScope::Status).len()
        };
        assert_eq!((count(&["Succeeded"], &["Running"]), count(&["Succeeded", "Failed"], &[])), (0, 1));
        assert_eq!(count(&["Running"], &["Failed"]), 1);
        let cells = json!(table::cells(&kind(), &with_conditions(&["Running", "Succeeded"]), 0));
        assert_eq!(cells, json!(["a", "deployments.apps", "Succeeded"]));
    }

    #[test]
    fn requires_plural_resource_name() {
        for (resource, count) in [("pods", 0), ("", 1), ("Pod", 1), ("1a", 1)] {
            let object = json!({"metadata": {"name": "a"}, "spec": {"resource": {"resource": resource}}});
            assert_eq!(kind().validate(&object).len(), count, "{resource}");
        }
    }
}
