//! An IngressClass stands for ingress-nginx, but is older than the defaults that such a class gets.

use api::net::ingress_class::{CONTROLLER, NGINX_DEFAULTS, NGINX_DEFAULTS_ANNOTATION, stands_for_nginx};

use crate::{
    diagnosis::{Diagnosis, Problem},
    index::Index,
    text,
    views::View,
};

pub fn check<'a>(index: &Index<'a>, diagnosis: &mut Diagnosis<'a>) {
    for class in index.cluster.ingress_classes.live() {
        let lacks_defaults = class.spec.controller == CONTROLLER
            && stands_for_nginx(class.name())
            && !class.metadata.annotations.contains_key(NGINX_DEFAULTS_ANNOTATION);
        let mut ingresses = index.cluster.ingresses.live().filter(|it| it.class() == Some(class.name()));
        if !lacks_defaults || !ingresses.any(|it| !it.spec.tls.is_empty() && index.serves(it)) {
            continue;
        }
        let name = text::name(class.name());
        if diagnosis.is_for_upgrade {
            let problem = Problem::new(class.id(), "Plain HTTP to the hosts with TLS is redirected to HTTPS")
                .evidence("Behind a proxy that ends TLS, clients loop until --ingress-trusted-proxies names that proxy")
                .next(format!("kubectl annotate ingressclass {name} {NGINX_DEFAULTS_ANNOTATION}=none"));
            diagnosis.report(problem.warning());
        } else {
            let cause = "Unlike with ingress-nginx, hosts with TLS also serve plain HTTP, and send no HSTS header";
            let defaults = NGINX_DEFAULTS.join(",");
            let problem = Problem::new(class.id(), cause)
                .evidence(&format!("To keep that, set the annotation {NGINX_DEFAULTS_ANNOTATION} to none"))
                .next(format!("kubectl annotate ingressclass {name} {NGINX_DEFAULTS_ANNOTATION}={defaults}"));
            diagnosis.report(problem.warning());
        }
    }
}
