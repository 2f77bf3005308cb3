//! Reads and sets status conditions, like apimachinery's `meta.SetStatusCondition`, for every type of condition.

use k8s_openapi::{
    api::{
        apps::v1::DeploymentCondition,
        autoscaling::v2::HorizontalPodAutoscalerCondition,
        batch::v1::JobCondition,
        core::v1::{NamespaceCondition, Node, NodeCondition, PodCondition},
        flowcontrol::v1::FlowSchemaCondition,
    },
    apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinitionCondition,
    apimachinery::pkg::apis::meta::v1 as meta,
};
use serde_json::Value;

use crate::json::{copy_field, items, member, str_field};

pub const READY: &str = "Ready";

/// An entry of `status.conditions`.
pub trait Condition {
    fn type_(&self) -> &str;

    /// `True`, `False` or `Unknown`.
    fn status(&self) -> &str;

    /// Takes over the `lastTransitionTime` of `old`, if it has one.
    fn copy_transition_time(&mut self, old: &Self);
}

/// Returns `True` or `False`.
pub fn status(is_true: bool) -> &'static str {
    if is_true { "True" } else { "False" }
}

pub fn find<'a, C: Condition>(conditions: impl IntoIterator<Item = &'a C>, type_: &str) -> Option<&'a C> {
    conditions.into_iter().find(|condition| condition.type_() == type_)
}

pub fn is_true<'a, C: Condition + 'a>(conditions: impl IntoIterator<Item = &'a C>, type_: &str) -> bool {
    conditions.into_iter().any(|condition| condition.type_() == type_ && condition.status() == "True")
}

/// Returns the conditions of an object that is a JSON value.
pub fn of(object: &Value) -> &[Value] {
    items(member(object, "status"), "conditions")
}

/// Returns whether a Pod or Node that is a JSON value is ready.
pub fn is_ready(object: &Value) -> bool {
    is_true(of(object), READY)
}

pub fn is_node_ready(node: &Node) -> bool {
    is_true(node.status.iter().flat_map(|status| status.conditions.iter().flatten()), READY)
}

/// Returns `new` with the transition time of the old condition of its type, unless the status has changed.
pub fn keep_transition_time<'a, C: Condition + 'a>(mut new: C, old: impl IntoIterator<Item = &'a C>) -> C {
    if let Some(old) = find(old, new.type_())
        && old.status() == new.status()
    {
        new.copy_transition_time(old);
    }
    new
}

/// Replaces the condition of the same type where it stands, or appends it. The transition time changes only with the
/// status.
pub fn set<C: Condition>(conditions: &mut Vec<C>, new: C) {
    let new = keep_transition_time(new, &*conditions);
    match conditions.iter_mut().find(|old| old.type_() == new.type_()) {
        Some(old) => *old = new,
        None => conditions.push(new),
    }
}

/// Like [`set`], but the condition becomes the last one, as in the controllers whose newest condition comes last.
pub fn set_last<C: Condition>(conditions: &mut Vec<C>, new: C) {
    let new = keep_transition_time(new, &*conditions);
    conditions.retain(|old| old.type_() != new.type_());
    conditions.push(new);
}

impl Condition for Value {
    fn type_(&self) -> &str {
        str_field(self, "type")
    }

    fn status(&self) -> &str {
        str_field(self, "status")
    }

    fn copy_transition_time(&mut self, old: &Self) {
        if !member(old, "lastTransitionTime").is_null() {
            copy_field(self, old, "lastTransitionTime");
        }
    }
}

impl Condition for meta::Condition {
    fn type_(&self) -> &str {
        &self.type_
    }

    fn status(&self) -> &str {
        &self.status
    }

    fn copy_transition_time(&mut self, old: &Self) {
        self.last_transition_time = old.last_transition_time.clone();
    }
}

/// A string field, which is optional in some types of condition.
trait Text {
    fn text(&self) -> &str;
}

impl Text for String {
    fn text(&self) -> &str {
        self
    }
}

impl Text for Option<String> {
    fn text(&self) -> &str {
        self.as_deref().unwrap_or_default()
    }
}

/// For the types that predate `metav1.Condition`, whose transition time is optional.
macro_rules! impl_condition {
    ($($name:ty),*) => {$(
        impl Condition for $name {
            fn type_(&self) -> &str {
                self.type_.text()
            }

            fn status(&self) -> &str {
                self.status.text()
            }

            fn copy_transition_time(&mut self, old: &Self) {
                if old.last_transition_time.is_some() {
                    self.last_transition_time = old.last_transition_time.clone();
                }
            }
        }
    )*};
}

impl_condition!(
    CustomResourceDefinitionCondition,
    DeploymentCondition,
    FlowSchemaCondition,
    HorizontalPodAutoscalerCondition,
    JobCondition,
    NamespaceCondition,
    NodeCondition,
    PodCondition
);

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn condition(type_: &str, status: &str, second: u8) -> Value {
        json!({"type": type_, "status": status, "lastTransitionTime": format!("2026-01-01T00:00:0{second}Z")})
    }

    #[test]
    fn transition_time_changes_only_with_the_status() {
        let untimed = json!({"type": "A", "status": "True"});
        for (old, new, expected) in [
            (condition("A", "True", 1), condition("A", "True", 2), condition("A", "True", 1)),
            (condition("A", "False", 1), condition("A", "True", 2), condition("A", "True", 2)),
            (condition("B", "True", 1), condition("A", "True", 2), condition("A", "True", 2)),
            (untimed, condition("A", "True", 2), condition("A", "True", 2)),
        ] {
            assert_eq!(keep_transition_time(new.clone(), [&old]), expected);
            let typed = |value: Value| serde_json::from_value::<PodCondition>(value).unwrap();
            assert_eq!(keep_transition_time(typed(new), [&typed(old)]), typed(expected));
        }
    }

    #[test]
    fn set_keeps_the_order_and_set_last_does_not() {
        let [a, b, c] = ["A", "B", "C"].map(|type_| condition(type_, "True", 1));
        let changed = condition("A", "False", 2);
        let mut conditions = vec![a.clone(), b.clone()];
        set(&mut conditions, changed.clone());
        set(&mut conditions, c.clone());
        assert_eq!(conditions, [changed, b.clone(), c.clone()]);
        assert!(!is_true(&conditions, "A") && is_true(&conditions, "B") && !is_true(&conditions, "D"));
        set_last(&mut conditions, a.clone());
        assert_eq!(conditions, [b, c, a]);
    }
}
