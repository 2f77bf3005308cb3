//! Recognizes the deliberate differences from Kubernetes. Pure.

use std::collections::BTreeSet;

use serde_json::Value;

use crate::{request::Request, response::NormalizedResponse};

/// Intentional differences: the kind, a fragment of the request's description, our status code, and that of Kubernetes.
/// The kind is matched as a prefix, so an empty one matches all. docs/reference/compatibility.md has the reasons.
const KNOWN_DIFFERENCES: &[(&str, &str, u16, u16)] = &[
    // The request has two errors, and each server reports a different one.
    ("", "apply-patch", 400, 409),
    ("", "apply-patch", 409, 422),
    ("", " of a wrong type apply-patch", 400, 422),
    ("", "apply-patch", 422, 409),
    ("PersistentVolumeClaim", ".apiGroup", 422, 422),
    ("Role", "rules[].nonResourceURLs", 422, 403),
    ("EndpointSlice", "addressType", 422, 422),
    // An unset timestamp is absent, not null.
    ("", "Timestamp null json", 422, 200),
    ("Event", "eventTime null json", 422, 200),
    // For a subresource that does not exist, Kubernetes responds with Forbidden.
    ("", "/NAME/", 404, 403),
    // Node monitoring, CronJob scheduling and the end of a migration depend on each cluster's timing.
    ("Node", "GET /api/v1/nodes", 200, 200),
    ("CronJob", "as=Table", 200, 200),
    ("StorageVersionMigration/status", "PATCH status as it is", 422, 422),
    // Kubernetes reports a different field path.
    ("ResourceClaim", "devices.requests[].exactly", 422, 422),
    ("Pod", "env[].name null strategic-merge", 422, 422),
    ("Pod", "ports[].containerPort null strategic-merge", 422, 422),
    // Kubernetes reports one more cause for a bound claim without requests than for one with empty requests.
    ("PersistentVolumeClaim", "spec.resources null", 422, 422),
    ("PersistentVolumeClaim", "spec.resources empty", 422, 422),
    ("PersistentVolumeClaim", "spec.resources.requests null", 422, 422),
    // minik8s does not distinguish null from empty.
    ("ResourceClaimTemplate", "spec.metadata.", 200, 422),
    ("ResourceClaimTemplate", "spec.metadata.", 201, 422),
    ("Pod", "spec.overhead empty", 201, 403),
    ("ResourceSlice", " empty ", 200, 422),
    ("ResourceSlice", " empty ", 201, 422),
    // Kubernetes leaves the rules of an aggregated ClusterRole unchanged if it matches no roles.
    ("ClusterRole", "PATCH aggregationRule null", 200, 200),
    ("ClusterRole", "PATCH rules[]", 422, 200),
    ("ClusterRole", "PATCH rules[]", 422, 422),
    // Only controllers write this JSONPath, and minik8s does not parse it.
    ("ValidatingAdmissionPolicy/status", "expressionWarnings[].fieldRef text", 200, 422),
    // Field ownership differs in server-side apply.
    ("Job", "metadata.labels", 200, 409),
    ("CertificateSigningRequest", "apply-patch", 409, 200),
    ("HorizontalPodAutoscaler", "spec.scaleTargetRef", 409, 409),
    ("HorizontalPodAutoscaler", "spec.targetCPUUtilizationPercentage", 200, 409),
    ("", " empty apply-patch", 200, 409),
    ("ResourceSlice", "apply-patch", 200, 409),
    ("", " double apply-patch", 200, 500),
];

/// Field paths in the errors of Kubernetes, and the real ones that minik8s reports.
const CORRECTED_PATHS: &[(&str, &str)] = &[
    ("metadata.taints", "spec.taints"),
    ("metadata.nodeSwapStatus", "status.nodeInfo.swap"),
    ("spec.attachedRequired", "spec.attachRequired"),
];

/// The most causes that minik8s returns.
const MAX_CAUSES: usize = 1000;

/// Removes one difference from a response.
type Normalizer = fn(&mut NormalizedResponse);

/// Each of these applies only if the responses are equal without it, so it cannot hide another difference.
const NORMALIZERS: &[(&str, Normalizer)] = &[
    ("errors name the real field path", correct_paths),
    ("errors inside a forbidden or oversized field may be omitted", drop_nested_causes),
    ("a quantity loses its plus sign", |response| drop_plus_signs(&mut response.object)),
];

/// Names the documented difference that explains why two responses differ, if there is one.
pub fn explain(found: &NormalizedResponse, expected: &NormalizedResponse, request: &Request) -> Option<String> {
    if found.code >= 500 {
        return None;
    }
    let mut responses = [found.clone(), expected.clone()];
    for (name, normalize) in NORMALIZERS {
        responses.iter_mut().for_each(*normalize);
        if responses[0].difference(&responses[1], request).is_none() {
            return Some((*name).to_owned());
        }
    }
    let codes = (found.code, expected.code);
    let listed = KNOWN_DIFFERENCES.iter().find(|(kind, fragment, ours, theirs)| {
        codes == (*ours, *theirs) && request.what.starts_with(kind) && request.what.contains(fragment)
    });
    if let Some((kind, fragment, ours, theirs)) = listed {
        return Some(format!("{kind} {fragment:?}: {ours} where Kubernetes has {theirs}").trim_start().to_owned());
    }
    let fails_on_node_ports = |response: &NormalizedResponse| {
        let is_node_port = |cause: &String| cause.to_lowercase().ends_with("nodeport fieldvalueinvalid");
        !response.causes.is_empty() && response.causes.iter().all(is_node_port)
    };
    let request_matches = |what: &str| request.what.contains(what) || request.example == what;
    let is_apply = request.content_type == "application/apply-patch+yaml";
    let is_strategic = request.content_type == "application/strategic-merge-patch+json";
    let is_mistyped = expected.causes.iter().any(|cause| cause.ends_with("FieldValueTypeInvalid"));
    let has_no_other_cause = found.causes.iter().all(|cause| expected.causes.contains(cause));
    let body = request.body.to_string();
    // Whether the responses agree except for errors in this field, which only minik8s reports.
    let is_stricter_in = |field: &str| {
        let mut extra = found.causes.iter().filter(|cause| !expected.causes.contains(cause));
        found.code == 422
            && extra.all(|cause| cause.contains(field))
            && expected.causes.iter().all(|cause| found.causes.contains(cause))
            && !has_no_other_cause
    };
    let forbids_empty_list = expected.causes.iter().filter(|cause| !found.causes.contains(cause)).any(|cause| {
        let field = cause.strip_suffix(" FieldValueForbidden").and_then(|path| path.rsplit('.').next());
        field.is_some_and(|field| {
            body.contains(&format!("\"{field}\":[]")) && request_matches(&format!(".{field} empty"))
        })
    });
    let rules = [
        (
            "an empty list in a forbidden field of a pod counts as unset",
            forbids_empty_list
                && has_no_other_cause
                && [".ephemeral", ".resources.claims"].into_iter().any(request_matches),
        ),
        (
            "a malformed AppArmor profile name is rejected",
            body.contains(r#""localhost/""#) && is_stricter_in("container.apparmor."),
        ),
        (
            "control characters in DNS options are rejected",
            (body.contains("\\t") || body.contains("\\n")) && is_stricter_in("dnsConfig.options["),
        ),
        (
            "annotations for fields of extensions/v1beta1 are not validated",
            found.code < 300
                && ["deprecated.deployment.rollback.to", "deprecated.daemonset.template.generation"]
                    .iter()
                    .any(|key| request.example.contains(key)),
        ),
        (
            "an invalid mirror pod fails validation before admission",
            codes == (422, 403) && expected.message.contains("a mirror pod may not"),
        ),
        (
            "a pod that may not become a mirror pod is not also checked as one",
            codes == (422, 422)
                && has_no_other_cause
                && found.message.contains("config.mirror]: Forbidden")
                && expected.message.contains("static pods do not support resource claims"),
        ),
        ("a quantity loses its plus sign", request_matches(".divisor quantity") && request_matches(r#""+1""#)),
        ("a client's error is 4xx where Kubernetes has 500", (400..500).contains(&found.code) && expected.code == 500),
        (
            "a dry run checks node ports",
            fails_on_node_ports(found) && expected.code != 409 || found.code == 422 && fails_on_node_ports(expected),
        ),
        (
            "an apply may set a null or a server's timestamp",
            is_apply && (request_matches("Timestamp text") || request_matches(" null ")),
        ),
        (
            "errors in claim templates have their real path",
            request.kind() == "StatefulSet"
                && codes == (422, 422)
                && body.contains("volumeClaimTemplates")
                && causes_outside_volumes(found) == causes_outside_volumes(expected),
        ),
        (
            "lifecycle.stopSignal is enabled",
            request_matches("lifecycle.stopSignal") && (found.code >= 400 || expected.code < 400),
        ),
        (
            "a null in a list item of a strategic merge patch removes the field",
            codes == (200, 422) && request_matches(" null strategic-merge") && request.what.contains("[]"),
        ),
        (
            "a response has at most 1,000 causes",
            codes == (422, 422) && expected.causes.len() > MAX_CAUSES && has_no_other_cause,
        ),
        (
            "the behavior annotation of an HPA is defaulted",
            request.example.contains("autoscaling.alpha.kubernetes.io/behavior")
                && has_no_other_cause
                && expected.causes.iter().any(|cause| cause.ends_with(".policies FieldValueRequired")),
        ),
        (
            "a patch does not wrap a number that overflows",
            (is_strategic || is_apply) && found.code >= 400 && request_matches("2147483648"),
        ),
        (
            "a wrong type in a custom resource is reported once",
            is_mistyped && codes == (422, 422) && has_no_other_cause,
        ),
    ];
    rules.into_iter().find(|(_, applies)| *applies).map(|(name, _)| name.to_owned())
}

/// Kubernetes validates a StatefulSet's claim templates as volumes of its pod, in random order.
fn causes_outside_volumes(response: &NormalizedResponse) -> BTreeSet<&String> {
    response
        .causes
        .iter()
        .filter(|cause| !cause.contains(".volumes[") && !cause.contains(".volumeClaimTemplates["))
        .collect()
}

fn correct_paths(response: &mut NormalizedResponse) {
    for cause in &mut response.causes {
        for (theirs, ours) in CORRECTED_PATHS {
            *cause = cause.replace(theirs, ours);
        }
    }
    response.causes.sort();
}

fn drop_nested_causes(response: &mut NormalizedResponse) {
    let parents = response.causes.iter().filter_map(|cause| {
        cause.strip_suffix(" FieldValueForbidden").or_else(|| cause.strip_suffix(" FieldValueTooMany"))
    });
    // An immutable spec is forbidden as a whole, and its fields are still validated.
    let parents: Vec<String> = parents.filter(|field| *field != "spec").map(str::to_owned).collect();
    response.causes.retain(|cause| {
        !parents
            .iter()
            .any(|parent| cause.strip_prefix(parent.as_str()).is_some_and(|rest| rest.starts_with(['.', '['])))
    });
}

fn drop_plus_signs(value: &mut Value) {
    match value {
        Value::String(text) if text.starts_with('+') => *text = text[1..].to_owned(),
        Value::Array(items) => items.iter_mut().for_each(drop_plus_signs),
        Value::Object(fields) => fields.values_mut().for_each(drop_plus_signs),
        _ => {}
    }
}
