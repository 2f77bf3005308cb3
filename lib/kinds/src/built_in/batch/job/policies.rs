//! Validates a Job's `podFailurePolicy` and `successPolicy`.

use std::collections::HashSet;

use api::{
    json::{int, items, str_field},
    util::job_indexes::Indexes,
    validation::field::{Errors, Path},
};
use serde_json::Value;

const MAX_RULES: usize = 20;
const MAX_CONDITIONS: usize = 20;
const MAX_EXIT_CODES: usize = 255;
const MAX_INDEXES_BYTES: usize = 64 << 10;

/// Validates `podFailurePolicy` beyond the per-field rules in `data/*.txt`.
pub fn validate_failure_policy(errors: &mut Errors, path: &Path<'_>, spec: &Value) {
    let (pod, rules_path) = (&spec["template"]["spec"], path.child("rules"));
    let is_container = |name: &str| {
        let mut containers = ["containers", "initContainers"].into_iter().flat_map(|key| items(pod, key));
        containers.any(|container| str_field(container, "name") == name)
    };
    let rules = items(&spec["podFailurePolicy"], "rules");
    errors.max_items(&rules_path, rules, MAX_RULES);
    for (index, rule) in rules.iter().enumerate() {
        let field_path = rules_path.index(index);
        if str_field(rule, "action") == "FailIndex" && spec.get("backoffLimitPerIndex").is_none() {
            errors.invalid_str(&field_path.child("action"), "FailIndex", "requires `backoffLimitPerIndex` to be set");
        }
        errors.max_items(&field_path.child("onPodConditions"), items(rule, "onPodConditions"), MAX_CONDITIONS);
        let Some(codes) = rule.get("onExitCodes") else { continue };
        let field_path = field_path.child("onExitCodes");
        if let Some(name) = codes.get("containerName").and_then(Value::as_str).filter(|name| !is_container(name)) {
            errors.invalid_str(&field_path.child("containerName"), name, "must be one of the template's containers");
        }
        validate_exit_codes(errors, &field_path.child("values"), codes);
    }
}

fn validate_exit_codes(errors: &mut Errors, path: &Path<'_>, codes: &Value) {
    let values = items(codes, "values");
    if values.is_empty() {
        errors.invalid(path, &codes["values"], "at least one value is required");
    }
    errors.max_items(path, values, MAX_EXIT_CODES);
    let mut seen = HashSet::new();
    for (index, value) in values.iter().enumerate() {
        if value == 0 && str_field(codes, "operator") == "In" {
            errors.invalid(&path.index(index), value, "must not be 0 for the In operator");
        }
        if !seen.insert(value.as_i64()) {
            errors.duplicate(&path.index(index), value);
        }
    }
    if !values.is_sorted_by_key(Value::as_i64) {
        errors.invalid(path, &codes["values"], "must be in order");
    }
}

/// Validates an indexed Job's `successPolicy`.
pub fn validate_success_policy(errors: &mut Errors, path: &Path<'_>, spec: &Value) {
    let (rules, rules_path) = (items(&spec["successPolicy"], "rules"), path.child("rules"));
    if rules.is_empty() {
        errors.required(&rules_path, "at least one rule must be specified when the successPolicy is specified");
    }
    errors.max_items(&rules_path, rules, MAX_RULES);
    let completions = int(spec, "completions").unwrap_or_default();
    for (index, rule) in rules.iter().enumerate() {
        let field_path = rules_path.index(index);
        let (indexes, count) = (rule.get("succeededIndexes").and_then(Value::as_str), int(rule, "succeededCount"));
        if indexes.is_none() && count.is_none() {
            errors.required(&field_path, "at least one of succeededCount or succeededIndexes must be specified");
        }
        let parsed_indexes = indexes.map(|text| Indexes::parse(text, completions));
        if let Some(text) = indexes {
            let field_path = field_path.child("succeededIndexes");
            if text.len() > MAX_INDEXES_BYTES {
                errors.too_long(&field_path, MAX_INDEXES_BYTES);
            }
            if parsed_indexes == Some(None) {
                errors.invalid_str(&field_path, text, "must be increasing indexes below completions, such as 1,3-5");
            }
        }
        // Unparsable indexes count as zero.
        let index_count =
            parsed_indexes.map(|parsed_indexes| parsed_indexes.map_or(0, |parsed_indexes| parsed_indexes.count()));
        let max = [(Some(completions), "completions"), (index_count, "indexes in succeededIndexes")];
        for (max, description) in max.into_iter().filter_map(|(max, description)| Some((max?, description))) {
            if count.is_none_or(|count| count <= max) {
                continue;
            }
            let detail = format!("must be less than or equal to {max}, the number of {description}");
            errors.invalid(&field_path.child("succeededCount"), &rule["succeededCount"], &detail);
        }
    }
}
