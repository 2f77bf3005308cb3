//! A certificate has expired, will soon, or cannot be parsed.

use std::collections::HashSet;

use api::meta::time::{human_duration, rfc3339};
use base64::{Engine, prelude::BASE64_STANDARD};
use shared::ingress::acme::ISSUER_LABEL;

use crate::{
    diagnosis::{Diagnosis, Problem},
    graph::Id,
    index::Index,
    text,
    views::View,
};

const WARNING_SECONDS: i64 = 14 * 24 * 3600;
/// Like the ACME controller, cert-manager renews with a third of the lifetime left, however short that is.
const MANAGED_ANNOTATION: &str = "cert-manager.io/certificate-name";

pub fn check<'a>(index: &Index<'a>, diagnosis: &mut Diagnosis<'a>) {
    let servers = &index.cluster.servers;
    for (role, certificate) in &servers.certificates {
        // Client certificates are often short-lived on purpose.
        if let Some(problem) =
            validity(certificate).and_then(|it| expiry(index, servers.id(), role, it, *role == "client"))
        {
            diagnosis.report(problem.next(if *role == "client" { "minik8s kubeconfig" } else { "minik8s check" }));
        }
    }
    let used: HashSet<Id<'a>> = index.tls_references().map(|(_, secret)| secret).collect();
    for secret in index.cluster.tls_secrets.live() {
        let pem = BASE64_STANDARD.decode(secret.data.certificate.as_deref().unwrap_or_default()).unwrap_or_default();
        let (id, is_managed) = (secret.id(), secret.metadata.annotations.contains_key(MANAGED_ANNOTATION));
        let is_acme = !is_managed && secret.metadata.labels.contains_key(ISSUER_LABEL) && !index.is_acme_disabled();
        let users = is_acme.then(|| index.tls_references().filter(|(_, used)| *used == id));
        let requester = users.and_then(|mut users| users.find_map(|(user, _)| index.acme_requester(user)));
        let problem = match validity(&pem) {
            Some(validity) => expiry(index, id, "TLS", validity, is_managed || requester.is_some()),
            None => used.contains(&id).then(|| {
                Problem::new(id, "The TLS Secret has no valid certificate")
                    .evidence("tls.crt is not an X.509 certificate in PEM")
            }),
        };
        if let Some(problem) = problem {
            let replace = format!(
                "create secret tls {} --cert=FILE --key=FILE --dry-run=client -o yaml | kubectl apply -f -",
                text::quote(id.name)
            );
            let next = match requester {
                Some(requester) => text::kubectl("describe", requester.id()),
                None if is_managed => text::kubectl_in(id.namespace, "describe certificates.cert-manager.io"),
                None => text::kubectl_in(id.namespace, &replace),
            };
            diagnosis.report(problem.warning_if(!used.contains(&id)).next(next));
        }
    }
}

fn expiry<'a>(
    index: &Index<'_>,
    id: Id<'a>,
    role: &str,
    (start, end): (i64, i64),
    is_renewed: bool,
) -> Option<Problem<'a>> {
    let left = end - index.cluster.now;
    let threshold = if is_renewed { WARNING_SECONDS.min((end - start) / 6) } else { WARNING_SECONDS };
    let problem = match left {
        ..0 => Problem::new(id, format!("The {role} certificate expired {} ago", human_duration(-left))),
        _ if left < threshold => {
            Problem::new(id, format!("The {role} certificate expires in {}", human_duration(left))).warning()
        }
        _ => return None,
    };
    Some(problem.evidence(&format!("It is valid from {} to {}", rfc3339(start), rfc3339(end))))
}

/// The start and end of the first certificate, in Unix seconds.
fn validity(pem_or_der: &[u8]) -> Option<(i64, i64)> {
    let mut blocks = x509_parser::pem::Pem::iter_from_buffer(pem_or_der).map_while(Result::ok);
    let pem = blocks.find(|block| block.label == "CERTIFICATE");
    let (_, certificate) =
        x509_parser::parse_x509_certificate(pem.as_ref().map_or(pem_or_der, |pem| &pem.contents)).ok()?;
    Some((certificate.validity().not_before.timestamp(), certificate.validity().not_after.timestamp()))
}
