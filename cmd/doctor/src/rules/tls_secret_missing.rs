//! An Ingress or Gateway names a TLS Secret that does not exist.

use crate::{
    diagnosis::{Diagnosis, Problem},
    graph::Id,
    index::Index,
    text,
};

pub fn check<'a>(index: &Index<'a>, diagnosis: &mut Diagnosis<'a>) {
    for (user, Id { namespace, name, .. }) in index.tls_references() {
        if index.cluster.secrets.is_missing(namespace, name) {
            let problem = Problem::new(user, format!("The TLS Secret {name:?} does not exist")).evidence(&format!(
                "TLS Secrets in namespace {namespace}: {}",
                index.cluster.tls_secrets.names(namespace)
            ));
            let create = format!("create secret tls {} --cert=FILE --key=FILE", text::quote(name));
            diagnosis.report(problem.shared().next(text::kubectl_in(namespace, &create)));
        }
    }
}
