//! The Secrets and ConfigMaps that every node may read, because its built-in proxy needs them for Gateways.

use std::{collections::BTreeSet, sync::Arc};

use api::{
    meta,
    net::gateway::{self, GatewayGraph, Objects},
    resource::AsApiResource,
};
use kinds::{catalog::core, status::Status};
use serde::Deserialize;
use serde_json::Value;

use crate::{
    authz::node_graph::{ReferenceKind, ReferencedObject},
    storage::{Storage, keys},
};

/// Whether a built-in Gateway, one of its ListenerSets or a BackendTLSPolicy uses the object. Across namespaces, that
/// takes a ReferenceGrant.
pub fn is_gateway_reference(storage: &Storage, object: &ReferencedObject) -> Result<bool, Status> {
    match object.kind {
        ReferenceKind::Secret => is_listener_reference(storage, "Secret", object),
        ReferenceKind::ConfigMap => {
            let policies = list_stored(storage, gateway::kind("backendtlspolicies"), &object.namespace)?;
            let trusts = |policy: &Arc<Value>| {
                gateway::ca_config_maps(policy).is_ok_and(|entries| entries.contains(&&*object.name))
            };
            Ok(policies.iter().any(trusts) || is_listener_reference(storage, "ConfigMap", object)?)
        }
        ReferenceKind::ServiceAccount | ReferenceKind::Claim | ReferenceKind::DeviceClaim | ReferenceKind::Registry => {
            Ok(false)
        }
    }
}

fn is_listener_reference(storage: &Storage, kind: &str, object: &ReferencedObject) -> Result<bool, Status> {
    Ok(listener_references(storage, kind)?.contains(&(object.namespace.clone(), object.name.clone())))
}

/// Returns the namespaces and names of the objects of a kind that listeners use.
pub fn listener_references(storage: &Storage, kind: &str) -> Result<BTreeSet<(String, String)>, Status> {
    let mut objects = Objects::new();
    for plural in ["gatewayclasses", "gateways", "listenersets", "referencegrants"] {
        let entries = list_stored(storage, gateway::kind(plural), "")?.into_iter();
        let keyed = |item: Arc<Value>| ((meta::namespace(&item).to_owned(), meta::name(&item).to_owned()), item);
        objects.insert(plural.to_owned(), entries.map(keyed).collect());
    }
    let namespaces = namespaces_of_sets(storage, &objects)?.into_iter();
    let namespaces: Vec<_> = namespaces.filter_map(|it| Deserialize::deserialize(&*it).ok()).map(Arc::new).collect();
    let graph = GatewayGraph { objects: &objects, namespaces: &namespaces };
    let listeners = graph.listeners();
    let mut found = BTreeSet::new();
    for listener in listeners.all() {
        let references = graph.tls_references(listener).into_iter().filter(|to| to.kind == kind);
        found.extend(references.map(|to| (to.namespace.to_owned(), to.name.to_owned())));
    }
    Ok(found)
}

/// Returns the namespaces that have ListenerSets, for the selectors in `allowedListeners`.
fn namespaces_of_sets(storage: &Storage, objects: &Objects) -> Result<Vec<Arc<Value>>, Status> {
    let names: BTreeSet<&str> = objects["listenersets"].values().map(|set| meta::namespace(set)).collect();
    let has_selector = |gateway: &Arc<Value>| gateway["spec"]["allowedListeners"]["namespaces"]["from"] == "Selector";
    if names.is_empty() || !objects["gateways"].values().any(has_selector) {
        return Ok(Vec::new());
    }
    let stored = list_stored(storage, core("namespaces"), "")?;
    Ok(stored.into_iter().filter(|namespace| names.contains(meta::name(namespace))).collect())
}

/// Lists a kind in one namespace, or in all if it is empty.
fn list_stored(storage: &Storage, kind: &impl AsApiResource, namespace: &str) -> Result<Vec<Arc<Value>>, Status> {
    let range = keys::collection_of(&kind.api_resource(), namespace);
    let state = storage.store.snapshot();
    state.range(&range.start, &range.end).map(|kv| kv.map(|kv| storage.parse_cache.of(&kv))).collect()
}
