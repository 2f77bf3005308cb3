//! Tells whether the objects that a route table was built from have changed, without parsing any. Pure.

use std::sync::Arc;

use api::net::gateway::Objects;
use client::object;
use ingress_config::hosts::{holds_record, is_record_update};
use k8s_openapi::api::{
    core::v1::Namespace,
    networking::v1::{Ingress, IngressClass},
};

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
    /// Whether both agree in all but the Ingresses, the Middlewares and the record of host owners.
    pub fn has_same_settings(&self, other: &Inputs) -> bool {
        let is_same_class = |(old, new): (&Arc<IngressClass>, &Arc<IngressClass>)| {
            Arc::ptr_eq(old, new) || is_record_update(old, new) && old.spec == new.spec
        };
        self.classes.len() == other.classes.len()
            && self.classes.iter().zip(&other.classes).all(is_same_class)
            && are_same(&self.gateway_objects, &other.gateway_objects)
            && are_same(self.gateway_services.values(), other.gateway_services.values())
            && (!self.has_gateways() || are_same(self.read_namespaces(), other.read_namespaces()))
    }

    /// Whether the objects that hold the record of host owners are the same.
    pub fn has_same_record(&self, other: &Inputs) -> bool {
        are_same(&self.classes, &other.classes) && are_same(self.read_namespaces(), other.read_namespaces())
    }

    pub fn has_gateways(&self) -> bool {
        self.gateway_objects.is_some() || !self.gateway_services.is_empty()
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
    use ingress_config::hosts::{COPY_NAMESPACE, JOURNAL_NAMESPACE};
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn tells_settings_from_the_record_of_owners() {
        let built = Inputs::default();
        let with_namespace = |name: &str| Inputs {
            namespaces: vec![from_value(json!({"metadata": {"name": name}})).unwrap()],
            ..built.clone()
        };
        for (change, inputs, expected) in [
            ("nothing", built.clone(), (true, true)),
            ("a namespace", with_namespace("shop"), (true, true)),
            ("the copy of the owners", with_namespace(COPY_NAMESPACE), (true, false)),
            ("their journal", with_namespace(JOURNAL_NAMESPACE), (true, false)),
            ("a class", Inputs { classes: vec![Arc::default()], ..built.clone() }, (false, false)),
            ("a Gateway", Inputs { gateway_objects: Some(Arc::default()), ..built.clone() }, (false, true)),
        ] {
            assert_eq!((built.has_same_settings(&inputs), built.has_same_record(&inputs)), expected, "{change}");
        }
    }
}
