//! What the administrator lets namespaces share, in annotations of the built-in IngressClass. Pure.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use api::{
    meta,
    net::{
        gateway::{GatewayGraph, Protocol, listeners},
        middleware,
    },
    validation::names::dns1123_subdomain,
};
use client::object;
use k8s_openapi::api::networking::v1::{Ingress, IngressClass};

use super::{ANY_HOST, Claim, HostKey, claims::is_on_ingress_port, covered, is_wildcard, key};
use crate::{class_annotation, is_served};

/// The hosts that any namespace may use. A wildcard stands for all hosts below its domain.
pub const SHARED_HOSTS_ANNOTATION: &str = "minik8s.io/shared-hosts";
/// The namespaces whose routes without a host may serve the hosts of others, and whose wildcards reserve no host.
pub const CATCH_ALL_ANNOTATION: &str = "minik8s.io/catch-all-namespaces";
/// The namespaces whose certificates may serve the hosts of others.
pub const CERTIFICATES_ANNOTATION: &str = "minik8s.io/certificate-namespaces";
/// The namespaces whose Secrets any Ingress may name in `auth-tls-secret`.
const CLIENT_CAS_ANNOTATION: &str = "minik8s.io/client-ca-namespaces";

/// An entry that stands for all hosts or namespaces.
const ALL: &str = "*";
/// The lists, the record and the ACME challenges must fit into the 256 KiB of one object's annotations.
const MAX_LIST_BYTES: usize = 24 << 10;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Sharing {
    pub hosts: BTreeSet<String>,
    pub catch_all_namespaces: BTreeSet<String>,
    pub certificate_namespaces: BTreeSet<String>,
    pub middleware_namespaces: BTreeSet<String>,
    pub client_ca_namespaces: BTreeSet<String>,
}

impl Sharing {
    pub fn of(classes: &[Arc<IngressClass>]) -> Sharing {
        Sharing::from_annotations(|name| class_annotation(classes, name))
    }

    pub fn from_annotations<'a>(annotation: impl Fn(&str) -> Option<&'a str>) -> Sharing {
        let list = |name: &str| -> BTreeSet<String> {
            let entries = annotation(name).unwrap_or_default().split(',').flat_map(str::split_whitespace);
            entries.map(|entry| entry.trim_end_matches('.').to_ascii_lowercase()).collect()
        };
        Sharing {
            hosts: list(SHARED_HOSTS_ANNOTATION),
            catch_all_namespaces: list(CATCH_ALL_ANNOTATION),
            certificate_namespaces: list(CERTIFICATES_ANNOTATION),
            middleware_namespaces: list(middleware::NAMESPACES_ANNOTATION),
            client_ca_namespaces: list(CLIENT_CAS_ANNOTATION),
        }
    }

    /// Adds what keeps these objects working as they do where hosts have no owners.
    pub fn adopt(&mut self, claims: &[Claim<'_>], ingresses: &[Arc<Ingress>], classes: &[Arc<IngressClass>]) {
        let mut users: BTreeMap<HostKey, BTreeSet<&str>> = BTreeMap::new();
        for claim in claims {
            users.entry(key(&claim.host)).or_default().insert(claim.namespace);
        }
        let with_names: BTreeSet<&str> =
            claims.iter().filter(|claim| claim.host != ANY_HOST).map(|claim| claim.namespace).collect();
        for Claim { namespace, host } in claims {
            let has_other = |namespaces: &BTreeSet<&str>| namespaces.iter().any(|other| other != namespace);
            if has_other(&users[&key(host)]) {
                self.hosts.insert(entry_for(host).to_owned());
            }
            let covers_other = is_wildcard(host) && covered(&users, host).any(|(_, namespaces)| has_other(namespaces));
            if host == ANY_HOST && has_other(&with_names) || covers_other {
                self.catch_all_namespaces.insert((*namespace).to_owned());
            }
        }
        let served = ingresses.iter().map(Arc::as_ref).filter(|ingress| is_served(ingress, classes));
        let lenders = served.filter(|ingress| certificate_hosts(ingress).next().is_some()).map(object::namespace);
        self.adopt_lenders(lenders, ingresses, classes);
    }

    /// Adds the namespaces of the Gateways whose certificates serve Ingresses where hosts have no owners: those of the
    /// HTTPS listeners without a hostname.
    pub fn adopt_gateway_certificates(
        &mut self,
        graph: GatewayGraph<'_>,
        ingresses: &[Arc<Ingress>],
        classes: &[Arc<IngressClass>],
    ) {
        let with_certificate = graph.gateways().into_iter().flat_map(listeners).filter(|listener| {
            is_on_ingress_port(listener)
                && listener.host.is_empty()
                && listener.protocol == Some(Protocol::Https)
                && graph.certificates(listener).is_ok_and(|secrets| !secrets.is_empty())
        });
        self.adopt_lenders(with_certificate.map(|listener| meta::namespace(listener.gateway)), ingresses, classes);
    }

    /// Lets namespaces lend their certificates if another has a host that lists none, which any certificate may name.
    fn adopt_lenders<'a>(
        &mut self,
        lenders: impl Iterator<Item = &'a str>,
        ingresses: &[Arc<Ingress>],
        classes: &[Arc<IngressClass>],
    ) {
        let served = ingresses.iter().map(Arc::as_ref).filter(|ingress| is_served(ingress, classes));
        let borrowers: BTreeSet<&str> = served.filter(|it| lacks_certificate(it)).map(object::namespace).collect();
        for namespace in lenders {
            if borrowers.iter().any(|borrower| *borrower != namespace) {
                self.certificate_namespaces.insert(namespace.to_owned());
            }
        }
    }

    /// Returns the annotations that are not empty. A list that is too long is replaced by `*`.
    pub fn to_annotations(&self) -> BTreeMap<&'static str, String> {
        let lists = [
            (SHARED_HOSTS_ANNOTATION, &self.hosts),
            (CATCH_ALL_ANNOTATION, &self.catch_all_namespaces),
            (CERTIFICATES_ANNOTATION, &self.certificate_namespaces),
            (middleware::NAMESPACES_ANNOTATION, &self.middleware_namespaces),
            (CLIENT_CAS_ANNOTATION, &self.client_ca_namespaces),
        ];
        let mut annotations = BTreeMap::new();
        for (name, entries) in lists.into_iter().filter(|(_, entries)| !entries.is_empty()) {
            let list = entries.iter().map(String::as_str).collect::<Vec<_>>().join(",");
            annotations.insert(name, if list.len() > MAX_LIST_BYTES { ALL.to_owned() } else { list });
        }
        annotations
    }

    /// Whether an entry of [`SHARED_HOSTS_ANNOTATION`] can match a host. A URL, for example, cannot.
    pub fn is_host_entry(entry: &str) -> bool {
        // Besides `_` itself, an alias may have underscores.
        let name = entry.strip_prefix("*.").unwrap_or(entry).replace('_', "a");
        entry == ALL || dns1123_subdomain(&name).is_empty()
    }

    pub fn lends_certificates(&self, namespace: &str) -> bool {
        lists(&self.certificate_namespaces, namespace)
    }

    pub fn lends_middlewares(&self, namespace: &str) -> bool {
        lists(&self.middleware_namespaces, namespace)
    }

    pub fn lends_client_cas(&self, namespace: &str) -> bool {
        lists(&self.client_ca_namespaces, namespace)
    }

    pub(super) fn is_catch_all(&self, namespace: &str) -> bool {
        lists(&self.catch_all_namespaces, namespace)
    }

    pub(super) fn has_host(&self, host: &str) -> bool {
        let is_below = |(dot, _): (usize, &str)| self.hosts.contains(&format!("*{}", &host[dot..]));
        !self.hosts.is_empty() && (lists(&self.hosts, host) || host.match_indices('.').any(is_below))
    }
}

/// Returns the entry of [`SHARED_HOSTS_ANNOTATION`] that shares a host.
pub(super) fn entry_for(host: &str) -> &str {
    host.strip_prefix('*').filter(|rest| is_wildcard(rest)).unwrap_or(host)
}

fn lists(entries: &BTreeSet<String>, entry: &str) -> bool {
    entries.contains(entry) || entries.contains(ALL)
}

/// Iterates over the `hosts` of the TLS entries that have a Secret.
fn certificate_hosts(ingress: &Ingress) -> impl Iterator<Item = &[String]> {
    let entries = ingress.spec.iter().flat_map(|spec| spec.tls.iter().flatten());
    let with_secret = entries.filter(|entry| entry.secret_name.as_ref().is_some_and(|name| !name.is_empty()));
    with_secret.map(|entry| entry.hosts.as_deref().unwrap_or_default())
}

fn lacks_certificate(ingress: &Ingress) -> bool {
    let listed: BTreeSet<&str> = certificate_hosts(ingress).flatten().map(String::as_str).collect();
    let is_listed = |host: &String| {
        let wildcard = host.find('.').map(|dot| format!("*{}", &host[dot..]));
        listed.contains(host.as_str()) || wildcard.is_some_and(|wildcard| listed.contains(wildcard.as_str()))
    };
    !super::ingress_hosts(ingress).iter().all(is_listed)
}
