//! Resolves the certificates and CA bundles that Gateways and ListenerSets refer to.

use serde_json::Value;

use super::{GatewayGraph, Listener, Protocol, Reference};
use crate::{
    json::{int, items, str_field},
    meta,
};

/// What a Gateway's `spec.tls.frontend` requires of a listener's clients.
#[derive(Clone, Copy, Debug)]
pub struct ClientValidation<'a> {
    /// Whether clients without a valid certificate are admitted too.
    pub allows_insecure: bool,
    ca_refs: &'a [Value],
}

#[derive(Clone, Copy, Debug)]
pub struct UnresolvedRef<'a> {
    pub reason: &'static str,
    pub to: Reference<'a>,
}

impl<'a> Listener<'a> {
    pub fn client_validation(&self) -> Option<ClientValidation<'a>> {
        let frontend = &self.gateway["spec"]["tls"]["frontend"];
        let for_port = items(frontend, "perPort").iter().find(|it| int(it, "port") == Some(i64::from(self.port)));
        let validation = &for_port.map_or(&frontend["default"], |entry| &entry["tls"])["validation"];
        (self.protocol == Some(Protocol::Https) && validation.is_object()).then(|| ClientValidation {
            allows_insecure: str_field(validation, "mode") == "AllowInsecureFallback",
            ca_refs: items(validation, "caCertificateRefs"),
        })
    }
}

impl<'a> GatewayGraph<'a> {
    /// Resolves a listener's certificate Secrets. A ListenerSet does not inherit the ReferenceGrants of its Gateway.
    pub fn certificates(self, listener: &Listener<'a>) -> Result<Vec<Reference<'a>>, UnresolvedRef<'a>> {
        let kind = if listener.is_of_set() { "ListenerSet" } else { "Gateway" };
        let resolve = |to| self.permitted(kind, listener.owner, of_kind(to, "Secret", "InvalidCertificateRef")?);
        listener.certificate_refs().map(resolve).collect()
    }

    /// Resolves each ConfigMap with CAs for a listener's clients.
    pub fn client_cas(self, listener: &Listener<'a>) -> Vec<Result<Reference<'a>, UnresolvedRef<'a>>> {
        let resolve = |raw: &'a Value| {
            let to = Reference::parse(raw, ("", "ConfigMap"), meta::namespace(listener.gateway));
            self.permitted("Gateway", listener.gateway, of_kind(to, "ConfigMap", "InvalidCACertificateKind")?)
        };
        listener.client_validation().into_iter().flat_map(|validation| validation.ca_refs).map(resolve).collect()
    }

    /// Resolves the Secret with the certificate that a Gateway presents to TLS backends, if it has one.
    pub fn backend_certificate(self, gateway: &'a Value) -> Result<Option<Reference<'a>>, UnresolvedRef<'a>> {
        let Some(raw) = gateway["spec"]["tls"]["backend"].get("clientCertificateRef") else { return Ok(None) };
        let to = Reference::parse(raw, ("", "Secret"), meta::namespace(gateway));
        self.permitted("Gateway", gateway, of_kind(to, "Secret", "InvalidClientCertificateRef")?).map(Some)
    }

    /// Returns the permitted references to the Secrets and ConfigMaps that nodes need for a listener.
    pub fn tls_references(self, listener: &Listener<'a>) -> Vec<Reference<'a>> {
        let mut references = self.certificates(listener).unwrap_or_default();
        references.extend(self.client_cas(listener).into_iter().flatten());
        references.extend(self.backend_certificate(listener.gateway).unwrap_or_default());
        references
    }

    fn permitted(self, kind: &str, from: &Value, to: Reference<'a>) -> Result<Reference<'a>, UnresolvedRef<'a>> {
        let is_permitted = self.permits(kind, meta::namespace(from), &to);
        if is_permitted { Ok(to) } else { Err(UnresolvedRef { reason: "RefNotPermitted", to }) }
    }
}

fn of_kind<'a>(to: Reference<'a>, kind: &str, reason: &'static str) -> Result<Reference<'a>, UnresolvedRef<'a>> {
    if (to.group, to.kind) == ("", kind) { Ok(to) } else { Err(UnresolvedRef { reason, to }) }
}
