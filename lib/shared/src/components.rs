//! Reads which built-in components are disabled.

use api::components::{ANNOTATION, Component, Disabled, NAMESPACE};
use client::{Cache, object};
use k8s_openapi::api::core::v1::{Namespace, Node};

pub fn disabled(namespaces: &Cache<Namespace>) -> Disabled {
    let Some(namespace) = namespaces.get("", NAMESPACE) else { return Disabled::default() };
    Disabled::parse(object::annotation(&*namespace, ANNOTATION).unwrap_or_default())
}

/// Returns the components that a node reports as stopped.
pub fn stopped_on(node: &Node) -> Disabled {
    Disabled::parse(object::annotation(node, ANNOTATION).unwrap_or_default())
}

pub async fn until_disabled(namespaces: &Cache<Namespace>, component: Component) {
    wait_for(namespaces, |disabled| disabled.contains(component)).await;
}

pub async fn until_enabled(namespaces: &Cache<Namespace>, component: Component) {
    wait_for(namespaces, |disabled| !disabled.contains(component)).await;
}

async fn wait_for(namespaces: &Cache<Namespace>, condition: impl Fn(Disabled) -> bool) {
    let mut changes = namespaces.subscribe();
    while !condition(disabled(namespaces)) {
        if changes.next().await.is_none() {
            std::future::pending::<()>().await;
        }
    }
}
