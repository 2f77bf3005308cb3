//! Tells whether the objects that a route table was built from have changed, without parsing any. Pure.

use std::sync::Arc;

use api::net::gateway::Objects;
use client::object;
use k8s_openapi::api::{
    core::v1::Namespace,
    networking::v1::{Ingress, IngressClass},
};
use shared::ingress::{has_same_routes, hosts::holds_record};

use super::gateway::GatewayServices;

/// The objects as their caches have them, which keep one allocation for each version.
#[derive(Clone, Default)]
pub struct Inputs {
    pub ingresses: Vec<Arc<Ingress>>,
    pub classes: Vec<Arc<IngressClass>>,
    pub namespaces: Vec<Arc<Namespace>>,
    pub gateway_objects: Option<Arc<Objects>>,
    pub middlewares: Option<Arc<Objects>>,
    pub gateway_services: GatewayServices,
}

impl Inputs {
    pub fn gives_same_table(&self, other: &Inputs) -> bool {
        let is_same_ingress =
            |(old, new): (&Arc<Ingress>, &Arc<Ingress>)| Arc::ptr_eq(old, new) || has_same_routes(old, new);
        self.ingresses.len() == other.ingresses.len()
            && self.ingresses.iter().zip(&other.ingresses).all(is_same_ingress)
            && are_same(&self.classes, &other.classes)
            && are_same(&self.gateway_objects, &other.gateway_objects)
            && are_same(&self.middlewares, &other.middlewares)
            && are_same(self.gateway_services.values(), other.gateway_services.values())
            && are_same(self.read_namespaces(), other.read_namespaces())
    }

    /// Only Gateways select namespaces.
    fn read_namespaces(&self) -> impl Iterator<Item = &Arc<Namespace>> {
        self.namespaces.iter().filter(|it| self.gateway_objects.is_some() || holds_record(object::name(&***it)))
    }
}

fn are_same<'a, T: 'a>(old: impl IntoIterator<Item = &'a Arc<T>>, new: impl IntoIterator<Item = &'a Arc<T>>) -> bool {
    old.into_iter().map(Arc::as_ptr).eq(new.into_iter().map(Arc::as_ptr))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, from_value, json};
    use shared::ingress::hosts::COPY_NAMESPACE;

    use super::*;

    #[test]
    fn only_changes_of_routes_need_a_new_table() {
        let with_ingress =
            |ingress: Value| Inputs { ingresses: vec![from_value(ingress).unwrap()], ..Inputs::default() };
        let built = with_ingress(json!({"metadata": {}}));
        let with_namespace = |name: &str| Inputs {
            namespaces: vec![from_value(json!({"metadata": {"name": name}})).unwrap()],
            ..built.clone()
        };
        for (change, inputs, is_same) in [
            ("nothing", built.clone(), true),
            ("a status", with_ingress(json!({"metadata": {}, "status": {"loadBalancer": {}}})), true),
            ("a namespace", with_namespace("shop"), true),
            ("the copy of the owners", with_namespace(COPY_NAMESPACE), false),
            ("a spec", with_ingress(json!({"metadata": {}, "spec": {}})), false),
            ("an annotation", with_ingress(json!({"metadata": {"annotations": {"a": "b"}}})), false),
            ("a deletion", Inputs::default(), false),
            ("a class", Inputs { classes: vec![Arc::default()], ..built.clone() }, false),
            ("a Middleware", Inputs { middlewares: Some(Arc::default()), ..built.clone() }, false),
            ("a Gateway", Inputs { gateway_objects: Some(Arc::default()), ..built.clone() }, false),
        ] {
            assert_eq!(built.gives_same_table(&inputs), is_same, "{change}");
        }
    }
}
