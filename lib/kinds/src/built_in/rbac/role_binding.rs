//! RBAC RoleBinding and ClusterRoleBinding.

use api::{
    json::{items, items_mut, non_empty_str, set_default_str, str_field},
    validation::{
        field::{Errors, Path},
        names,
    },
};
use serde_json::Value;

use super::role::GROUP;
use crate::{
    kind::{Kind, Scope, Strategy},
    table::Column,
};

pub fn role_binding() -> Kind {
    binding_kind(Kind::built_in(GROUP, "RoleBinding", "rolebindings"), Scope::Namespaced, &Bindings(Scope::Namespaced))
}

pub fn cluster_role_binding() -> Kind {
    let kind = Kind::built_in(GROUP, "ClusterRoleBinding", "clusterrolebindings");
    binding_kind(kind, Scope::Cluster, &Bindings(Scope::Cluster))
}

fn binding_kind(kind: Kind, scope: Scope, strategy: &'static Bindings) -> Kind {
    Kind {
        scope,
        name_rule: names::path_segment,
        columns: vec![
            Column::name(),
            Column::string("Role", "The bound role."),
            Column::age(),
            Column::string("Users", "The users in the binding.").wide(),
            Column::string("Groups", "The groups in the binding.").wide(),
            Column::string("ServiceAccounts", "The service accounts in the binding.").wide(),
        ],
        generation_fields: &[],
        strategy,
        create_on_update: true,
        ..kind
    }
}

const SERVICE_ACCOUNT_KIND: &str = "ServiceAccount";
const USER_KIND: &str = "User";
const GROUP_KIND: &str = "Group";

struct Bindings(Scope);

impl Strategy for Bindings {
    fn default(&self, object: &mut Value) {
        let subjects = items_mut(object, "subjects").iter_mut();
        for subject in subjects.filter(|subject| [USER_KIND, GROUP_KIND].contains(&str_field(subject, "kind"))) {
            set_default_str(subject, "apiGroup", GROUP);
        }
    }

    fn validate(&self, errors: &mut Errors, object: &Value) {
        if self.0 == Scope::Cluster && object["roleRef"]["kind"] == "Role" {
            errors.not_supported(&Path::root("roleRef").child("kind"), "Role", &["ClusterRole"]);
        }
        let path = Path::root("subjects");
        for (index, subject) in items(object, "subjects").iter().enumerate() {
            let (subject_path, group) = (path.index(index), str_field(subject, "apiGroup"));
            match str_field(subject, "kind") {
                SERVICE_ACCOUNT_KIND => {
                    errors.one_of(&subject_path.child("apiGroup"), Some(group), &[""]);
                    if let Some(name) = non_empty_str(subject, "name") {
                        errors.invalid_each(&subject_path.child("name"), name, names::dns1123_subdomain(name));
                    }
                    if self.0 == Scope::Cluster && str_field(subject, "namespace").is_empty() {
                        errors.required(&subject_path.child("namespace"), "");
                    }
                }
                USER_KIND | GROUP_KIND => errors.one_of(&subject_path.child("apiGroup"), Some(group), &[GROUP]),
                _ => {}
            }
        }
    }

    fn cells(&self, object: &Value, _now: i64) -> Vec<Value> {
        let (role, subjects) = (&object["roleRef"], items(object, "subjects"));
        let subjects_of_kind = |kind| subjects.iter().filter(move |subject| str_field(subject, "kind") == kind);
        let names = |kind| {
            subjects_of_kind(kind).map(|subject| str_field(subject, "name")).collect::<Vec<_>>().join(", ").into()
        };
        let accounts = subjects_of_kind(SERVICE_ACCOUNT_KIND)
            .map(|account| format!("{}/{}", str_field(account, "namespace"), str_field(account, "name")));
        vec![
            format!("{}/{}", str_field(role, "kind"), str_field(role, "name")).into(),
            names(USER_KIND),
            names(GROUP_KIND),
            accounts.collect::<Vec<_>>().join(", ").into(),
        ]
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::{kind::UpdateScope, table};

    fn binding(kind: &Kind, role: Value, subjects: Value) -> Value {
        let mut object = json!({"metadata": {"name": "a:b"}, "roleRef": role, "subjects": subjects});
        if kind.namespaced() {
            object["metadata"]["namespace"] = "n".into();
        }
        kind.default(&mut object);
        object
    }

    #[test]
    fn validates_role_ref_and_subjects() {
        let role = |kind: &str| json!({"kind": kind, "name": "r"});
        let account = json!([{"kind": "ServiceAccount", "name": "s"}]);
        let table = [
            (role_binding(), role("Role"), account.clone(), ""),
            (cluster_role_binding(), role("ClusterRole"), account, "subjects[0].namespace"),
            (cluster_role_binding(), role("Role"), json!([]), "roleRef.kind"),
            (role_binding(), json!({}), json!([]), "roleRef.kind roleRef.name"),
            (
                role_binding(),
                role("Role"),
                json!([{"kind": "User", "apiGroup": "x"}]),
                "subjects[0].apiGroup subjects[0].name",
            ),
            (role_binding(), role("Role"), json!([{"kind": "Pod", "name": "p"}]), "subjects[0].kind"),
        ];
        for (kind, role, subjects, expected) in table {
            let object = binding(&kind, role, subjects);
            let fields: Vec<String> = kind.validate(&object).into_iter().map(|cause| cause.field).collect();
            assert_eq!(fields.join(" "), expected, "{object}");
        }
    }

    #[test]
    fn role_ref_is_immutable() {
        let kind = role_binding();
        let role = |name: &str| json!({"kind": "Role", "name": name});
        let subjects = json!([{"kind": "User", "name": "u"}, {"kind": "User", "name": "v"}, {"kind": "Group", "name": "g"},
            {"kind": "ServiceAccount", "name": "s", "namespace": "m"}]);
        let (old, new) = (binding(&kind, role("r"), json!([])), binding(&kind, role("r"), subjects));
        assert_eq!(kind.validate_update(&new, &old, UpdateScope::Main), []);
        let other = binding(&kind, role("s"), json!([]));
        let fields: Vec<String> =
            kind.validate_update(&other, &old, UpdateScope::Main).into_iter().map(|cause| cause.field).collect();
        assert_eq!(fields, ["roleRef"]);
        assert_eq!(json!(table::cells(&kind, &new, 0)), json!(["a:b", "Role/r", "<unknown>", "u, v", "g", "m/s"]));
    }
}
