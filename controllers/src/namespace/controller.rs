//! The namespace controller, which deletes the contents of terminating namespaces.

use std::{sync::Arc, time::Duration};

use api::json::items;
use client::{Client, Key, Metadata, NotSynced, object};
use http::Method;
use jiff::Timestamp;
use serde::Deserialize;
use serde_json::Value;
use tokio::sync::mpsc;

use crate::{
    framework::{
        builder::ControllerBuilder,
        caches::Caches,
        plan::{ObjectRef, Plan, Resource},
        runner::{Controller, Enqueue, ReconcileError, Triggers},
        workqueue::WorkItem,
    },
    namespace,
};

/// Poll interval for objects in aggregated API servers, which are not watched.
const AGGREGATED_POLL_INTERVAL: Duration = Duration::from_secs(2);

/// Starts the controller. Returns a channel on which the garbage collector enqueues namespaces.
pub fn start(builder: &mut ControllerBuilder<'_>) -> mpsc::Sender<Enqueue> {
    let caches = builder.caches().clone();
    let triggers = Triggers::new().on(&caches.namespaces, "the namespace changed", |change| match &change.new {
        Some(namespace) if object::is_deleting(&**namespace) => vec![change.key.clone()],
        _ => Vec::new(),
    });
    let sender = triggers.sender();
    builder.run(Arc::new(NamespaceController { client: builder.executor.client.clone(), caches }), triggers);
    sender
}

struct NamespaceController {
    client: Client,
    caches: Caches,
}

impl Controller for NamespaceController {
    const NAME: &'static str = "namespace-controller";
    const WORKERS: usize = 4;

    fn keys(&self) -> Result<Vec<Key>, NotSynced> {
        let namespaces = self.caches.namespaces.read()?.list();
        Ok(namespaces.iter().filter(|n| object::is_deleting(&***n)).map(|n| Key::of(&**n)).collect())
    }

    async fn plan(&self, item: &WorkItem, now: Timestamp) -> Result<Plan, ReconcileError> {
        let namespace = self.caches.namespaces.read()?.by_key(&item.key);
        let Some(namespace) = namespace.filter(|n| object::is_deleting(&**n)) else { return Ok(Plan::nothing()) };
        if let Some(delay) = namespace::remaining_grace_period(&namespace, now) {
            return Ok(Plan::nothing().requeue_after(Some(delay)));
        }
        let mut remaining: Vec<namespace::RemainingObjects> = Vec::new();
        let catalog = self.caches.catalog().borrow().clone();
        for kind in catalog.iter().filter(|k| k.namespaced() && k.alias.is_none() && k.verbs.contains(&"list")) {
            // All versions of a kind serve the same objects.
            if remaining.iter().any(|remaining| remaining.resource.is_of(kind)) {
                continue;
            }
            let objects = self.client.list_metadata(kind, &item.key.name).await?.items;
            if !objects.is_empty() {
                remaining.push(namespace::RemainingObjects { resource: Resource::of_kind(kind), objects });
            }
        }
        let (aggregated, mut errors) =
            (namespace::aggregated_resources(&catalog), namespace::undiscovered_apis(&catalog));
        for resource in &aggregated {
            let collection = ObjectRef::named(resource.clone(), &item.key.name, "");
            match self.client.call::<Value>(Method::GET, collection.path(), None).await {
                Ok(list) => {
                    let metadata_of = |object: &Value| Metadata::deserialize(&object["metadata"]).unwrap_or_default();
                    let objects: Vec<Metadata> = items(&list, "items").iter().map(metadata_of).collect();
                    if !objects.is_empty() {
                        remaining.push(namespace::RemainingObjects { resource: resource.clone(), objects });
                    }
                }
                Err(error) => errors.push(error.to_string()),
            }
        }
        let plan = namespace::plan(&namespace::Input {
            namespace: &namespace,
            remaining: &remaining,
            discovery_errors: &errors,
            now,
        });
        Ok(if aggregated.is_empty() && errors.is_empty() {
            plan
        } else {
            plan.requeue_after(Some(AGGREGATED_POLL_INTERVAL))
        })
    }
}
