//! Validates a container's probes and lifecycle hooks.

use api::{
    json::{get, int, items, str_field},
    validation::field::{Errors, Path},
};
use serde_json::Value;

use super::containers::ContainerRole;

pub(super) fn validate(
    errors: &mut Errors,
    field_path: &Path<'_>,
    container: &Value,
    role: ContainerRole,
    spec: &Value,
) {
    for key in ["livenessProbe", "readinessProbe", "startupProbe"] {
        let Some(probe) = get(container, key) else { continue };
        let field_path = field_path.child(key);
        if role == ContainerRole::Init {
            errors.forbidden(&field_path, "may not be set for init containers without restartPolicy=Always");
            continue;
        }
        validate_handler(errors, &field_path, probe, PROBE_HANDLERS, spec);
        let successes = int(probe, "successThreshold").unwrap_or(1);
        if let Some(period) = probe.get("terminationGracePeriodSeconds").filter(|_| key == "readinessProbe") {
            errors.invalid(
                &field_path.child("terminationGracePeriodSeconds"),
                period,
                "must not be set for readinessProbes",
            );
        }
        if key != "readinessProbe" && successes != 1 {
            errors.invalid(&field_path.child("successThreshold"), &successes.into(), "must be 1");
        }
    }
    let Some(lifecycle) = get(container, "lifecycle") else { return };
    let field_path = field_path.child("lifecycle");
    if role == ContainerRole::Init {
        return errors.forbidden(&field_path, "may not be set for init containers without restartPolicy=Always");
    }
    for key in ["postStart", "preStop"] {
        if let Some(handler) = lifecycle.get(key) {
            validate_handler(errors, &field_path.child(key), handler, LIFECYCLE_HANDLERS, spec);
        }
    }
}

const PROBE_HANDLERS: &[&str] = &["exec", "httpGet", "tcpSocket", "grpc"];
const LIFECYCLE_HANDLERS: &[&str] = &["exec", "httpGet", "tcpSocket", "sleep"];

/// Requires exactly one of the handler types in `kinds`.
fn validate_handler(errors: &mut Errors, field_path: &Path<'_>, handler: &Value, kinds: &[&str], spec: &Value) {
    let found: Vec<&str> = kinds.iter().copied().filter(|kind| handler.get(*kind).is_some()).collect();
    match found.first().copied() {
        None => errors.required(field_path, "must specify a handler type"),
        Some("httpGet") => validate_headers(errors, &field_path.child("httpGet.httpHeaders"), &handler["httpGet"]),
        Some("sleep") => validate_sleep(errors, &field_path.child("sleep"), &handler["sleep"], spec),
        Some(_) => {}
    }
    for extra in found.iter().skip(1) {
        errors.forbidden(&field_path.child(extra), "may not specify more than 1 handler type");
    }
}

fn validate_headers(errors: &mut Errors, list_path: &Path<'_>, action: &Value) {
    for name in items(action, "httpHeaders").iter().map(|header| str_field(header, "name")) {
        let is_allowed = |b: u8| b.is_ascii_alphanumeric() || b == b'-' || b == b'_' && !errors.is_strict();
        if name.is_empty() || !name.bytes().all(is_allowed) {
            errors.invalid_str(list_path, name, "a header name must be letters, digits and '-'");
        }
    }
}

fn validate_sleep(errors: &mut Errors, field_path: &Path<'_>, action: &Value, spec: &Value) {
    let seconds = int(action, "seconds").unwrap_or_default();
    let grace_period = int(spec, "terminationGracePeriodSeconds").filter(|_| errors.is_strict());
    if !(0..=grace_period.unwrap_or(i64::MAX)).contains(&seconds) {
        errors.invalid(field_path, &seconds.into(), "must be from 0 to the pod's `terminationGracePeriodSeconds`");
    }
}
