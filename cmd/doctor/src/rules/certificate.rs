//! A certificate has expired, will soon, is not valid yet, or cannot be parsed.

use std::collections::HashSet;

use api::{
    cluster_api::{CertificateExpiry, CertificateRole as Role, is_in_future},
    meta::time::{human_duration, rfc3339},
};
use base64::{Engine, prelude::BASE64_STANDARD};
use ingress_config::acme::ISSUER_LABEL;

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
    check_status(index, diagnosis);
    check_connection(index, diagnosis);
    check_secrets(index, diagnosis);
}

/// The certificates that the servers report.
fn check_status<'a>(index: &Index<'a>, diagnosis: &mut Diagnosis<'a>) {
    let servers = &index.cluster.servers;
    for CertificateExpiry { role, name, not_before, not_after } in &servers.status.certificates {
        let id = match (role, name.split_once('/')) {
            (Role::Ca, _) => servers.id(),
            (Role::Node, _) => Id::core("Node", "", name),
            // `check_secrets` also knows what uses the Secret.
            (Role::Acme, Some((namespace, name))) if index.cluster.tls_secrets.get(namespace, name).is_some() => {
                continue;
            }
            (Role::Acme, Some((namespace, name))) => Id::core("Secret", namespace, name),
            _ => Id::server(name),
        };
        let subject = match role {
            Role::Ca => "cluster CA certificate".to_owned(),
            _ => format!("{} certificate of {name}", role.name()),
        };
        let may_be_short_lived = matches!(role, Role::Acme | Role::DatastoreClient);
        let validity = Validity { start: *not_before, end: *not_after };
        let Some(problem) = expiry(index, id, &subject, validity, may_be_short_lived) else { continue };
        diagnosis.report(match role {
            Role::Ca => problem.next("minik8s certificate rotate-ca"),
            Role::Node => problem.evidence("A running agent renews it. After it has expired, the agent needs a token"),
            Role::Acme => problem
                .warning()
                .evidence("If nothing uses the Secret any more, delete it")
                .next(text::kubectl_in(id.namespace, "get events --field-selector type=Warning")),
            Role::DatastoreCa | Role::DatastoreClient => {
                let flag = if *role == Role::DatastoreCa { "--datastore-cafile" } else { "--datastore-certfile" };
                problem
                    .evidence(&format!("Renew it in the file of {flag}; no restart is needed"))
                    .next("minik8s status")
            }
            _ => problem.evidence("The server should have renewed it: check its clock and log").next("minik8s check"),
        });
    }
}

/// The certificates of the user's own connection, unless the status has them too.
fn check_connection<'a>(index: &Index<'a>, diagnosis: &mut Diagnosis<'a>) {
    let servers = &index.cluster.servers;
    for (role, certificate) in &servers.certificates {
        // Client certificates are often short-lived on purpose.
        let is_client = *role == "client";
        if let Some(validity) = validity(certificate)
            && !servers.status.certificates.iter().any(|it| it.not_after == validity.end)
            && let Some(problem) = expiry(index, servers.id(), &format!("{role} certificate"), validity, is_client)
        {
            diagnosis.report(problem.next(if is_client { "minik8s kubeconfig" } else { "minik8s check" }));
        }
    }
}

fn check_secrets<'a>(index: &Index<'a>, diagnosis: &mut Diagnosis<'a>) {
    let used: HashSet<Id<'a>> = index.tls_references().map(|(_, secret)| secret).collect();
    for secret in index.cluster.tls_secrets.live() {
        let pem = BASE64_STANDARD.decode(secret.data.certificate.as_deref().unwrap_or_default()).unwrap_or_default();
        let (id, is_managed) = (secret.id(), secret.metadata.annotations.contains_key(MANAGED_ANNOTATION));
        let is_acme = !is_managed && secret.metadata.labels.contains_key(ISSUER_LABEL) && !index.is_acme_disabled();
        let users = is_acme.then(|| index.tls_references().filter(|(_, used)| *used == id));
        let requester = users.and_then(|mut users| users.find_map(|(user, _)| index.acme_requester(user)));
        let problem = match validity(&pem) {
            Some(validity) => expiry(index, id, "TLS certificate", validity, is_managed || requester.is_some()),
            None => used.contains(&id).then(|| {
                Problem::new(id, "The TLS Secret has no valid certificate")
                    .evidence("tls.crt is not an X.509 certificate in PEM")
            }),
        };
        if let Some(problem) = problem {
            let replace = format!(
                "create secret tls {} --cert=FILE --key=FILE --dry-run=client -o yaml | kubectl apply -f -",
                text::name(id.name)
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

/// In Unix seconds.
#[derive(Clone, Copy)]
struct Validity {
    start: Option<i64>,
    end: i64,
}

fn expiry<'a>(
    index: &Index<'_>,
    id: Id<'a>,
    subject: &str,
    Validity { start, end }: Validity,
    is_renewed: bool,
) -> Option<Problem<'a>> {
    let now = index.cluster.now;
    let left = end - now;
    let threshold = match start {
        Some(start) if is_renewed => WARNING_SECONDS.min((end - start) / 6),
        _ => WARNING_SECONDS,
    };
    let problem = if left < 0 {
        Problem::new(id, format!("The {subject} expired {} ago", human_duration(-left)))
    } else if start.is_some_and(|start| is_in_future(start, now)) {
        Problem::new(id, format!("The {subject} is not valid yet, so a clock is or was wrong"))
    } else if left < threshold {
        Problem::new(id, format!("The {subject} expires in {}", human_duration(left))).warning()
    } else {
        return None;
    };
    Some(problem.evidence(&match start {
        Some(start) => format!("It is valid from {} to {}", rfc3339(start), rfc3339(end)),
        None => format!("It is valid until {}", rfc3339(end)),
    }))
}

/// The validity of the first certificate.
fn validity(pem_or_der: &[u8]) -> Option<Validity> {
    let mut blocks = x509_parser::pem::Pem::iter_from_buffer(pem_or_der).map_while(Result::ok);
    let pem = blocks.find(|block| block.label == "CERTIFICATE");
    let (_, certificate) =
        x509_parser::parse_x509_certificate(pem.as_ref().map_or(pem_or_der, |pem| &pem.contents)).ok()?;
    let validity = certificate.validity();
    Some(Validity { start: Some(validity.not_before.timestamp()), end: validity.not_after.timestamp() })
}
