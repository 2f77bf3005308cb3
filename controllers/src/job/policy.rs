//! A Job's `podFailurePolicy` and `successPolicy`.

use api::util::job_indexes::Indexes;
use client::Key;
use k8s_openapi::api::batch::v1::{
    JobSpec, PodFailurePolicyOnExitCodesRequirement as Codes, PodFailurePolicyOnPodConditionsPattern as Pattern,
};
use shared::views::pod::Pod;

use crate::framework::pod_util;

/// The effect of a pod failure on its Job.
#[derive(Debug, PartialEq, Eq)]
pub enum FailureAction {
    Count,
    Ignore,
    FailIndex,
    /// Carries the condition message.
    FailJob(String),
}

impl FailureAction {
    pub fn counts(&self) -> bool {
        *self != FailureAction::Ignore
    }
}

pub fn failure_action(spec: &JobSpec, pod: &Pod) -> FailureAction {
    let rules = spec.pod_failure_policy.iter().flat_map(|policy| &policy.rules).enumerate();
    // Rules apply only in the `Failed` phase, not to pods that are merely terminating.
    for (rule_index, rule) in rules.filter(|_| pod_util::phase(pod) == "Failed") {
        let by_code = rule.on_exit_codes.as_ref().and_then(|codes| matching_exit_code(codes, pod));
        let by_condition = || rule.on_pod_conditions.iter().flatten().find(|pattern| has_condition(pattern, pod));
        let name = Key::of(pod);
        let cause = match (by_code, by_condition()) {
            (Some((container, code)), _) => {
                format!("Container {container} for pod {name} failed with exit code {code}")
            }
            (None, Some(pattern)) => format!("Pod {name} has condition {}", pattern.type_),
            (None, None) => continue,
        };
        return match &*rule.action {
            "FailJob" => FailureAction::FailJob(format!("{cause} matching FailJob rule at index {rule_index}")),
            "FailIndex" => FailureAction::FailIndex,
            "Ignore" => FailureAction::Ignore,
            _ => FailureAction::Count,
        };
    }
    FailureAction::Count
}

/// Returns the first container whose exit code matches.
fn matching_exit_code<'p>(codes: &Codes, pod: &'p Pod) -> Option<(&'p str, i32)> {
    let is_selected = |name: &str| codes.container_name.as_ref().is_none_or(|required| required == name);
    let exit_codes =
        pod_util::container_statuses(pod).filter(|status| is_selected(&status.name)).filter_map(|status| {
            let code = status.state.as_ref()?.terminated.as_ref()?.exit_code;
            Some((status.name.as_str(), code))
        });
    // Exit code 0 never matches.
    let mut failed = exit_codes.filter(|(_, code)| *code != 0);
    failed.find(|(_, code)| codes.values.contains(code) == (codes.operator == "In"))
}

fn has_condition(pattern: &Pattern, pod: &Pod) -> bool {
    let conditions = pod.status.iter().flat_map(|status| status.conditions.as_deref().unwrap_or_default());
    let required = pattern.status.as_deref().unwrap_or("True");
    conditions.into_iter().any(|pod_condition| pod_condition.type_ == pattern.type_ && pod_condition.status == required)
}

/// Returns the first success policy rule that these indexes satisfy.
pub fn matching_success_rule(spec: &JobSpec, completed: &Indexes) -> Option<usize> {
    let rules = spec.success_policy.as_ref()?.rules.iter();
    rules.enumerate().find_map(|(rule_index, rule)| {
        let rule_indexes = rule.succeeded_indexes.as_deref().and_then(|text| Indexes::parse(text, i64::MAX));
        let succeeded = rule_indexes
            .as_ref()
            .map_or_else(|| completed.count(), |rule_indexes| rule_indexes.intersection_size(completed));
        let required = rule.succeeded_count.map(i64::from).or(rule_indexes.map(|rule_indexes| rule_indexes.count()))?;
        (succeeded >= required).then_some(rule_index)
    })
}

/// Maps a failure reason to a static event reason.
pub fn event_reason(reason: &str) -> &'static str {
    const REASONS: [&str; 5] =
        ["BackoffLimitExceeded", "DeadlineExceeded", "PodFailurePolicy", "MaxFailedIndexesExceeded", "FailedIndexes"];
    REASONS.into_iter().find(|candidate| *candidate == reason).unwrap_or("Failed")
}
