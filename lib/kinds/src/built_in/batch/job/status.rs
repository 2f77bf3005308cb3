//! Validates Job status updates. External controllers (`managedBy`) may write them, so terminal states, times and
//! counts must be consistent.

use api::{
    json::{int, is_true, items, str_field},
    util::job_indexes::Indexes,
    validation::field::{Errors, Path},
};
use serde_json::Value;

use super::has_condition;

/// Conditions that cannot be removed once true.
const TERMINAL_CONDITIONS: [&str; 4] = ["Failed", "Complete", "FailureTarget", "SuccessCriteriaMet"];

pub fn check(errors: &mut Errors, new: &Value, old: &Value) {
    let (path, status) = (Path::root("status"), &new["status"]);
    validate_uncounted(errors, &path.child("uncountedTerminatedPods"), &status["uncountedTerminatedPods"]);
    // The status may lag behind the spec, so ignore errors that the old object already had.
    let (old_missing, old_errors) = (missing_fields(old), inconsistencies(old));
    for (field, detail) in missing_fields(new).into_iter().filter(|error| !old_missing.contains(error)) {
        errors.required(&path.child(field), detail);
    }
    for (field, detail) in inconsistencies(new)
        .into_iter()
        .filter(|error| !old_errors.contains(error))
        .chain(invalid_transitions(new, old))
    {
        errors.invalid(&path.child(field), &status[field], detail);
    }
    for condition in TERMINAL_CONDITIONS
        .into_iter()
        .filter(|condition| has_condition(old, condition) && !has_condition(new, condition))
    {
        errors.invalid(
            &path.child("conditions"),
            &status["conditions"],
            &format!("{condition} condition cannot be removed or disabled"),
        );
    }
}

/// A field and an error detail.
type StatusError = (&'static str, &'static str);

/// Keeps the errors whose condition is true.
fn failed_checks<const N: usize>(checks: [(bool, &'static str, &'static str); N]) -> Vec<StatusError> {
    checks.into_iter().filter(|(applies, ..)| *applies).map(|(_, field, detail)| (field, detail)).collect()
}

fn missing_fields(job: &Value) -> Vec<StatusError> {
    let (spec, status) = (&job["spec"], &job["status"]);
    let lacks = |key: &str| status.get(key).is_none();
    // A suspended Job with zero completions never starts.
    let never_starts = is_true(spec, "suspend") && int(spec, "completions") == Some(0);
    let (complete, is_finished) =
        (has_condition(job, "Complete"), has_condition(job, "Complete") || has_condition(job, "Failed"));
    failed_checks([
        (complete && lacks("completionTime"), "completionTime", "completionTime is required for Complete jobs"),
        (is_finished && lacks("startTime") && !never_starts, "startTime", "startTime is required for finished job"),
    ])
}

/// Returns the inconsistencies within a status.
fn inconsistencies(job: &Value) -> Vec<StatusError> {
    let (spec, status) = (&job["spec"], &job["status"]);
    let is_set = |key: &str| status.get(key).is_some();
    let count = |key: &str| int(status, key).unwrap_or_default();
    let [failed, complete, failure_target, criteria_met] =
        TERMINAL_CONDITIONS.map(|condition| has_condition(job, condition));
    let is_finished = complete || failed;
    let uncounted = UNCOUNTED_KEYS.iter().any(|key| !items(&status["uncountedTerminatedPods"], key).is_empty());
    // Timestamps are canonical, so they compare as strings.
    let completes_before_start =
        is_set("completionTime") && str_field(status, "completionTime") < str_field(status, "startTime");

    let completions = int(spec, "completions").unwrap_or(i64::MAX);
    let parse_indexes = |key: &str| Indexes::parse(str_field(status, key), completions);
    let (completed, failed_indexes) = (parse_indexes("completedIndexes"), parse_indexes("failedIndexes"));
    let overlap = completed
        .as_ref()
        .zip(failed_indexes.as_ref())
        .is_some_and(|(completed, failed_set)| completed.overlaps(failed_set));
    let indexed = str_field(spec, "completionMode") == "Indexed";
    let per_index = spec.get("backoffLimitPerIndex").is_some();
    failed_checks([
        (complete && failed, "conditions", "Complete and Failed exclude each other"),
        (complete && failure_target, "conditions", "Complete and FailureTarget exclude each other"),
        (criteria_met && failed, "conditions", "SuccessCriteriaMet and Failed exclude each other"),
        (criteria_met && failure_target, "conditions", "SuccessCriteriaMet and FailureTarget exclude each other"),
        (
            failed && !failure_target,
            "conditions",
            "cannot set Failed=True condition without the FailureTarget=true condition",
        ),
        (
            complete && !criteria_met,
            "conditions",
            "cannot set Complete=True condition without the SuccessCriteriaMet=true condition",
        ),
        (
            is_set("completionTime") && !complete,
            "completionTime",
            "cannot set completionTime when there is no Complete=True condition",
        ),
        (completes_before_start, "completionTime", "must not be before `startTime`"),
        (is_finished && count("active") > 0, "active", "must be 0 for a job that has ended"),
        (is_finished && count("terminating") > 0, "terminating", "must be 0 for a job that has ended"),
        (is_finished && uncounted, "uncountedTerminatedPods", "must be empty for a job that has ended"),
        (is_set("ready") && count("ready") > count("active"), "ready", "cannot set more ready pods than active"),
        (completed.is_none(), "completedIndexes", "must be increasing indexes below completions, such as 1,3-5"),
        (!indexed && is_set("completedIndexes"), "completedIndexes", "may only be set for indexed jobs"),
        (
            per_index && failed_indexes.is_none(),
            "failedIndexes",
            "must be increasing indexes below completions, such as 1,3-5",
        ),
        (
            !per_index && is_set("failedIndexes"),
            "failedIndexes",
            "may only be set for jobs with `backoffLimitPerIndex`",
        ),
        (overlap, "failedIndexes", "must not overlap with `completedIndexes`"),
    ])
}

/// Returns the forbidden transitions.
fn invalid_transitions(new: &Value, old: &Value) -> Vec<StatusError> {
    let (spec, status, old_status) = (&new["spec"], &new["status"], &old["status"]);
    let decreased = |key: &str| int(status, key).unwrap_or_default() < int(old_status, key).unwrap_or_default();
    let changed = |key: &str| old_status.get(key).is_some() && status.get(key) != old_status.get(key);
    // An elastic indexed Job can scale down, which may lower `succeeded`.
    let is_elastic =
        str_field(spec, "completionMode") == "Indexed" && spec.get("completions") == spec.get("parallelism");
    // Resuming resets the start time.
    let is_resumed = items(status, "conditions")
        .iter()
        .any(|condition| condition["type"] == "Suspended" && condition["status"] == "False");
    let may_reset_start = is_true(spec, "suspend") || has_condition(old, "Suspended") && is_resumed;
    let criteria_met_after_complete = has_condition(old, "Complete")
        && !has_condition(old, "SuccessCriteriaMet")
        && has_condition(new, "SuccessCriteriaMet");
    failed_checks([
        (decreased("failed"), "failed", "must not decrease"),
        (decreased("succeeded") && !is_elastic, "succeeded", "must not decrease"),
        (changed("completionTime") && status.get("completionTime").is_some(), "completionTime", "field is immutable"),
        (changed("startTime") && !may_reset_start, "startTime", "field is immutable unless the job is suspended"),
        (
            criteria_met_after_complete,
            "conditions",
            "cannot set SuccessCriteriaMet=True for Job with Complete=True condition",
        ),
    ])
}

const UNCOUNTED_KEYS: [&str; 2] = ["succeeded", "failed"];

/// Checks that `uncountedTerminatedPods` has unique, non-empty UIDs.
fn validate_uncounted(errors: &mut Errors, path: &Path<'_>, pods: &Value) {
    let mut seen = Vec::new();
    for key in UNCOUNTED_KEYS {
        let list_path = path.child(key);
        for (index, pod) in items(pods, key).iter().enumerate() {
            match pod.as_str().unwrap_or_default() {
                "" => errors.invalid(&list_path.index(index), pod, "must not be empty"),
                uid if seen.contains(&uid) => errors.duplicate(&list_path.index(index), pod),
                uid => seen.push(uid),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use api::meta::time;
    use serde_json::json;

    use super::*;
    use crate::{
        built_in::batch::job::{
            kind,
            tests::{error_fields, job},
        },
        kind::UpdateScope,
    };

    /// Adds these true conditions to a status.
    fn with_conditions(conditions: &[&str], base_status: Value) -> Value {
        let mut status = base_status;
        let conditions = conditions.iter().map(|kind| json!({"type": kind, "status": "True"}));
        status["conditions"] = conditions.collect();
        status
    }

    #[test]
    fn validates_status_transitions() {
        let (start, end) = (time::rfc3339(10), time::rfc3339(20));
        let completed =
            with_conditions(&["SuccessCriteriaMet", "Complete"], json!({"startTime": start, "completionTime": end}));
        let failed = with_conditions(&["FailureTarget", "Failed"], json!({"startTime": start}));
        let running = json!({"startTime": start, "active": 1, "failed": 1});
        let table = [
            (json!({}), running.clone(), ""),
            (running.clone(), json!({"startTime": end, "active": 1, "failed": 1}), "status.startTime"),
            (running.clone(), json!({"startTime": start}), "status.failed"),
            (json!({}), completed.clone(), ""),
            (json!({}), failed.clone(), ""),
            (json!({}), with_conditions(&["Failed"], json!({"startTime": start})), "status.conditions"),
            (
                json!({}),
                with_conditions(&["SuccessCriteriaMet", "Complete"], json!({"startTime": start})),
                "status.completionTime",
            ),
            (completed, failed, "status.conditions status.conditions"),
            (json!({}), json!({"completedIndexes": "0"}), "status.completedIndexes"),
            (json!({}), json!({"ready": 1}), "status.ready"),
            (
                json!({}),
                json!({"uncountedTerminatedPods": {"succeeded": ["a"], "failed": ["a", ""]}}),
                "status.uncountedTerminatedPods.failed[0] status.uncountedTerminatedPods.failed[1]",
            ),
        ];
        for (old_status, status, expected) in table {
            let (mut old, mut new) = (job(&json!({})), job(&json!({})));
            (old["status"], new["status"]) = (old_status, status.clone());
            assert_eq!(error_fields(kind().validate_update(&new, &old, UpdateScope::Status)), expected, "{status}");
        }
    }
}
