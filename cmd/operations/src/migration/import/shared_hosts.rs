//! Shares the hosts that several imported namespaces use, because other ingress controllers give a host no owner.

use std::sync::Arc;

use api::{
    meta,
    net::{
        gateway::{self, GatewayGraph, Objects},
        ingress_class, middleware,
    },
};
use client::object::{self, from_value};
use ingress_config::{
    Annotations, Environment, Middlewares,
    hosts::{OWNERS_ANNOTATION, Sharing, claims},
};
use k8s_openapi::api::{
    core::v1::Namespace,
    networking::v1::{Ingress, IngressClass},
};
use reporting::{Context, Reporter, Result};
use serde_json::{Value, json};

use crate::{
    cluster::Cluster,
    migration::{group_kind, plan::Plan},
};

/// Updates the target's built-in IngressClass. Call it before the objects are created.
pub async fn share(source_class: Option<&Value>, target: &Cluster, plan: &Plan, reporter: &Reporter) -> Result<()> {
    let class = built_in_class();
    let Some(existing) = target.get(&class).await? else { return Ok(()) };
    let objects: Vec<&Value> = plan.steps.iter().map(|step| &step.object).collect();
    let before = sharing_of(&existing);
    let after = extend(before.clone(), source_class, &objects);
    if after == before {
        return Ok(());
    }
    let annotations = after.to_annotations();
    let patch = json!({"metadata": {"annotations": annotations}});
    target.merge_patch(&class, &patch).await.context("share the hosts that several namespaces use")?;
    let names: Vec<&str> = annotations.into_keys().collect();
    reporter.info(format!(
        "Namespaces share Ingress hosts, certificates, CAs or Middlewares: see {} on the IngressClass minik8s.",
        names.join(", ")
    ));
    Ok(())
}

pub fn built_in_class() -> Value {
    let mut class = ingress_class::built_in_class();
    class["apiVersion"] = "networking.k8s.io/v1".into();
    class["kind"] = "IngressClass".into();
    class
}

/// Adds what the source shares. If it gives hosts owners, its objects include those that it refuses.
fn extend(mut sharing: Sharing, source_class: Option<&Value>, objects: &[&Value]) -> Sharing {
    if let Some(class) = source_class {
        let declared = sharing_of(class);
        sharing.hosts.extend(declared.hosts);
        sharing.catch_all_namespaces.extend(declared.catch_all_namespaces);
        sharing.certificate_namespaces.extend(declared.certificate_namespaces);
        sharing.middleware_namespaces.extend(declared.middleware_namespaces);
        sharing.client_ca_namespaces.extend(declared.client_ca_namespaces);
        if meta::annotation(class, OWNERS_ANNOTATION).is_some() {
            return sharing;
        }
    }
    let of_kind = |kind: (&'static str, &'static str)| objects.iter().filter(move |it| group_kind(it) == kind);
    let ingresses: Vec<Arc<Ingress>> =
        of_kind(("networking.k8s.io", "Ingress")).filter_map(|it| from_value(it).ok()).collect();
    let classes: Vec<Arc<IngressClass>> =
        of_kind(("networking.k8s.io", "IngressClass")).filter_map(|it| from_value(it).ok()).collect();
    let namespaces: Vec<Arc<Namespace>> = of_kind(("", "Namespace")).filter_map(|it| from_value(it).ok()).collect();
    let gateway_class = json!({"apiVersion": format!("{}/v1", gateway::GROUP), "kind": "GatewayClass",
        "metadata": {"name": gateway::CLASS}, "spec": {"controllerName": gateway::CONTROLLER}});
    let mut gateways = Objects::new();
    for object in objects.iter().copied().chain([&gateway_class]) {
        if let Some(kind) = gateway::kinds().iter().find(|kind| group_kind(object) == (gateway::GROUP, &*kind.kind)) {
            let key = (meta::namespace(object).to_owned(), meta::name(object).to_owned());
            gateways.entry(kind.plural.to_string()).or_default().insert(key, Arc::new(object.clone()));
        }
    }
    let claims = claims(&ingresses, &classes, GatewayGraph { objects: &gateways, namespaces: &namespaces });
    sharing.adopt(&claims, &ingresses, &classes);
    let specs = objects.iter().filter(|it| middleware::is_kind(group_kind(it).0, group_kind(it).1));
    let middlewares = Middlewares::new(specs.map(|it| (meta::namespace(it), meta::name(it), &it["spec"])));
    let mut with_all_cas = Environment::default();
    with_all_cas.sharing.client_ca_namespaces.insert("*".to_owned());
    for ingress in &ingresses {
        let client_auth = Annotations::in_environment(ingress, &with_all_cas).access.client_auth;
        let lender = client_auth.and_then(|auth| auth.secret).map(|secret| secret.namespace);
        sharing.client_ca_namespaces.extend(lender.filter(|lender| lender != object::namespace(&**ingress)));
        let names = object::annotation(&**ingress, middleware::ANNOTATION).unwrap_or_default();
        let others = middlewares.other_namespaces(names, object::namespace(&**ingress));
        sharing.middleware_namespaces.extend(others);
    }
    sharing
}

fn sharing_of(class: &Value) -> Sharing {
    Sharing::from_annotations(|name| meta::annotation(class, name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shares_the_middlewares_and_cas_that_other_namespaces_use() {
        let [used, unused] = ["infra", "other"].map(|namespace| {
            json!({"apiVersion": "traefik.io/v1alpha1", "kind": "Middleware",
                "metadata": {"namespace": namespace, "name": "lan"}})
        });
        let ingress = json!({"apiVersion": "networking.k8s.io/v1", "kind": "Ingress",
            "metadata": {"namespace": "a", "annotations": {middleware::ANNOTATION: "b@file,infra-lan@kubernetescrd",
                "nginx.ingress.kubernetes.io/auth-tls-secret": "pki/ca"}}});
        let sharing = extend(Sharing::default(), None, &[&used, &unused, &ingress]);
        assert_eq!(Vec::from_iter(sharing.middleware_namespaces), ["infra"]);
        assert_eq!(Vec::from_iter(sharing.client_ca_namespaces), ["pki"]);
    }

    #[test]
    fn shares_a_host_unless_the_source_refused_it() {
        let [first, second] = ["a", "b"].map(|namespace| {
            json!({"apiVersion": "networking.k8s.io/v1", "kind": "Ingress", "metadata": {"namespace": namespace},
                "spec": {"rules": [{"host": "x.org"}]}})
        });
        let with_owners = json!({"metadata": {"annotations": {OWNERS_ANNOTATION: "{}"}}});
        for (source_class, is_shared) in [(None, true), (Some(&with_owners), false)] {
            let sharing = extend(Sharing::default(), source_class, &[&first, &second]);
            assert_eq!(sharing.hosts.contains("x.org"), is_shared);
        }
    }
}
