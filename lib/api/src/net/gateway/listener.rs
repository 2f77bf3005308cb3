//! Parses the listeners of a Gateway or ListenerSet, and decides which can share a port.

use std::{collections::BTreeMap, ptr};

use serde_json::Value;

use super::{Reference, hostnames_intersect, is_kind};
use crate::{
    json::{int, items, str_field},
    meta,
};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Protocol {
    Http,
    Https,
    /// TLS is terminated at the gateway and forwarded as a TCP stream.
    TlsTerminate,
    /// TLS is forwarded unchanged.
    TlsPassthrough,
    Tcp,
    Udp,
}

#[derive(Clone, Copy, Debug)]
pub struct Listener<'a> {
    pub name: &'a str,
    pub port: u16,
    /// `a.example.com`, `*.example.com`, or empty for any.
    pub host: &'a str,
    /// `None` for an unsupported protocol or TLS mode.
    pub protocol: Option<Protocol>,
    /// The reason why the listener is not accepted.
    pub rejection: Option<&'static str>,
    /// The listener's entry in the spec of `owner`.
    pub raw: &'a Value,
    /// The Gateway, or a ListenerSet of it.
    pub owner: &'a Value,
    pub gateway: &'a Value,
}

/// The listeners at one address: by port number and transport, then by the UID of their Gateway.
#[derive(Default)]
pub struct PortUsers<'a>(BTreeMap<(u16, &'static str), BTreeMap<&'a str, Vec<Listener<'a>>>>);

/// Returns the listeners in the spec of one object. [`super::GatewayGraph::listeners`] joins those of a ListenerSet to
/// their Gateway.
pub fn listeners(owner: &Value) -> Vec<Listener<'_>> {
    let listener = |raw| Listener {
        name: str_field(raw, "name"),
        port: int(raw, "port").and_then(|port| u16::try_from(port).ok()).unwrap_or_default(),
        host: str_field(raw, "hostname"),
        protocol: Protocol::from_listener(raw),
        rejection: None,
        raw,
        owner,
        gateway: owner,
    };
    let parsed_listeners: Vec<Listener<'_>> = items(&owner["spec"], "listeners").iter().map(listener).collect();
    parsed_listeners
        .iter()
        .map(|listener| Listener { rejection: listener.rejection_reason(&parsed_listeners), ..*listener })
        .collect()
}

impl Protocol {
    fn from_listener(listener: &Value) -> Option<Protocol> {
        match (str_field(listener, "protocol"), str_field(&listener["tls"], "mode")) {
            ("HTTP", _) => Some(Protocol::Http),
            ("HTTPS", "" | "Terminate") => Some(Protocol::Https),
            ("TLS", "" | "Terminate") => Some(Protocol::TlsTerminate),
            ("TLS", "Passthrough") => Some(Protocol::TlsPassthrough),
            ("TCP", _) => Some(Protocol::Tcp),
            ("UDP", _) => Some(Protocol::Udp),
            _ => None,
        }
    }

    pub fn is_secure(self) -> bool {
        matches!(self, Protocol::Https | Protocol::TlsTerminate | Protocol::TlsPassthrough)
    }

    fn kinds(self) -> &'static [&'static str] {
        match self {
            Protocol::Http | Protocol::Https => &["HTTPRoute", "GRPCRoute"],
            Protocol::TlsTerminate | Protocol::TlsPassthrough => &["TLSRoute"],
            Protocol::Tcp => &["TCPRoute"],
            Protocol::Udp => &["UDPRoute"],
        }
    }
}

impl<'a> Listener<'a> {
    pub fn is_of_set(&self) -> bool {
        !ptr::eq(self.owner, self.gateway)
    }

    pub fn is_udp(&self) -> bool {
        self.protocol == Some(Protocol::Udp)
    }

    /// The protocol of its port in a Service.
    pub fn transport(&self) -> &'static str {
        if self.is_udp() { "UDP" } else { "TCP" }
    }

    pub fn terminates_tls(&self) -> bool {
        matches!(self.protocol, Some(Protocol::Https | Protocol::TlsTerminate))
    }

    /// Whether one port can serve both: they speak HTTP, or both TLS, so that hostnames can tell them apart.
    pub fn is_compatible(&self, other: &Listener<'_>) -> bool {
        match (self.protocol, other.protocol) {
            (Some(Protocol::Http), Some(Protocol::Http)) => true,
            (Some(own), Some(other)) => own.is_secure() && other.is_secure(),
            _ => false,
        }
    }

    /// Whether listeners of two Gateways would compete for traffic at one address.
    pub fn overlaps(&self, other: &Listener<'_>) -> bool {
        self.has_port_of(other) && (!self.is_compatible(other) || hostnames_intersect(self.host, other.host))
    }

    fn has_port_of(&self, other: &Listener<'_>) -> bool {
        self.port == other.port && self.is_udp() == other.is_udp()
    }

    /// Returns why a listener is not accepted, given all listeners of its owner.
    pub(super) fn rejection_reason(&self, all_listeners: &[Listener<'_>]) -> Option<&'static str> {
        if self.protocol.is_none() {
            return Some("UnsupportedProtocol");
        }
        // Client certificate validation as the experimental channel configured it before Gateway API v1.4.
        if self.raw["tls"]["frontendValidation"].is_object() {
            return Some("UnsupportedValue");
        }
        let mut same_port = all_listeners.iter().filter(|other| self.has_port_of(other) && other.name != self.name);
        same_port.find_map(|other| match other.protocol {
            Some(_) if !self.is_compatible(other) => Some("ProtocolConflict"),
            Some(_) if other.host == self.host => Some("HostnameConflict"),
            _ => None,
        })
    }

    /// The kinds of routes that can be attached to it.
    pub fn kinds(&self) -> Vec<&'static str> {
        let supported = self.protocol.filter(|_| self.rejection.is_none()).map(Protocol::kinds).unwrap_or_default();
        let requested = items(&self.raw["allowedRoutes"], "kinds");
        let is_requested =
            |kind: &&'static str| requested.is_empty() || requested.iter().any(|requested| is_kind(requested, kind));
        supported.iter().copied().filter(is_requested).collect()
    }

    /// Returns whether `allowedRoutes` lists an unsupported route kind.
    pub fn has_invalid_route_kinds(&self) -> bool {
        let supported = self.protocol.map(Protocol::kinds).unwrap_or_default();
        let is_known = |requested: &Value| supported.iter().any(|kind| is_kind(requested, kind));
        !supported.is_empty() && !items(&self.raw["allowedRoutes"], "kinds").iter().all(is_known)
    }

    /// Iterates over the `certificateRefs`, permitted or not.
    pub fn certificate_refs(&self) -> impl Iterator<Item = Reference<'a>> {
        let default_namespace = meta::namespace(self.owner);
        items(&self.raw["tls"], "certificateRefs")
            .iter()
            .map(move |reference| Reference::parse(reference, ("", "Secret"), default_namespace))
    }
}

impl<'a> PortUsers<'a> {
    pub fn add(&mut self, port: u16, listener: Listener<'a>) {
        let by_gateway = self.0.entry((port, listener.transport())).or_default();
        by_gateway.entry(meta::uid(listener.gateway)).or_default().push(listener);
    }

    /// Iterates over the listeners that other Gateways have on a port.
    pub fn others(&self, port: u16, listener: &Listener<'a>) -> impl Iterator<Item = &Listener<'a>> {
        let own = meta::uid(listener.gateway);
        let by_gateway = self.0.get(&(port, listener.transport())).into_iter().flatten();
        by_gateway.filter(move |(uid, _)| **uid != own).flat_map(|(_, listeners)| listeners)
    }
}
