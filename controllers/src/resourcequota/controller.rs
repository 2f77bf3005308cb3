//! The ResourceQuota controller. It recomputes usage when limits change or resources are released.

use std::sync::Arc;

use client::{Client, Key, NotSynced, object};
use http::Method;
use jiff::Timestamp;
use kinds::{catalog::Catalog, kind::Kind, policy::quota::depends_on_content};
use serde_json::Value;
use shared::views::pod::Pod;
use tokio::sync::mpsc;

use crate::{
    framework::{
        builder::ControllerBuilder,
        caches::Caches,
        mappers::all_keys,
        plan::{ObjectRef, Plan, Resource},
        pod_util,
        runner::{Controller, Enqueue, ReconcileError, Triggers},
        workqueue::WorkItem,
    },
    resourcequota,
};

/// Starts the controller. The returned channel enqueues quotas after a deletion.
pub fn start(builder: &mut ControllerBuilder<'_>) -> mpsc::Sender<Enqueue> {
    let caches = builder.caches().clone();
    let (termination_caches, resize_caches) = (caches.clone(), caches.clone());
    let triggers = Triggers::new()
        // Ignore usage updates from admission, which are already correct.
        .on(&caches.quotas, "the limits changed", |change| match &change.new {
            Some(quota) if resourcequota::needs_sync(quota) => vec![change.key.clone()],
            _ => Vec::new(),
        })
        .try_on(&caches.pods, "a pod has ended", move |change| {
            let is_terminated = |pod: &Arc<_>| pod_util::is_finished(pod) || object::is_deleting(&**pod);
            let just_terminated =
                change.new.as_ref().is_some_and(is_terminated) && !change.old.as_ref().is_some_and(is_terminated);
            Ok(if just_terminated { termination_caches.quotas_in(&change.key.namespace)? } else { Vec::new() })
        })
        .try_on(&caches.pods, "a pod was resized", move |change| {
            let resources_of = |pod: &Option<Arc<Pod>>| {
                let status = pod.as_ref()?.status.as_ref()?;
                Some((status.allocated_resources, status.resources)).filter(|resources| *resources != (None, None))
            };
            let is_resized =
                resources_of(&change.old).is_some_and(|old| resources_of(&change.new).is_some_and(|new| new != old));
            Ok(if is_resized { resize_caches.quotas_in(&change.key.namespace)? } else { Vec::new() })
        });
    let sender = triggers.sender();
    builder.run(Arc::new(ResourceQuotaController { client: builder.executor.client.clone(), caches }), triggers);
    sender
}

struct ResourceQuotaController {
    client: Client,
    caches: Caches,
}

impl Controller for ResourceQuotaController {
    const NAME: &'static str = "resourcequota-controller";
    const WORKERS: usize = 4;

    fn keys(&self) -> Result<Vec<Key>, NotSynced> {
        all_keys(&self.caches.quotas)
    }

    async fn plan(&self, item: &WorkItem, now: Timestamp) -> Result<Plan, ReconcileError> {
        let Some(quota) = self.caches.quotas.read()?.by_key(&item.key) else { return Ok(Plan::nothing()) };
        let catalog = self.caches.catalog().borrow().clone();
        let mut objects = Vec::new();
        for (group, plural) in resourcequota::counted_resources(&quota) {
            // A resource that is not served has no objects.
            let Some(kind) = served(&catalog, group, plural) else { continue };
            objects.push((kind.clone(), self.list(kind, &item.key.namespace).await?));
        }
        Ok(resourcequota::plan(&resourcequota::Input { quota: &quota, objects: &objects, now }))
    }
}

fn served<'c>(catalog: &'c Catalog, group: &str, plural: &str) -> Option<&'c Arc<Kind>> {
    catalog.iter().find(|kind| kind.group == group && kind.plural == plural && kind.verbs.contains(&"list"))
}

impl ResourceQuotaController {
    async fn list(&self, kind: &Arc<Kind>, namespace: &str) -> client::Result<Vec<Value>> {
        if !depends_on_content(kind) {
            return Ok(vec![Value::Null; self.client.list_metadata(kind, namespace).await?.items.len()]);
        }
        let namespace = if kind.namespaced() { namespace } else { "" };
        let path = ObjectRef::named(Resource::of_kind(kind), namespace, "").path();
        let mut list: Value = self.client.call(Method::GET, path, None).await?;
        Ok(list["items"].as_array_mut().map(std::mem::take).unwrap_or_default())
    }
}
