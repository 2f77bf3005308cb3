//! Validates a JobSpec, in a Job or in a CronJob's template.

use api::{
    json::{int, str_field},
    meta::{self, selector::Selector},
    validation::{
        field::{Errors, NestedErrors, Path},
        names,
    },
};
use serde_json::Value;

use super::policies;
use crate::built_in::apps::workload;

/// Limits parallelism and failed indexes of an indexed Job, since its status lists finished indexes.
const MAX_INDEXED: i64 = 100_000;
/// The lower limit when completions exceed `MAX_INDEXED` and `backoffLimitPerIndex` is set.
const MAX_INDEXED_HIGH_COMPLETIONS: i64 = 10_000;

/// Validates what the per-field rules in `data/*.txt` do not. `selector` must match the template.
pub fn validate(errors: &mut Errors, path: &Path<'_>, spec: &Value, selector: Option<Selector>) {
    validate_managed_by(errors, &path.child("managedBy"), spec);
    if spec.get("maxFailedIndexes").is_some() && spec.get("backoffLimitPerIndex").is_none() {
        errors.required(&path.child("backoffLimitPerIndex"), "when `maxFailedIndexes` is specified");
    }
    let mut reject_indexed_only = |keys: &[&str]| {
        for (key, value) in keys.iter().filter_map(|key| Some((key, spec.get(*key)?))) {
            errors.invalid(&path.child(key), value, "requires the completion mode Indexed");
        }
    };
    match spec.get("completionMode").and_then(Value::as_str) {
        Some("Indexed") => validate_indexed(errors, path, spec),
        None | Some("NonIndexed") => {
            reject_indexed_only(&["backoffLimitPerIndex", "maxFailedIndexes", "successPolicy"])
        }
        Some(_) => reject_indexed_only(&["successPolicy"]),
    }
    if str_field(spec, "completionMode") != "Indexed" {
        errors.nested_errors(&path.child("successPolicy"), NestedErrors::Suppress);
    }
    let has_failure_policy = spec.get("podFailurePolicy").is_some();
    if has_failure_policy {
        policies::validate_failure_policy(errors, &path.child("podFailurePolicy"), spec);
        if str_field(spec, "podReplacementPolicy") == "TerminatingOrFailed" {
            errors.not_supported(&path.child("podReplacementPolicy"), "TerminatingOrFailed", &["Failed"]);
        }
    }
    let Some(template) = spec.get("template") else { return };
    let field_path = path.child("template");
    workload::validate_template(errors, &field_path, template, selector);
    let field_path = field_path.child("spec");
    let field_path = field_path.child("restartPolicy");
    match str_field(&template["spec"], "restartPolicy") {
        "" | "Always" => errors.required(&field_path, "must be OnFailure or Never for a Job"),
        "OnFailure" if has_failure_policy => {
            errors.invalid_str(&field_path, "OnFailure", "must be Never with `podFailurePolicy`")
        }
        "OnFailure" | "Never" => {}
        other => errors.not_supported(&field_path, other, &["OnFailure", "Never"]),
    }
}

fn validate_indexed(errors: &mut Errors, path: &Path<'_>, spec: &Value) {
    let (completions, max_failed_indexes) = (int(spec, "completions"), int(spec, "maxFailedIndexes"));
    let mut check_at_most = |key: &str, max: i64| {
        if let Some(value) = int(spec, key).filter(|value| *value > max) {
            errors.invalid(&path.child(key), &value.into(), &format!("must be less than or equal to {max}"));
        }
    };
    check_at_most("parallelism", MAX_INDEXED);
    check_at_most("maxFailedIndexes", completions.unwrap_or(i64::MAX));
    check_at_most("maxFailedIndexes", MAX_INDEXED);
    if completions.is_some_and(|completions| completions > MAX_INDEXED) && spec.get("backoffLimitPerIndex").is_some() {
        check_at_most("parallelism", MAX_INDEXED_HIGH_COMPLETIONS);
        check_at_most("maxFailedIndexes", MAX_INDEXED_HIGH_COMPLETIONS);
        if max_failed_indexes.is_none() {
            errors.required(&path.child("maxFailedIndexes"), &format!("when completions are above {MAX_INDEXED}"));
        }
    }
    if completions.is_none() {
        errors.required(&path.child("completions"), "when the completion mode is Indexed");
    }
    if spec.get("successPolicy").is_some() {
        policies::validate_success_policy(errors, &path.child("successPolicy"), spec);
    }
}

/// Validates `managedBy`, a domain-prefixed path such as `example.com/controller`.
fn validate_managed_by(errors: &mut Errors, path: &Path<'_>, spec: &Value) {
    match spec.get("managedBy").and_then(Value::as_str) {
        None => {}
        Some("") => errors.required(path, ""),
        Some(name) => errors.invalid_each(path, name, names::domain_path(name)),
    }
}

/// Checks that an indexed Job's pod hostnames are valid.
pub fn validate_pod_names(errors: &mut Errors, job: &Value) {
    let spec = &job["spec"];
    let Some(last) = int(spec, "completions").filter(|count| *count > 0).map(|count| count - 1) else { return };
    let name = meta::name(job);
    if str_field(spec, "completionMode") == "Indexed" && !names::dns1123_label(&format!("{name}-{last}")).is_empty() {
        let detail = format!("will not be able to create pod with invalid DNS label: {name}-{last}");
        errors.invalid_str(&Path::root("metadata.name"), name, &detail);
    }
}

/// Warns about a Job whose status may grow too large.
pub fn warning(spec_path: &str, spec: &Value) -> Option<String> {
    let exceeds = |key, limit| int(spec, key).unwrap_or_default() > limit;
    (str_field(spec, "completionMode") == "Indexed" && exceeds("completions", MAX_INDEXED) && exceeds("parallelism", MAX_INDEXED_HIGH_COMPLETIONS)).then(
        || {
            format!(
                "{spec_path}: with more than {MAX_INDEXED} completions and more than {MAX_INDEXED_HIGH_COMPLETIONS} parallel pods, the list of completed \
                 indexes may exceed the status size limit"
            )
        },
    )
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::built_in::batch::job::{
        kind,
        tests::{error_fields, job},
    };

    #[test]
    fn reports_invalid_fields() {
        let indexed = |mut overrides: Value| {
            overrides["completionMode"] = "Indexed".into();
            overrides
        };
        let failure = |rule: Value| json!({"podFailurePolicy": {"rules": [rule]}});
        let codes =
            |values: Value| failure(json!({"action": "Ignore", "onExitCodes": {"operator": "In", "values": values}}));
        let success = |rule: Value| indexed(json!({"completions": 5, "successPolicy": {"rules": [rule]}}));
        let rule = "spec.podFailurePolicy.rules[0]";
        let table = [
            (json!({"parallelism": 2}), String::new()),
            (json!({"completions": -1}), "spec.completions".to_owned()),
            (json!({"completionMode": "Sorted"}), "spec.completionMode".to_owned()),
            (json!({"backoffLimitPerIndex": 1}), "spec.backoffLimitPerIndex".to_owned()),
            (indexed(json!({"parallelism": 1})), "spec.completions".to_owned()),
            (
                indexed(json!({"completions": 2, "backoffLimitPerIndex": 1, "maxFailedIndexes": 3})),
                "spec.maxFailedIndexes".to_owned(),
            ),
            (indexed(json!({"completions": 100_001, "backoffLimitPerIndex": 1})), "spec.maxFailedIndexes".to_owned()),
            (json!({"managedBy": "me"}), "spec.managedBy".to_owned()),
            (json!({"managedBy": "example.com/me"}), String::new()),
            (codes(json!([1, 5])), String::new()),
            (codes(json!([])), format!("{rule}.onExitCodes.values")),
            (codes(json!([5, 1])), format!("{rule}.onExitCodes.values")),
            (codes(json!([0, 1, 1])), format!("{rule}.onExitCodes.values[0] {rule}.onExitCodes.values[2]")),
            (failure(json!({"action": "Ignore"})), rule.to_owned()),
            (
                failure(json!({"action": "FailIndex", "onPodConditions": [{"type": "DisruptionTarget"}]})),
                format!("{rule}.action"),
            ),
            (
                json!({"podFailurePolicy": {}, "podReplacementPolicy": "TerminatingOrFailed"}),
                "spec.podReplacementPolicy".to_owned(),
            ),
            (json!({"successPolicy": {"rules": [{"succeededCount": 1}]}}), "spec.successPolicy".to_owned()),
            (success(json!({"succeededIndexes": "0,2-4", "succeededCount": 4})), String::new()),
            (success(json!({"succeededIndexes": "5"})), "spec.successPolicy.rules[0].succeededIndexes".to_owned()),
            (
                success(json!({"succeededIndexes": "1", "succeededCount": 2})),
                "spec.successPolicy.rules[0].succeededCount".to_owned(),
            ),
            (success(json!({})), "spec.successPolicy.rules[0]".to_owned()),
        ];
        for (overrides, expected) in table {
            assert_eq!(error_fields(kind().validate(&job(&overrides))), expected, "{overrides}");
        }
    }

    #[test]
    fn validates_restart_policy_and_pod_names() {
        for (policy, expected) in [("OnFailure", ""), ("Always", "spec.template.spec.restartPolicy")] {
            let mut object = job(&json!({}));
            object["spec"]["template"]["spec"]["restartPolicy"] = policy.into();
            assert_eq!(error_fields(kind().validate(&object)), expected, "{policy}");
        }
        let mut object = job(&json!({"completionMode": "Indexed", "completions": 11}));
        object["metadata"]["name"] = "a".repeat(61).into();
        assert_eq!(error_fields(kind().validate(&object)), "metadata.name", "the name is too long for the suffix -10");
    }
}
