//! ResourceClaimTemplate: the template for per-pod ResourceClaims.

use api::validation::field::{Errors, Path};
use serde_json::Value;

use super::resource_claim;
use crate::{
    kind::{Kind, Strategy},
    object_meta,
};

pub fn kind() -> Kind {
    Kind {
        generation_fields: &[],
        strategy: &ResourceClaimTemplates,
        returns_deleted_object: true,
        ..Kind::built_in("resource.k8s.io", "ResourceClaimTemplate", "resourceclaimtemplates")
    }
}

struct ResourceClaimTemplates;

impl Strategy for ResourceClaimTemplates {
    fn default(&self, object: &mut Value) {
        if let Some(spec) = object.pointer_mut("/spec/spec") {
            resource_claim::default(spec);
        }
    }

    fn validate(&self, errors: &mut Errors, object: &Value) {
        let (path, meta) = (Path::root("spec"), &object["spec"]["metadata"]);
        let path = path.child("metadata");
        object_meta::labels(errors, &path.child("labels"), meta);
        object_meta::annotations(errors, &path.child("annotations"), meta);
        let others = meta.as_object().into_iter().flatten().map(|(key, _)| key.as_str());
        for key in others.filter(|key| !["annotations", "labels"].contains(key)) {
            // Kubernetes' spelling.
            let key = if key == "uid" { "uID" } else { key };
            errors.forbidden(&path.child(key), "cannot be set in a template");
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::kind::UpdateScope;

    #[test]
    fn validates_template() {
        let mut object = json!({"metadata": {"name": "a", "namespace": "n"}, "spec": {"metadata": {"labels": {"a b": ""}},
            "spec": {"devices": {"requests": [{"name": "r", "exactly": {"deviceClassName": "c"}}, {"name": "s"}]}}}});
        kind().default(&mut object);
        assert_eq!(object["spec"]["spec"]["devices"]["requests"][0]["exactly"]["count"], 1);
        let fields: Vec<String> = kind().validate(&object).into_iter().map(|cause| cause.field).collect();
        assert_eq!(fields, ["spec.metadata.labels", "spec.spec.devices.requests[1]"]);
        let mut new = object.clone();
        new["spec"]["metadata"] = json!({});
        assert_eq!(kind().validate_update(&new, &object, UpdateScope::Main)[0].field, "spec");
    }
}
