//! Decides which Ingresses the built-in ingress serves.

pub mod listen;

use serde_json::{Value, json};

/// Marks the class for Ingresses that specify none.
pub const IS_DEFAULT_CLASS_ANNOTATION: &str = "ingressclass.kubernetes.io/is-default-class";

/// The deprecated predecessor of `ingressClassName`.
pub const LEGACY_CLASS_ANNOTATION: &str = "kubernetes.io/ingress.class";

/// The class of the built-in ingress, which also serves Ingresses without a class.
pub const BUILT_IN_CLASS: &str = "minik8s";

/// The controller name of the built-in ingress.
pub const CONTROLLER: &str = "minik8s.io/ingress";

/// On an IngressClass: the defaults of ingress-nginx that its Ingresses have, separated by commas, or `none`.
pub const NGINX_DEFAULTS_ANNOTATION: &str = "minik8s.io/nginx-defaults";
pub const SSL_REDIRECT: &str = "ssl-redirect";
pub const HSTS: &str = "hsts";
pub const REQUEST_BUFFERING: &str = "proxy-request-buffering";
pub const NGINX_DEFAULTS: [&str; 3] = [SSL_REDIRECT, HSTS, REQUEST_BUFFERING];

/// Returns whether the Ingresses of a class were written for ingress-nginx.
pub fn stands_for_nginx(class: &str) -> bool {
    class.contains("nginx")
}

/// Splits the value of [`NGINX_DEFAULTS_ANNOTATION`].
pub fn nginx_defaults(text: &str) -> impl Iterator<Item = &str> {
    text.split(',').map(str::trim).filter(|entry| !matches!(*entry, "" | "none"))
}

/// Returns whether the built-in ingress serves an Ingress, given its `ingressClassName` and `LEGACY_CLASS_ANNOTATION`.
/// For a name other than `BUILT_IN_CLASS`, `has_our_controller` says whether that IngressClass names `CONTROLLER`.
pub fn is_built_in_class(
    class: Option<&str>,
    annotation: Option<&str>,
    has_our_controller: impl FnOnce(&str) -> bool,
) -> bool {
    class.or(annotation).is_none_or(|class| class == BUILT_IN_CLASS || has_our_controller(class))
}

/// Returns the built-in IngressClass.
pub fn built_in_class() -> Value {
    json!({"metadata": {"name": BUILT_IN_CLASS}, "spec": {"controller": CONTROLLER}})
}
