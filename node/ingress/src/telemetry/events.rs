//! Turns failures to load Secrets and CA bundles, exceeded limits and host conflicts into events on the Node
//! and on the affected objects. Pure.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use client::{events::EventNote, object};
use ingress_config::{Annotations, Environment, LIMIT_REASON, hosts::CONFLICT_REASON};
use k8s_openapi::api::{
    core::v1::{Node, ObjectReference},
    networking::v1::Ingress,
};

use crate::{
    access::secrets::SecretRef,
    routing::table::{NamespacedName, RouteTable},
};

const INVALID_CERTIFICATE: &str = "InvalidCertificate";
const INVALID_AUTH_SECRET: &str = "InvalidAuthSecret";
/// An Ingress can list thousands of missing Secrets.
const MAX_CERTIFICATE_EVENTS: usize = 8;
/// For each namespace, and each kind of event. These go through the queue of the node's pod events.
const MAX_REPORTED: usize = 32;

/// Error messages, by what failed to load.
#[derive(Default)]
pub struct LoadErrors {
    pub certificates: BTreeMap<NamespacedName, String>,
    pub backend_policies: BTreeMap<NamespacedName, String>,
    pub auth_secrets: BTreeMap<SecretRef, String>,
}

/// The current errors that have an event: the UID of the Ingress, if any, and the message.
#[derive(Default)]
pub struct Reported(BTreeSet<(Option<String>, String)>);

impl Reported {
    /// Returns the events that are new since the last call. One without a reference is for the Node.
    pub fn update(
        &mut self,
        errors: &LoadErrors,
        ingresses: &[Arc<Ingress>],
        environment: &Environment,
        table: &RouteTable,
    ) -> Vec<(Option<ObjectReference>, EventNote)> {
        let mut events: Vec<(Option<ObjectReference>, EventNote)> =
            errors.for_node().into_iter().map(|note| (None, note)).collect();
        if !events.is_empty() {
            let affected =
                ingresses.iter().map(|it| (object::namespace(&**it), (it, errors.for_ingress(it, environment))));
            for (ingress, notes) in first_of_each_namespace(affected.filter(|(_, (_, notes))| !notes.is_empty())) {
                events.extend(notes.into_iter().map(|note| (Some(object::reference(&**ingress)), note)));
            }
        }
        for (reason, entries) in [(LIMIT_REASON, &table.over_limit), (CONFLICT_REASON, &table.host_conflicts)] {
            let entries = entries.iter().map(|entry| (entry.0.namespace.as_deref().unwrap_or_default(), entry));
            for (object, message) in first_of_each_namespace(entries) {
                events.push((Some(object.clone()), EventNote::warning(reason, message)));
            }
        }
        let previous = std::mem::take(&mut self.0);
        events.retain(|(involved, note)| {
            let key = (involved.as_ref().and_then(|ingress| ingress.uid.clone()), note.message.clone());
            let is_new = !previous.contains(&key);
            self.0.insert(key) && is_new
        });
        events
    }
}

/// Whether this node records the events on an Ingress. All nodes see the same errors, so only the one with the first
/// address in the Ingress's status does.
pub fn is_reporter(node: &Node, ingress: &Ingress) -> bool {
    let published = ingress.status.as_ref().and_then(|status| status.load_balancer.as_ref()?.ingress.as_ref());
    let first = published.and_then(|entries| entries.first()?.ip.as_ref());
    node.status.iter().flat_map(|status| status.addresses.iter().flatten()).any(|own| Some(&own.address) == first)
}

impl LoadErrors {
    fn for_node(&self) -> Vec<EventNote> {
        let tls = self.certificates.iter().chain(&self.backend_policies);
        let tls = first_of_each_namespace(tls.map(|((namespace, _), message)| (namespace.as_str(), message)));
        let auth = first_of_each_namespace(self.auth_secrets.iter().map(|(it, message)| (it.namespace(), message)));
        let auth = auth.map(|message| EventNote::warning(INVALID_AUTH_SECRET, message));
        tls.map(|message| EventNote::warning(INVALID_CERTIFICATE, message)).chain(auth).collect()
    }

    fn for_ingress(&self, ingress: &Ingress, environment: &Environment) -> Vec<EventNote> {
        let (namespace, access) =
            (object::namespace(ingress), Annotations::in_environment(ingress, environment).access);
        let entries = ingress.spec.iter().flat_map(|spec| spec.tls.iter().flatten());
        let tls = entries
            .filter_map(|entry| self.certificates.get(&(namespace.to_owned(), entry.secret_name.clone()?)))
            .take(MAX_CERTIFICATE_EVENTS)
            .map(|message| EventNote::warning(INVALID_CERTIFICATE, message));
        let secrets = [
            access.basic_auth.as_ref().map(SecretRef::users),
            access.client_auth.as_ref().and_then(SecretRef::client_ca),
        ];
        let auth = secrets.into_iter().flatten().filter_map(|secret| self.auth_secrets.get(&secret));
        tls.chain(auth.map(|message| EventNote::warning(INVALID_AUTH_SECRET, message))).collect()
    }
}

/// Keeps [`MAX_REPORTED`] items of each namespace, so that one namespace's errors hide no other's.
fn first_of_each_namespace<'n, T>(items: impl Iterator<Item = (&'n str, T)>) -> impl Iterator<Item = T> {
    let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
    items.filter_map(move |(namespace, item)| {
        let count = counts.entry(namespace).or_default();
        *count += 1;
        (*count <= MAX_REPORTED).then_some(item)
    })
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    fn ingress(namespace: &str, name: &str) -> Arc<Ingress> {
        let metadata = json!({"namespace": namespace, "name": name, "uid": name,
            "annotations": {"nginx.ingress.kubernetes.io/auth-tls-secret": "ca"}});
        let ingress = json!({"metadata": metadata, "spec": {"tls": [{"secretName": "tls"}]}});
        Arc::new(from_value(ingress).expect("an Ingress"))
    }

    #[test]
    fn reports_each_error_once_per_affected_object() {
        let ingresses = [ingress("n", "a"), ingress("other", "b"), ingress("n", "c")];
        let auth = Annotations::of(&ingresses[0]).access.client_auth.expect("client authentication");
        let errors = LoadErrors {
            certificates: [(("n".to_owned(), "tls".to_owned()), "tls".to_owned())].into(),
            backend_policies: BTreeMap::new(),
            auth_secrets: [(SecretRef::client_ca(&auth).expect("a Secret"), "ca".to_owned())].into(),
        };
        let mut reported = Reported::default();
        for (count, expected) in [(1_usize, ":tls :ca a:tls a:ca"), (2, ""), (3, "c:tls c:ca")] {
            let events = reported
                .update(&errors, &ingresses[..count], &Environment::default(), &RouteTable::default())
                .into_iter()
                .map(|(involved, note)| {
                    format!("{}:{}", involved.and_then(|ingress| ingress.name).unwrap_or_default(), note.message)
                });
            assert_eq!(events.collect::<Vec<_>>().join(" "), expected, "{count}");
        }
        let many: Vec<_> = (0..100).map(|index| ingress("n", &index.to_string())).collect();
        assert_eq!(
            reported.update(&errors, &many, &Environment::default(), &RouteTable::default()).len(),
            2 * MAX_REPORTED
        );
    }
}
