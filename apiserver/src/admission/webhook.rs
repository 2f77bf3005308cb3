//! Mutating and validating admission webhooks: their configuration and AdmissionReview responses.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use api::{
    json::{entries, items, str_field},
    meta::cause::{Cause, CauseReason},
};
use base64::{Engine, prelude::BASE64_STANDARD};
use kinds::{
    catalog::{Catalog, built_in},
    kind::Kind,
    status::{Reason, Status},
};
use serde_json::{Value, json};
use store::KeyValue;

use super::{AdmissionRequest, GROUP, MatchConditions, MatchResources, Phase, owned_name};
use crate::storage::{index::Index, keys};

/// Per response, to bound the size of an audit event.
const MAX_ANNOTATIONS: usize = 64;

#[derive(Debug)]
pub struct AdmissionWebhook {
    pub name: String,
    /// `clientConfig`.
    pub client_config: Value,
    pub timeout: Duration,
    pub match_resources: MatchResources,
    pub conditions: MatchConditions,
    /// `failurePolicy: Fail`.
    pub fail_closed: bool,
    /// `reinvocationPolicy: IfNeeded`.
    pub reinvokes: bool,
    has_side_effects: bool,
    review_version: &'static str,
}

impl AdmissionWebhook {
    pub fn read(json: &Value) -> AdmissionWebhook {
        let review_versions = ["v1", "v1beta1"];
        let mut supported = items(json, "admissionReviewVersions").iter().filter_map(Value::as_str);
        AdmissionWebhook {
            name: str_field(json, "name").to_owned(),
            client_config: json["clientConfig"].clone(),
            timeout: Duration::from_secs(json["timeoutSeconds"].as_u64().unwrap_or(10)),
            match_resources: MatchResources::read(json),
            conditions: MatchConditions::read(json),
            fail_closed: str_field(json, "failurePolicy") != "Ignore",
            reinvokes: str_field(json, "reinvocationPolicy") == "IfNeeded",
            has_side_effects: !["None", "NoneOnDryRun"].contains(&str_field(json, "sideEffects")),
            review_version: supported
                .find_map(|version| review_versions.into_iter().find(|it| *it == version))
                .unwrap_or(review_versions[0]),
        }
    }

    /// Rejects a dry run if the webhook has side effects.
    pub fn check_dry_run(&self) -> Result<(), Status> {
        match self.has_side_effects {
            true => Err(Status::bad_request(format!("admission webhook {:?} does not support dry run", self.name))),
            false => Ok(()),
        }
    }

    pub fn review(&self, request: Value) -> Value {
        json!({"kind": "AdmissionReview", "apiVersion": format!("admission.k8s.io/{}", self.review_version), "request": request})
    }

    /// Parses and validates an AdmissionReview response.
    pub fn parse_response(&self, phase: Phase, review: &Value, uid: &str) -> Result<WebhookVerdict, String> {
        let (kind, version) = (str_field(review, "kind"), str_field(review, "apiVersion"));
        if kind != "AdmissionReview" || version.strip_prefix("admission.k8s.io/") != Some(self.review_version) {
            let expected = format!("admission.k8s.io/{}, Kind=AdmissionReview", self.review_version);
            return Err(format!("expected webhook response of {expected}, got {version}, Kind={kind}"));
        }
        let response = &review["response"];
        if !response.is_object() {
            return Err("webhook response was absent".to_owned());
        }
        if str_field(response, "uid") != uid {
            return Err(format!("expected response.uid={uid:?}, got {:?}", str_field(response, "uid")));
        }
        let warnings = items(response, "warnings").iter().filter_map(Value::as_str).map(str::to_owned).collect();
        if response["allowed"] != true {
            let mut denial = self.denial(&response["status"]);
            denial.details.warnings = warnings;
            return Ok(WebhookVerdict::Denied(denial));
        }
        let patch = match str_field(response, "patch") {
            "" => None,
            _ if phase == Phase::Validating => return Err("a validating webhook must not return a patch".to_owned()),
            _ if str_field(response, "patchType") != "JSONPatch" => {
                return Err(format!("invalid response.patchType {:?}", str_field(response, "patchType")));
            }
            patch => {
                let patch = BASE64_STANDARD
                    .decode(patch)
                    .map_err(|error| format!("response.patch is not valid base64: {error}"))?;
                Some(
                    serde_json::from_slice(&patch)
                        .map_err(|error| format!("response.patch is not valid JSON: {error}"))?,
                )
            }
        };
        Ok(WebhookVerdict::Allowed(patch, warnings))
    }

    /// Returns the response's audit annotations, prefixed with the webhook's name.
    pub fn annotations<'a>(&'a self, review: &'a Value) -> impl Iterator<Item = (String, String)> + 'a {
        let annotation_entries = entries(&review["response"], "auditAnnotations");
        annotation_entries.take(MAX_ANNOTATIONS).map(|(key, value)| (format!("{}/{key}", self.name), value.to_owned()))
    }

    fn denial(&self, json: &Value) -> Status {
        let prefix = format!("admission webhook {:?} denied the request", self.name);
        let reason = str_field(json, "reason");
        let message = match (str_field(json, "message"), reason) {
            ("", "") => format!("{prefix} without explanation"),
            ("", detail) | (detail, _) => format!("{prefix}: {detail}"),
        };
        let code = json["code"].as_u64().and_then(|code| u16::try_from(code).ok()).filter(|code| *code >= 400);
        let reason = serde_json::from_value(json["reason"].clone()).unwrap_or(Reason::Unknown);
        let mut status = Status { code: code.unwrap_or(400), ..Status::new(reason, message) };
        // Pass on the webhook's causes: for the reason `Invalid`, kubectl shows them instead of the message.
        let cause = |cause: &Value| Cause {
            reason: serde_json::from_value(cause["reason"].clone()).unwrap_or(CauseReason::None),
            message: str_field(cause, "message").to_owned(),
            field: str_field(cause, "field").to_owned(),
        };
        let details = &json["details"];
        status.details.causes = items(details, "causes").iter().map(cause).collect();
        [status.details.name, status.details.group, status.details.kind] =
            ["name", "group", "kind"].map(|key| str_field(details, key).to_owned());
        status
    }
}

#[derive(Debug, PartialEq)]
pub enum WebhookVerdict {
    /// With an optional patch, and warnings.
    Allowed(Option<Value>, Vec<String>),
    Denied(Status),
}

/// An index of webhook configurations by phase and name, which is their invocation order.
#[derive(Debug, Default)]
pub struct AdmissionWebhooks(BTreeMap<(Phase, String), Configuration>);

/// The revision of a webhook configuration, and its webhooks.
type Configuration = (u64, Vec<Arc<AdmissionWebhook>>);

const KINDS: [(Phase, &str); 2] =
    [(Phase::Mutating, "mutatingwebhookconfigurations"), (Phase::Validating, "validatingwebhookconfigurations")];

impl Index for AdmissionWebhooks {
    fn ranges() -> Vec<keys::Range> {
        let kind = |plural| built_in().by_plural(GROUP, "v1", plural).expect("webhooks are built in");
        KINDS.map(|(_, plural)| keys::collection(kind(plural), "")).into()
    }

    fn add(&mut self, object: &KeyValue) {
        let json: Value = serde_json::from_slice(&object.value).unwrap_or_default();
        let webhooks = items(&json, "webhooks").iter().map(|hook| Arc::new(AdmissionWebhook::read(hook))).collect();
        self.0.insert(key(&json), (object.mod_revision, webhooks));
    }

    fn remove(&mut self, object: &KeyValue) {
        let key = key(&serde_json::from_slice(&object.value).unwrap_or_default());
        // Remove only this revision of the configuration, since a newer one may already be indexed.
        if self.0.get(&key).is_some_and(|(revision, _)| *revision == object.mod_revision) {
            self.0.remove(&key);
        }
    }
}

fn key(object: &Value) -> (Phase, String) {
    let is_mutating = str_field(object, "kind").starts_with("Mutating");
    (if is_mutating { Phase::Mutating } else { Phase::Validating }, owned_name(object))
}

impl AdmissionWebhooks {
    /// Returns the phase and name of every webhook.
    pub fn names(&self) -> BTreeSet<(Phase, &str)> {
        let mut names = BTreeSet::new();
        for ((phase, _), (_, webhooks)) in &self.0 {
            names.extend(webhooks.iter().map(|hook| (*phase, hook.name.as_str())));
        }
        names
    }

    /// Returns the webhooks that match a request, each with the matched version.
    pub fn matching(
        &self,
        phase: Phase,
        catalog: &Catalog,
        request: &AdmissionRequest<'_>,
    ) -> Vec<(Arc<AdmissionWebhook>, Arc<Kind>)> {
        let webhooks =
            self.0.iter().filter(|((hook_phase, _), _)| *hook_phase == phase).flat_map(|(_, (_, hooks))| hooks);
        webhooks
            .filter_map(|hook| Some((hook.clone(), hook.match_resources.matching_kind(catalog, request)?)))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_responses_and_rejects_invalid_ones() {
        let hook = AdmissionWebhook::read(
            &json!({"name": "a.b.c", "sideEffects": "None", "admissionReviewVersions": ["v2", "v1beta1"]}),
        );
        assert!(
            hook.fail_closed && !hook.reinvokes && hook.review_version == "v1beta1" && hook.check_dry_run().is_ok()
        );
        let patch = json!([{"op": "remove", "path": "/a"}]);
        let encoded = BASE64_STANDARD.encode(patch.to_string());
        let parse = |phase, response: Value| {
            let review =
                json!({"kind": "AdmissionReview", "apiVersion": "admission.k8s.io/v1beta1", "response": response});
            hook.parse_response(phase, &review, "u")
        };
        let patched =
            json!({"uid": "u", "allowed": true, "patch": encoded, "patchType": "JSONPatch", "warnings": ["w"]});
        assert_eq!(parse(Phase::Mutating, patched.clone()), Ok(WebhookVerdict::Allowed(Some(patch), vec!["w".into()])));
        for (phase, response) in [
            (Phase::Validating, patched),
            (Phase::Mutating, json!({"uid": "v", "allowed": true})),
            (Phase::Mutating, json!({"uid": "u", "allowed": true, "patch": "e30=", "patchType": "Merge"})),
            (Phase::Mutating, json!({"uid": "u", "allowed": true, "patch": "!", "patchType": "JSONPatch"})),
            (Phase::Mutating, Value::Null),
        ] {
            assert!(parse(phase, response.clone()).is_err(), "{response}");
        }
        for (status, code, message) in [
            (Value::Null, 400, "admission webhook \"a.b.c\" denied the request without explanation"),
            (json!({"message": "no", "code": 403}), 403, "admission webhook \"a.b.c\" denied the request: no"),
            (
                json!({"reason": "Forbidden", "code": 200}),
                400,
                "admission webhook \"a.b.c\" denied the request: Forbidden",
            ),
        ] {
            let outcome = parse(Phase::Validating, json!({"uid": "u", "allowed": false, "status": status}));
            let Ok(WebhookVerdict::Denied(denied)) = outcome else { panic!("{outcome:?}") };
            assert_eq!((denied.code, denied.message.as_str()), (code, message));
        }
    }
}
