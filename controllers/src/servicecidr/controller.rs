//! The ServiceCIDR and IPAddress controllers.

use std::sync::Arc;

use client::{Key, NotSynced};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Service;

use crate::{
    framework::{
        builder::ControllerBuilder,
        caches::Caches,
        mappers::all_keys,
        plan::Plan,
        runner::{Controller, ReconcileError, Triggers},
        workqueue::WorkItem,
    },
    servicecidr::{self, ip_address},
};

pub fn start(builder: &mut ControllerBuilder<'_>) {
    let caches = builder.caches().clone();
    let triggers = Triggers::new().on(&caches.service_cidrs, "the range changed", |change| vec![change.key.clone()]);
    builder.run(Arc::new(ServiceCidrController { caches: caches.clone() }), triggers);
    let triggers = Triggers::new().on(&caches.addresses, "the address changed", |change| vec![change.key.clone()]).on(
        &caches.services,
        "its service changed",
        |change| change.old.iter().chain(&change.new).flat_map(|service| addresses(service)).collect(),
    );
    builder.run(Arc::new(IpAddressController { caches }), triggers);
}

struct ServiceCidrController {
    caches: Caches,
}

impl Controller for ServiceCidrController {
    const NAME: &'static str = "service-cidr-controller";
    const WORKERS: usize = 1;

    fn keys(&self) -> Result<Vec<Key>, NotSynced> {
        all_keys(&self.caches.service_cidrs)
    }

    async fn plan(&self, item: &WorkItem, now: Timestamp) -> Result<Plan, ReconcileError> {
        let Caches { service_cidrs: ranges, services, .. } = &self.caches;
        let Some(range) = ranges.read()?.by_key(&item.key) else { return Ok(Plan::nothing()) };
        Ok(servicecidr::plan(&range, &ranges.read()?.list(), &services.read()?.list(), now))
    }
}

struct IpAddressController {
    caches: Caches,
}

fn addresses(service: &Service) -> Vec<Key> {
    ip_address::names(service).iter().map(|name| Key::new("", name)).collect()
}

impl Controller for IpAddressController {
    const NAME: &'static str = "ipallocator-repair-controller";
    const WORKERS: usize = 4;

    fn keys(&self) -> Result<Vec<Key>, NotSynced> {
        let mut keys = all_keys(&self.caches.addresses)?;
        keys.extend(self.caches.services.read()?.list().iter().flat_map(|service| addresses(service)));
        Ok(keys)
    }

    async fn plan(&self, item: &WorkItem, _now: Timestamp) -> Result<Plan, ReconcileError> {
        let (holder, existing) =
            (self.caches.service_at(&item.key.name)?, self.caches.addresses.read()?.by_key(&item.key));
        Ok(ip_address::plan(&item.key.name, holder.as_deref(), existing.as_deref()))
    }
}
