//! Where the cluster's own ingresses are reached: at the nodes' own addresses. And what is wrong with their annotations.

use std::sync::Arc;

use client::{
    Key,
    ingress::{Annotations, is_served},
    object,
};
use k8s_openapi::api::networking::v1::{
    Ingress, IngressClass, IngressLoadBalancerIngress, IngressLoadBalancerStatus, IngressStatus,
};

use crate::plan::{Note, Plan, Step, Write, reference, value};

/// Where nodes answer for ingresses.
pub const PORTS: [i32; 2] = [80, 443];

/// `holder` is a service that has one of [`PORTS`] to itself.
pub fn plan(
    ingress: &Ingress,
    classes: &[Arc<IngressClass>],
    addresses: &[String],
    holder: Option<(i32, Key)>,
) -> Plan {
    if !is_served(ingress, classes) || object::is_deleting(ingress) {
        return Plan::nothing();
    }
    let mut plan = place(ingress, addresses);
    if let Some((port, service)) = holder {
        let why = format!("The nodes' port {port} is that of the service {service}: no ingress is reached there");
        plan = plan.tell(reference(ingress), Note::warning("PortTaken", why));
    }
    for wrong in Annotations::of(ingress).wrong {
        let reason = if wrong.refuses() { "UnsupportedAnnotation" } else { "InvalidAnnotation" };
        plan = plan.tell(reference(ingress), Note::warning(reason, wrong.to_string()));
    }
    plan
}

fn place(ingress: &Ingress, addresses: &[String]) -> Plan {
    let old = ingress.status.clone().unwrap_or_default();
    let all = addresses
        .iter()
        .map(|ip| IngressLoadBalancerIngress { ip: Some(ip.clone()), ..IngressLoadBalancerIngress::default() });
    let all = Some(all.collect::<Vec<_>>()).filter(|all| !all.is_empty());
    let new = IngressStatus { load_balancer: Some(IngressLoadBalancerStatus { ingress: all }) };
    let is_same = |status: &IngressStatus| status.load_balancer.clone().unwrap_or_default();
    if is_same(&old) == is_same(&new) {
        return Plan::nothing();
    }
    Plan::nothing().then(Step::together(Write::status(ingress, &value(&old), &value(&new)).into_iter().collect()))
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::networking::v1::{IngressClassSpec, IngressSpec};
    use serde_json::json;

    use super::*;
    use crate::{plan::Action, testing::meta};

    #[test]
    fn ours_are_at_the_nodes() {
        let ingress = |class: Option<&str>| {
            let spec = IngressSpec { ingress_class_name: class.map(str::to_owned), ..IngressSpec::default() };
            Ingress { metadata: meta("web"), spec: Some(spec), status: None }
        };
        let class = |name: &str, controller: &str| {
            let spec = IngressClassSpec { controller: Some(controller.to_owned()), parameters: None };
            Arc::new(IngressClass { metadata: meta(name), spec: Some(spec) })
        };
        let classes = [class("public", "minik8s.io/ingress"), class("nginx", "k8s.io/ingress-nginx")];
        let addresses = ["10.0.0.1".to_owned()];
        let written = |class: Option<&str>| {
            let plan = plan(&ingress(class), &classes, &addresses, None);
            plan.writes().find_map(|write| match &write.action {
                Action::Merge { patch, .. } => Some(patch["status"].clone()),
                _ => None,
            })
        };
        let at = json!({"loadBalancer": {"ingress": [{"ip": "10.0.0.1"}]}});
        for (class, expected) in [
            (None, Some(&at)),
            (Some("minik8s"), Some(&at)),
            (Some("public"), Some(&at)),
            (Some("nginx"), None),
            (Some("other"), None),
        ] {
            assert_eq!(written(class).as_ref(), expected, "{class:?}");
            let told = plan(&ingress(class), &classes, &addresses, Some((80, Key::new("shop", "web")))).told;
            assert_eq!(format!("{told:?}").contains("port 80"), expected.is_some(), "{class:?}: {told:?}");
        }
    }

    #[test]
    fn a_wrong_annotation_is_named() {
        let prefix = "nginx.ingress.kubernetes.io";
        let refused = format!("All its requests are refused: the annotation {prefix}/auth-type is not supported");
        let ignored = format!("The annotation {prefix}/proxy-read-timeout must be a number of seconds");
        for (name, value, wanted) in [
            ("auth-type", "basic", vec![Note::warning("UnsupportedAnnotation", refused)]),
            ("proxy-read-timeout", "long", vec![Note::warning("InvalidAnnotation", ignored)]),
            ("proxy-read-timeout", "60", vec![]),
        ] {
            let mut metadata = meta("web");
            metadata.annotations = Some([(format!("{prefix}/{name}"), value.to_owned())].into());
            let told = plan(&Ingress { metadata, ..Ingress::default() }, &[], &[], None).told;
            assert_eq!(told.into_iter().filter_map(|told| told.done).collect::<Vec<_>>(), wanted);
        }
    }
}
