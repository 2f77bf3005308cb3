//! RBAC privilege escalation prevention: users grant only permissions they hold, unless they may `escalate` or `bind`.

use api::{json::str_field, meta};
use futures_util::future::BoxFuture;
use kinds::status::Status;
use serde_json::{Value, json};

use crate::{
    admission::context::AdmissionContext,
    authz::{
        Authorization, is_allowed,
        rbac::{Attributes, GROUP, RbacIndex, Rule, missing},
    },
    registry::change::{Change, WriteOp},
    request::user::MASTERS,
};

/// The rules that an aggregated role is treated as granting, since aggregation may later add any rule to it.
const FULL_ACCESS: &str =
    r#"[{"verbs": ["*"], "apiGroups": ["*"], "resources": ["*"]}, {"verbs": ["*"], "nonResourceURLs": ["*"]}]"#;

pub fn applies(change: &Change<'_>) -> bool {
    change.kind.group == GROUP
        && !matches!(change.write.op, WriteOp::Delete(_))
        && !change.write.identity.in_group(MASTERS)
}

pub fn run<'a>(context: &'a AdmissionContext<'_>, change: &'a mut Change<'_>) -> BoxFuture<'a, Result<(), Status>> {
    Box::pin(check(context.authz, change))
}

/// Whether only garbage collection fields changed. A label change does not qualify, because labels drive role
/// aggregation.
pub fn only_gc_fields_changed(old: &Value, new: &Value) -> bool {
    const GC_FIELDS: [&str; 5] = ["ownerReferences", "finalizers", "managedFields", "resourceVersion", "generation"];
    let without_gc_fields = |object: &Value| {
        let mut object = object.clone();
        if let Some(metadata) = object.get_mut("metadata").and_then(Value::as_object_mut) {
            metadata.retain(|key, _| !GC_FIELDS.contains(&key.as_str()));
        }
        object
    };
    without_gc_fields(old) == without_gc_fields(new)
}

async fn check(authz: &Authorization, change: &Change<'_>) -> Result<(), Status> {
    let (new, old, user) = (&change.new, &change.old, &change.write.identity);
    if !change.is_new() && only_gc_fields_changed(old, new) {
        return Ok(());
    }
    let (name, namespace) = (meta::name(new), meta::namespace(new));
    let role = &new["roleRef"];
    let (verb, resource, role_name) = match role.is_object() {
        true => {
            ("bind", if str_field(role, "kind") == "Role" { "roles" } else { "clusterroles" }, str_field(role, "name"))
        }
        // A create has no name in its URL, so `escalate` limited by `resourceNames` does not cover it.
        false => ("escalate", &*change.kind.plural, change.write.target.name.as_str()),
    };
    let attributes =
        Attributes::Resource { verb, group: GROUP, version: "", resource, subresource: "", namespace, name: role_name };
    if is_allowed(authz, user, &attributes).await? {
        return Ok(());
    }
    let granted_rules = |rbac: &RbacIndex| -> Option<Vec<Rule>> {
        if role.is_object() {
            let role_namespace = if resource == "roles" { namespace } else { "" };
            return rbac.rules(role_namespace, role_name).map(<[Rule]>::to_vec);
        }
        let aggregates = |role: &Value| role.get("aggregationRule").is_some_and(Value::is_object);
        let aggregated = if aggregates(new) || aggregates(old) {
            serde_json::from_str(FULL_ACCESS).unwrap_or_default()
        } else {
            Vec::new()
        };
        let declared: Vec<Rule> =
            serde_json::from_value(new.get("rules").cloned().unwrap_or(json!([]))).unwrap_or_default();
        Some(declared.into_iter().chain(aggregated).collect())
    };
    let lookup =
        |rbac: &RbacIndex| (granted_rules(rbac), rbac.rules_for(user, namespace).cloned().collect::<Vec<Rule>>());
    let ((granted, held), _) = authz.rbac.query(&authz.storage.store, lookup).await?;
    let Some(granted) = granted else {
        let message = format!("{resource}.{GROUP} \"{role_name}\" not found");
        return Err(Status::new(kinds::status::Reason::NotFound, message));
    };
    let missing: Vec<String> = missing(&held, &granted).iter().map(Rule::to_string).collect();
    if missing.is_empty() {
        return Ok(());
    }
    let message = format!(
        "user \"{}\" (groups={:?}) is attempting to grant RBAC permissions not currently held:\n{}",
        user.user,
        user.groups,
        missing.join("\n")
    );
    Err(Status::forbidden(change.kind, name, &message))
}
