//! The built-in ingress cannot apply an annotation.

use std::sync::Arc;

use api::{net::middleware, resource::ApiResource};
use ingress_config::{FAILS_FOR_SOME_USERS, Unenforced, service_guards};
use k8s_openapi::api::core::v1::Service;

use crate::{
    diagnosis::{Diagnosis, Problem},
    index::Index,
    table::Table,
    views::{View, network::Ingress},
};

const FIELD: &str = "metadata.annotations";

pub fn check<'a>(index: &Index<'a>, diagnosis: &mut Diagnosis<'a>) {
    for ingress in index.cluster.ingresses.live().filter(|ingress| index.serves(ingress)) {
        let annotations = index.settings(ingress);
        let invalid = annotations.invalid.iter().map(|invalid| (invalid.fails_closed(), invalid.to_string()));
        let unenforced = annotations.guards.unenforced.iter().filter(|guard| is_certain(index, ingress, guard));
        for (fails_closed, message) in invalid.chain(unenforced.map(|it| (true, it.to_string()))) {
            let cause = if fails_closed {
                "The Ingress rejects requests because an annotation is invalid or unsupported"
            } else {
                "An annotation is invalid"
            };
            diagnosis.report(
                Problem::new(ingress.id(), cause).warning_if(!fails_closed).evidence(&message).field(FIELD).next_edit(),
            );
        }
        let nginx = |name: &str| ingress.metadata.annotations.get(&format!("nginx.ingress.kubernetes.io/{name}"));
        let access = &annotations.access;
        // A Middleware of another namespace has its Secret there.
        let users = access.basic_auth.as_ref().map(|it| &it.secret).filter(|it| it.namespace == ingress.namespace());
        let usage = if nginx("auth-secret").is_some() { "auth-secret" } else { "Middleware's password file" };
        let ca = access.client_auth.as_ref().and_then(|auth| auth.secret.as_ref());
        for (secret, usage) in [(users, usage), (ca, "auth-tls-secret")] {
            if let Some(problem) = secret.and_then(|it| auth_secret(index, ingress, &it.namespace, &it.name, usage)) {
                diagnosis.report(problem.field(FIELD));
            }
        }
        if annotations.guards.ignored_messages().next().is_some() {
            let mut problem = Problem::new(ingress.id(), "The built-in ingress ignores an annotation");
            for message in annotations.guards.ignored_messages() {
                problem = problem.evidence(&message);
            }
            diagnosis.report(problem.warning().field(FIELD).next_edit());
        }
    }
    check_backends(index, diagnosis);
}

/// The controller sees the Middlewares of other namespaces, which this user may not.
fn is_certain(index: &Index<'_>, ingress: &Ingress, guard: &Unenforced) -> bool {
    let cluster = index.cluster;
    let is_known = |(kind, table): (&Arc<ApiResource>, &Table<_>)| {
        table.covers("") || cluster.crds.is_missing("", &kind.qualified_name())
    };
    guard.annotation.as_deref() != Some(middleware::ANNOTATION)
        || middleware::kinds().iter().zip([&cluster.old_middlewares, &cluster.middlewares]).all(is_known)
        || index.warnings(ingress).any(|event| event.message == guard.to_string())
}

fn auth_secret<'a>(
    index: &Index<'a>,
    ingress: &'a Ingress,
    namespace: &str,
    name: &str,
    usage: &str,
) -> Option<Problem<'a>> {
    let secrets = &index.cluster.secrets;
    let new = |state: &str| {
        Problem::new(ingress.id(), format!("The Ingress rejects requests: Secret {name:?}, its {usage}, {state}"))
    };
    if secrets.is_missing(namespace, name) {
        return Some(new("does not exist").evidence(&secrets.near_miss(namespace, name)));
    }
    let message = &index.secret_failure(ingress, "InvalidAuthSecret", name)?.message;
    let problem = if message.contains(FAILS_FOR_SOME_USERS) {
        let cause = format!("Some users cannot log in: Secret {name:?}, the {usage}, has an invalid entry");
        Problem::new(ingress.id(), cause).warning()
    } else {
        new("is invalid")
    };
    Some(problem.evidence(message).suspected())
}

fn check_backends<'a>(index: &Index<'a>, diagnosis: &mut Diagnosis<'a>) {
    for service in index.cluster.services.live() {
        if !index.routes_to(service).iter().any(|it| it.route.kind == "Ingress" && it.is_built_in(index)) {
            continue;
        }
        let mut annotated = Service::default();
        annotated.metadata.annotations = Some(service.metadata.annotations.clone());
        for guard in service_guards(&annotated) {
            let cause = "Ingresses reject requests for the Service because one of its annotations is unsupported";
            diagnosis.report(Problem::new(service.id(), cause).evidence(&guard.to_string()).field(FIELD).next_edit());
        }
    }
}
