//! Adds the ACME controller's HTTP-01 challenges, and the Secrets that it will create, to the route table. Pure.

use std::{collections::BTreeSet, sync::Arc};

use api::{
    meta,
    net::gateway::{GatewayGraph, Objects, listeners},
};
use client::object;
use ingress_config::acme::{self, CHALLENGE_PATH, CHALLENGE_PORT, Challenges, REQUEST_ANNOTATION};
use k8s_openapi::api::networking::v1::{Ingress, IngressClass};

use crate::routing::table::{NamespacedName, RouteTable, normalize_host};

#[derive(Clone, Debug, Default)]
pub struct Acme {
    pub is_enabled: bool,
    /// The TLS Secrets of annotated Ingresses and Gateways.
    pub requested: BTreeSet<NamespacedName>,
    pub challenges: Challenges,
}

impl Acme {
    /// Returns the response to a pending challenge. Other tokens are left to the routes, such as cert-manager's.
    pub fn key_authorization(&self, host: &str, path: &str) -> Option<&str> {
        let token = path.strip_prefix(CHALLENGE_PATH)?;
        let key_authorization = self.challenges.get(&*normalize_host(host))?;
        (acme::token(key_authorization) == token).then_some(key_authorization.as_str())
    }
}

pub fn add(
    table: &mut RouteTable,
    ingresses: &[Arc<Ingress>],
    classes: &[Arc<IngressClass>],
    objects: Option<&Objects>,
) {
    let mut requested = BTreeSet::new();
    for ingress in
        ingresses.iter().filter(|ingress| object::annotation(&***ingress, REQUEST_ANNOTATION) == Some("true"))
    {
        let entries = ingress.spec.iter().flat_map(|spec| spec.tls.iter().flatten());
        let namespace = object::namespace(&**ingress);
        requested.extend(entries.filter_map(|entry| Some((namespace.to_owned(), entry.secret_name.clone()?))));
    }
    let graph = objects.map(|objects| GatewayGraph { objects, namespaces: &[] });
    let gateways = graph.into_iter().flat_map(|graph| [graph.gateways(), graph.list_objects("listenersets")].concat());
    let annotated = gateways.filter(|gateway| meta::annotation(gateway, REQUEST_ANNOTATION) == Some("true"));
    for listener in annotated.flat_map(listeners) {
        let secret = listener.certificate_refs().next().filter(|to| to.namespace == meta::namespace(listener.owner));
        requested.extend(secret.map(|secret| (secret.namespace.to_owned(), secret.name.to_owned())));
    }
    table.acme = Acme { is_enabled: acme::is_enabled(classes), requested, challenges: acme::challenges(classes) };
    if !table.acme.challenges.is_empty() {
        // A Gateway may have no HTTP listener.
        table.ports.entry(CHALLENGE_PORT).or_default();
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn answers_only_pending_challenges_of_the_built_in_class() {
        for (class, host, token, expected) in [
            ("minik8s", "A.test:80", "token", Some("token.key")),
            ("minik8s", "a.test", "other", None),
            ("minik8s", "b.test", "token", None),
            ("other", "a.test", "token", None),
        ] {
            let annotations =
                json!({acme::ENABLED_ANNOTATION: "true", acme::CHALLENGES_ANNOTATION: r#"{"a.test": "token.key"}"#});
            let object = from_value(json!({"metadata": {"name": class, "annotations": annotations}})).expect("a class");
            let mut table = RouteTable::default();
            add(&mut table, &[], &[Arc::new(object)], None);
            assert_eq!(table.acme.key_authorization(host, &format!("{CHALLENGE_PATH}{token}")), expected);
            assert_eq!(table.ports.contains_key(&CHALLENGE_PORT), class == "minik8s");
        }
    }
}
