//! Collects the certificates that annotated Ingresses, Gateways and ListenerSets request. Pure.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use api::{
    meta,
    net::gateway::{GROUP, GatewayGraph, Listener, listeners},
    validation::names::dns1123_subdomain,
};
use client::{Key, events::EventNote, object};
use ingress_config::{
    acme::{ALLOW_ANNOTATION, REFUSED_REASON, REQUEST_ANNOTATION},
    is_served,
};
use k8s_openapi::api::{
    core::v1::ObjectReference,
    networking::v1::{Ingress, IngressClass},
};
use serde_json::Value;

use super::{
    DnsConfig,
    hosts::{HostUser, HostUsers, LISTENER_OWNERS, rule_hosts},
};

/// The annotations on which cert-manager acts.
const CERT_MANAGER_ANNOTATIONS: [&str; 3] =
    ["cert-manager.io/cluster-issuer", "cert-manager.io/issuer", "kubernetes.io/tls-acme"];
/// Let's Encrypt's limit per certificate.
const MAX_HOSTS: usize = 100;
/// Each Secret costs a read per reconcile.
const MAX_SECRETS_PER_OBJECT: usize = 100;
/// An Ingress can list thousands of wildcards.
const MAX_EVENTS_PER_OBJECT: usize = 8;

pub type Event = (ObjectReference, EventNote);

/// One certificate, with the hosts of all objects that name its Secret.
#[derive(Debug, Default)]
pub struct Request {
    pub secret: Key,
    pub hosts: BTreeSet<String>,
    requesters: Vec<ObjectReference>,
}

impl Request {
    pub fn events(&self, note: &EventNote) -> Vec<Event> {
        self.requesters.iter().map(|requester| (requester.clone(), note.clone())).collect()
    }

    /// Let's Encrypt rejects an order with both a wildcard and a host that it matches.
    fn drop_redundant_hosts(&mut self) {
        let all = self.hosts.clone();
        self.hosts.retain(|host| {
            host.split_once('.').is_none_or(|(label, domain)| label == "*" || !all.contains(&format!("*.{domain}")))
        });
    }
}

#[derive(Default)]
pub struct Requests {
    pub by_secret: BTreeMap<Key, Request>,
    pub refusals: Vec<Event>,
}

/// What matters of an Ingress, Gateway or ListenerSet.
struct Source<'a> {
    reference: ObjectReference,
    namespace: &'a str,
    /// The value of [`REQUEST_ANNOTATION`].
    annotation: Option<&'a str>,
    cert_manager_annotation: Option<&'static str>,
    is_served: bool,
    /// Its TLS Secrets with their hosts.
    secrets: Vec<(Key, Vec<&'a str>)>,
}

pub fn collect(
    ingresses: &[Arc<Ingress>],
    classes: &[Arc<IngressClass>],
    graph: GatewayGraph<'_>,
    dns: &DnsConfig,
) -> Requests {
    let live = ingresses.iter().filter(|ingress| !object::is_deleting(&***ingress));
    let mut sources: Vec<Source<'_>> = live.map(|ingress| Source::of_ingress(ingress, classes)).collect();
    let served = graph.listeners();
    for (kind, plural) in LISTENER_OWNERS {
        for owner in graph.list_objects(plural) {
            sources.push(Source::of_listeners(kind, owner, !served.of(owner).is_empty()));
        }
    }
    let mut cert_manager_secrets = BTreeMap::new();
    for source in &sources {
        let Some(annotation) = source.cert_manager_annotation else { continue };
        let own = source.secrets.iter().filter(|(secret, _)| secret.namespace == source.namespace);
        cert_manager_secrets.extend(own.map(|(secret, _)| (secret, annotation)));
    }
    let policy = Policy { users: HostUsers::new(ingresses, classes, graph), cert_manager_secrets, dns };
    let mut requests = Requests::default();
    for source in sources.iter().filter(|source| source.annotation.is_some_and(|value| value != "false")) {
        let messages = match source.refusal() {
            Some(cause) => vec![format!("No certificate is requested: {cause}")],
            None => requests.add(source, &policy),
        };
        let event = |message| (source.reference.clone(), EventNote::warning(REFUSED_REASON, message));
        requests.refusals.extend(messages.into_iter().take(MAX_EVENTS_PER_OBJECT).map(event));
    }
    requests.by_secret.retain(|_, request| !request.hosts.is_empty());
    requests.by_secret.values_mut().for_each(Request::drop_redundant_hosts);
    requests
}

impl Requests {
    /// Returns a message for each Secret and host that is left out.
    fn add(&mut self, source: &Source<'_>, policy: &Policy<'_>) -> Vec<String> {
        let mut messages = Vec::new();
        for (secret, hosts) in &source.secrets {
            if let Some(cause) = policy.secret_refusal(secret, hosts, source.namespace) {
                messages.push(format!("Secret {:?} gets no certificate: {cause}", secret.name));
                continue;
            }
            let new = || Request { secret: secret.clone(), ..Request::default() };
            let request = self.by_secret.entry(secret.clone()).or_insert_with(new);
            if request.requesters.last() != Some(&source.reference) {
                request.requesters.push(source.reference.clone());
            }
            for host in hosts {
                match policy.host_refusal(host, request) {
                    Some(cause) => {
                        messages.push(format!("Secret {:?} gets no certificate for {host:?}: {cause}", secret.name))
                    }
                    None => drop(request.hosts.insert((*host).to_owned())),
                }
            }
        }
        messages
    }
}

/// What other objects and the operator forbid.
struct Policy<'a> {
    dns: &'a DnsConfig,
    users: HostUsers<'a>,
    /// With the annotation that hands each to cert-manager.
    cert_manager_secrets: BTreeMap<&'a Key, &'static str>,
}

impl Policy<'_> {
    fn secret_refusal(&self, secret: &Key, hosts: &[&str], namespace: &str) -> Option<String> {
        Some(if !dns1123_subdomain(&secret.name).is_empty() {
            "its name is missing or invalid".to_owned()
        } else if secret.namespace != namespace {
            // A ReferenceGrant permits reading only.
            "it is in another namespace".to_owned()
        } else if hosts.is_empty() {
            "its TLS entry or listener names no host".to_owned()
        } else {
            format!("the annotation {} leaves it to cert-manager", self.cert_manager_secrets.get(secret)?)
        })
    }

    fn host_refusal(&self, host: &str, request: &Request) -> Option<String> {
        let own = &request.secret.namespace;
        let wildcard_base = host.strip_prefix("*.");
        Some(if !dns1123_subdomain(wildcard_base.unwrap_or(host)).is_empty() {
            "it is not a lowercase DNS name".to_owned()
        } else if request.hosts.len() >= MAX_HOSTS && !request.hosts.contains(host) {
            format!("a certificate has at most {MAX_HOSTS} hosts")
        } else if let Some(cause) = self.dns.refusal(host, own) {
            cause
        } else if wildcard_base.is_some() {
            // The operator has named this namespace, and no other may block its renewals.
            return None;
        } else {
            let HostUser { kind, namespace, .. } = self.users.conflict(host, own)?;
            format!("namespace {namespace} uses that host too. Its {kind} can allow this with {ALLOW_ANNOTATION}={own}")
        })
    }
}

impl<'a> Source<'a> {
    fn of_ingress(ingress: &'a Ingress, classes: &[Arc<IngressClass>]) -> Source<'a> {
        let namespace = object::namespace(ingress);
        // One more than each limit, so that the excess is reported.
        let default_hosts = Vec::from_iter(BTreeSet::from_iter(rule_hosts(ingress)).into_iter().take(MAX_HOSTS + 1));
        let entries = ingress.spec.iter().flat_map(|spec| spec.tls.iter().flatten()).take(MAX_SECRETS_PER_OBJECT + 1);
        let secrets = entries.map(|entry| {
            let hosts: Vec<&str> = entry.hosts.iter().flatten().map(String::as_str).collect();
            let secret = Key::new(namespace, entry.secret_name.as_deref().unwrap_or_default());
            (secret, if hosts.is_empty() { default_hosts.clone() } else { hosts })
        });
        Source {
            reference: object::reference(ingress),
            namespace,
            annotation: object::annotation(ingress, REQUEST_ANNOTATION),
            cert_manager_annotation: cert_manager_annotation(|name| object::annotation(ingress, name)),
            is_served: is_served(ingress, classes),
            secrets: secrets.collect(),
        }
    }

    fn of_listeners(kind: &str, owner: &'a Value, is_served: bool) -> Source<'a> {
        let secret = |listener: Listener<'a>| {
            // Nodes serve only a listener's first certificate.
            let to = listener.certificate_refs().next().filter(|to| (to.group, to.kind) == ("", "Secret"))?;
            let hosts = if listener.host.is_empty() { Vec::new() } else { vec![listener.host] };
            listener.terminates_tls().then(|| (Key::new(to.namespace, to.name), hosts))
        };
        Source {
            reference: ObjectReference {
                api_version: Some(format!("{GROUP}/v1")),
                kind: Some(kind.to_owned()),
                namespace: Some(meta::namespace(owner).to_owned()),
                name: Some(meta::name(owner).to_owned()),
                uid: Some(meta::uid(owner).to_owned()),
                ..ObjectReference::default()
            },
            namespace: meta::namespace(owner),
            annotation: meta::annotation(owner, REQUEST_ANNOTATION),
            cert_manager_annotation: cert_manager_annotation(|name| meta::annotation(owner, name)),
            is_served,
            secrets: listeners(owner).into_iter().filter_map(secret).collect(),
        }
    }

    fn refusal(&self) -> Option<String> {
        if self.annotation != Some("true") {
            Some(format!("the annotation {REQUEST_ANNOTATION} must be true or false"))
        } else if !self.is_served && self.reference.kind.as_deref() == Some("ListenerSet") {
            Some("no Gateway of the built-in controller allows this ListenerSet".to_owned())
        } else if !self.is_served {
            Some("the built-in controller does not serve this class".to_owned())
        } else if self.secrets.is_empty() {
            Some("name a Secret in the Ingress's spec.tls, or in the certificateRefs of an HTTPS listener".to_owned())
        } else {
            (self.secrets.len() > MAX_SECRETS_PER_OBJECT)
                .then(|| format!("the limit is {MAX_SECRETS_PER_OBJECT} TLS entries"))
        }
    }
}

fn cert_manager_annotation<'a>(value_of: impl Fn(&str) -> Option<&'a str>) -> Option<&'static str> {
    CERT_MANAGER_ANNOTATIONS.into_iter().find(|name| value_of(name).is_some_and(|value| value != "false"))
}
