//! Creates the Service `kube-system/kube-dns`. Only at startup, so that a user can delete it and create their own.

use std::{net::IpAddr, sync::Arc, time::Duration};

use api::{
    json::str_field,
    meta,
    net::dns_service::{self, NAME, NAMESPACE},
};
use kinds::{catalog::core, status::Status};
use utils::Backoff;

use super::{RETRY_INTERVAL, ensure, fail};
use crate::{
    app::App,
    error::Error,
    registry::delete::{DeleteOptions, Preconditions},
    request::info::{RequestInfo, Verb},
    write::{Write, WriteOp},
};

/// A failure can last, as when another Service has the address or a ResourceQuota is used up.
const MAX_RETRY_INTERVAL: Duration = Duration::from_secs(60);

/// Retries [`reconcile_once`] until it succeeds. Warns only once, because DNS works without the Service.
pub async fn reconcile_until_done(app: Arc<App>) {
    let Err(error) = reconcile_once(&app).await else { return };
    tracing::warn!(%error, "failed to create the Service {NAMESPACE}/{NAME}; cluster DNS works without it; retrying");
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
    let target = RequestInfo {
        kind: kind.clone(),
        verb: Verb::Delete,
        namespace: NAMESPACE.to_owned(),
        name: NAME.to_owned(),
        subresource_spec: None,
    };
    let preconditions = Preconditions { uid: Some(meta::uid(&stored).to_owned()), resource_version: None };
    let options = DeleteOptions { preconditions: Some(preconditions), ..DeleteOptions::default() };
    app.write(&Write::internal(target, WriteOp::Delete(options))).await.map(drop)
}
