//! Creates each namespace's default ServiceAccount and root CA ConfigMap.

use std::sync::Arc;

use client::{Key, NotSynced};
use jiff::Timestamp;

use crate::{
    Config,
    framework::{
        builder::ControllerBuilder,
        caches::Caches,
        mappers::all_keys,
        plan::Plan,
        runner::{Controller, ReconcileError, Triggers},
        workqueue::WorkItem,
    },
    serviceaccount,
};

pub fn start(builder: &mut ControllerBuilder<'_>, config: &Config) {
    let caches = builder.caches().clone();
    let triggers = Triggers::new()
        .on(&caches.namespaces, "the namespace changed", |change| vec![change.key.clone()])
        .on(&caches.accounts, "the account changed", |change| vec![Key::new("", &change.key.namespace)])
        .on(&caches.root_cas, "the root certificate changed", |change| vec![Key::new("", &change.key.namespace)]);
    let accounts = ServiceAccountController { caches: caches.clone(), root_ca_pem: config.root_ca_pem.clone() };
    builder.run(Arc::new(accounts), triggers);
}

struct ServiceAccountController {
    caches: Caches,
    root_ca_pem: String,
}

impl Controller for ServiceAccountController {
    const NAME: &'static str = "serviceaccount-controller";
    const WORKERS: usize = 8;

    fn keys(&self) -> Result<Vec<Key>, NotSynced> {
        all_keys(&self.caches.namespaces)
    }

    async fn plan(&self, item: &WorkItem, _now: Timestamp) -> Result<Plan, ReconcileError> {
        let Some(namespace) = self.caches.namespaces.read()?.by_key(&item.key) else { return Ok(Plan::nothing()) };
        let account = self.caches.accounts.read()?.get(&item.key.name, serviceaccount::DEFAULT_ACCOUNT_NAME);
        let root_ca = self.caches.root_cas.read()?.get(&item.key.name, serviceaccount::ROOT_CA_CONFIG_MAP);
        Ok(serviceaccount::plan(&serviceaccount::Input {
            namespace: &namespace,
            account: account.as_deref(),
            root_ca: root_ca.as_deref(),
            root_ca_pem: &self.root_ca_pem,
        }))
    }
}
