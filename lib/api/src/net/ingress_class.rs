//! Decides which Ingresses the built-in ingress serves.

use serde_json::{Value, json};

/// Marks the class for Ingresses that specify none.
pub const IS_DEFAULT_CLASS_ANNOTATION: &str = "ingressclass.kubernetes.io/is-default-class";

/// The deprecated predecessor of `ingressClassName`.
pub const LEGACY_CLASS_ANNOTATION: &str = "kubernetes.io/ingress.class";

/// The class of the built-in ingress, which also serves Ingresses without a class.
const BUILT_IN_CLASS: &str = "minik8s";

/// The controller name of the built-in ingress.
pub const CONTROLLER: &str = "minik8s.io/ingress";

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
