//! Finds the Ingresses that concern an Ingress, a Service or a host, without visiting the others.

use std::{collections::BTreeSet, sync::Arc};

use client::{Cache, Key, object};
use ingress_config::{
    Annotations, AuthServer, HostPaths,
    hosts::{ingress_hosts, is_wildcard},
};
use k8s_openapi::api::networking::v1::Ingress;

pub const NAME: &str = "ingress";

/// By the name of a backend Service.
const BACKEND: &str = "backend";
/// By each host that the Ingress claims.
const CLAIM: &str = "claim";
/// By the parent domain of each claimed host. An alias for any number of labels is under [`DEEP_WILDCARDS`].
const DOMAIN: &str = "domain";
/// By the host of each rule. A rule without a host or with a wildcard is also under `NAMESPACE/*`.
const RULE: &str = "rule";
/// Like [`RULE`], for the Ingresses that may change the paths of others.
const OVERRIDING_RULE: &str = "overriding";
const WILDCARDS: &str = "*";
const DEEP_WILDCARDS: &str = "**";

pub fn terms(ingress: &Ingress) -> Vec<String> {
    let namespace = object::namespace(ingress);
    let mut terms = BTreeSet::new();
    terms.extend(super::backends(ingress).map(|backend| term(BACKEND, &format!("{namespace}/{}", backend.name))));
    for host in ingress_hosts(ingress) {
        terms.insert(term(CLAIM, &host));
        let domain = if host.starts_with(DEEP_WILDCARDS) { DEEP_WILDCARDS } else { parent_domain(&host) };
        terms.insert(term(DOMAIN, domain));
    }
    let scopes: &[&str] = if HostPaths::may_be_changed_by(ingress) { &[RULE, OVERRIDING_RULE] } else { &[RULE] };
    for host in rule_hosts(ingress) {
        terms.extend(scopes.iter().map(|scope| term(scope, host)));
        if host.is_empty() || is_wildcard(host) {
            terms.extend(scopes.iter().map(|scope| wildcards_term(scope, namespace)));
        }
    }
    terms.into_iter().collect()
}

/// Returns the Ingresses that may decide on the paths of this one, be the main Ingress of a canary, or serve its
/// `auth-url`. They are sorted by their keys.
pub fn related(cache: &Cache<Ingress>, ingress: &Ingress, settings: &Annotations) -> Vec<Arc<Ingress>> {
    let scope = if settings.priority.is_some() || settings.canary.is_some() { RULE } else { OVERRIDING_RULE };
    let mut terms: BTreeSet<String> = rule_hosts(ingress).map(|host| term(scope, host)).collect();
    terms.insert(wildcards_term(scope, object::namespace(ingress)));
    if let Some(AuthServer::Host(host)) = settings.auth.as_ref().map(|auth| &auth.url.server) {
        terms.insert(term(RULE, host));
    }
    find(cache, terms)
}

pub fn with_backend(cache: &Cache<Ingress>, service: &Key) -> Vec<Arc<Ingress>> {
    cache.by_index(NAME, &term(BACKEND, &format!("{}/{}", service.namespace, service.name)))
}

pub fn with_host(cache: &Cache<Ingress>, host: &str) -> Vec<Arc<Ingress>> {
    cache.by_index(NAME, &term(CLAIM, host))
}

/// Returns the Ingresses that may win or lose a host when the owners of these change.
pub fn with_overlapping_host(cache: &Cache<Ingress>, hosts: &BTreeSet<String>) -> Vec<Arc<Ingress>> {
    let mut terms = BTreeSet::new();
    for host in hosts {
        if host.starts_with(DEEP_WILDCARDS) {
            return cache.list();
        }
        let domain = parent_domain(host);
        terms.extend([term(CLAIM, host), term(CLAIM, &format!("*{domain}")), term(DOMAIN, DEEP_WILDCARDS)]);
        if is_wildcard(host) {
            terms.insert(term(DOMAIN, domain));
        }
    }
    find(cache, terms)
}

/// Returns a host without its first label. The dot stays.
fn parent_domain(host: &str) -> &str {
    host.find('.').map_or("", |dot| &host[dot..])
}

fn find(cache: &Cache<Ingress>, terms: BTreeSet<String>) -> Vec<Arc<Ingress>> {
    let mut found: Vec<Arc<Ingress>> = terms.into_iter().flat_map(|term| cache.by_index(NAME, &term)).collect();
    found.sort_unstable_by(|a, b| order(a).cmp(&order(b)));
    found.dedup_by(|a, b| order(a) == order(b));
    found
}

fn order(ingress: &Ingress) -> (&str, &str) {
    (object::namespace(ingress), object::name(ingress))
}

fn rule_hosts(ingress: &Ingress) -> impl Iterator<Item = &str> {
    super::rules(ingress).map(|rule| rule.host.as_deref().unwrap_or_default())
}

fn term(scope: &str, value: &str) -> String {
    format!("{scope}:{value}")
}

fn wildcards_term(scope: &str, namespace: &str) -> String {
    term(scope, &format!("{namespace}/{WILDCARDS}"))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, from_value, json};

    use super::*;
    use crate::testing::fake_server::FakeServer;

    /// `annotation` is `NAME=VALUE`, without ingress-nginx's prefix.
    fn ingress(key: &str, host: &str, annotation: &str) -> Ingress {
        let (namespace, name) = key.split_once('/').unwrap();
        let annotation = annotation.split_once('=').map(|(key, it)| (format!("nginx.ingress.kubernetes.io/{key}"), it));
        let metadata = json!({"namespace": namespace, "name": name, "annotations": Value::from_iter(annotation)});
        let paths = json!([{"path": "/", "pathType": "Prefix", "backend": {"service": {"name": name}}}]);
        from_value(json!({"metadata": metadata, "spec": {"rules": [{"host": host, "http": {"paths": paths}}]}}))
            .unwrap()
    }

    fn names(ingresses: &[Arc<Ingress>]) -> String {
        Vec::from_iter(ingresses.iter().map(|it| object::name(&**it))).join(" ")
    }

    #[tokio::test]
    #[expect(clippy::disallowed_methods, reason = "not a reconcile")]
    async fn lookups_return_no_unrelated_ingress() {
        let cache = FakeServer::default().client().cache::<Ingress>();
        cache.add_index(NAME, terms);
        let mut all = Vec::from_iter((0..300).map(|it| ingress(&format!("a/i{it}"), &format!("{it}.org"), "")));
        all.extend([ingress("b/pattern", "1.org", "use-regex=true"), ingress("b/wildcard", "*.com", "use-regex=true")]);
        cache.preload(all);
        for (key, host, annotation, expected) in [
            ("a/x", "2.org", "", ""),
            ("a/x", "1.org", "", "pattern"),
            ("b/x", "b.com", "", "wildcard"),
            ("a/x", "2.org", "canary=true", "i2"),
            ("a/x", "2.org", "auth-url=http://3.org/check", "i3"),
        ] {
            let one = ingress(key, host, annotation);
            assert_eq!(names(&related(&cache, &one, &Annotations::of(&one))), expected, "{key} {host} {annotation}");
        }
        assert_eq!(names(&with_backend(&cache, &Key::new("a", "i7"))), "i7");
        let changed = |host: &str| with_overlapping_host(&cache, &BTreeSet::from([host.to_owned()]));
        assert_eq!(names(&changed("1.org")), "i1 pattern");
        assert_eq!(names(&changed("b.com")), "wildcard");
        assert_eq!(names(&with_host(&cache, "*.com")), "wildcard");
        assert_eq!(changed("*.org").len(), 301);
    }
}
