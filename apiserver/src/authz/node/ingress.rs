//! The Secrets and ConfigMaps that every node may read, because its built-in Ingress and Gateway proxy needs them.

use std::sync::Arc;

use api::{
    json::{items, non_empty_str, str_field},
    meta,
    net::{
        gateway::{self, GatewayGraph, Listener, Objects, Reference},
        ingress_class,
    },
    resource::AsApiResource,
    well_known::DEFAULT_CERTIFICATE_ANNOTATION,
};
use kinds::{catalog::built_in, status::Status};
use serde_json::Value;

use crate::{
    authz::node_graph::{ReferenceKind, ReferencedObject},
    storage::{Storage, keys},
};

/// Annotations of an Ingress that name a Secret of its own namespace, as `NAME` or `NAMESPACE/NAME`.
const SECRET_ANNOTATIONS: [&str; 2] =
    ["nginx.ingress.kubernetes.io/auth-secret", "nginx.ingress.kubernetes.io/auth-tls-secret"];

/// Whether an Ingress or IngressClass of the built-in controller names the Secret. Every node then needs it.
pub fn is_ingress_secret(storage: &Storage, secret: &ReferencedObject) -> Result<bool, Status> {
    let kind = |plural| built_in().by_plural("networking.k8s.io", "v1", plural).expect("both kinds are built in");
    let classes = list_stored(storage, kind("ingressclasses"), "")?;
    let is_built_in = |name: &str| {
        let class = classes.iter().find(|class| meta::name(class) == name);
        class.is_some_and(|class| str_field(&class["spec"], "controller") == ingress_class::CONTROLLER)
    };
    let full_name = format!("{}/{}", secret.namespace, secret.name);
    let is_default_of =
        |class: &Value| meta::annotation(class, DEFAULT_CERTIFICATE_ANNOTATION) == Some(full_name.as_str());
    if classes.iter().any(|class| is_default_of(class) && is_built_in(meta::name(class))) {
        return Ok(true);
    }
    let (range, state) = (keys::collection(kind("ingresses"), &secret.namespace), storage.store.snapshot());
    for kv in state.range(&range.start, &range.end) {
        let kv = kv?;
        let (ingress, names_secret) =
            (storage.parse_cache.of(&kv), |tls: &Value| str_field(tls, "secretName") == secret.name);
        let spec = &ingress["spec"];
        let class = (
            non_empty_str(spec, "ingressClassName"),
            meta::annotation(&ingress, ingress_class::LEGACY_CLASS_ANNOTATION),
        );
        let mut annotated =
            SECRET_ANNOTATIONS.into_iter().filter_map(|name| meta::annotation(&ingress, name)).map(str::trim);
        if (items(spec, "tls").iter().any(names_secret)
            || annotated.any(|name| name == secret.name || name == full_name))
            && ingress_class::is_built_in_class(class.0, class.1, is_built_in)
        {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Whether a built-in Gateway uses the Secret (across namespaces only with a ReferenceGrant), or a BackendTLSPolicy the
/// ConfigMap.
pub fn is_gateway_reference(storage: &Storage, object: &ReferencedObject) -> Result<bool, Status> {
    match object.kind {
        ReferenceKind::Secret => {
            let mut objects = Objects::new();
            for plural in ["gatewayclasses", "gateways", "referencegrants"] {
                let entries = list_stored(storage, gateway::kind(plural), "")?.into_iter();
                let keyed =
                    |item: Arc<Value>| ((meta::namespace(&item).to_owned(), meta::name(&item).to_owned()), item);
                objects.insert(plural.to_owned(), entries.map(keyed).collect());
            }
            let graph = GatewayGraph { objects: &objects, namespaces: &[] };
            let is_secret = |reference: &Reference<'_>| {
                (reference.namespace, reference.name) == (&*object.namespace, &*object.name)
            };
            let uses_secret = |listener: &Listener<'_>| {
                graph.certificates(listener).is_ok_and(|entries| entries.iter().any(is_secret))
            };
            Ok(graph.gateways().into_iter().any(|gateway| gateway::listeners(gateway).iter().any(uses_secret)))
        }
        ReferenceKind::ConfigMap => {
            let policies = list_stored(storage, gateway::kind("backendtlspolicies"), &object.namespace)?;
            let trusts = |policy: &Arc<Value>| {
                gateway::ca_config_maps(policy).is_ok_and(|entries| entries.contains(&&*object.name))
            };
            Ok(policies.iter().any(trusts))
        }
        ReferenceKind::ServiceAccount | ReferenceKind::Claim | ReferenceKind::DeviceClaim => Ok(false),
    }
}

/// Lists a kind in one namespace, or in all if it is empty.
fn list_stored(storage: &Storage, kind: &impl AsApiResource, namespace: &str) -> Result<Vec<Arc<Value>>, Status> {
    let range = keys::collection_of(&kind.api_resource(), namespace);
    let state = storage.store.snapshot();
    state.range(&range.start, &range.end).map(|kv| kv.map(|kv| storage.parse_cache.of(&kv))).collect()
}
