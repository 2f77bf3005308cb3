//! The DefaultTolerationSeconds admission plugin: limits how long a pod stays on a failed node. Pure.

use api::{
    json::{items, non_empty_str, object_mut, push},
    well_known::{NOT_READY_TAINT, UNREACHABLE_TAINT},
};
use serde_json::{Value, json};

/// kube-apiserver's default for both taints.
const DEFAULT_SECONDS: u32 = 300;

/// The `tolerationSeconds` of pods that have no toleration of their own.
#[derive(Clone, Copy, Debug)]
pub struct DefaultTolerationSeconds {
    pub not_ready: u32,
    pub unreachable: u32,
}

impl Default for DefaultTolerationSeconds {
    fn default() -> Self {
        Self { not_ready: DEFAULT_SECONDS, unreachable: DEFAULT_SECONDS }
    }
}

impl DefaultTolerationSeconds {
    pub(crate) fn admit(self, pod: &mut Value) {
        let spec = object_mut(pod, "spec");
        for (taint, seconds) in [(NOT_READY_TAINT, self.not_ready), (UNREACHABLE_TAINT, self.unreachable)] {
            if items(spec, "tolerations").iter().any(|toleration| covers_taint(toleration, taint)) {
                continue;
            }
            let toleration =
                json!({"key": taint, "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": seconds});
            push(spec, "tolerations", toleration);
        }
    }
}

/// Returns whether a toleration covers a taint's `NoExecute` effect. An empty key or effect matches any.
fn covers_taint(toleration: &Value, taint: &str) -> bool {
    let key = non_empty_str(toleration, "key").is_none_or(|key| key == taint);
    let effect = non_empty_str(toleration, "effect").is_none_or(|effect| effect == "NoExecute");
    key && effect
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn adds_only_missing_tolerations() {
        for (own, expected) in [
            (json!([]), json!([10, 0])),
            (json!([{"key": NOT_READY_TAINT, "effect": "NoExecute", "tolerationSeconds": 5}]), json!([5, 0])),
            (json!([{"operator": "Exists", "effect": "NoSchedule"}]), json!([null, 10, 0])),
            (json!([{"operator": "Exists"}]), json!([null])),
        ] {
            let mut pod = json!({"spec": {"tolerations": own}});
            DefaultTolerationSeconds { not_ready: 10, unreachable: 0 }.admit(&mut pod);
            let tolerations = items(&pod["spec"], "tolerations");
            let seconds: Value = tolerations.iter().map(|it| it["tolerationSeconds"].clone()).collect();
            assert_eq!(seconds, expected, "{own}");
        }
    }
}
