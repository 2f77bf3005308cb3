//! Judges the Ingresses of an import with the code of the built-in ingress. Pure.

use std::sync::Arc;

use api::{
    json::{items, str_field},
    meta,
    net::middleware,
};
use client::object::from_value;
use ingress_config::{
    Annotations, Environment, Middlewares, class_name, has_built_in_controller, is_disabled, is_served, service_guards,
};
use k8s_openapi::api::networking::v1::{Ingress, IngressClass};
use serde_json::Value;

use crate::migration::{
    ObjectId, classes, group_kind,
    plan::{Action, Plan, Target},
};

pub fn find<'a>(plan: &'a Plan, target: &Target) -> Vec<(&'a ObjectId, String)> {
    let created = || plan.steps.iter().filter(|step| step.action == Action::Create);
    let objects = || target.objects.values().chain(created().map(|step| &step.object));
    let classes = objects().filter(|it| group_kind(it) == classes::INGRESS).filter_map(|it| from_value(it).ok());
    let classes: Vec<Arc<IngressClass>> = classes.collect();
    let middlewares = objects().filter(|it| middleware::is_kind(group_kind(it).0, group_kind(it).1));
    let middlewares = Middlewares::new(middlewares.map(|it| (meta::namespace(it), meta::name(it), &it["spec"])));
    let mut environment = Environment::new(&classes, Arc::new(middlewares));
    // The import shares those that its Ingresses use.
    environment.sharing.middleware_namespaces.insert("*".to_owned());
    environment.sharing.client_ca_namespaces.insert("*".to_owned());

    let mut found = Vec::new();
    for step in created().filter(|step| group_kind(&step.object) == ("networking.k8s.io", "Ingress")) {
        let Ok(ingress) = from_value::<Ingress>(&step.object) else { continue };
        if !is_served(&ingress, &classes) {
            found.extend(lacks_controller(&ingress, &classes).map(|text| (&step.id, text)));
            continue;
        }
        let settings = Annotations::in_environment(&ingress, &environment);
        let mut texts = Vec::from_iter(settings.guards.unenforced.iter().map(ToString::to_string));
        texts.extend(settings.invalid.iter().map(|invalid| format!("{invalid}. Correct it in the source")));
        texts.extend(settings.guards.ignored_messages());
        for service in objects().filter(|object| is_backend(object, &step.object)) {
            let guards = from_value(service).map(|service| service_guards(&service)).unwrap_or_default();
            texts.extend(guards.iter().map(|guard| format!("{guard} on the Service {}", meta::name(service))));
        }
        found.extend(texts.into_iter().map(|text| (&step.id, text + ".")));
    }
    found
}

/// An Ingress of another controller's class is served by the copy of that controller.
fn lacks_controller(ingress: &Ingress, classes: &[Arc<IngressClass>]) -> Option<String> {
    let name = class_name(ingress);
    let class = classes.iter().find(|class| class.metadata.name.as_deref() == name);
    if class.is_some_and(|class| !has_built_in_controller(class)) {
        return None;
    }
    if is_disabled(classes) {
        return Some(
            "It is not served, since the target's ingress is disabled. Install a controller for it.".to_owned(),
        );
    }
    let name = name?;
    Some(format!("It is not served, since there is no IngressClass {name}. Add --ingress-class {name}=minik8s."))
}

fn is_backend(service: &Value, ingress: &Value) -> bool {
    if group_kind(service) != ("", "Service") || meta::namespace(service) != meta::namespace(ingress) {
        return false;
    }
    let paths = items(&ingress["spec"], "rules").iter().flat_map(|it| items(&it["http"], "paths"));
    let mut backends = paths.map(|path| &path["backend"]).chain([&ingress["spec"]["defaultBackend"]]);
    backends.any(|backend| str_field(&backend["service"], "name") == meta::name(service))
}
