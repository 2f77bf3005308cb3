//! The Ingresses and Gateways that request certificates from the ACME controller.

use std::collections::HashSet;

use ingress_config::acme::{ENABLED_ANNOTATION, REQUEST_ANNOTATION};

use super::Index;
use crate::{
    graph::Id,
    views::{View, network::Ingress},
};

impl<'a> Index<'a> {
    /// Returns the Ingress or Gateway if it has the annotation.
    pub fn acme_requester(&self, id: Id<'_>) -> Option<&'a dyn View> {
        let object: &'a dyn View = match id.kind {
            "Ingress" => self.cluster.ingresses.get(id.namespace, id.name)?,
            "ListenerSet" => self.cluster.listener_sets.get(id.namespace, id.name)?,
            "Gateway" => self.cluster.gateways.get(id.namespace, id.name)?,
            _ => return None,
        };
        (object.meta().annotations.get(REQUEST_ANNOTATION)? == "true").then_some(object)
    }

    /// False if the IngressClass that says so is unreadable.
    pub fn is_acme_disabled(&self) -> bool {
        self.built_in_ingress_class().is_some_and(|class| !class.metadata.annotations.contains_key(ENABLED_ANNOTATION))
    }

    /// Returns the Ingresses that redirect plain HTTP to HTTPS only because a host of theirs has an ACME certificate,
    /// which another Ingress of the namespace may have requested.
    pub fn acme_redirects(&self) -> Vec<&'a Ingress> {
        let served = || self.cluster.ingresses.live().filter(|it| self.serves(it) && !self.is_acme_disabled());
        let mut with_acme = HashSet::new();
        for ingress in served().filter(|ingress| self.acme_requester(ingress.id()).is_some()) {
            let hosts = ingress.spec.paths().map(|path| path.host);
            let hosts = hosts.filter(|host| !host.is_empty() && ingress.has_tls_for(host));
            with_acme.extend(hosts.map(|host| (ingress.namespace(), host)));
        }
        let has_acme = |it: &&Ingress| it.spec.paths().any(|path| with_acme.contains(&(it.namespace(), path.host)));
        let is_by_default = |ingress: &&Ingress| {
            let settings = self.settings(ingress);
            let is_decided = settings.ssl_redirect.is_some() || settings.force_ssl_redirect;
            let has_both_protocols = [false, true].into_iter().all(|is_https| !settings.ports(is_https).is_empty());
            has_both_protocols && !is_decided && !settings.class_defaults.redirects_to_https
        };
        served().filter(has_acme).filter(is_by_default).collect()
    }

    /// Whether an annotated object names a Secret that does not exist yet.
    pub fn awaits_certificate(&self, id: Id<'a>) -> bool {
        let is_missing = |secret: Id<'_>| self.cluster.secrets.is_missing(secret.namespace, secret.name);
        self.acme_requester(id).is_some()
            && self.tls_references().any(|(user, secret)| user == id && is_missing(secret))
    }
}
