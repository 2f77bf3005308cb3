//! The FlowSchema status controller.

use std::sync::Arc;

use client::{Key, NotSynced};
use jiff::Timestamp;

use crate::{
    flowschema,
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
    let for_levels = caches.clone();
    let triggers = Triggers::new()
        .on(&caches.flow_schemas, "the schema changed", |change| vec![change.key.clone()])
        .try_on(&caches.priority_levels, "a priority level was added or deleted", move |change| {
            if change.old.is_some() && change.new.is_some() {
                return Ok(Vec::new());
            }
            let schemas = for_levels.flow_schemas.read()?.list();
            Ok(schemas
                .iter()
                .filter(|schema| flowschema::priority_level_name(schema) == change.key.name)
                .map(|schema| Key::of(&**schema))
                .collect())
        });
    builder.run(Arc::new(FlowSchemaController { caches }), triggers);
}

struct FlowSchemaController {
    caches: Caches,
}

impl Controller for FlowSchemaController {
    const NAME: &'static str = "flow-schema-controller";
    const WORKERS: usize = 1;

    fn keys(&self) -> Result<Vec<Key>, NotSynced> {
        all_keys(&self.caches.flow_schemas)
    }

    async fn plan(&self, item: &WorkItem, now: Timestamp) -> Result<Plan, ReconcileError> {
        let Some(schema) = self.caches.flow_schemas.read()?.by_key(&item.key) else { return Ok(Plan::nothing()) };
        let has_level = self.caches.priority_levels.read()?.get("", flowschema::priority_level_name(&schema)).is_some();
        Ok(flowschema::plan(&schema, has_level, now))
    }
}
