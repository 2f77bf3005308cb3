//! Namespace: a scope for names, and for what is deleted together.

use std::collections::HashSet;

use api::{
    json::{copy_field, items, object_mut},
    meta,
    validation::{
        field::{Errors, Path},
        names,
    },
    well_known::NAMESPACE_NAME_LABEL,
};
use serde_json::Value;

use crate::{
    kind::{Body, Context, Kind, Scope, Strategy, Subresource, SubresourceAction, UpdateScope, cow_strs},
    object_meta,
    table::Column,
};

pub fn kind() -> Kind {
    Kind {
        short_names: cow_strs(&["ns"]),
        scope: Scope::Cluster,
        name_rule: names::dns1123_label,
        subresources: vec![
            Subresource::status(),
            Subresource::new("finalize", Body::Object, &["update"], SubresourceAction::Finalize),
        ],
        columns: vec![
            Column::name(),
            Column::string("Status", "Active or Terminating.").string_at("/status/phase"),
            Column::age(),
        ],
        selectable_fields: cow_strs(&["status.phase"]),
        generation_fields: &[],
        strategy: &Namespaces,
        // Unlike Kubernetes, also protect `kube-node-lease`: deleting it makes nodes NotReady until it is re-created.
        protected_names: &["default", "kube-system", "kube-public", "kube-node-lease"],
        // No `deletecollection`: one request must not delete every namespace.
        verbs: &["create", "delete", "get", "list", "patch", "update", "watch"],
        ..Kind::built_in("", "Namespace", "namespaces")
    }
}

struct Namespaces;

/// Keeps a namespace until its contents are deleted.
const FINALIZER: &str = "kubernetes";

impl Strategy for Namespaces {
    fn default(&self, object: &mut Value) {
        let name = meta::name(object).to_owned();
        if !name.is_empty() {
            meta::set_label(object, NAMESPACE_NAME_LABEL, &name);
        }
    }

    fn prepare_create(&self, object: &mut Value, _context: &Context<'_>) {
        // The name may have been generated since defaulting.
        self.default(object);
        let spec = object_mut(object, "spec");
        if !items(spec, "finalizers").iter().any(|finalizer| finalizer == FINALIZER) {
            match spec.get_mut("finalizers").and_then(Value::as_array_mut) {
                Some(finalizers) => finalizers.push(FINALIZER.into()),
                None => spec["finalizers"] = vec![FINALIZER].into(),
            }
        }
        object["status"] = serde_json::json!({"phase": "Active"});
    }

    fn validate_create(&self, errors: &mut Errors, object: &Value) {
        for finalizer in items(&object["spec"], "finalizers") {
            validate_finalizer(errors, &Path::root("spec.finalizers"), finalizer);
        }
    }

    fn validate_update(&self, errors: &mut Errors, new: &Value, old: &Value, scope: UpdateScope) {
        let existing: HashSet<&Value> = items(&old["spec"], "finalizers").iter().collect();
        for (index, finalizer) in items(&new["spec"], "finalizers").iter().enumerate() {
            if !existing.contains(finalizer) {
                validate_finalizer(errors, &Path::root("spec.finalizers").index(index), finalizer);
            }
        }
        let expected = if meta::deletion_timestamp(new).is_some() { "Terminating" } else { "Active" };
        let phase = &new["status"]["phase"];
        if scope == UpdateScope::Status && phase != expected && *phase != old["status"]["phase"] {
            // Kubernetes' spelling.
            errors.invalid(
                &Path::root("status.Phase"),
                phase,
                &format!("must be {expected}, to match `deletionTimestamp`"),
            );
        }
    }

    fn prepare_delete(&self, object: &mut Value) {
        object["status"]["phase"] = "Terminating".into();
    }

    fn blocks_deletion(&self, object: &Value) -> bool {
        object.get("spec").is_some_and(|spec| !items(spec, "finalizers").is_empty())
    }

    fn prepare_update(&self, new: &mut Value, old: &Value, scope: UpdateScope, _context: &Context<'_>) {
        // Only the finalize subresource changes `spec.finalizers`.
        if scope == UpdateScope::Main {
            copy_field(new, old, "spec");
        }
    }
}

fn validate_finalizer(errors: &mut Errors, path: &Path<'_>, finalizer: &Value) {
    let name = finalizer.as_str().unwrap_or_default();
    errors.invalid_each(path, name, names::qualified_name(name));
    if !name.contains('/') && !object_meta::STANDARD_FINALIZERS.contains(&name) {
        errors.invalid_str(path, name, "must be a standard finalizer or have a prefix before a '/'");
    }
}
#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::table;

    const CONTEXT: Context<'static> = Context { now: 0, user: "", uid: "", groups: &[], extra: &[] };

    #[test]
    fn starts_active_with_finalizer() {
        let mut object = json!({"metadata": {"name": "a"}});
        Namespaces.default(&mut object);
        Namespaces.prepare_create(&mut object, &CONTEXT);
        assert_eq!(
            object,
            json!({"metadata": {"name": "a", "labels": {"kubernetes.io/metadata.name": "a"}},
                "spec": {"finalizers": ["kubernetes"]}, "status": {"phase": "Active"}})
        );
        assert_eq!(kind().validate(&object), []);
        let mut new = object.clone();
        new["spec"] = json!({});
        Namespaces.prepare_update(&mut new, &object, UpdateScope::Main, &CONTEXT);
        assert_eq!(new, object);
        let dotted = json!({"metadata": {"name": "a.b"}});
        assert_eq!(kind().validate(&dotted)[0].field, "metadata.name");
        assert_eq!(json!(table::cells(&kind(), &object, 0)), json!(["a", "Active", "<unknown>"]));
        assert_eq!(kind().field(&object, "status.phase").as_deref(), Some("Active"));
    }
}
