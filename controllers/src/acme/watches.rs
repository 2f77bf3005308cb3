//! Watches the ACME controller's inputs.

use std::{collections::BTreeSet, sync::Arc};

use api::{
    net::gateway::{self, Objects},
    resource::ApiResource,
};
use client::{Client, DynamicEvent, Key, Metadata, Subscription};
use k8s_openapi::api::{
    core::v1::Namespace,
    networking::v1::{Ingress, IngressClass},
};
use kinds::{
    catalog::{Catalog, core},
    kind::Kind,
};
use parking_lot::Mutex;
use shared::custom_cache::CustomCache;
use tokio::{
    sync::{Notify, mpsc, watch},
    task::JoinSet,
};

use crate::framework::{custom_kinds::served_kinds, executor::Executor};

/// Capacity of the channel of Secret and ConfigMap changes.
const EVENT_BUFFER: usize = 256;

pub struct Watches {
    ingresses: Subscription<Ingress>,
    classes: Subscription<IngressClass>,
    /// Their labels decide which ListenerSets a Gateway allows.
    namespaces: Subscription<Namespace>,
    catalog: watch::Receiver<Arc<Catalog>>,
    /// The resources that `gateways` watches.
    gateway_kinds: Vec<Arc<ApiResource>>,
    gateways: CustomCache,
    tracked: Arc<Mutex<Tracked>>,
    tracked_changed: Arc<Notify>,
    _tasks: JoinSet<()>,
}

impl Watches {
    pub fn start(Executor { client, caches, .. }: &Executor) -> Watches {
        let (mut tasks, (sender, events)) = (JoinSet::new(), mpsc::channel(EVENT_BUFFER));
        for plural in ["secrets", "configmaps"] {
            let (client, sender) = (client.clone(), sender.clone());
            tasks.spawn(async move { client.watch_kind::<Metadata, _>(Arc::clone(core(plural)), sender).await });
        }
        let tracked = Arc::new(Mutex::new(Tracked::default()));
        let tracked_changed = Arc::new(Notify::new());
        tasks.spawn(filter_events(events, Arc::clone(&tracked), Arc::clone(&tracked_changed)));
        Watches {
            ingresses: caches.ingresses.subscribe(),
            classes: caches.ingress_classes.subscribe(),
            namespaces: caches.namespaces.subscribe(),
            catalog: caches.catalog(),
            gateway_kinds: Vec::new(),
            gateways: CustomCache::start(client, &[]),
            tracked,
            tracked_changed,
            _tasks: tasks,
        }
    }

    /// Marks the caches' changes as seen, and returns the Gateway API objects once they have synced.
    pub fn observe(&mut self, client: &Client) -> Option<Arc<Objects>> {
        self.ingresses.skip();
        self.classes.skip();
        self.namespaces.skip();
        let served = served_kinds(&self.catalog.borrow_and_update(), gateway::kinds());
        if served != self.gateway_kinds {
            self.gateways = CustomCache::start(client, &served);
            self.gateway_kinds = served;
        }
        self.gateways.snapshot()
    }

    /// Sets the Secrets and ConfigMaps whose changes matter. Call it before reading them. Returns those of the previous
    /// call that have not changed since.
    pub fn track(&self, keys: BTreeSet<Key>) -> BTreeSet<Key> {
        self.tracked.lock().replace(keys)
    }

    pub async fn changed(&mut self) {
        tokio::select! {
            Some(_) = self.ingresses.next() => {}
            Some(_) = self.classes.next() => {}
            Some(_) = self.namespaces.next() => {}
            Ok(()) = self.catalog.changed() => {}
            () = self.gateways.changed() => {}
            () = self.tracked_changed.notified() => {}
        }
    }
}

/// The Secrets and ConfigMaps whose changes matter.
#[derive(Default)]
pub struct Tracked {
    keys: BTreeSet<Key>,
    /// Those of `keys` that have had no event since they were set.
    unchanged: BTreeSet<Key>,
}

impl Tracked {
    /// Returns the previous keys that have not changed.
    pub fn replace(&mut self, keys: BTreeSet<Key>) -> BTreeSet<Key> {
        self.keys.clone_from(&keys);
        std::mem::replace(&mut self.unchanged, keys)
    }

    /// Returns whether the change matters.
    pub fn record_change(&mut self, key: &Key) -> bool {
        self.unchanged.remove(key);
        self.keys.contains(key)
    }
}

/// A task of its own, so that the watches do not stall during an order.
async fn filter_events(
    mut events: mpsc::Receiver<(Arc<Kind>, DynamicEvent)>,
    tracked: Arc<Mutex<Tracked>>,
    changed: Arc<Notify>,
) {
    while let Some((_, event)) = events.recv().await {
        let is_relevant = match event {
            DynamicEvent::Put(object) | DynamicEvent::Deleted(object) => {
                tracked.lock().record_change(&Key::new(object.namespace, object.name))
            }
            // In both cases, events were missed.
            DynamicEvent::Listed(_) => {
                tracked.lock().unchanged.clear();
                true
            }
            DynamicEvent::ListFailed => {
                tracked.lock().unchanged.clear();
                false
            }
        };
        if is_relevant {
            changed.notify_one();
        }
    }
}
