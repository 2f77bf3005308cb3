//! ClusterRole aggregation: collects the rules of the ClusterRoles that an `aggregationRule` selects. Pure.

pub(crate) mod controller;

use std::sync::Arc;

use api::meta::selector::Selector;
use client::object;
use k8s_openapi::api::rbac::v1::{ClusterRole, PolicyRule};
use serde_json::json;

use crate::framework::plan::{ObjectRef, Plan, Step, Subresource, Write, value};

pub fn is_aggregated(role: &ClusterRole) -> bool {
    role.aggregation_rule.is_some()
}

/// Returns whether an aggregated role's plan reads another role, given its versions before and after a change.
pub fn depends_on(role: &ClusterRole, versions: &[&ClusterRole]) -> bool {
    let selectors = selectors(role);
    versions.iter().any(|changed| {
        object::name(*changed) == object::name(role)
            || selectors.iter().any(|selector| selector.matches(changed.metadata.labels.as_ref()))
    })
}

fn selectors(role: &ClusterRole) -> Vec<Selector> {
    let selectors = role.aggregation_rule.iter().flat_map(|rule| rule.cluster_role_selectors.iter().flatten());
    selectors.filter_map(|label_selector| Selector::from_json(&value(label_selector)).ok()).collect()
}

/// Updates an aggregated role with the rules of the selected roles, ordered by role name.
pub fn plan(role: &ClusterRole, roles: &[Arc<ClusterRole>]) -> Plan {
    let selectors = selectors(role);
    let is_selected = |candidate: &&Arc<ClusterRole>| {
        let labels = candidate.metadata.labels.as_ref();
        object::name(&***candidate) != object::name(role) && selectors.iter().any(|selector| selector.matches(labels))
    };
    let mut selected: Vec<&Arc<ClusterRole>> = roles.iter().filter(is_selected).collect();
    selected.sort_by_key(|candidate| object::name(&***candidate).to_owned());
    let mut rules: Vec<&PolicyRule> = Vec::new();
    for rule in selected.into_iter().flat_map(|candidate| candidate.rules.iter().flatten()) {
        if !rules.contains(&rule) {
            rules.push(rule);
        }
    }
    if role.rules.iter().flatten().eq(rules.iter().copied()) {
        return Plan::nothing();
    }
    // On a conflict, the other writer's change triggers the next reconcile.
    let version = &role.metadata.resource_version;
    let patch = json!({"metadata": {"resourceVersion": version}, "rules": rules});
    Plan::nothing().then(Step::parallel(vec![Write::merge(ObjectRef::of(role), Subresource::Main, patch)]))
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::*;
    use crate::framework::plan::Action;

    fn role(name: &str, labels: Value, rest: Value) -> Arc<ClusterRole> {
        let mut role = json!({"metadata": {"name": name, "labels": labels}});
        role.as_object_mut().expect("an object").extend(rest.as_object().expect("an object").clone());
        Arc::new(serde_json::from_value(role).expect("a role"))
    }

    #[test]
    fn depends_only_on_itself_and_the_roles_that_it_selects_or_selected() {
        let rule = json!({"aggregationRule": {"clusterRoleSelectors": [{"matchLabels": {"to-view": "true"}}]}});
        let view = role("view", json!({}), rule);
        let selected = role("a", json!({"to-view": "true"}), json!({}));
        let unselected = role("a", json!({}), json!({}));
        assert!(depends_on(&view, &[&*view]));
        assert!(depends_on(&view, &[&*selected, &*unselected]));
        assert!(!depends_on(&view, &[&*unselected]));
    }

    #[test]
    fn aggregates_rules_in_order_without_duplicates() {
        let rule = |resource: &str| json!({"verbs": ["get"], "apiGroups": [""], "resources": [resource]});
        let labels = json!({"to-view": "true"});
        let selectors = json!({"clusterRoleSelectors": [{"matchLabels": labels}]});
        let view = role("view", labels.clone(), json!({"aggregationRule": selectors, "rules": [rule("old")]}));
        let roles = [
            role("b", labels.clone(), json!({"rules": [rule("pods"), rule("services")]})),
            role("a", labels.clone(), json!({"rules": [rule("pods")]})),
            role("c", json!({}), json!({"rules": [rule("secrets")]})),
            view.clone(),
        ];
        let planned = plan(&view, &roles);
        let Action::Merge { patch, .. } = &planned.steps[0].writes[0].action else { panic!("a patch: {planned:?}") };
        assert_eq!(patch["rules"], json!([rule("pods"), rule("services")]));
        let updated = role("view", labels, json!({"aggregationRule": selectors, "rules": patch["rules"]}));
        assert_eq!(plan(&updated, &roles), Plan::nothing());
    }
}
