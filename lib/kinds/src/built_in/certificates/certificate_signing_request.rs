//! CertificateSigningRequest (CSR) and its approval subresource.

use std::{ops::RangeInclusive, time::Duration};

use api::{
    json::{copy_field, int, items, items_mut, non_empty_str, object_mut, str_field},
    meta::time,
    validation::{
        field::{Errors, Path},
        names,
    },
};
use base64::{Engine, prelude::BASE64_STANDARD};
use serde_json::{Value, json};
use x509_parser::{
    certification_request::X509CertificationRequest, error::X509Error, prelude::FromDer, public_key::PublicKey,
};

use crate::{
    built_in::{certificates::common, printer},
    kind::{
        Body, Context, GenerateNameCheck, Kind, READ_WRITE, Scope, Strategy, Subresource, SubresourceAction,
        UpdateScope, cow_strs,
    },
    table::Column,
};

pub fn kind() -> Kind {
    let approval = Subresource::new("approval", Body::Object, READ_WRITE, SubresourceAction::Approve);
    Kind {
        short_names: cow_strs(&["csr"]),
        scope: Scope::Cluster,
        subresources: vec![Subresource::status(), approval],
        columns: vec![
            Column::name(),
            Column::age(),
            Column::string("SignerName", "The requested signer.").string_at("/spec/signerName"),
            Column::string("Requestor", "The user who created the request.").string_at("/spec/username"),
            Column::string("RequestedDuration", "The requested certificate lifetime."),
            Column::string("Condition", "The approval and issuance state."),
        ],
        selectable_fields: cow_strs(&["spec.signerName"]),
        generation_fields: &[],
        strategy: &CertificateSigningRequests,
        generate_name_check: GenerateNameCheck::OnCreate,
        name_rule: names::path_segment,
        ..Kind::built_in("certificates.k8s.io", "CertificateSigningRequest", "certificatesigningrequests")
    }
}

/// Conditions that only approvers may set.
const APPROVAL_CONDITIONS: [&str; 2] = ["Approved", "Denied"];
/// Conditions that cannot be removed.
const PERMANENT_CONDITIONS: [&str; 3] = [APPROVAL_CONDITIONS[0], APPROVAL_CONDITIONS[1], "Failed"];

/// The sizes of RSA keys that `ring` supports.
const VERIFIABLE_RSA_BITS: RangeInclusive<usize> = 2048..=8192;

const HOUR_SECONDS: u64 = 3600;

/// The valid key usages.
const USAGES: [&str; 23] = [
    "any",
    "cert sign",
    "client auth",
    "code signing",
    "content commitment",
    "crl sign",
    "data encipherment",
    "decipher only",
    "digital signature",
    "email protection",
    "encipher only",
    "ipsec end system",
    "ipsec tunnel",
    "ipsec user",
    "key agreement",
    "key encipherment",
    "microsoft sgc",
    "netscape sgc",
    "ocsp signing",
    "s/mime",
    "server auth",
    "signing",
    "timestamping",
];

struct CertificateSigningRequests;

impl Strategy for CertificateSigningRequests {
    /// A pending request is deleted after a day. A decided one is deleted after an hour, or sooner if its certificate's
    /// requested lifetime is shorter.
    /// <https://kubernetes.io/docs/reference/access-authn-authz/certificate-signing-requests/#request-signing-process>
    fn ttl(&self, object: &Value) -> Option<Duration> {
        let is_decided = PERMANENT_CONDITIONS.into_iter().any(|kind| condition(&object["status"], kind).is_some());
        // Lifetimes are rounded up to ten minutes to keep the number of distinct TTLs small.
        let seconds = match int(&object["spec"], "expirationSeconds").and_then(|lifetime| u64::try_from(lifetime).ok())
        {
            _ if !is_decided => 24 * HOUR_SECONDS,
            Some(lifetime) => lifetime.next_multiple_of(HOUR_SECONDS / 6).min(HOUR_SECONDS),
            None => HOUR_SECONDS,
        };
        Some(Duration::from_secs(seconds))
    }

    fn prepare_create(&self, object: &mut Value, context: &Context<'_>) {
        let spec = object_mut(object, "spec");
        let mut requester = json!({"username": context.user, "groups": context.groups});
        if !context.uid.is_empty() {
            requester["uid"] = context.uid.into();
        }
        if !context.extra.is_empty() {
            requester["extra"] = context.extra.iter().map(|(name, values)| (name.clone(), json!(values))).collect();
        }
        for key in ["username", "uid", "groups", "extra"] {
            copy_field(spec, &requester, key);
        }
    }

    fn prepare_update(&self, new: &mut Value, old: &Value, scope: UpdateScope, context: &Context<'_>) {
        copy_field(new, old, "spec");
        match scope {
            UpdateScope::Main | UpdateScope::Ephemeral | UpdateScope::Resources => return,
            // Signers cannot alter approval conditions.
            UpdateScope::Status => restore_approval_conditions(new, old),
            // Approvers cannot set the certificate.
            UpdateScope::Approval => {
                let submitted = new["status"].take();
                copy_field(new, old, "status");
                copy_field(object_mut(new, "status"), &submitted, "conditions");
            }
        }
        default_condition_times(new, &old["status"], context.now);
    }

    fn validate(&self, errors: &mut Errors, object: &Value) {
        let (spec, path) = (&object["spec"], Path::root("spec"));
        if let Err(reason) = validate_request_pem(str_field(spec, "request")) {
            errors.invalid(&path.child("request"), &spec["request"], reason);
        }
        let (field_path, signer) = (path.child("signerName"), str_field(spec, "signerName"));
        common::validate_signer_name(errors, &field_path, signer);
        if signer == "kubernetes.io/legacy-unknown" {
            errors.invalid_str(&field_path, signer, "the legacy signerName is not allowed via this API version");
        }
        for (index, usage) in items(spec, "usages").iter().enumerate() {
            errors.one_of(&path.child("usages").index(index), usage.as_str(), &USAGES);
        }
        let path = Path::root("status");
        if let Some(certificate) = non_empty_str(&object["status"], "certificate")
            && let Err(reason) = decode_base64(certificate).and_then(|pem| common::read_certificates(&pem))
        {
            errors.invalid_str(&path.child("certificate"), certificate, reason);
        }
        let conditions = items(&object["status"], "conditions");
        let has_condition = |kind: &str| conditions.iter().any(|condition| str_field(condition, "type") == kind);
        for (index, condition) in conditions.iter().enumerate() {
            let (kind, status) = (str_field(condition, "type"), str_field(condition, "status"));
            if PERMANENT_CONDITIONS.contains(&kind) && !["", "True"].contains(&status) {
                errors.not_supported(&path.child("conditions").index(index).child("status"), status, &["True"]);
            }
        }
        if APPROVAL_CONDITIONS.into_iter().all(has_condition) {
            errors.invalid(
                &path.child("conditions"),
                &json!(APPROVAL_CONDITIONS),
                "Approved and Denied conditions are mutually exclusive",
            );
        }
    }

    fn validate_update(&self, errors: &mut Errors, new: &Value, old: &Value, scope: UpdateScope) {
        let (path, new, old) = (Path::root("status"), &new["status"], &old["status"]);
        let field_path = path.child("conditions");
        for kind in PERMANENT_CONDITIONS {
            let (new, old) = (condition(new, kind), condition(old, kind));
            if old.is_some() && new.is_none() {
                errors.forbidden(&field_path, &format!("updates may not remove a condition of type {kind}"));
            } else if new != old && scope == UpdateScope::Status && APPROVAL_CONDITIONS.contains(&kind) {
                errors.forbidden(&field_path, &format!("a condition of type {kind} may only be set through /approval"));
            }
        }
        if old.get("certificate").is_some() && new.get("certificate") != old.get("certificate") {
            errors.forbidden(&path.child("certificate"), "updates may not modify existing certificate content");
        }
    }

    fn cells(&self, object: &Value, _now: i64) -> Vec<Value> {
        let duration = int(&object["spec"], "expirationSeconds").map(time::human_duration);
        let mut states: Vec<&str> =
            PERMANENT_CONDITIONS.into_iter().filter(|kind| condition(&object["status"], kind).is_some()).collect();
        if states.is_empty() {
            states.push("Pending");
        }
        if object.pointer("/status/certificate").is_some() {
            states.push("Issued");
        }
        vec![duration.unwrap_or_else(|| printer::NONE.to_owned()).into(), states.join(",").into()]
    }
}

fn condition<'v>(status: &'v Value, kind: &str) -> Option<&'v Value> {
    items(status, "conditions").iter().find(|condition| str_field(condition, "type") == kind)
}

/// Restores the old approval conditions over those that a signer sends.
fn restore_approval_conditions(object: &mut Value, old: &Value) {
    let Some(status) = object.get_mut("status") else { return };
    for new in items_mut(status, "conditions") {
        let kind = str_field(new, "type");
        if let Some(old) = condition(&old["status"], kind).filter(|_| APPROVAL_CONDITIONS.contains(&kind)) {
            *new = old.clone();
        }
    }
}

/// Defaults condition timestamps to now, keeping the transition time of unchanged conditions.
fn default_condition_times(object: &mut Value, old: &Value, now: i64) {
    let Some(status) = object.get_mut("status") else { return };
    for new in items_mut(status, "conditions") {
        let unchanged = condition(old, str_field(new, "type")).filter(|old| old["status"] == new["status"]);
        if new.get("lastUpdateTime").is_none() {
            new["lastUpdateTime"] = time::rfc3339(now).into();
        }
        if new.get("lastTransitionTime").is_none() {
            new["lastTransitionTime"] = unchanged
                .and_then(|old| old.get("lastTransitionTime").cloned())
                .unwrap_or_else(|| time::rfc3339(now).into());
        }
    }
}

/// Checks a base64-encoded PEM certificate request.
fn validate_request_pem(text: &str) -> Result<(), &'static str> {
    let blocks = common::read_pem(&decode_base64(text)?)?;
    let request = blocks.first().filter(|pem| pem.label == "CERTIFICATE REQUEST");
    let request = request.ok_or("no PEM block of type CERTIFICATE REQUEST")?;
    let (_, request) = X509CertificationRequest::from_der(&request.contents)
        .map_err(|_| "PEM block is not a valid certificate request")?;
    // A signature that cannot be checked here is left to the signer.
    let key = request.certification_request_info.subject_pki.parsed();
    let is_checkable = !matches!(key, Ok(PublicKey::RSA(key)) if !VERIFIABLE_RSA_BITS.contains(&key.key_size()));
    match request.verify_signature() {
        Err(X509Error::SignatureVerificationError) if is_checkable => Err("the request is not signed by its key"),
        _ => Ok(()),
    }
}

fn decode_base64(text: &str) -> Result<Vec<u8>, &'static str> {
    BASE64_STANDARD.decode(text).map_err(|_| "not base64")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::table;

    const CONTEXT: Context<'static> = Context { now: 0, user: "eve", uid: "", groups: &[], extra: &[] };
    /// Made by `openssl req -new -newkey ed25519 -nodes -keyout /dev/null -subj /CN=eve | base64 -w0`.
    const REQUEST: &str = "LS0tLS1CRUdJTiBDRVJUSUZJQ0FURSBSRVFVRVNULS0tLS0KTUlHTk1FRUNBUUF3RGpFTU1Bb0dBMVVFQXd3RFpYWmxNQ293QlFZREsyVndBeUVBdHJITEtHaWdyR2ZmZk4vYQpwL2lwNFNoZHFBYUpoNTZPd0JRcXhZbUM3U1NnQURBRkJnTXJaWEFEUVFDUGNvbEU0b1ZyUVFQMWlndDl3dmJsCm1Dd1J2QURZT051TDEwTUQyQkJDQmgzT0o3Y05VdzdLYW0xbDFvTy9WQXlOcGpLdnQvdGtOOHNNcDZtbWtQNE0KLS0tLS1FTkQgQ0VSVElGSUNBVEUgUkVRVUVTVC0tLS0tCg==";

    fn request() -> Value {
        let mut object = json!({"metadata": {"name": "a"}, "spec": {"request": REQUEST, "signerName": "example.com/people",
            "usages": ["client auth"], "username": "root", "uid": "0", "expirationSeconds": 3600}});
        CertificateSigningRequests.prepare_create(&mut object, &CONTEXT);
        object
    }

    fn with_conditions(kinds: &[&str]) -> Value {
        let mut object = request();
        let conditions = kinds.iter().map(|kind| json!({"type": kind, "status": "True"}));
        object["status"] = json!({"conditions": conditions.collect::<Vec<Value>>()});
        object
    }

    #[test]
    fn requester_is_set_by_server() {
        let object = request();
        assert_eq!((&object["spec"]["username"], object["spec"].get("uid")), (&json!("eve"), None));
        assert_eq!(kind().validate(&object), []);
        assert_eq!(json!(table::cells(&kind(), &object, 0)[3..]), json!(["eve", "60m", "Pending"]));
    }

    #[test]
    fn validates_requests() {
        let table = [
            // Valid base64 (of `hi`), but not PEM.
            ("request", json!("aGk="), "spec.request"),
            ("signerName", json!("mine"), "spec.signerName"),
            ("signerName", json!("kubernetes.io/legacy-unknown"), "spec.signerName"),
            ("usages", json!([]), "spec.usages"),
            ("usages", json!(["any", "any", "fun"]), "spec.usages[2] spec.usages[1]"),
            ("expirationSeconds", json!(599), "spec.expirationSeconds"),
        ];
        for (field, value, expected) in table {
            let mut object = request();
            object["spec"][field] = value;
            let fields: Vec<String> = kind().validate(&object).into_iter().map(|cause| cause.field).collect();
            assert_eq!(fields.join(" "), expected, "{object}");
        }
        assert_eq!(kind().validate(&with_conditions(&["Approved", "Denied"]))[0].field, "status.conditions");
    }

    #[test]
    fn decided_requests_expire_sooner() {
        for (kinds, seconds, expected) in [
            (&[][..], 600, 24 * HOUR_SECONDS),
            (&["Approved"], 7200, HOUR_SECONDS),
            (&["Approved"], 601, 1200),
            (&["Denied"], 3600, HOUR_SECONDS),
            (&["Approved", "Failed"], 3600, HOUR_SECONDS),
        ] {
            let mut object = with_conditions(kinds);
            object["spec"]["expirationSeconds"] = seconds.into();
            assert_eq!(CertificateSigningRequests.ttl(&object), Some(Duration::from_secs(expected)), "{object}");
        }
    }

    #[test]
    fn separates_approval_from_signing() {
        let signed = |mut object: Value| {
            object["status"]["certificate"] = "aGk=".into();
            object
        };
        let (pending, approved) = (request(), with_conditions(&["Approved"]));
        let table = [
            (&pending, &approved, UpdateScope::Approval, ""),
            (&pending, &approved, UpdateScope::Status, "status.conditions"),
            (&approved, &pending, UpdateScope::Approval, "status.conditions"),
            (&approved, &signed(approved.clone()), UpdateScope::Status, ""),
            (&signed(approved.clone()), &approved, UpdateScope::Status, "status.certificate"),
        ];
        for (old, new, scope, expected) in table {
            let fields: Vec<String> =
                kind().validate_update(new, old, scope).into_iter().map(|cause| cause.field).collect();
            assert_eq!(fields.join(" "), expected, "{scope:?} {new}");
        }
        let mut new = approved.clone();
        CertificateSigningRequests.prepare_update(&mut new, &pending, UpdateScope::Approval, &CONTEXT);
        assert_eq!(new["status"]["conditions"][0]["lastTransitionTime"], "1970-01-01T00:00:00Z");
        assert_eq!(table::cells(&kind(), &signed(new), 0)[5], "Approved,Issued");
    }
}
