//! Taints and tolerations.

use k8s_openapi::api::core::v1::{Taint, Toleration};

/// The effect that evicts running pods; the others only affect scheduling.
pub const NO_EXECUTE: &str = "NoExecute";

/// Returns whether a toleration matches a taint. An empty key or effect matches any; an invalid operator matches none.
pub fn tolerates(toleration: &Toleration, taint: &Taint) -> bool {
    let non_empty = |text: &Option<String>| text.as_deref().filter(|text| !text.is_empty()).map(str::to_owned);
    let (effect, key) = (non_empty(&toleration.effect), non_empty(&toleration.key));
    if effect.is_some_and(|effect| effect != taint.effect) || key.as_ref().is_some_and(|key| *key != taint.key) {
        return false;
    }
    match toleration.operator.as_deref() {
        Some("Exists") => true,
        None | Some("" | "Equal") => key.is_some() && non_empty(&toleration.value) == non_empty(&taint.value),
        Some(_) => false,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn tolerations() {
        let taint: Taint = from_value(json!({"key": "k", "value": "v", "effect": "NoExecute"})).expect("a taint");
        let valueless_taint: Taint = from_value(json!({"key": "k", "effect": "NoExecute"})).expect("a taint");
        // (toleration, tolerates the taint with a value, tolerates the one without)
        let table = [
            (json!({"operator": "Exists"}), true, true),
            (json!({"operator": "Exists", "key": "k"}), true, true),
            (json!({"operator": "Exists", "key": "other"}), false, false),
            (json!({"operator": "Exists", "key": "k", "effect": "NoSchedule"}), false, false),
            (json!({"key": "k", "value": "v"}), true, false),
            (json!({"key": "k", "operator": "Equal", "value": "v", "effect": "NoExecute"}), true, false),
            (json!({"key": "k", "operator": ""}), false, true),
            (json!({"value": "v"}), false, false),
            (json!({}), false, false),
            (json!({"key": "k", "operator": "Near", "value": "v"}), false, false),
        ];
        for (toleration, tolerates_valued, tolerates_valueless) in table {
            let typed: Toleration = from_value(toleration.clone()).expect("a toleration");
            assert_eq!(
                (tolerates(&typed, &taint), tolerates(&typed, &valueless_taint)),
                (tolerates_valued, tolerates_valueless),
                "{toleration}"
            );
        }
    }
}
