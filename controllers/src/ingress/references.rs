//! Warns about an IngressClass, Service or port that an Ingress names and that does not exist. Secrets are reported by
//! the nodes, which load them. Pure.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use api::net::ingress_class::{CONTROLLER, LEGACY_CLASS_ANNOTATION};
use client::object;
use ingress_config::{has_built_in_controller, is_disabled};
use jiff::Timestamp;
use k8s_openapi::{
    api::{
        core::v1::{Service, ServicePort},
        networking::v1::{Ingress, IngressClass, ServiceBackendPort},
    },
    apimachinery::pkg::util::intstr::IntOrString,
};

use crate::framework::{
    plan::{EventNote, Plan, reference},
    pod_util::remaining,
};

/// A new Ingress gets no warning for this long, because `kubectl apply` may create it before the objects that it names.
const CREATION_GRACE: Duration = Duration::from_secs(3);
/// An Ingress can have thousands of backends.
const MAX_BACKEND_EVENTS: usize = 8;

/// Adds the warnings to a plan, or a requeue if the Ingress is new.
pub fn report(plan: Plan, ingress: &Ingress, warnings: Vec<EventNote>, now: Timestamp) -> Plan {
    let created = ingress.metadata.creation_timestamp.as_ref();
    let grace_left = created.and_then(|created| remaining(created.0, CREATION_GRACE, now));
    if grace_left.is_some() && !warnings.is_empty() {
        return plan.requeue_after(grace_left);
    }
    warnings.into_iter().fold(plan, |plan, note| plan.with_event(reference(ingress), note))
}

/// Checks the class of an Ingress that the built-in controller does not serve.
pub fn missing_class(ingress: &Ingress, classes: &[Arc<IngressClass>]) -> Option<EventNote> {
    // The legacy annotation needs no IngressClass, so it counts only while there is no sign of another controller.
    let addresses = ingress.status.as_ref().and_then(|status| status.load_balancer.as_ref()?.ingress.as_ref());
    let is_unclaimed =
        addresses.is_none_or(Vec::is_empty) && classes.iter().all(|class| has_built_in_controller(class));
    let legacy = object::annotation(ingress, LEGACY_CLASS_ANNOTATION).filter(|_| is_unclaimed);
    let name = ingress.spec.as_ref().and_then(|spec| spec.ingress_class_name.as_deref()).or(legacy)?;
    if is_disabled(classes) || classes.iter().any(|class| object::name(&**class) == name) {
        return None;
    }
    // Never advise naming no class: the missing one may be meant for some clients only.
    let message =
        format!("IngressClass {name:?} not found: correct the name, or create it with the controller {CONTROLLER}");
    Some(EventNote::warning("IngressClassNotFound", message))
}

/// Checks the backends against the Services of the Ingress's namespace.
pub fn missing_backends(ingress: &Ingress, services: &[Arc<Service>]) -> Vec<EventNote> {
    let services: BTreeMap<&str, &Service> = services.iter().map(|item| (object::name(&**item), &**item)).collect();
    let (namespace, mut warnings) = (object::namespace(ingress), Vec::new());
    for backend in super::backends(ingress) {
        let warning = match services.get(backend.name.as_str()) {
            Some(service) => backend.port.as_ref().and_then(|port| missing_port(service, port)),
            None => {
                let message = format!("Backend Service {:?} not found in namespace {namespace:?}", backend.name);
                Some(EventNote::warning("ServiceNotFound", message))
            }
        };
        let warning = warning.filter(|warning| !warnings.contains(warning));
        warnings.extend(warning);
        if warnings.len() == MAX_BACKEND_EVENTS {
            break;
        }
    }
    warnings
}

/// Matches ports as the proxy does: a number may also be a `targetPort`, or any port of an ExternalName Service.
fn missing_port(service: &Service, wanted: &ServiceBackendPort) -> Option<EventNote> {
    let spec = service.spec.as_ref()?;
    let ports = spec.ports.as_deref().unwrap_or_default();
    let missing = match wanted.name.as_deref().filter(|name| !name.is_empty()) {
        Some(name) => ports.iter().all(|port| port.name.as_deref() != Some(name)).then(|| format!("{name:?}"))?,
        None if spec.type_.as_deref() == Some("ExternalName") => return None,
        None => {
            let number = wanted.number?;
            let matches =
                |port: &ServicePort| port.port == number || port.target_port == Some(IntOrString::Int(number));
            (!ports.iter().any(matches)).then(|| number.to_string())?
        }
    };
    let describe = |port: &ServicePort| match &port.name {
        Some(name) => format!("{} ({name})", port.port),
        None => port.port.to_string(),
    };
    let existing =
        if ports.is_empty() { "none".to_owned() } else { ports.iter().map(describe).collect::<Vec<_>>().join(", ") };
    let message = format!("Backend Service {:?} has no port {missing}: it has {existing}", object::name(service));
    Some(EventNote::warning("ServicePortNotFound", message))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, from_value, json};

    use super::*;

    fn ingress(object: Value) -> Ingress {
        from_value(object).expect("an Ingress")
    }

    #[test]
    fn missing_class_is_reported_unless_another_controller_may_serve_it() {
        let nginx = json!([{"metadata": {"name": "nginx"}, "spec": {"controller": "k8s.io/ingress-nginx"}}]);
        let disabled = json!([{"metadata": {"annotations": {"minik8s.io/disabled": "true"}}}]);
        let legacy = json!({"annotations": {LEGACY_CLASS_ANNOTATION: "traefik"}});
        let status = json!({"loadBalancer": {"ingress": [{"ip": "10.0.0.1"}]}});
        for (object, classes, is_reported) in [
            (json!({"spec": {"ingressClassName": "traefik"}}), nginx.clone(), true),
            (json!({"spec": {"ingressClassName": "traefik"}}), disabled, false),
            (json!({"spec": {"ingressClassName": "nginx"}}), nginx.clone(), false),
            (json!({"metadata": legacy}), json!([]), true),
            (json!({"metadata": legacy}), nginx, false),
            (json!({"metadata": legacy, "status": status}), json!([]), false),
        ] {
            let classes: Vec<Arc<IngressClass>> = from_value(classes).expect("classes");
            assert_eq!(missing_class(&ingress(object.clone()), &classes).is_some(), is_reported, "{object}");
        }
    }

    #[test]
    fn each_missing_backend_is_reported_once() {
        let services = json!([
            {"metadata": {"name": "web"}, "spec": {"ports": [{"name": "http", "port": 80, "targetPort": 8080}]}},
            {"metadata": {"name": "external"}, "spec": {"type": "ExternalName"}}]);
        let services: Vec<Arc<Service>> = from_value(services).expect("Services");
        for (name, port, expected) in [
            ("web", json!({"number": 80}), ""),
            ("web", json!({"number": 8080}), ""),
            ("web", json!({"name": "http"}), ""),
            ("external", json!({"number": 81}), ""),
            ("wbe", json!({"number": 80}), r#"Backend Service "wbe" not found in namespace "n""#),
            ("web", json!({"number": 81}), r#"Backend Service "web" has no port 81: it has 80 (http)"#),
            ("external", json!({"name": "a"}), r#"Backend Service "external" has no port "a": it has none"#),
        ] {
            let backend = json!({"service": {"name": name, "port": port}});
            let rules = json!([{"http": {"paths": [{"pathType": "Prefix", "backend": backend}]}}]);
            let object = json!({"metadata": {"namespace": "n"}, "spec": {"defaultBackend": backend, "rules": rules}});
            let warnings = missing_backends(&ingress(object), &services);
            assert_eq!(warnings.into_iter().map(|note| note.message).collect::<String>(), expected);
        }
    }

    #[test]
    fn new_ingress_gets_no_warning_yet() {
        let ingress = ingress(json!({"metadata": {"creationTimestamp": "1970-01-01T00:00:00Z"}}));
        for (second, count) in [(1, 0_usize), (10, 1)] {
            let (warnings, now) = (vec![EventNote::warning("A", "a")], Timestamp::from_second(second).expect("a time"));
            assert_eq!(report(Plan::nothing(), &ingress, warnings, now).events.len(), count);
        }
    }
}
