//! An index of the Secrets that every node may read, because its built-in proxy needs them for Ingresses. Pure.

use std::collections::BTreeSet;

use api::{
    json::{items, non_empty_str, str_field},
    meta,
    net::{ingress_class, middleware},
    well_known::DEFAULT_CERTIFICATE_ANNOTATION,
};
use kinds::catalog::built_in;
use serde_json::Value;
use store::KeyValue;

use crate::{
    authz::{node::key_filter::Usage, node_graph::ReferencedObject},
    storage::{index::Index, keys},
    util::multimap::MultiMap,
};

const AUTH_SECRET_ANNOTATION: &str = "nginx.ingress.kubernetes.io/auth-secret";
const AUTH_SECRET_TYPE_ANNOTATION: &str = "nginx.ingress.kubernetes.io/auth-secret-type";
const AUTH_TLS_SECRET_ANNOTATION: &str = "nginx.ingress.kubernetes.io/auth-tls-secret";
/// On the built-in IngressClass: the namespaces whose Secrets any Ingress may name in `auth-tls-secret`.
const CLIENT_CAS_ANNOTATION: &str = "minik8s.io/client-ca-namespaces";
/// That of a DNS subdomain.
const MAX_CLASS_NAME_BYTES: usize = 253;

#[derive(Default)]
pub struct IngressSecrets {
    /// By Secret.
    uses: MultiMap<ReferencedObject, SecretUse>,
    /// The names of the IngressClasses, by controller.
    classes: MultiMap<String, String>,
    /// The Secrets of `basicAuth` Middlewares.
    middleware_secrets: MultiMap<ReferencedObject, ()>,
    /// The classes of the Ingresses that name Middlewares.
    middleware_classes: MultiMap<(), Option<String>>,
    /// The entries of [`CLIENT_CAS_ANNOTATION`].
    client_ca_namespaces: MultiMap<String, ()>,
}

#[derive(PartialEq, Eq, Hash)]
struct SecretUse {
    /// The class of the Ingress, or the IngressClass that has the Secret as its default certificate.
    class: Option<String>,
    usage: Usage,
    /// Whether the Ingress is in another namespace, which counts only with [`CLIENT_CAS_ANNOTATION`].
    is_borrowed: bool,
}

impl IngressSecrets {
    /// Returns what the built-in controller uses a Secret for.
    pub fn usages(&self, secret: &ReferencedObject) -> BTreeSet<Usage> {
        let has_our_controller = |class: &str| self.classes.contains(ingress_class::CONTROLLER, &class.to_owned());
        let is_served =
            |class: &Option<String>| ingress_class::is_built_in_class(class.as_deref(), None, has_our_controller);
        let is_lent =
            [secret.namespace.as_str(), "*"].into_iter().any(|it| self.client_ca_namespaces.contains(it, &()));
        let uses = self.uses.get(secret).into_iter().filter(|entry| is_lent || !entry.is_borrowed);
        let direct = uses.filter(|entry| is_served(&entry.class)).map(|entry| entry.usage);
        // Chains are not followed: once a served Ingress names any Middleware, the Secrets of all count.
        let is_of_middleware = self.middleware_secrets.contains(secret, &())
            && self.middleware_classes.get(&()).into_iter().any(is_served);
        direct.chain(is_of_middleware.then_some(Usage::UserMap)).collect()
    }
}

impl Index for IngressSecrets {
    const LOGS_UNDECODABLE: bool = false;

    fn ranges() -> Vec<keys::Range> {
        let kind = |plural| built_in().by_plural("networking.k8s.io", "v1", plural).expect("both kinds are built in");
        let middlewares = middleware::kinds().iter().map(|kind| keys::collection_of(kind, ""));
        middlewares.chain(["ingressclasses", "ingresses"].map(|plural| keys::collection(kind(plural), ""))).collect()
    }

    fn add(&mut self, stored: &KeyValue) {
        let object: Value = serde_json::from_slice(&stored.value).unwrap_or_default();
        if is_middleware(stored) {
            return middleware_secret(&object).into_iter().for_each(|secret| self.middleware_secrets.add(secret, ()));
        }
        if let Some(class) = middleware_class(&object) {
            self.middleware_classes.add((), class);
        }
        if is_class(&object) {
            self.classes.add(controller(&object).to_owned(), meta::name(&object).to_owned());
            for namespace in client_ca_namespaces(&object) {
                self.client_ca_namespaces.add(namespace, ());
            }
        }
        for (secret, secret_use) in secret_uses(&object) {
            self.uses.add(secret, secret_use);
        }
    }

    fn remove(&mut self, stored: &KeyValue) {
        let object: Value = serde_json::from_slice(&stored.value).unwrap_or_default();
        if is_middleware(stored) {
            return middleware_secret(&object).iter().for_each(|secret| self.middleware_secrets.remove(secret, &()));
        }
        if let Some(class) = middleware_class(&object) {
            self.middleware_classes.remove(&(), &class);
        }
        if is_class(&object) {
            self.classes.remove(&controller(&object).to_owned(), &meta::name(&object).to_owned());
            for namespace in client_ca_namespaces(&object) {
                self.client_ca_namespaces.remove(&namespace, &());
            }
        }
        for (secret, secret_use) in secret_uses(&object) {
            self.uses.remove(&secret, &secret_use);
        }
    }
}

fn is_middleware(stored: &KeyValue) -> bool {
    middleware::kinds().iter().any(|kind| stored.key.starts_with(&keys::collection_of(kind, "").start))
}

fn middleware_secret(object: &Value) -> Option<ReferencedObject> {
    Some(ReferencedObject::secret(meta::namespace(object), non_empty_str(&object["spec"]["basicAuth"], "secret")?))
}

/// Returns the class of an Ingress that names Middlewares.
fn middleware_class(ingress: &Value) -> Option<Option<String>> {
    meta::annotation(ingress, middleware::ANNOTATION).map(|_| class(ingress).map(str::to_owned))
}

fn class(ingress: &Value) -> Option<&str> {
    non_empty_str(&ingress["spec"], "ingressClassName")
        .or_else(|| meta::annotation(ingress, ingress_class::LEGACY_CLASS_ANNOTATION))
}

/// An IngressClass is cluster-scoped.
fn is_class(object: &Value) -> bool {
    meta::namespace(object).is_empty()
}

fn controller(class: &Value) -> &str {
    str_field(&class["spec"], "controller")
}

fn client_ca_namespaces(class: &Value) -> Vec<String> {
    let is_built_in = ingress_class::is_built_in_class(Some(meta::name(class)), None, |_| false);
    let list = meta::annotation(class, CLIENT_CAS_ANNOTATION).filter(|_| is_built_in).unwrap_or_default();
    list.split(',').flat_map(str::split_whitespace).map(str::to_ascii_lowercase).collect()
}

fn secret_uses(object: &Value) -> Vec<(ReferencedObject, SecretUse)> {
    if is_class(object) { default_certificate(object).into_iter().collect() } else { ingress_secrets(object) }
}

fn default_certificate(class: &Value) -> Option<(ReferencedObject, SecretUse)> {
    let (namespace, name) = meta::annotation(class, DEFAULT_CERTIFICATE_ANNOTATION)?.split_once('/')?;
    let secret_use =
        SecretUse { class: Some(meta::name(class).to_owned()), usage: Usage::Certificate, is_borrowed: false };
    (controller(class) == ingress_class::CONTROLLER).then(|| (ReferencedObject::secret(namespace, name), secret_use))
}

/// Only a CA can be in another namespace than the Ingress, whatever it says.
fn ingress_secrets(ingress: &Value) -> Vec<(ReferencedObject, SecretUse)> {
    let namespace = meta::namespace(ingress);
    let annotation = |key: &str| meta::annotation(ingress, key).map(str::trim);
    let certificates = items(&ingress["spec"], "tls").iter().filter_map(|tls| non_empty_str(tls, "secretName"));
    let mut names: Vec<(&str, &str, Usage)> = certificates.map(|name| (namespace, name, Usage::Certificate)).collect();
    let is_map = annotation(AUTH_SECRET_TYPE_ANNOTATION) == Some("auth-map");
    let users = if is_map { Usage::UserMap } else { Usage::UserFile };
    for (key, usage) in [(AUTH_SECRET_ANNOTATION, users), (AUTH_TLS_SECRET_ANNOTATION, Usage::ClientCa)] {
        let Some(text) = annotation(key) else { continue };
        let (named_namespace, name) = text.split_once('/').unwrap_or((namespace, text));
        if named_namespace == namespace || usage == Usage::ClientCa {
            names.push((named_namespace, name, usage));
        }
    }
    let class = class(ingress);
    // The legacy annotation can be far longer than the name of any class, and each entry holds a copy.
    if class.is_some_and(|class| class.len() > MAX_CLASS_NAME_BYTES) {
        return Vec::new();
    }
    let entry = |(named_namespace, name, usage): (&str, &str, Usage)| {
        let secret_use =
            SecretUse { class: class.map(str::to_owned), usage, is_borrowed: named_namespace != namespace };
        (ReferencedObject::secret(named_namespace, name), secret_use)
    };
    names.into_iter().map(entry).collect()
}
