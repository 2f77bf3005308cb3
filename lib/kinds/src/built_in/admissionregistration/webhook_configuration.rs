//! ValidatingWebhookConfiguration and MutatingWebhookConfiguration.

use api::{
    json::items,
    validation::field::{Errors, Path},
};
use cel::AdmissionEnv;
use serde_json::Value;

use crate::{
    built_in::admissionregistration::common,
    kind::{FinalizerNames, Kind, Scope, Strategy, cow_strs},
    table::Column,
};

pub fn validating() -> Kind {
    kind("ValidatingWebhookConfiguration", "validatingwebhookconfigurations")
}

pub fn mutating() -> Kind {
    kind("MutatingWebhookConfiguration", "mutatingwebhookconfigurations")
}

fn kind(kind: &'static str, plural: &'static str) -> Kind {
    Kind {
        categories: cow_strs(&["api-extensions"]),
        scope: Scope::Cluster,
        columns: vec![Column::name(), Column::integer("Webhooks", "The number of webhooks."), Column::age()],
        generation_fields: &["webhooks"],
        strategy: &WebhookConfigurations,
        requires_resource_version: true,
        finalizers: FinalizerNames::Unrestricted,
        ..Kind::built_in("admissionregistration.k8s.io", kind, plural)
    }
}

struct WebhookConfigurations;

impl Strategy for WebhookConfigurations {
    fn validate(&self, errors: &mut Errors, object: &Value) {
        let list_path = Path::root("webhooks");
        for (index, webhook) in items(object, "webhooks").iter().enumerate() {
            let webhook_path = list_path.index(index);
            common::validate_match_conditions(errors, &webhook_path, webhook, &AdmissionEnv::request());
            common::validate_review_versions(
                errors,
                &webhook_path.child("admissionReviewVersions"),
                items(webhook, "admissionReviewVersions"),
            );
        }
    }

    fn cells(&self, object: &Value, _now: i64) -> Vec<Value> {
        vec![items(object, "webhooks").len().into()]
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::table;

    #[test]
    fn validates_webhooks() {
        let table = [
            (json!({}), ""),
            (json!({"name": "a"}), "webhooks[0].name"),
            (json!({"sideEffects": "Some"}), "webhooks[0].sideEffects"),
            (json!({"timeoutSeconds": 31}), "webhooks[0].timeoutSeconds"),
            (json!({"admissionReviewVersions": ["v2"]}), "webhooks[0].admissionReviewVersions"),
            (json!({"admissionReviewVersions": ["v1", "v1"]}), "webhooks[0].admissionReviewVersions[1]"),
            (
                json!({"rules": [{"apiGroups": ["a"], "apiVersions": ["b"], "resources": ["c"]}]}),
                "webhooks[0].rules[0].operations",
            ),
            (
                json!({"matchConditions": [{"name": "a", "expression": " "}]}),
                "webhooks[0].matchConditions[0].expression",
            ),
            (
                json!({"matchConditions": [{"name": "a", "expression": "params == null"}]}),
                "webhooks[0].matchConditions[0].expression",
            ),
            (json!({"matchConditions": [{"name": "a", "expression": "namespaceObject == null"}]}), ""),
        ];
        for (change, expected) in table {
            let mut webhook = json!({"name": "a.b.c", "clientConfig": {"url": "https://a"}, "sideEffects": "None",
                "admissionReviewVersions": ["v1"]});
            webhook.as_object_mut().expect("an object").extend(change.as_object().expect("an object").clone());
            let mut object = json!({"metadata": {"name": "a"}, "webhooks": [webhook]});
            for kind in [validating(), mutating()] {
                kind.default(&mut object);
                let fields: Vec<String> = kind.validate(&object).into_iter().map(|cause| cause.field).collect();
                assert_eq!(fields.join(" "), expected, "{change}");
            }
            assert_eq!(object["webhooks"][0]["reinvocationPolicy"], "Never");
            assert_eq!(table::cells(&mutating(), &object, 0)[1], 1);
        }
    }
}
