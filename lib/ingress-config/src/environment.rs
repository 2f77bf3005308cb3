//! What decides on the settings of an Ingress, besides its own annotations. Pure.

use std::{collections::BTreeMap, sync::Arc};

use api::net::ingress_class::NGINX_DEFAULTS_ANNOTATION;
use client::object;
use k8s_openapi::api::networking::v1::{Ingress, IngressClass};

use super::{ClassDefaults, Middlewares, class_name, classes::Classes, hosts::Sharing};

/// The default one has no Middleware, so an Ingress that names one is refused.
#[derive(Debug, Default)]
pub struct Environment {
    pub class_defaults: BTreeMap<String, ClassDefaults>,
    pub classes: Classes,
    pub sharing: Sharing,
    pub middlewares: Arc<Middlewares>,
}

impl Environment {
    pub fn new(classes: &[Arc<IngressClass>], middlewares: Arc<Middlewares>) -> Environment {
        let defaults = classes.iter().filter_map(|class| {
            let text = object::annotation(&**class, NGINX_DEFAULTS_ANNOTATION)?;
            Some((object::name(&**class).to_owned(), ClassDefaults::parse(text)))
        });
        Environment {
            class_defaults: defaults.collect(),
            classes: Classes::new(classes),
            sharing: Sharing::of(classes),
            middlewares,
        }
    }

    pub(super) fn class_defaults(&self, ingress: &Ingress) -> ClassDefaults {
        let defaults = match class_name(ingress) {
            Some(class) => self.class_defaults.get(class),
            None => self.class_defaults.get(&super::acme::class_name()),
        };
        defaults.copied().unwrap_or_default()
    }
}
