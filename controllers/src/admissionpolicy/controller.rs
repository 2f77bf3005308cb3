//! The ValidatingAdmissionPolicy status controller.

use std::sync::Arc;

use client::{Key, NotSynced};
use jiff::Timestamp;

use crate::{
    admissionpolicy,
    framework::{
        builder::ControllerBuilder,
        caches::Caches,
        mappers::all_keys,
        plan::Plan,
        runner::{Controller, ReconcileError, Triggers},
        workqueue::WorkItem,
    },
};

pub fn start(builder: &mut ControllerBuilder<'_>) {
    let caches = builder.caches().clone();
    let triggers =
        Triggers::new().on(&caches.admission_policies, "the policy changed", |change| vec![change.key.clone()]);
    builder.run(Arc::new(PolicyStatusController { caches }), triggers);
}

struct PolicyStatusController {
    caches: Caches,
}

impl Controller for PolicyStatusController {
    const NAME: &'static str = "validatingadmissionpolicy-status-controller";
    const WORKERS: usize = 1;

    fn keys(&self) -> Result<Vec<Key>, NotSynced> {
        all_keys(&self.caches.admission_policies)
    }

    async fn plan(&self, item: &WorkItem, _now: Timestamp) -> Result<Plan, ReconcileError> {
        let policy = self.caches.admission_policies.read()?.by_key(&item.key);
        let catalog = self.caches.catalog().borrow().clone();
        Ok(policy.map_or_else(Plan::nothing, |policy| admissionpolicy::plan(&policy, &catalog)))
    }
}
