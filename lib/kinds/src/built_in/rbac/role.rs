//! RBAC Role and ClusterRole.

use api::{
    json::items,
    validation::{
        field::{Errors, Path},
        names,
    },
};
use serde_json::Value;

use crate::{
    kind::{Kind, Scope, Strategy},
    rules,
    table::Column,
};

pub(crate) const GROUP: &str = "rbac.authorization.k8s.io";

pub fn role() -> Kind {
    role_kind(Kind::built_in(GROUP, "Role", "roles"), Scope::Namespaced, &Roles(Scope::Namespaced))
}

pub fn cluster_role() -> Kind {
    role_kind(Kind::built_in(GROUP, "ClusterRole", "clusterroles"), Scope::Cluster, &Roles(Scope::Cluster))
}

fn role_kind(kind: Kind, scope: Scope, strategy: &'static Roles) -> Kind {
    let created = Column::string("Created At", "When the object was created.").string_at("/metadata/creationTimestamp");
    Kind {
        scope,
        name_rule: names::path_segment,
        columns: vec![Column::name(), Column { kind: "date".into(), ..created }],
        generation_fields: &[],
        strategy,
        create_on_update: true,
        ..kind
    }
}

const LABEL_SELECTOR_TYPE: &str = "io.k8s.apimachinery.pkg.apis.meta.v1.LabelSelector";

struct Roles(Scope);

impl Strategy for Roles {
    fn validate(&self, errors: &mut Errors, object: &Value) {
        let path = Path::root("rules");
        for (index, rule) in items(object, "rules").iter().enumerate() {
            self.validate_rule(errors, &path.index(index), rule);
        }
        let selectors = object.get("aggregationRule").map(|rule| items(rule, "clusterRoleSelectors"));
        let path = Path::root("aggregationRule.clusterRoleSelectors");
        for (index, selector) in selectors.into_iter().flatten().enumerate() {
            if !rules::is_valid_for(LABEL_SELECTOR_TYPE, selector) {
                errors.invalid(&path.index(index), selector, "invalid label selector");
            }
        }
    }
}

impl Roles {
    /// A rule covers either resources or non-resource URLs.
    fn validate_rule(&self, errors: &mut Errors, path: &Path<'_>, rule: &Value) {
        let is_set = |key: &str| !items(rule, key).is_empty();
        if is_set("nonResourceURLs") {
            let (path, urls) = (path.child("nonResourceURLs"), &rule["nonResourceURLs"]);
            if self.0 == Scope::Namespaced {
                errors.invalid(&path, urls, "namespaced rules cannot apply to non-resource URLs");
            }
            if ["apiGroups", "resources", "resourceNames"].into_iter().any(is_set) {
                errors.invalid(&path, urls, "rules cannot apply to both regular resources and non-resource URLs");
            }
            return;
        }
        for key in ["apiGroups", "resources"].into_iter().filter(|key| !is_set(key)) {
            errors.required(&path.child(key), "");
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::table;

    #[test]
    fn rules_cover_resources_or_urls() {
        let resources = json!({"verbs": ["get"], "apiGroups": [""], "resources": ["pods"]});
        let urls = json!({"verbs": ["get"], "nonResourceURLs": ["/healthz"]});
        let both = json!({"verbs": ["get"], "nonResourceURLs": ["/healthz"], "resources": ["pods"]});
        let url = "rules[0].nonResourceURLs";
        let table = [
            (role(), json!({"rules": [resources]}), String::new()),
            (role(), json!({"rules": [urls]}), url.to_owned()),
            (cluster_role(), json!({"rules": [urls]}), String::new()),
            (cluster_role(), json!({"rules": [both]}), url.to_owned()),
            (role(), json!({"rules": [{}]}), "rules[0].apiGroups rules[0].resources rules[0].verbs".to_owned()),
            (cluster_role(), json!({"aggregationRule": {}}), "aggregationRule.clusterRoleSelectors".to_owned()),
            (
                cluster_role(),
                json!({"aggregationRule": {"clusterRoleSelectors": [{}, {"matchLabels": {"a": "-"}}]}}),
                "aggregationRule.clusterRoleSelectors[1] aggregationRule.clusterRoleSelectors[1].matchLabels"
                    .to_owned(),
            ),
        ];
        for (kind, mut object, expected) in table {
            object["metadata"] = json!({"name": "system:a B", "creationTimestamp": "1970-01-01T00:00:00Z"});
            if kind.namespaced() {
                object["metadata"]["namespace"] = "n".into();
            }
            let fields: Vec<String> = kind.validate(&object).into_iter().map(|cause| cause.field).collect();
            assert_eq!(fields.join(" "), expected, "{object}");
            assert_eq!(json!(table::cells(&kind, &object, 0)), json!(["system:a B", "1970-01-01T00:00:00Z"]));
        }
    }
}
