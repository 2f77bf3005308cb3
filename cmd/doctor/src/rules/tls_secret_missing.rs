//! An Ingress or Gateway names a TLS Secret that does not exist.

use std::{cell::LazyCell, collections::HashMap};

use ingress_config::acme::{DISABLED_MESSAGE, FAILED_REASON, REFUSED_REASON};

use crate::{
    diagnosis::{Diagnosis, Problem},
    graph::Id,
    index::Index,
    text,
    views::View,
};

const REDIRECT_NOTE: &str = "Plain HTTP is redirected to HTTPS even without the certificate. To serve it, set \
                             nginx.ingress.kubernetes.io/ssl-redirect to false";

pub fn check<'a>(index: &Index<'a>, diagnosis: &mut Diagnosis<'a>) {
    let requesters: HashMap<Id<'a>, &'a dyn View> =
        index.tls_references().filter_map(|(user, secret)| Some((secret, index.acme_requester(user)?))).collect();
    let redirected = LazyCell::new(|| index.acme_redirects());
    for (user, secret @ Id { namespace, name, .. }) in index.tls_references() {
        if !index.cluster.secrets.is_missing(namespace, name) {
            continue;
        }
        if let Some(requester) = requesters.get(&secret) {
            let is_redirected = redirected.iter().any(|ingress| ingress.id() == user);
            let problem = not_issued(index, user, *requester, name);
            diagnosis.report(problem.evidence(if is_redirected { REDIRECT_NOTE } else { "" }).shared());
        } else {
            let problem = Problem::new(user, format!("The TLS Secret {name:?} does not exist"))
                .field(if user.kind == "Ingress" { "spec.tls" } else { "spec.listeners" })
                .evidence(&index.cluster.secrets.near_miss(namespace, name))
                .blames(secret)
                .evidence(&format!(
                    "TLS Secrets in namespace {namespace}: {}",
                    index.cluster.tls_secrets.names(namespace)
                ));
            let create = format!("create secret tls {} --cert=FILE --key=FILE", text::name(name));
            diagnosis.report(problem.shared().next(text::kubectl_in(namespace, &create)));
        }
    }
}

/// Explains a Secret that the ACME controller should create. One that is created by hand would block it.
fn not_issued<'a>(index: &Index<'a>, user: Id<'a>, requester: &'a dyn View, name: &str) -> Problem<'a> {
    let failure = index
        .warnings(requester)
        .filter(|event| [FAILED_REASON, REFUSED_REASON].contains(&event.reason.as_str()))
        .filter(|event| text::between(&event.message, "Secret \"", '"').is_none_or(|secret| secret == name))
        .max_by_key(|event| event.last_seen());
    match index.is_acme_disabled().then_some(DISABLED_MESSAGE).or(failure.map(|event| event.message.as_str())) {
        Some(cause) => Problem::new(user, format!("No certificate was issued for Secret {name:?}")).evidence(cause),
        None => Problem::new(user, format!("The certificate for Secret {name:?} is being ordered")).warning(),
    }
}
