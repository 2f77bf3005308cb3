//! The storage version migrator, keyed by migration.

use std::{sync::Arc, time::Duration};

use client::{Client, Key, Metadata, NotSynced, Patch, RequestContent};
use http::Method;
use jiff::Timestamp;
use k8s_openapi::api::storagemigration::v1::StorageVersionMigration as Migration;
use kinds::kind::Kind;
use serde::de::IgnoredAny;
use serde_json::json;
use tokio::task::JoinSet;

use crate::{
    crd::Version,
    framework::{
        builder::ControllerBuilder,
        caches::Caches,
        plan::{ObjectRef, Plan, Resource},
        runner::{Controller, ReconcileError, Triggers},
        workqueue::WorkItem,
    },
    storagemigration::{Input, Progress, is_finished, is_next, plan, resource},
};

/// Concurrent rewrites: enough for the store to batch some into one fsync, few enough not to delay other clients.
const MAX_PARALLEL_REWRITES: usize = 16;
const RETRY_DELAY: Duration = Duration::from_millis(100);

pub fn start(builder: &mut ControllerBuilder<'_>) {
    let caches = builder.caches().clone();
    let migrations =
        Arc::new(StorageMigrationController { client: builder.executor.client.clone(), caches: caches.clone() });
    let controller = Arc::clone(&migrations);
    // Enqueue all unfinished migrations on any change, because one may be waiting for the changed migration to finish.
    let triggers = Triggers::new().try_on(&caches.migrations, "a migration changed", move |_| controller.keys());
    builder.run(migrations, triggers);
}

struct StorageMigrationController {
    client: Client,
    caches: Caches,
}

impl Controller for StorageMigrationController {
    const NAME: &'static str = "storage-version-migrator-controller";
    const WORKERS: usize = 1;

    fn keys(&self) -> Result<Vec<Key>, NotSynced> {
        let migrations = self.caches.migrations.read()?.list();
        Ok(migrations
            .iter()
            .filter(|migration| !is_finished(migration))
            .map(|migration| Key::of(&**migration))
            .collect())
    }

    async fn plan(&self, item: &WorkItem, now: Timestamp) -> Result<Plan, ReconcileError> {
        let migrations = self.caches.migrations.read()?;
        let migration = migrations.by_key(&item.key).filter(|migration| !is_finished(migration));
        let Some(migration) = migration.filter(|it| is_next(it, &migrations.list())) else {
            return Ok(Plan::nothing());
        };
        let target = resource(&migration);
        let catalog = self.caches.catalog().borrow().clone();
        let is_target = |kind: &&Arc<Kind>| {
            let supports = |verb: &'static str| kind.verbs.contains(&verb);
            *kind.group == *target.group && *kind.plural == *target.resource && supports("list") && supports("patch")
        };
        let kind = catalog.iter().find(is_target);
        let crd = self.caches.crds.read()?.get("", &format!("{}.{}", target.resource, target.group));
        let storage_version = kind.and_then(|kind| kind.stored_as.as_deref()?.rsplit('/').next());
        let is_pending =
            |it: &Version| it.storage && storage_version.is_some_and(|storage_version| storage_version != it.name);
        if crd.as_ref().is_some_and(|crd| crd.spec.versions.iter().any(is_pending)) {
            // The API server has not picked up the new storage version yet.
            return Ok(Plan::nothing().requeue_after(Some(RETRY_DELAY)));
        }
        let progress = match kind {
            Some(kind) => self.migrate(kind, &migration).await?,
            None => Progress::NotServed,
        };
        let crd = crd.as_deref().zip(storage_version);
        Ok(plan(&Input { migration: &migration, progress, crd, now }))
    }
}

impl StorageMigrationController {
    /// Rewrites every object that has not been written since the migration started.
    async fn migrate(&self, kind: &Kind, migration: &Migration) -> client::Result<Progress> {
        let objects = self.client.list_metadata(kind, "").await?;
        let start_revision =
            migration.status.as_ref().and_then(|status| status.resource_version.as_ref()?.parse::<u64>().ok());
        let Some(start_revision) = start_revision else { return Ok(Progress::Starting(objects.revision)) };
        let is_old =
            |object: &Metadata| object.resource_version.parse::<u64>().is_ok_and(|version| version <= start_revision);
        let mut old = objects.items.into_iter().filter(is_old).collect::<Vec<_>>().into_iter();
        let mut writes = JoinSet::new();
        loop {
            while writes.len() < MAX_PARALLEL_REWRITES
                && let Some(Metadata { namespace, name, resource_version, .. }) = old.next()
            {
                let path = ObjectRef::named(Resource::of_kind(kind), &namespace, &name).path();
                writes.spawn(rewrite(self.client.clone(), path, resource_version));
            }
            let failed =
                |reason: String| Ok(Progress::Failed(format!("failed to migrate {}: {reason}", kind.resource())));
            match writes.join_next().await {
                None => return Ok(Progress::Done),
                Some(Ok(Ok(()))) => {}
                // A concurrent write already migrated it, or it was deleted.
                Some(Ok(Err(error))) if error.is_conflict() || error.is_not_found() => {}
                Some(Ok(Err(error))) if error.needs_operator() && !error.is_transient() => {
                    return failed(error.to_string());
                }
                Some(Ok(Err(error))) => return Err(error),
                Some(Err(error)) => return failed(error.to_string()),
            }
        }
    }
}

/// Sends a no-op patch, which makes the API server store the object again.
async fn rewrite(client: Client, path: String, version: String) -> client::Result<()> {
    let patch = Patch::Merge(json!({"metadata": {"resourceVersion": version}}));
    client.call::<IgnoredAny>(Method::PATCH, path, Some(RequestContent::patch(&patch)?)).await.map(drop)
}
