//! The CertificateApproval, CertificateSigning, CertificateSubjectRestriction and ClusterTrustBundleAttest plugins.
//! CSRs for built-in signers are signed on approval.

use api::{
    json::{items, non_empty_str, str_field},
    meta::{
        self,
        group_resource::{CERTIFICATE_SIGNING_REQUESTS, CLUSTER_TRUST_BUNDLES},
    },
};
use base64::{Engine, prelude::BASE64_STANDARD};
use futures_util::future::BoxFuture;
use kinds::{
    kind::{Kind, SubresourceAction},
    status::Status,
};
use serde_json::{Value, json};

use super::rbac_escalation::only_gc_fields_changed;
use crate::{
    admission::context::AdmissionContext,
    authz::{is_allowed, rbac::Attributes},
    pki::{ParsedCsr, Pki, Signer, SigningOptions},
    registry::change::{Change, WriteOp},
    request::user::MASTERS,
    trust::{credentials::refusals, inventory},
    util::clock,
};

const GROUP: &str = "certificates.k8s.io";

pub fn applies(change: &Change<'_>) -> bool {
    let has_signer = change.kind.is(CERTIFICATE_SIGNING_REQUESTS) || change.kind.is(CLUSTER_TRUST_BUNDLES);
    has_signer && !matches!(change.write.op, WriteOp::Delete(_))
}

pub fn run<'a>(context: &'a AdmissionContext<'_>, change: &'a mut Change<'_>) -> BoxFuture<'a, Result<(), Status>> {
    Box::pin(async move {
        let (kind, name) = (change.kind, meta::name(&change.new).to_owned());
        let signer = str_field(&change.new["spec"], "signerName").to_owned();
        let verb = match change.write.target.action() {
            // A bundle without a signer needs no `attest` permission. Nor does a change of only finalizers or owners,
            // which the garbage collector must be able to make.
            _ if kind.is(CLUSTER_TRUST_BUNDLES)
                && (signer.is_empty() || only_gc_fields_changed(&change.old, &change.new)) =>
            {
                return Ok(());
            }
            _ if kind.is(CLUSTER_TRUST_BUNDLES) => "attest",
            _ if change.is_new() => return reject_masters(kind, &name, &signer, &change.new),
            Some(SubresourceAction::Approve) => "approve",
            Some(SubresourceAction::Status)
                if change.new["status"]["certificate"] != change.old["status"]["certificate"] =>
            {
                "sign"
            }
            _ => return Ok(()),
        };
        let domain_wildcard = format!("{}/*", signer.split('/').next().unwrap_or_default());
        let mut allowed = false;
        for signer_name in [signer.as_str(), domain_wildcard.as_str()] {
            let (group, resource) = (GROUP, "signers");
            let attributes = Attributes::Resource {
                verb,
                group,
                version: "",
                resource,
                subresource: "",
                namespace: "",
                name: signer_name,
            };
            allowed |= is_allowed(context.authz, &change.write.identity, &attributes).await?;
        }
        if !allowed {
            let phrase = if verb == "attest" { "for" } else { "requests with" };
            let message = format!("user not permitted to {verb} {phrase} signerName {signer:?}");
            return Err(Status::forbidden(kind, &name, &message));
        }
        if verb == "approve" && context.trust.is_managed {
            let pki = context.trust.pki();
            sign(&pki, &signer, &mut change.new)?;
            let pem = BASE64_STANDARD.decode(str_field(&change.new["status"], "certificate")).unwrap_or_default();
            let issued = pki.describe_client_pem(&String::from_utf8_lossy(&pem));
            change.claims.ops.extend(issued.as_ref().map(inventory::put));
        }
        Ok(())
    })
}

/// Rejects CSRs for `system:masters`, so that a mistaken approval cannot create an administrator.
fn reject_masters(kind: &Kind, name: &str, signer: &str, object: &Value) -> Result<(), Status> {
    let request = BASE64_STANDARD.decode(str_field(&object["spec"], "request")).unwrap_or_default();
    let csr = ParsedCsr::read(&String::from_utf8_lossy(&request));
    if Signer::named(signer) == Some(Signer::ApiClient) && csr.is_ok_and(|csr| csr.in_organization(MASTERS)) {
        let message = format!("use of {signer} signer with {MASTERS} group is not allowed");
        return Err(Status::forbidden(kind, name, &message));
    }
    Ok(())
}

fn sign(pki: &Pki, signer: &str, object: &mut Value) -> Result<(), Status> {
    let has_condition =
        |kind: &str| items(&object["status"], "conditions").iter().any(|it| str_field(it, "type") == kind);
    let is_signed = non_empty_str(&object["status"], "certificate").is_some();
    let Some(signer) = Signer::named(signer) else { return Ok(()) };
    if is_signed || !has_condition("Approved") || has_condition("Denied") || has_condition("Failed") {
        return Ok(());
    }
    refusals::refuse(&pki.state, "sign a certificate")?;
    let spec = &object["spec"];
    let request = BASE64_STANDARD.decode(str_field(spec, "request")).unwrap_or_default();
    let usages: Vec<&str> = items(spec, "usages").iter().filter_map(Value::as_str).collect();
    let options = SigningOptions { signer, usages: &usages, expiration_seconds: spec["expirationSeconds"].as_u64() };
    let now = clock::seconds();
    let csr = ParsedCsr::read(&String::from_utf8_lossy(&request));
    let signed = csr.and_then(|csr| pki.sign(csr, &options, now));
    match signed {
        Ok(pem) => object["status"]["certificate"] = BASE64_STANDARD.encode(pem).into(),
        Err(message) => {
            let now = api::meta::time::rfc3339(now);
            let failed = json!({"type": "Failed", "status": "True", "reason": "SignerValidationFailure", "message": message,
                "lastUpdateTime": now, "lastTransitionTime": now});
            let conditions = items(&object["status"], "conditions").iter().cloned().chain([failed]);
            object["status"]["conditions"] = conditions.collect();
        }
    }
    Ok(())
}
