//! Matches nodes against `nodeSelector` and required node affinity.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{NodeAffinity, NodeSelectorRequirement, NodeSelectorTerm};

/// The node attributes that selectors use.
#[derive(Clone, Copy)]
pub struct Node<'a> {
    pub name: &'a str,
    pub labels: &'a BTreeMap<String, String>,
}

impl Node<'_> {
    /// Returns whether the node satisfies a pod's selector and required affinity.
    pub fn satisfies<'s>(
        &self,
        selector: impl IntoIterator<Item = (&'s String, &'s String)>,
        affinity: Option<&NodeAffinity>,
    ) -> bool {
        let selected = selector.into_iter().all(|(key, value)| self.labels.get(key) == Some(value));
        let required = affinity.and_then(|a| a.required_during_scheduling_ignored_during_execution.as_ref());
        selected && required.is_none_or(|r| r.node_selector_terms.iter().any(|term| self.matches(term)))
    }

    /// A term with neither expressions nor fields matches nothing.
    pub fn matches(&self, term: &NodeSelectorTerm) -> bool {
        let expressions = term.match_expressions.as_deref().unwrap_or_default();
        let fields = term.match_fields.as_deref().unwrap_or_default();
        if expressions.is_empty() && fields.is_empty() {
            return false;
        }
        let field_value = |key: &str| (key == "metadata.name").then_some(self.name);
        expressions.iter().all(|r| requirement_matches(r, self.labels.get(&r.key).map(String::as_str)))
            && fields.iter().all(|r| requirement_matches(r, field_value(&r.key)))
    }
}

fn requirement_matches(requirement: &NodeSelectorRequirement, value: Option<&str>) -> bool {
    let values = requirement.values.as_deref().unwrap_or_default();
    let is_listed = value.is_some_and(|v| values.iter().any(|w| w == v));
    let number = |text: &str| text.parse::<i64>().ok();
    let bound = values.first().and_then(|v| number(v));
    match requirement.operator.as_str() {
        "In" => is_listed,
        "NotIn" => !is_listed,
        "Exists" => value.is_some(),
        "DoesNotExist" => value.is_none(),
        "Gt" => value.and_then(number).zip(bound).is_some_and(|(v, b)| v > b),
        "Lt" => value.and_then(number).zip(bound).is_some_and(|(v, b)| v < b),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn evaluates_term_operators() {
        let labels = [("zone", "z1"), ("cores", "8")].map(|(k, v)| (k.to_owned(), v.to_owned())).into();
        let node = Node { name: "n1", labels: &labels };
        let cases = [
            (json!({"matchExpressions": [{"key": "zone", "operator": "In", "values": ["z0", "z1"]}]}), true),
            (json!({"matchExpressions": [{"key": "zone", "operator": "NotIn", "values": ["z1"]}]}), false),
            (json!({"matchExpressions": [{"key": "gpu", "operator": "NotIn", "values": ["x"]}]}), true),
            (json!({"matchExpressions": [{"key": "gpu", "operator": "Exists"}]}), false),
            (json!({"matchExpressions": [{"key": "gpu", "operator": "DoesNotExist"}]}), true),
            (json!({"matchExpressions": [{"key": "cores", "operator": "Gt", "values": ["4"]}]}), true),
            (json!({"matchExpressions": [{"key": "cores", "operator": "Lt", "values": ["8"]}]}), false),
            (json!({"matchFields": [{"key": "metadata.name", "operator": "In", "values": ["n1"]}]}), true),
            (json!({"matchFields": [{"key": "metadata.name", "operator": "In", "values": ["n2"]}]}), false),
            (json!({}), false),
        ];
        for (term, expected) in cases {
            let parsed: NodeSelectorTerm = from_value(term.clone()).expect("a term");
            assert_eq!(node.matches(&parsed), expected, "{term}");
        }
        let selector = |zone: &str| BTreeMap::from([("zone".to_owned(), zone.to_owned())]);
        assert!(
            node.satisfies([], None) && node.satisfies(&selector("z1"), None) && !node.satisfies(&selector("z2"), None)
        );
    }
}
