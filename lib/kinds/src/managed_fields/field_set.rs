//! Field sets in the `fieldsV1` format.

use serde_json::{Map, Value};

/// A field set, kept as its serialized tree. A node that is itself in the set is called a member. A leaf (`{}`) is
/// always a member; a node with children is one only if it has a `.` child.
///
/// Keys: `f:image` is a field or map entry, `k:{"name":"a"}` a list item by key, `v:"a"` a set value. The code
/// calls such a key a step: one element of a field path.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FieldSet(pub(super) FieldNode);

/// A tree node with its children. The root is never a member.
pub type FieldNode = Map<String, Value>;

/// Marks a node with children as a member.
pub(super) const MEMBER: &str = ".";

impl FieldSet {
    /// Parses `fieldsV1`, ignoring malformed nodes.
    pub fn read(json: Value) -> FieldSet {
        let Value::Object(mut steps) = json else { return FieldSet::default() };
        steps.retain(|step, node| step != MEMBER && normalize(node));
        FieldSet(steps)
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn add(&mut self, other: FieldSet) {
        add_children(&mut self.0, other.0);
    }

    pub fn remove(&mut self, other: &FieldSet) {
        remove_children(&mut self.0, &other.0);
    }

    /// Returns whether `other` is a subset.
    pub fn is_superset(&self, other: &FieldSet) -> bool {
        contains_children(&self.0, &other.0)
    }

    /// Returns the intersection.
    #[must_use]
    pub fn intersection(&self, other: &FieldSet) -> FieldSet {
        FieldSet(intersect_children(&self.0, &other.0))
    }

    /// Returns the members affected by `changed`. An atomic change includes everything owned below it, since a type can
    /// be granular in one API version and atomic in another.
    #[must_use]
    pub fn affected_by(&self, changed: &FieldSet) -> FieldSet {
        FieldSet(affected_children(&self.0, &changed.0))
    }

    /// Returns each member's path, such as `.spec.containers[name="a"].image`.
    pub fn paths(&self) -> Vec<String> {
        let mut paths = Vec::new();
        collect_paths(&self.0, "", &mut paths);
        paths
    }
}

/// Serializes a node.
pub(super) fn new_node(is_member: bool, mut child_nodes: FieldNode) -> Value {
    set_member(&mut child_nodes, is_member);
    child_nodes.into()
}

/// Records whether a node is a member.
fn set_member(node: &mut FieldNode, is_member: bool) {
    node.remove(MEMBER);
    if is_member && !node.is_empty() {
        node.insert(MEMBER.to_owned(), FieldNode::new().into());
    }
}

pub(super) fn is_member(node: &FieldNode) -> bool {
    node.is_empty() || node.contains_key(MEMBER)
}

/// Iterates over a node's children.
pub(super) fn children(node: &FieldNode) -> impl Iterator<Item = (&String, &FieldNode)> {
    node.iter().filter(|(step, _)| *step != MEMBER).filter_map(|(step, node)| Some((step, node.as_object()?)))
}

/// Normalizes a node. Returns whether it should be kept.
fn normalize(node: &mut Value) -> bool {
    let Value::Object(steps) = node else { return false };
    if steps.is_empty() {
        return true;
    }
    steps.retain(|_, node| normalize(node));
    if steps.len() == 1 && steps.contains_key(MEMBER) {
        steps.clear();
        return true;
    }
    !steps.is_empty()
}

fn add_children(node: &mut FieldNode, other: FieldNode) {
    if node.is_empty() {
        *node = other;
        return;
    }
    for (step, added) in other {
        match (node.get_mut(&step), added) {
            (Some(Value::Object(existing)), Value::Object(added)) => {
                let is_member = is_member(existing) || is_member(&added);
                add_children(existing, added);
                set_member(existing, is_member);
            }
            (_, added) => drop(node.insert(step, added)),
        }
    }
}

fn remove_children(node: &mut FieldNode, other: &FieldNode) {
    for (step, removed) in children(other) {
        let Some(Value::Object(existing)) = node.get_mut(step) else { continue };
        let is_member = is_member(existing) && !is_member(removed);
        remove_children(existing, removed);
        set_member(existing, is_member);
        if existing.is_empty() && !is_member {
            node.remove(step);
        }
    }
}

fn contains_children(node: &FieldNode, other: &FieldNode) -> bool {
    children(other).all(|(step, other)| {
        let existing = node.get(step).and_then(Value::as_object);
        existing
            .is_some_and(|existing| (is_member(existing) || !is_member(other)) && contains_children(existing, other))
    })
}

fn intersect_children(lhs: &FieldNode, other: &FieldNode) -> FieldNode {
    let common = children(lhs).filter_map(|(step, lhs)| {
        let other = other.get(step)?.as_object()?;
        let (is_member, child_nodes) = (is_member(lhs) && is_member(other), intersect_children(lhs, other));
        (is_member || !child_nodes.is_empty()).then(|| (step.clone(), new_node(is_member, child_nodes)))
    });
    common.collect()
}

fn affected_children(owned: &FieldNode, changed: &FieldNode) -> FieldNode {
    let taken = children(owned).filter_map(|(step, owned)| {
        let changed = changed.get(step)?.as_object()?;
        if changed.is_empty() {
            return Some((step.clone(), owned.clone().into()));
        }
        let (is_member, child_nodes) = (is_member(owned) && is_member(changed), affected_children(owned, changed));
        (is_member || !child_nodes.is_empty()).then(|| (step.clone(), new_node(is_member, child_nodes)))
    });
    taken.collect()
}

fn collect_paths(node: &FieldNode, prefix: &str, paths: &mut Vec<String>) {
    for (step, node) in children(node) {
        let prefix = format!("{prefix}{}", format_step(step));
        if is_member(node) {
            paths.push(prefix.clone());
        }
        collect_paths(node, &prefix, paths);
    }
}

/// Formats a path element for messages.
pub fn format_step(step: &str) -> String {
    match step.split_once(':').unwrap_or(("", step)) {
        ("k", key) => {
            let key: Map<String, Value> = serde_json::from_str(key).unwrap_or_default();
            let parts: Vec<String> = key.iter().map(|(name, value)| format!("{name}={value}")).collect();
            format!("[{}]", parts.join(","))
        }
        ("v", value) => format!("[={value}]"),
        (_, name) => format!(".{name}"),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn parses_and_combines_sets() {
        let text = json!({"f:metadata": {"f:labels": {".": {}, "f:a": {}}},
            "f:spec": {"f:containers": {"k:{\"name\":\"c\"}": {"f:image": {}}}, "f:x": {"v:1": {}}}});
        let fields = FieldSet::read(text.clone());
        assert_eq!(Value::from(fields.0.clone()), text);
        assert_eq!(
            fields.paths(),
            [".metadata.labels", ".metadata.labels.a", ".spec.containers[name=\"c\"].image", ".spec.x[=1]"]
        );
        let labels = FieldSet::read(json!({"f:metadata": {"f:labels": {"f:a": {}, "f:b": {}}}}));
        assert_eq!(fields.intersection(&labels).paths(), [".metadata.labels.a"]);
        assert!(!fields.is_superset(&labels) && fields.is_superset(&fields.intersection(&labels)));
        let mut rest = fields.clone();
        rest.remove(&labels);
        assert_eq!(rest.paths(), [".metadata.labels", ".spec.containers[name=\"c\"].image", ".spec.x[=1]"]);
        rest.add(labels);
        assert_eq!(rest.paths().len(), 5);
        assert_eq!(rest.0["f:metadata"]["f:labels"], json!({".": {}, "f:a": {}, "f:b": {}}));
        rest.remove(&rest.clone());
        assert!(rest.is_empty());
    }

    /// Checks all pairs of subsets of four paths against bit sets.
    #[test]
    fn trees_and_sets_of_paths_agree() {
        let leaf_paths = ["f:a", "f:a/f:b", "f:a/f:c", "f:d/f:b"];
        let tree = |mask: usize| {
            let mut tree = FieldSet::default();
            for (_, node) in leaf_paths.iter().enumerate().filter(|(index, _)| (mask >> index) & 1 == 1) {
                let leaf = node.rsplit('/').fold(json!({}), |child_nodes, step| json!({ step: child_nodes }));
                tree.add(FieldSet::read(leaf));
            }
            tree
        };
        for lhs in 0..16 {
            for other in 0..16 {
                let (a, b) = (tree(lhs), tree(other));
                let (mut sum, mut rest) = (a.clone(), a.clone());
                sum.add(b.clone());
                rest.remove(&b);
                let actual = (sum, rest, a.intersection(&b), a.is_superset(&b));
                assert_eq!(actual, (tree(lhs | other), tree(lhs & !other), tree(lhs & other), lhs & other == other));
            }
        }
    }

    #[test]
    fn ignores_malformed_nodes() {
        for (json, expected) in [
            (json!(7), json!({})),
            (json!({".": {}, "f:a": {".": {}}, "f:b": 7, "f:c": {"f:d": null}}), json!({"f:a": {}})),
        ] {
            assert_eq!(Value::from(FieldSet::read(json).0), expected);
        }
    }
}
