//! Creates the Service `kube-system/kube-dns`. Only at startup, so that a user can delete it and create their own.

use std::{net::IpAddr, sync::Arc, time::Duration};

use api::{
    components::Component,
    json::str_field,
    meta,
    net::dns_service::{self, NAME, NAMESPACE, PROXY_NAME},
    well_known::SERVICE_PROXY_NAME_LABEL,
};
use kinds::{catalog::core, status::Status};
use utils::Backoff;

use super::{RETRY_INTERVAL, delete, ensure, fail, update};
use crate::{app::App, error::Error};

/// A failure can last, as when another Service has the address or a ResourceQuota is used up.
const MAX_RETRY_INTERVAL: Duration = Duration::from_secs(60);

/// Retries [`reconcile_once`] until it succeeds. Warns only once, because DNS works without the Service.
pub async fn reconcile_until_done(app: Arc<App>) {
    let Err(error) = reconcile_once(&app).await else { return };
    tracing::warn!(%error, "failed to reconcile the Service {NAMESPACE}/{NAME}; retrying");
    let mut backoff = Backoff::new(RETRY_INTERVAL, MAX_RETRY_INTERVAL);
    while reconcile_once(&app).await.is_err() {
        backoff.sleep().await;
    }
}

/// Creates the Service unless one of that name exists. A standalone API server has no cluster DNS.
pub async fn reconcile_once(app: &App) -> Result<(), Error> {
    if app.standalone.is_some() {
        return Ok(());
    }
    let cluster_dns = app.cluster.network.ranges.dns;
    let service = dns_service::built_in(cluster_dns);
    if app.cluster.disabled.contains(Component::Dns) {
        return withdraw(app).await.map_err(|status| fail(core("services"), &service, status));
    }
    delete_outdated(app, cluster_dns).await.map_err(|status| fail(core("services"), &service, status))?;
    ensure(app, "", "services", NAMESPACE, service).await
}

/// Deletes the built-in Service if `--cluster-dns` has changed, since a cluster IP is immutable.
async fn delete_outdated(app: &App, cluster_dns: IpAddr) -> Result<(), Status> {
    let kind = core("services");
    let Some(stored) = app.storage.find(kind, NAMESPACE, NAME)? else { return Ok(()) };
    let is_outdated = str_field(&stored["spec"], "clusterIP").parse::<IpAddr>().is_ok_and(|ip| ip != cluster_dns);
    if !is_outdated || !dns_service::is_built_in(&stored) {
        return Ok(());
    }
    delete(app, kind, &stored).await
}

/// Deletes the built-in Service. One that a user has applied over it loses the label that makes proxies skip it.
async fn withdraw(app: &App) -> Result<(), Status> {
    let kind = core("services");
    let Some(mut stored) = app.storage.find(kind, NAMESPACE, NAME)? else { return Ok(()) };
    if dns_service::is_built_in(&stored) {
        return delete(app, kind, &stored).await;
    }
    if meta::label(&stored, SERVICE_PROXY_NAME_LABEL) != Some(PROXY_NAME) {
        return Ok(());
    }
    if let Some(labels) = stored["metadata"]["labels"].as_object_mut() {
        labels.retain(|key, _| key != SERVICE_PROXY_NAME_LABEL);
    }
    update(app, kind, stored).await
}
