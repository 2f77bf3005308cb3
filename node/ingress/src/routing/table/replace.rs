//! Replaces the routes of some namespaces in a table without Gateways. Pure.
//!
//! The structs are built field by field, so that a new field needs a decision here.

use std::{
    borrow::Borrow,
    collections::{BTreeMap, BTreeSet, HashMap},
    hash::Hash,
    sync::Arc,
};

use super::{Listener, PortRoutes, RouteTable};
use crate::{access::secrets::SecretRef, routing::acme::Acme};

const HTTP_PORT: u16 = 80;
const HTTPS_PORT: u16 = 443;

/// What leaves a table.
pub struct Replaced {
    pub namespaces: BTreeSet<String>,
    /// All hosts that their Ingresses name in the table.
    pub hosts: BTreeSet<String>,
}

impl RouteTable {
    /// Returns a copy with `part`, the table of just the Ingresses that the replaced namespaces have now. Their hosts,
    /// old and new, must be DNS names that overlap with none of another namespace. Returns `None` if the routes of
    /// other namespaces may depend on them all the same, or the reverse.
    pub fn with_replaced(&self, replaced: &Replaced, part: RouteTable) -> Option<RouteTable> {
        let is_kept = |namespace: &str| !replaced.namespaces.contains(namespace);
        let http = self.ingress_listener(HTTP_PORT)?;
        let https = self.ingress_listener(HTTPS_PORT)?;
        let is_independent = self.owners.has_same_sharing(&part.owners)
            && self.class_ports.is_empty()
            && part.class_ports.is_empty()
            && self.over_limit.iter().all(|(object, _)| is_kept(object.namespace.as_deref().unwrap_or_default()))
            && part.over_limit.is_empty()
            && http.has_ingresses
            && !https.has_wide_client_policy();
        if !is_independent {
            return None;
        }

        let owners = Arc::new(self.owners.with_replaced(&replaced.namespaces, &replaced.hosts, &part.owners));
        let new_fallbacks = part.ingress_listener(HTTP_PORT).map(|it| Arc::clone(&it.wildcard_fallbacks));
        let fallbacks = http.wildcard_fallbacks.with_replaced(&replaced.hosts, &new_fallbacks.unwrap_or_default());
        let fallbacks = Arc::new(fallbacks);
        let mut ports = BTreeMap::new();
        for (port, old) in [(HTTP_PORT, http), (HTTPS_PORT, https)] {
            let new = part.ingress_listener(port);
            let listener = Listener {
                host_key: String::new(),
                ingresses: None,
                port,
                protocol: old.protocol,
                hosts: replace_hosts(&old.hosts, replaced, new.map(|it| &it.hosts)),
                aliases: replace_hosts(&old.aliases, replaced, new.map(|it| &it.aliases)),
                passthrough: replace_hosts(&old.passthrough, replaced, new.map(|it| &it.passthrough)),
                certificates: replace_hosts(&old.certificates, replaced, new.map(|it| &it.certificates)),
                gateway_certificate: None,
                client_policies: replace_hosts(&old.client_policies, replaced, new.map(|it| &it.client_policies)),
                refusals: old.refusals.clone(),
                has_ingresses: true,
                frontend_validation: None,
                gateway_namespace: None,
                wildcard_fallbacks: Arc::clone(&fallbacks),
                owners: Some(Arc::clone(&owners)),
            };
            // Without a route, the port may have to close.
            if listener.hosts.is_empty() {
                return None;
            }
            ports.insert(port, PortRoutes(HashMap::from([(String::new(), listener)])));
        }

        let mut ingress_certificates = self.ingress_certificates.clone();
        ingress_certificates.retain(|it| is_kept(&it.ingress.namespace));
        ingress_certificates.extend(part.ingress_certificates);
        ingress_certificates.sort_by(|a, b| (&a.created, &a.ingress).cmp(&(&b.created, &b.ingress)));
        let mut ingress_auth_secrets = self.ingress_auth_secrets.clone();
        ingress_auth_secrets.retain(|namespace, _| is_kept(namespace));
        ingress_auth_secrets.extend(part.ingress_auth_secrets);
        let auth_secrets: BTreeSet<SecretRef> = ingress_auth_secrets.values().flatten().cloned().collect();
        let has_same_secrets = ingress_certificates == self.ingress_certificates && auth_secrets == self.auth_secrets;
        let mut requested = self.acme.requested.clone();
        requested.retain(|(namespace, _)| is_kept(namespace));
        requested.extend(part.acme.requested);
        Some(RouteTable {
            gateway_ips: BTreeSet::new(),
            ports,
            class_ports: BTreeMap::new(),
            udp_ports: BTreeMap::new(),
            client_certificates: BTreeSet::new(),
            backend_tls: HashMap::new(),
            ingress_certificates,
            default_certificate: self.default_certificate.clone(),
            auth_secrets,
            ingress_auth_secrets,
            secrets_identity: if has_same_secrets { Arc::clone(&self.secrets_identity) } else { Arc::default() },
            acme: Acme { is_enabled: part.acme.is_enabled, requested, challenges: part.acme.challenges },
            owners,
            over_limit: self.over_limit.clone(),
            host_conflicts: Vec::new(),
        })
    }

    fn ingress_listener(&self, port: u16) -> Option<&Listener> {
        self.ports.get(&port)?.0.get("")
    }

    /// Describes all that the table contains, in an order that does not depend on how it was built.
    #[cfg(test)]
    pub fn describe(&self) -> Vec<String> {
        fn sorted<V: std::fmt::Debug>(map: HashMap<String, V>) -> String {
            format!("{:?}", BTreeMap::from_iter(map))
        }
        use std::mem::take;
        let mut rest = self.clone();
        let mut lines = Vec::new();
        for (port, routes) in take(&mut rest.ports) {
            lines.push(port.to_string());
            for mut listener in BTreeMap::from_iter(routes.0).into_values() {
                for (host, routes) in BTreeMap::from_iter(take(&mut listener.hosts)) {
                    lines.push(format!("{host} {:?} {:?}", routes.ordered, routes.refusals));
                }
                lines.push(sorted(take(&mut listener.aliases)));
                lines.push(sorted(take(&mut listener.passthrough)));
                lines.push(sorted(take(&mut listener.certificates)));
                lines.push(sorted(take(&mut listener.client_policies)));
                lines.push(format!("{listener:?}"));
            }
        }
        lines.push(format!("{rest:?}"));
        lines
    }
}

fn replace_hosts<K: Borrow<str> + Clone + Eq + Hash, V: Clone>(
    old: &HashMap<K, V>,
    replaced: &Replaced,
    new: Option<&HashMap<K, V>>,
) -> HashMap<K, V> {
    let mut result = old.clone();
    for host in &replaced.hosts {
        result.remove(host.as_str());
    }
    result.extend(new.cloned().unwrap_or_default());
    result
}
