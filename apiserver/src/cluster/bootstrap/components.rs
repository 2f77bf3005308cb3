//! Publishes the disabled components, and keeps the StorageClass `local` unless it is one of them.
//!
//! Only the leader writes, so that servers with different flags do not undo each other's writes.

use api::{
    components::{ANNOTATION, Component, NAMESPACE},
    meta,
    well_known::LOCAL_PROVISIONER,
};
use kinds::{built_in::storage::storage_class, catalog::core, status::Status};

use super::{delete, ensure, fail, kind_of, update};
use crate::{app::App, error::Error};

pub async fn reconcile(app: &App) -> Result<(), Error> {
    if !app.storage.store.raw().membership().borrow().is_leader() {
        return Ok(());
    }
    let failed =
        |status: Status| Error::Bootstrap { object: format!("namespaces {NAMESPACE}"), problem: status.message };
    publish(app).await.map_err(failed)?;
    let class = storage_class::local();
    if !app.cluster.disabled.contains(Component::LocalStorage) {
        return ensure(app, "storage.k8s.io", "storageclasses", "", class).await;
    }
    let kind = kind_of("storage.k8s.io", "storageclasses");
    let failed = |status| fail(kind, &class, status);
    match app.storage.find(kind, "", meta::name(&class)).map_err(failed)? {
        Some(stored) if stored["provisioner"] == LOCAL_PROVISIONER => delete(app, kind, &stored).await.map_err(failed),
        _ => Ok(()),
    }
}

async fn publish(app: &App) -> Result<(), Status> {
    let kind = core("namespaces");
    let Some(mut namespace) = app.storage.find(kind, "", NAMESPACE)? else { return Ok(()) };
    let desired = app.cluster.disabled.annotation();
    if meta::annotation(&namespace, ANNOTATION) == desired.as_deref() {
        return Ok(());
    }
    match desired {
        Some(list) => meta::set_annotation(&mut namespace, ANNOTATION, &list),
        None => meta::unset_annotation(&mut namespace, ANNOTATION),
    }
    update(app, kind, namespace).await
}
