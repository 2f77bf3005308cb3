//! PodCertificateRequest: a kubelet's request for a certificate on behalf of a pod.

use std::time::Duration;

use api::{
    json::{entries, int, items, str_field},
    meta::time,
    validation::{
        field::{Errors, Path},
        names,
    },
};
use base64::{Engine, prelude::BASE64_STANDARD};
use serde_json::{Map, Value};
use x509_parser::{
    certification_request::X509CertificationRequest,
    error::X509Error,
    extensions::{GeneralName, ParsedExtension},
    oid_registry::{
        OID_EC_P256, OID_KEY_TYPE_EC_PUBLIC_KEY, OID_NIST_EC_P384, OID_NIST_EC_P521, OID_PKCS1_RSAENCRYPTION,
        OID_SIG_ED25519,
    },
    prelude::{FromDer, X509Certificate},
    public_key::PublicKey,
    x509::SubjectPublicKeyInfo,
};

use crate::{
    built_in::{certificates::common, printer},
    kind::{GenerateNameCheck, Kind, Strategy, Subresource, UpdateScope, cow_strs},
    rules,
    table::Column,
};

pub fn kind() -> Kind {
    Kind {
        subresources: vec![Subresource::status()],
        columns: vec![
            Column::name(),
            Column::string("PodName", "The pod that the certificate is for.").string_at("/spec/podName"),
            Column::string("ServiceAccountName", "The pod's service account.").string_at("/spec/serviceAccountName"),
            Column::string("NodeName", "The requesting node.").string_at("/spec/nodeName"),
            Column::string("SignerName", "The requested signer.").string_at("/spec/signerName"),
            Column::string("State", "Pending, Issued, Denied or Failed."),
            Column::string("UnverifiedUserAnnotations", "Annotations that the pod passes to the signer."),
        ],
        selectable_fields: cow_strs(&["spec.signerName", "spec.podName", "spec.nodeName"]),
        generation_fields: &[],
        requires_resource_version: true,
        strategy: &PodCertificateRequests,
        generate_name_check: GenerateNameCheck::OnCreate,
        status_metadata_fields: &[],
        ..Kind::built_in("certificates.k8s.io", "PodCertificateRequest", "podcertificaterequests")
    }
}

const ISSUED: &str = "Issued";
/// Terminal conditions; a request gets at most one.
const TERMINAL_CONDITIONS: [&str; 3] = [ISSUED, "Denied", "Failed"];

const STATUS_TYPE: &str = "io.k8s.api.certificates.v1.PodCertificateRequestStatus";

const MAX_UID_LEN: usize = 128;
const MAX_REQUEST_BYTES: usize = 10 * 1024;
const MAX_CHAIN_BYTES: usize = 100 * 1024;

const MINUTE_SECONDS: i64 = 60;
const HOUR_SECONDS: i64 = 60 * MINUTE_SECONDS;
const DAY_SECONDS: i64 = 24 * HOUR_SECONDS;

struct PodCertificateRequests;

impl Strategy for PodCertificateRequests {
    /// Matches Kubernetes' retention: the kubelet reads the result at once and makes a new request to refresh.
    fn ttl(&self, _object: &Value) -> Option<Duration> {
        Some(Duration::from_secs(15 * 60))
    }

    fn validate_create(&self, errors: &mut Errors, object: &Value) {
        let (path, spec) = (Path::root("spec"), &object["spec"]);
        let signer = str_field(spec, "signerName");
        if signer.is_empty() {
            errors.required(&path.child("signerName"), "");
        }
        common::validate_signer_name(errors, &path.child("signerName"), signer);
        for key in ["podName", "serviceAccountName", "nodeName"] {
            let name = str_field(spec, key);
            errors.invalid_each(&path.child(key), name, names::dns1123_subdomain(name));
        }
        for key in ["podUID", "serviceAccountUID", "nodeUID"] {
            match str_field(spec, key).len() {
                0 => errors.invalid_str(&path.child(key), "", "must not be empty"),
                1..=MAX_UID_LEN => {}
                _ => errors.too_long(&path.child(key), MAX_UID_LEN),
            }
        }
        let max_lifetime = if common::is_kubernetes_signer(signer) { DAY_SECONDS } else { 91 * DAY_SECONDS };
        let lifetime = int(spec, "maxExpirationSeconds").unwrap_or_default();
        if !(HOUR_SECONDS..=max_lifetime).contains(&lifetime) {
            let detail = format!("must be between {HOUR_SECONDS} and {max_lifetime}");
            errors.invalid(&path.child("maxExpirationSeconds"), &lifetime.into(), &detail);
        }
        validate_annotations(errors, &path.child("unverifiedUserAnnotations"), spec, "unverifiedUserAnnotations");
        let field_path = path.child("stubPKCS10Request");
        match decode_stub_request(spec) {
            request if request.is_empty() => errors.invalid_str(&path, "", "needs `stubPKCS10Request`"),
            request if request.len() > MAX_REQUEST_BYTES => errors.too_long(&field_path, MAX_REQUEST_BYTES),
            request => {
                errors.invalid_each(&field_path, "<value omitted>", check_request(&request).err().map(str::to_owned))
            }
        }
    }

    fn validate_update(&self, errors: &mut Errors, new: &Value, old: &Value, scope: UpdateScope) {
        if scope == UpdateScope::Status {
            validate_status(errors, new, &old["status"]);
        }
    }

    fn cells(&self, object: &Value, _now: i64) -> Vec<Value> {
        vec![
            terminal_condition(&object["status"]).unwrap_or("Pending").into(),
            printer::labels(&object["spec"], "unverifiedUserAnnotations").into(),
        ]
    }
}

/// Validates the annotations for the signer, which are in `field` of a request's spec or of a pod's projection. Unlike
/// an object's annotations, their keys need a domain prefix.
pub fn validate_annotations(errors: &mut Errors, field_path: &Path<'_>, spec: &Value, field: &str) {
    let mut size = 0;
    for (key, value) in entries(spec, field) {
        size += key.len() + value.len();
        let messages = names::qualified_name(&key.to_lowercase());
        match key {
            "" => errors.required(field_path, ""),
            _ if messages.is_empty() && !key.contains('/') => {
                errors.invalid_str(field_path, key, "must have a domain before a '/'");
            }
            _ => errors.invalid_each(field_path, key, messages),
        }
    }
    if size > names::ANNOTATIONS_LIMIT {
        errors.too_long(field_path, names::ANNOTATIONS_LIMIT);
    }
}

fn decode_stub_request(spec: &Value) -> Vec<u8> {
    BASE64_STANDARD.decode(str_field(spec, "stubPKCS10Request")).unwrap_or_default()
}

/// Verifies proof of possession of the key. The rest of the request is ignored.
fn check_request(request: &[u8]) -> Result<(), &'static str> {
    let parsed = X509CertificationRequest::from_der(request).ok().filter(|(rest, _)| rest.is_empty());
    let (_, request) = parsed.ok_or("is not a valid PKCS#10 certificate request")?;
    if !is_supported_key(&request.certification_request_info.subject_pki) {
        return Err("needs a key that is Ed25519, on the curve P256, P384 or P521, or RSA of 3072 or 4096 bits");
    }
    match request.verify_signature() {
        Err(X509Error::SignatureVerificationError) => Err("is not signed with its key"),
        // Also accept a signature whose algorithm is unsupported here. Verifying it is left to the signer.
        _ => Ok(()),
    }
}

fn is_supported_key(key: &SubjectPublicKeyInfo<'_>) -> bool {
    let algorithm = &key.algorithm;
    if algorithm.algorithm == OID_KEY_TYPE_EC_PUBLIC_KEY {
        let curve = algorithm.parameters.as_ref().and_then(|curve| curve.as_oid().ok());
        return curve.is_some_and(|curve| [OID_EC_P256, OID_NIST_EC_P384, OID_NIST_EC_P521].contains(&curve));
    }
    if algorithm.algorithm == OID_PKCS1_RSAENCRYPTION {
        return matches!(key.parsed(), Ok(PublicKey::RSA(key)) if [3072, 4096].contains(&key.key_size()));
    }
    algorithm.algorithm == OID_SIG_ED25519
}

/// Returns the terminal condition, if any.
fn terminal_condition(status: &Value) -> Option<&str> {
    items(status, "conditions")
        .iter()
        .map(|condition| str_field(condition, "type"))
        .find(|kind| TERMINAL_CONDITIONS.contains(kind))
}

/// Validates a status update: one terminal condition, and other fields only if issued.
fn validate_status(errors: &mut Errors, object: &Value, old: &Value) {
    let (path, new) = (Path::root("status"), &object["status"]);
    let conditions = path.child("conditions");
    let mut terminal_types = Vec::new();
    for (index, condition) in items(new, "conditions").iter().enumerate() {
        // Kubernetes reports these errors under `conditions.[0]`, with a dot before the index, so do the same.
        let field_path = format!("[{index}]");
        let (field_path, kind) = (conditions.child(&field_path), str_field(condition, "type"));
        if !TERMINAL_CONDITIONS.contains(&kind) {
            errors.not_supported(&field_path.child("type"), kind, &TERMINAL_CONDITIONS);
            continue;
        }
        errors.one_of(&field_path.child("status"), Some(str_field(condition, "status")), &["True"]);
        if !terminal_types.is_empty() {
            errors.invalid_str(
                &field_path.child("type"),
                kind,
                "there may be at most one condition with type Issued, Denied or Failed",
            );
        }
        if terminal_types.contains(&kind) {
            errors.duplicate(&conditions.index(index), &kind.into());
        }
        terminal_types.push(kind);
    }
    if !errors.causes.is_empty() || !rules::is_valid_for(STATUS_TYPE, new) {
        return;
    }
    let empty = Map::new();
    let fields = |status: &Value| status.as_object().unwrap_or(&empty).clone();
    let (old_terminal, is_unchanged) = (terminal_condition(old), fields(new) == fields(old));
    match terminal_condition(new) {
        _ if is_unchanged => {}
        _ if old_terminal.is_some() => {
            errors.invalid_str(&path, "", "immutable after PodCertificateRequest is issued, denied, or failed")
        }
        None => errors.invalid_str(&path, "", "status is immutable unless transitioning to Issued, Denied or Failed"),
        Some(ISSUED) => validate_issued(errors, &path, object),
        // Denied or Failed, with any field besides `conditions`.
        Some(_) if fields(new).len() > 1 => errors.invalid_str(
            &path,
            "",
            "non-condition status fields must be empty when denying or failing the PodCertificateRequest",
        ),
        Some(_) => {}
    }
}

/// Validates the issued certificate against the request and the status fields.
fn validate_issued(errors: &mut Errors, path: &Path<'_>, object: &Value) {
    let (spec, status) = (&object["spec"], &object["status"]);
    let (field_path, chain) = (path.child("certificateChain"), str_field(status, "certificateChain"));
    if chain.len() > MAX_CHAIN_BYTES {
        return errors.too_long(&field_path, MAX_CHAIN_BYTES);
    }
    let mut reject = |field_path: &Path<'_>, reason: &str| errors.invalid_str(field_path, "<value omitted>", reason);
    let blocks = match common::read_certificates(chain.as_bytes()) {
        Ok(blocks) => blocks,
        Err(reason) => return reject(&field_path, reason),
    };
    let Some(leaf) = blocks.first().and_then(|block| block.parse_x509().ok()) else { return };
    for name in dns_names(&leaf) {
        if name.is_empty() || name.contains("..") {
            reject(&field_path, "has a DNS name with an empty label");
        }
        if name.starts_with('.') || name.ends_with('.') {
            reject(&field_path, "has a DNS name that starts or ends with a dot");
        }
    }
    let request = decode_stub_request(spec);
    let key = X509CertificationRequest::from_der(&request).ok();
    let key = key.map(|(_, request)| request.certification_request_info.subject_pki.raw);
    if key != Some(leaf.public_key().raw) {
        return reject(&field_path, "leaf certificate was not issued to the requested public key");
    }
    let times = ["notBefore", "notAfter", "beginRefreshAt"];
    let [not_before, not_after, refresh] = times.map(|key| time::parse(str_field(status, key)));
    let (Some(not_before), Some(not_after), Some(refresh)) = (not_before, not_after, refresh) else {
        let missing = times.into_iter().filter(|key| status.get(key).is_none());
        return missing.for_each(|key| errors.required(&path.child(key), ""));
    };
    let validity = leaf.validity();
    let max_lifetime = int(spec, "maxExpirationSeconds").unwrap_or_default();
    if not_before != validity.not_before.timestamp() {
        reject(&path.child("notBefore"), "must be set to the NotBefore time encoded in the leaf certificate");
    } else if not_after != validity.not_after.timestamp() {
        reject(&path.child("notAfter"), "must be set to the NotAfter time encoded in the leaf certificate");
    } else if !(HOUR_SECONDS..=max_lifetime).contains(&(not_after - not_before)) {
        reject(&field_path, "leaf certificate lifetime must be between 1 hour and maxExpirationSeconds");
    } else if !(not_before + 10 * MINUTE_SECONDS..=not_after - 10 * MINUTE_SECONDS).contains(&refresh) {
        reject(
            &path.child("beginRefreshAt"),
            "must be at least 10 minutes after notBefore and at least 10 minutes before notAfter",
        );
    }
}

fn dns_names<'a>(certificate: &'a X509Certificate<'_>) -> impl Iterator<Item = &'a str> {
    let names = certificate.extensions().iter().filter_map(|extension| match extension.parsed_extension() {
        ParsedExtension::SubjectAlternativeName(names) => Some(&names.general_names),
        _ => None,
    });
    names.flatten().filter_map(|name| match name {
        GeneralName::DNSName(name) => Some(*name),
        _ => None,
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::table;

    /// Made by `openssl req -new -newkey ed25519 -nodes -keyout key -outform DER -subj / | base64 -w0`.
    const REQUEST: &str = "MH8wMwIBADAAMCowBQYDK2VwAyEA08LaajkdLcb8Wtor+vFvCwlI/q+qB/eiNCr+AInsRPOgADAFBgMrZXADQQBcUHRlOud3J6c6h4ULLC1EF4wywdOTw4sqJNnYnjH4EMl5FbOih72y5IrbbnGD/TwaCerespSJzsD6Rj9cuSQE";
    /// For the same key, valid for the first two hours of 2026.
    const CERTIFICATE: &str = "-----BEGIN CERTIFICATE-----\n\
        MIG3MGugAwIBAgIBATAFBgMrZXAwDDEKMAgGA1UEAwwBYTAeFw0yNjAxMDEwMDAw\n\
        MDBaFw0yNjAxMDEwMjAwMDBaMAAwKjAFBgMrZXADIQDTwtpqOR0txvxa2iv68W8L\n\
        CUj+r6oH96I0Kv4AiexE8zAFBgMrZXADQQC5TGjpnYeCE/eNcLhz3WxDwYlapC6q\n\
        c5L8XccAc5DmCtzFlyNFL/ON5Uoh7Kr6sjm/HWugGis+UusjTCYFMj4E\n\
        -----END CERTIFICATE-----\n";

    fn request() -> Value {
        let mut object = json!({"metadata": {"name": "a", "namespace": "n"}, "spec": {"signerName": "a.b/c",
            "podName": "p", "podUID": "u", "serviceAccountName": "s", "serviceAccountUID": "u", "nodeName": "n",
            "nodeUID": "u", "stubPKCS10Request": REQUEST}});
        kind().default(&mut object);
        object
    }

    fn error_fields(causes: Vec<api::meta::cause::Cause>) -> String {
        causes.into_iter().map(|cause| cause.field.replace("spec.", "")).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn validates_requests() {
        let table = [
            ("podUID", json!("u"), ""),
            ("podUID", json!(""), "podUID"),
            ("nodeName", json!("A"), "nodeName"),
            ("signerName", json!(""), "signerName"),
            ("maxExpirationSeconds", json!(3599), "maxExpirationSeconds"),
            ("maxExpirationSeconds", json!(91 * DAY_SECONDS), ""),
            ("unverifiedUserAnnotations", json!({"a.b/c": "", "a": ""}), "unverifiedUserAnnotations"),
            ("stubPKCS10Request", json!(""), "spec"),
            // Corrupts the last byte of the signature.
            ("stubPKCS10Request", json!(REQUEST.replace("SQE", "SQI")), "stubPKCS10Request"),
        ];
        for (field, value, expected) in table {
            let mut object = request();
            object["spec"][field] = value;
            assert_eq!(error_fields(kind().validate_create(&object)), expected, "{object}");
        }
        let mut reserved_signer = request();
        reserved_signer["spec"]["signerName"] = "kubernetes.io/pods".into();
        reserved_signer["spec"]["maxExpirationSeconds"] = (2 * DAY_SECONDS).into();
        assert_eq!(error_fields(kind().validate_create(&reserved_signer)), "maxExpirationSeconds");
    }

    #[test]
    fn terminal_status_is_immutable() {
        let with_terminal_condition = |kind: &str, status: Value| {
            let mut object = request();
            object["status"] = status;
            object["status"]["conditions"] = json!([{"type": kind, "status": "True", "reason": "A", "message": "",
                "lastTransitionTime": "2026-01-01T00:00:00Z"}]);
            object
        };
        let issued = |refresh: &str, not_after: &str, chain: &str| {
            with_terminal_condition(
                ISSUED,
                json!({"certificateChain": chain, "notBefore": "2026-01-01T00:00:00Z", "notAfter": not_after,
                "beginRefreshAt": refresh}),
            )
        };
        let (refresh, not_after) = ("2026-01-01T01:00:00Z", "2026-01-01T02:00:00Z");
        let (pending, denied, valid) =
            (request(), with_terminal_condition("Denied", json!({})), issued(refresh, not_after, CERTIFICATE));
        let table = [
            (&pending, &pending, ""),
            (&pending, &denied, ""),
            (&pending, &valid, ""),
            (&valid, &denied, "status"),
            (&denied, &pending, "status"),
            (&pending, &with_terminal_condition("Lost", json!({})), "status.conditions.[0].type"),
            (&pending, &with_terminal_condition("Denied", json!({"notAfter": not_after})), "status"),
            (&pending, &with_terminal_condition(ISSUED, json!({})), "status.certificateChain"),
            (&pending, &issued(not_after, not_after, CERTIFICATE), "status.beginRefreshAt"),
            (&pending, &issued(refresh, refresh, CERTIFICATE), "status.notAfter"),
            (
                &pending,
                &with_terminal_condition(ISSUED, json!({"certificateChain": CERTIFICATE})),
                "status.notBefore status.notAfter status.beginRefreshAt",
            ),
        ];
        for (old, new, expected) in table {
            assert_eq!(error_fields(kind().validate_update(new, old, UpdateScope::Status)), expected, "{new}");
        }
        let row = table::cells(&kind(), &valid, 0);
        assert_eq!(json!(row), json!(["a", "p", "s", "n", "a.b/c", "Issued", "<none>"]));
    }
}
