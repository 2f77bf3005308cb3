//! The Ingresses and Gateways that request certificates from the ACME controller.

use shared::ingress::acme::{ENABLED_ANNOTATION, REQUEST_ANNOTATION};

use super::Index;
use crate::{graph::Id, views::View};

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

    /// Whether an annotated object names a Secret that does not exist yet.
    pub fn awaits_certificate(&self, id: Id<'a>) -> bool {
        let is_missing = |secret: Id<'_>| self.cluster.secrets.is_missing(secret.namespace, secret.name);
        self.acme_requester(id).is_some()
            && self.tls_references().any(|(user, secret)| user == id && is_missing(secret))
    }
}
