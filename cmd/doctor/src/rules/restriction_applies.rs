//! A restriction holds where its owner may not expect it. That is no fault, so only an upgrade and a user who names the
//! object see it.

use api::well_known::{LOCAL_PROVISIONER, SOURCE_RANGES_ANNOTATION};
use shared::ingress::acme;

use crate::{
    diagnosis::{Diagnosis, Problem},
    index::Index,
    views::{View, network::Service},
};

pub fn check<'a>(index: &Index<'a>, diagnosis: &mut Diagnosis<'a>) {
    for ingress in index.cluster.ingresses.live().filter(|ingress| index.serves(ingress)) {
        for annotation in index.settings(ingress).guards.translated {
            let problem = Problem::new(ingress.id(), "An annotation of another controller applies to the Ingress");
            let advice = format!("To skip {annotation}, list it in ingress.minik8s.io/ignore-annotations");
            diagnosis.report(problem.evidence(&advice).distinguished_by(&annotation).next_edit().on_request());
        }
    }
    for service in index.cluster.services.live().filter(|service| has_restricted_node_port(service)) {
        let problem = Problem::new(service.id(), "The source ranges of the Service also hold at its node ports");
        diagnosis.report(problem.evidence("Add the range of each client that uses them").next_edit().on_request());
    }
    if diagnosis.is_for_upgrade {
        check_before_upgrade(index, diagnosis);
    }
}

/// Names what 0.3.0 did not enforce, and what afterwards is either usual or has an event.
fn check_before_upgrade<'a>(index: &Index<'a>, diagnosis: &mut Diagnosis<'a>) {
    let requests_certificate =
        |view: &dyn View| view.meta().annotations.get(acme::REQUEST_ANNOTATION).is_some_and(|value| value == "true");
    let ingresses = index.cluster.ingresses.live().filter(|it| index.serves(it) && requests_certificate(*it));
    let ingresses = ingresses.filter(|it| {
        let settings = index.settings(it);
        settings.ssl_redirect.is_none() && !settings.force_ssl_redirect && !settings.class_defaults.redirects_to_https
    });
    let gateways = index.cluster.gateways.live().filter(|it| requests_certificate(*it));
    for id in ingresses.map(View::id).chain(gateways.map(View::id)) {
        let problem = Problem::new(id, "Plain HTTP to the hosts with an ACME certificate is redirected to HTTPS");
        let advice = "If TLS ends at a proxy in front of the nodes, name that in --ingress-trusted-proxies. To keep \
                      plain HTTP for an Ingress, set nginx.ingress.kubernetes.io/ssl-redirect to false";
        diagnosis.report(problem.evidence(advice).warning());
    }
    let classes = index.cluster.storage_classes.live();
    for class in classes.filter(|class| class.provisioner == LOCAL_PROVISIONER && !class.parameters.is_empty()) {
        let problem =
            Problem::new(class.id(), "The class provisions no volume, because its parameters are unsupported");
        diagnosis.report(problem.evidence("Create the class again without them. Bound claims keep working").warning());
    }
}

fn has_restricted_node_port(service: &Service) -> bool {
    let has_ranges = !service.spec.load_balancer_source_ranges.is_empty()
        || service.metadata.annotations.contains_key(SOURCE_RANGES_ANNOTATION);
    let is_built_in = service.spec.r#type == "LoadBalancer" && service.spec.load_balancer_class.is_none();
    is_built_in && has_ranges && service.spec.ports.iter().any(|port| port.node_port != 0)
}
