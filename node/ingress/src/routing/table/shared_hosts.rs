//! Lets a Gateway listener with a hostname share its hosts with the Ingresses of its port. Pure.
//!
//! The listener keeps its hosts from the routes of other listeners, as the Gateway API requires, but not from
//! Ingresses: one that it hid would lose its access restrictions.

use std::{cmp::Reverse, collections::BTreeMap, sync::Arc};

use api::net::gateway::Protocol;

use super::{Availability, Found, Listener, NamespacedName, PortRoutes, host_keys};

impl PortRoutes {
    /// Gives the listeners with a hostname a copy of the Ingresses. Call it before adding the routes of Gateways.
    /// Returns the message of an event for each listener that cannot share a host, by its host key.
    pub fn share_with_ingresses(&mut self) -> BTreeMap<String, String> {
        let mut conflicts = BTreeMap::new();
        let Some(ingresses) = self.0.get("").filter(|it| it.has_ingresses && self.0.len() > 1) else {
            return conflicts;
        };
        let mut ingresses = ingresses.clone();
        ingresses.hosts.values_mut().for_each(|routes| Arc::make_mut(routes).sort());
        let aliases = ingresses.aliases.keys().map(String::as_str);
        let mut keys: Vec<&str> = ingresses.hosts.keys().map(|key| &**key).chain(aliases).collect();
        keys.sort();
        for key in keys {
            let host = if key.starts_with('.') { format!("*{key}") } else { key.to_owned() };
            let mut listeners = host_keys(key).filter(|key| !key.is_empty()).filter_map(|key| self.0.get(key));
            if let Some(listener) = listeners.find(|listener| listener.may_have(&host))
                && let Some(message) = listener.conflict(&ingresses, &host)
            {
                conflicts.entry(listener.host_key.clone()).or_insert(message);
            }
        }
        let ingresses = Arc::new(ingresses);
        for listener in self.0.values_mut().filter(|listener| !listener.host_key.is_empty()) {
            listener.ingresses = Some(Arc::clone(&ingresses));
        }
        conflicts
    }
}

impl Listener {
    /// Returns the Secret that an Ingress lists for the host, unless the listener's hostname is more specific.
    pub fn ingress_certificate(&self, host: &str) -> Option<&NamespacedName> {
        let (key, secret) = self.ingresses.as_ref()?.listed_certificate(host)?;
        (key.len() >= self.host_key.len()).then_some(secret)
    }

    /// Whether the Ingresses get the connections for a host, because one of the two sides does not serve HTTP there.
    /// A listener that validates clients yields nothing: an Ingress could lead to the backends that it protects.
    pub(super) fn yields_to_ingresses(&self, host: &str) -> bool {
        let Some(ingresses) = &self.ingresses else { return false };
        if matches!(self.protocol, Protocol::Http | Protocol::Https) {
            return self.frontend_validation.is_none() && ingresses.passthrough.contains_key(host);
        }
        // The wildcard of an Ingress matches one label.
        let mut keys = host_keys(host).take(2).filter(|key| key.len() >= self.host_key.len());
        keys.any(|key| ingresses.hosts.contains_key(key) || ingresses.aliases.contains_key(key))
    }

    /// Chooses between the matches of an Ingress and of the listener, as on a listener without a hostname. The
    /// listener's hostname narrows that of its route.
    pub(super) fn more_specific<'a, 'h>(
        &self,
        of_ingress: Option<Found<'a, 'h>>,
        own: Option<Found<'a, 'h>>,
    ) -> Option<Found<'a, 'h>> {
        let rank = |found: &Found<'_, '_>| {
            let route = &found.entry.route;
            let listener_len = if route.rule.is_of_route { self.host_key.len() } else { 0 };
            let is_elsewhere = route.rule.availability == Availability::ServedElsewhere;
            (Reverse(found.key.len().max(listener_len)), route.matcher.rank(), Reverse(found.key.len()), is_elsewhere)
        };
        of_ingress.into_iter().chain(own).min_by_key(rank)
    }

    /// Describes what is closed because an Ingress has a host of this listener.
    fn conflict(&self, ingresses: &Listener, host: &str) -> Option<String> {
        let effect = if self.frontend_validation.is_some() {
            "The listener's validation of client certificates applies to the Ingress too, and rules out TLS passthrough"
        } else if !matches!(self.protocol, Protocol::Http | Protocol::Https) {
            "A TLS listener cannot share a host, so its routes get no connections for it"
        } else if ingresses.passthrough.contains_key(host) {
            "The Ingress has TLS passthrough, so the listener's routes get no connections for it"
        } else {
            return None;
        };
        Some(format!(
            "An Ingress has the host {host} of a listener on port {}. {effect}. Change one of the two hosts, or give \
             the Gateway a pool address",
            self.port
        ))
    }
}
