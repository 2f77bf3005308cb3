//! Runs the VolumeAttributesClass protection controller.

use std::sync::Arc;

use client::{Key, NotSynced};
use jiff::Timestamp;

use crate::{
    framework::{
        builder::ControllerBuilder,
        caches::Caches,
        mappers::all_keys,
        plan::Plan,
        runner::{Controller, ReconcileError, Triggers},
        workqueue::WorkItem,
    },
    vacprotection::{class_of_volume, classes_of_claim, plan},
};

pub fn start(builder: &mut ControllerBuilder<'_>) {
    let caches = builder.caches().clone();
    // For volumes and claims, enqueue the classes that the old object referred to: only those can have become unused.
    let triggers = Triggers::new()
        .on(&caches.volume_attributes_classes, "the class changed", |change| vec![change.key.clone()])
        .on(&caches.volumes, "a volume changed", |change| {
            change.old.iter().filter_map(|volume| class_of_volume(volume)).map(|name| Key::new("", name)).collect()
        })
        .on(&caches.claims, "a claim changed", |change| {
            change.old.iter().flat_map(|claim| classes_of_claim(claim)).map(|name| Key::new("", name)).collect()
        });
    builder.run(Arc::new(VacProtectionController { caches }), triggers);
}

struct VacProtectionController {
    caches: Caches,
}

impl Controller for VacProtectionController {
    const NAME: &'static str = "volumeattributesclass-protection-controller";
    const WORKERS: usize = 1;

    fn keys(&self) -> Result<Vec<Key>, NotSynced> {
        all_keys(&self.caches.volume_attributes_classes)
    }

    async fn plan(&self, item: &WorkItem, _now: Timestamp) -> Result<Plan, ReconcileError> {
        let Caches { volume_attributes_classes: classes, volumes, claims, .. } = &self.caches;
        let Some(class) = classes.read()?.by_key(&item.key) else { return Ok(Plan::nothing()) };
        Ok(plan(&class, &volumes.read()?.list(), &claims.read()?.list()))
    }
}
