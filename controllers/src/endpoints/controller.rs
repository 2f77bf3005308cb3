//! The Endpoints, EndpointSlice and EndpointSlice mirroring controllers.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use api::{net::ip_family::Family, well_known::ZONE_LABEL};
use client::{Cache, Change, Key, NotSynced, Object, object};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Node;
use shared::views::pod::Pod;

use crate::{
    endpoints::{self, mirror, slices, subsets},
    framework::{
        builder::ControllerBuilder,
        caches::{Caches, matching, mirrored_service, slice_service},
        mappers::all_keys,
        plan::Plan,
        runner::{Controller, ReconcileError, Triggers},
        workqueue::WorkItem,
    },
    selection::ControllerId,
};

pub fn start(builder: &mut ControllerBuilder<'_>) {
    let caches = builder.caches().clone();
    let (for_endpoints, for_slices, for_zones) = (caches.clone(), caches.clone(), caches.clone());
    let triggers = Triggers::new()
        .on(&caches.services, "the service changed", |change| vec![change.key.clone()])
        .on(&caches.endpoints, "the endpoints changed", |change| vec![change.key.clone()])
        .try_on(&caches.pods, "a pod changed", move |change| selecting_services(&for_endpoints, change));
    builder.run_if_enabled(ControllerId::Endpoints, Arc::new(EndpointsController { caches: caches.clone() }), triggers);
    let triggers = Triggers::new()
        .on(&caches.services, "the service changed", |change| vec![change.key.clone()])
        .on(&caches.slices, "a slice changed", |change| {
            let slices = change.old.iter().chain(&change.new);
            slices.filter_map(|s| slice_service(s)).collect::<BTreeSet<Key>>().into_iter().collect()
        })
        .try_on(&caches.pods, "a pod changed", move |change| selecting_services(&for_slices, change))
        .try_on(&caches.nodes, "a node is in another zone", move |change| zone_changed(&for_zones, change));
    builder.run_if_enabled(
        ControllerId::EndpointSlice,
        Arc::new(EndpointSliceController { caches: caches.clone() }),
        triggers,
    );
    // Mirroring applies only to selectorless Services. The creator of the Endpoints does not matter: once a Service
    // loses its selector, they are user-managed.
    let for_mirror = caches.clone();
    let triggers = Triggers::new()
        .on(&caches.services, "the service changed", |change| key_if(change, mirror::is_selectorless))
        .try_on(&caches.endpoints, "the endpoints changed", move |change| {
            let service = for_mirror.services.read()?.by_key(&change.key);
            let is_selectorless = service.is_some_and(|service| mirror::is_selectorless(&service));
            Ok(is_selectorless.then(|| change.key.clone()).into_iter().collect())
        })
        .on(&caches.slices, "a slice changed", |change| {
            let slices = change.old.iter().chain(&change.new);
            slices.filter_map(|s| mirrored_service(s)).collect::<BTreeSet<Key>>().into_iter().collect()
        });
    builder.run_if_enabled(ControllerId::EndpointSliceMirroring, Arc::new(MirroringController { caches }), triggers);
}

/// Returns the key if the old or new object matches, or if neither could be decoded.
fn key_if<K>(change: &Change<K>, predicate: impl Fn(&K) -> bool) -> Vec<Key> {
    let versions = || change.old.iter().chain(&change.new);
    let is_relevant = versions().next().is_none() || versions().any(|object| predicate(object));
    is_relevant.then(|| change.key.clone()).into_iter().collect()
}

/// Returns the Services that select a pod, before or after the change.
fn selecting_services(caches: &Caches, change: &Change<Pod>) -> Result<Vec<Key>, NotSynced> {
    if let (Some(old), Some(new)) = (&change.old, &change.new)
        && !endpoints::affects_endpoints(old, new)
    {
        return Ok(Vec::new());
    }
    // A pod without an IP is not an endpoint.
    let has_address =
        |pod: &&Arc<Pod>| [Family::V4, Family::V6].iter().any(|family| endpoints::address(pod, *family).is_some());
    service_keys(caches, change.old.iter().chain(&change.new).filter(has_address))
}

/// Returns the Services with pods on a node whose zone changed.
fn zone_changed(caches: &Caches, change: &Change<Node>) -> Result<Vec<Key>, NotSynced> {
    if change.old.as_deref().and_then(zone) == change.new.as_deref().and_then(zone) {
        return Ok(Vec::new());
    }
    service_keys(caches, &caches.pods_on(&change.key.name)?)
}

/// Returns the Services that select any of these pods.
fn service_keys<'a>(caches: &Caches, pods: impl IntoIterator<Item = &'a Arc<Pod>>) -> Result<Vec<Key>, NotSynced> {
    let mut keys = BTreeSet::new();
    for pod in pods {
        keys.extend(caches.services_selecting(pod)?.iter().map(|service| Key::of(&**service)));
    }
    Ok(keys.into_iter().collect())
}

fn zone(node: &Node) -> Option<&str> {
    object::label(node, ZONE_LABEL).filter(|zone| !zone.is_empty())
}

fn pods_of(caches: &Caches, service: Option<&k8s_openapi::api::core::v1::Service>) -> Result<Vec<Arc<Pod>>, NotSynced> {
    let Some(service) = service else { return Ok(Vec::new()) };
    let Some(selector) = endpoints::selector(service) else { return Ok(Vec::new()) };
    Ok(matching(caches.pods.read()?, object::namespace(service), &selector))
}

/// Returns whether the object exists but cannot be decoded. Objects derived from it are left unchanged.
fn is_unreadable<K: Object>(cache: &Cache<K>, key: &Key) -> bool {
    cache.by_key(key).is_none() && cache.exists(key)
}

struct EndpointsController {
    caches: Caches,
}

impl Controller for EndpointsController {
    const NAME: &'static str = "endpoint-controller";
    const WORKERS: usize = 8;

    fn keys(&self) -> Result<Vec<Key>, NotSynced> {
        Ok([all_keys(&self.caches.services)?, all_keys(&self.caches.endpoints)?].concat())
    }

    async fn plan(&self, item: &WorkItem, _now: Timestamp) -> Result<Plan, ReconcileError> {
        if is_unreadable(self.caches.services.read()?, &item.key)
            || is_unreadable(self.caches.endpoints.read()?, &item.key)
        {
            return Ok(Plan::nothing());
        }
        let service = self.caches.services.read()?.by_key(&item.key);
        let current = self.caches.endpoints.read()?.by_key(&item.key);
        let pods = pods_of(&self.caches, service.as_deref())?;
        Ok(subsets::plan(&subsets::Input { service: service.as_deref(), pods: &pods, current: current.as_deref() }))
    }
}

struct EndpointSliceController {
    caches: Caches,
}

impl Controller for EndpointSliceController {
    const NAME: &'static str = "endpoint-slice-controller";
    const WORKERS: usize = 8;

    fn keys(&self) -> Result<Vec<Key>, NotSynced> {
        let mut keys = all_keys(&self.caches.services)?;
        keys.extend(self.caches.slices.read()?.list().iter().filter_map(|slice| slice_service(slice)));
        Ok(keys)
    }

    async fn plan(&self, item: &WorkItem, now: Timestamp) -> Result<Plan, ReconcileError> {
        if is_unreadable(self.caches.services.read()?, &item.key) {
            return Ok(Plan::nothing());
        }
        let service = self.caches.services.read()?.by_key(&item.key);
        let slices = self.caches.slices_of(&item.key)?;
        let pods = pods_of(&self.caches, service.as_deref())?;
        let names: BTreeSet<&str> =
            pods.iter().map(|p| crate::framework::pod_util::node(p)).filter(|n| !n.is_empty()).collect();
        let mut zones = BTreeMap::new();
        for name in names {
            if let Some(zone) = self.caches.nodes.read()?.get("", name).as_deref().and_then(zone) {
                zones.insert(name.to_owned(), zone.to_owned());
            }
        }
        let service = service.as_deref();
        Ok(slices::plan(&slices::Input { service, pods: &pods, slices: &slices, zones: &zones, now }))
    }
}

struct MirroringController {
    caches: Caches,
}

impl Controller for MirroringController {
    const NAME: &'static str = "endpoint-slice-mirroring-controller";
    const WORKERS: usize = 4;

    fn keys(&self) -> Result<Vec<Key>, NotSynced> {
        let services = self.caches.services.read()?.list();
        let selectorless = services.iter().filter(|service| mirror::is_selectorless(service));
        let slices = self.caches.slices.read()?.list();
        Ok(selectorless.map(|s| Key::of(&**s)).chain(slices.iter().filter_map(|s| mirrored_service(s))).collect())
    }

    async fn plan(&self, item: &WorkItem, _now: Timestamp) -> Result<Plan, ReconcileError> {
        if is_unreadable(self.caches.services.read()?, &item.key)
            || is_unreadable(self.caches.endpoints.read()?, &item.key)
        {
            return Ok(Plan::nothing());
        }
        let service = self.caches.services.read()?.by_key(&item.key);
        let endpoints = self.caches.endpoints.read()?.by_key(&item.key);
        let slices = self.caches.mirrored_slices_of(&item.key)?;
        let (service, endpoints) = (service.as_deref(), endpoints.as_deref());
        Ok(mirror::plan(&mirror::Input { service, endpoints, slices: &slices }))
    }
}
