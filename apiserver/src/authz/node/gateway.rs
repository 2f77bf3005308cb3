//! The Secrets and ConfigMaps that every node may read, because its built-in proxy needs them for Gateways.

use std::sync::Arc;

use api::{
    meta,
    net::gateway::{self, GatewayGraph, Listener, Objects, Reference},
    resource::AsApiResource,
};
use kinds::status::Status;
use serde_json::Value;

use crate::{
    authz::node_graph::{ReferenceKind, ReferencedObject},
    storage::{Storage, keys},
};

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
