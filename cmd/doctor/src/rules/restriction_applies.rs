//! A restriction holds where its owner may not expect it. That is no fault, so only an upgrade and a user who names the
//! object see it.

mod wildcards;

use std::collections::HashSet;

use api::well_known::{LOCAL_PROVISIONER, SOURCE_RANGES_ANNOTATION};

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
    check_https_redirects(index, diagnosis);
    wildcards::check(index, diagnosis);
    if diagnosis.is_for_upgrade {
        check_before_upgrade(index, diagnosis);
    }
}

/// The ingress does not count its own redirects, so no measurement shows the loop behind a proxy that ends TLS.
fn check_https_redirects<'a>(index: &Index<'a>, diagnosis: &mut Diagnosis<'a>) {
    let mut report = |id, advice| {
        let problem = Problem::new(id, "Plain HTTP to the hosts with an ACME certificate is redirected to HTTPS")
            .evidence("Behind a proxy that ends TLS, clients loop until --ingress-trusted-proxies names that proxy");
        diagnosis.report(problem.evidence(advice).next_edit().on_request());
    };
    for ingress in index.acme_redirects() {
        report(ingress.id(), "To keep plain HTTP, set nginx.ingress.kubernetes.io/ssl-redirect to false");
    }
    let cluster = index.cluster;
    let owners = cluster.gateways.live().chain(cluster.listener_sets.live()).filter(|_| !index.is_acme_disabled());
    for owner in owners.filter(|owner| index.acme_requester(owner.id()).is_some()) {
        report(owner.id(), "To keep plain HTTP, give it routes that are attached only to the HTTP listener");
    }
}

/// Names what the cluster enforces only after its upgrade, when each has an event or another rule.
/// See `api::release_0_3_0`.
fn check_before_upgrade<'a>(index: &Index<'a>, diagnosis: &mut Diagnosis<'a>) {
    let cluster = index.cluster;
    let served = cluster.ingresses.live().filter(|ingress| index.serves(ingress));
    let hosts: HashSet<_> = served.flat_map(|it| it.spec.paths().map(|path| (it.namespace(), path.host))).collect();
    for ingress in cluster.ingresses.live().filter(|ingress| !index.serves(ingress)) {
        let class = ingress.spec.ingress_class_name.as_deref();
        let lacks_class = class.is_some_and(|class| cluster.ingress_classes.is_missing("", class));
        if lacks_class && ingress.spec.paths().any(|path| hosts.contains(&(ingress.namespace(), path.host))) {
            let cause = "The IngressClass is missing, so the paths return 404 and reach no other Ingress of the host";
            let problem = Problem::new(ingress.id(), cause).evidence("Create the class, or delete the Ingress");
            diagnosis.report(problem.warning().next_edit());
        }
    }
    let classes = cluster.storage_classes.live();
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
