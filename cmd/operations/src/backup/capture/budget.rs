//! Bounds the time that a namespace or a node can cost one backup. Pure.

use std::{collections::BTreeMap, time::Duration};

use volume_protocol::hooks;

/// How long a node may keep a capture waiting: enough for its hooks, and to stage a terabyte. Each MiB adds a second.
pub const MAX_WAIT: Duration = Duration::from_secs(6 * 3600);
/// A node that takes longer to fail a status request is not asked again.
const SLOW_STATUS: Duration = Duration::from_secs(5);
/// After this many captures that each took [`SLOW_FAILURE`] to fail, the rest of a namespace is left out.
const MAX_SLOW_FAILURES: usize = 3;
const SLOW_FAILURE: Duration = Duration::from_secs(60);

#[derive(Default)]
pub struct TimeBudget {
    /// With the reason.
    failed_nodes: BTreeMap<String, String>,
    /// By namespace.
    costs: BTreeMap<String, Cost>,
}

/// How the capture of a group of volumes ended.
pub enum Outcome {
    /// The node reports `hook_time`, so it counts only up to the time that the capture took.
    Saved { hook_time: Duration },
    /// The node reports no time, so all of it counts as that of the hooks, if there are any.
    Failed { has_hooks: bool, reason: String },
}

#[derive(Default)]
struct Cost {
    hook_time: Duration,
    slow_failures: usize,
}

impl TimeBudget {
    pub fn may_capture(&self, namespace: &str) -> bool {
        self.costs.get(namespace).is_none_or(|cost| cost.slow_failures < MAX_SLOW_FAILURES)
    }

    pub fn hook_time_left(&self, namespace: &str) -> Duration {
        hooks::MAX_TOTAL_TIME.saturating_sub(self.costs.get(namespace).map_or(Duration::ZERO, |cost| cost.hook_time))
    }

    /// Returns the reason why a node is not asked again.
    pub fn node_failure(&self, node: &str) -> Option<&str> {
        self.failed_nodes.get(node).map(String::as_str)
    }

    pub fn charge_failed_status(&mut self, node: &str, elapsed: Duration, reason: String) {
        if elapsed >= SLOW_STATUS {
            self.failed_nodes.insert(node.to_owned(), reason);
        }
    }

    /// A failure after [`MAX_WAIT`] is charged to the node. Anything else is charged to the namespace.
    pub fn charge_capture(&mut self, namespace: &str, node: &str, elapsed: Duration, outcome: Outcome) {
        let cost = self.costs.entry(namespace.to_owned()).or_default();
        match outcome {
            Outcome::Saved { hook_time } => cost.hook_time += hook_time.min(elapsed),
            Outcome::Failed { reason, .. } if elapsed >= MAX_WAIT => {
                self.failed_nodes.insert(node.to_owned(), reason);
            }
            Outcome::Failed { has_hooks, .. } => {
                if has_hooks {
                    cost.hook_time += elapsed;
                }
                if elapsed >= SLOW_FAILURE {
                    cost.slow_failures += 1;
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn capture_is_charged_only_to_its_namespace_or_its_node() {
        let saved = |seconds| Outcome::Saved { hook_time: Duration::from_secs(seconds) };
        let failed = |has_hooks| Outcome::Failed { has_hooks, reason: "failed".to_owned() };
        let max_wait = MAX_WAIT.as_secs();
        for (case, seconds_each, outcomes, hook_seconds_left, may_capture, node_failure) in [
            ("hooks add up", 500, vec![saved(100), saved(200)], 3300, true, None),
            ("the node overstates its hooks", 10, vec![saved(3000)], 3590, true, None),
            ("hooks use up the time", 2000, vec![saved(2000), saved(2000)], 0, true, None),
            ("a slow success", max_wait, vec![saved(0)], 3600, true, None),
            ("quick failures", 59, vec![failed(false), failed(false), failed(false)], 3600, true, None),
            ("two slow failures", 60, vec![failed(true), failed(false)], 3540, true, None),
            ("three slow failures", 60, vec![failed(false), failed(false), failed(false)], 3600, false, None),
            ("the node stalls", max_wait, vec![failed(true)], 3600, true, Some("failed")),
        ] {
            let mut budget = TimeBudget::default();
            for outcome in outcomes {
                budget.charge_capture("namespace", "node", Duration::from_secs(seconds_each), outcome);
            }
            assert_eq!(budget.hook_time_left("namespace").as_secs(), hook_seconds_left, "{case}");
            assert_eq!(budget.may_capture("namespace"), may_capture, "{case}");
            assert_eq!(budget.node_failure("node"), node_failure, "{case}");
            assert_eq!(budget.hook_time_left("other"), hooks::MAX_TOTAL_TIME, "{case}");
            assert!(budget.may_capture("other") && budget.node_failure("other").is_none(), "{case}");
        }
    }

    #[test]
    fn node_is_asked_again_unless_its_status_was_slow_to_fail() {
        for (seconds, expected) in [(4, None), (5, Some("down"))] {
            let mut budget = TimeBudget::default();
            budget.charge_failed_status("node", Duration::from_secs(seconds), "down".to_owned());
            assert_eq!(budget.node_failure("node"), expected, "{seconds}");
        }
    }
}
