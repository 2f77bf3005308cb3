//! Spreads an upgrade's binaries: from the command to one server, from there to its peers, and to the machines.

use std::{collections::BTreeSet, time::Duration};

use api::cluster_api::{paths, upgrade::Phase};
use axum::body::Body;
use http::{HeaderMap, Response, StatusCode, header};
use kinds::status::{Reason, Status};
use tokio::time::timeout;

use super::{CLEANUP_INTERVAL, binary_dir::Digest, records};
use crate::{
    app::App,
    cluster::{ClusterState, peers::is_from_peer, raft_transport::download_from_peer},
    request::negotiation::Form,
    response,
};

/// The command uploads all binaries, possibly over a slow link, before it writes the upgrade that names them.
const UNUSED_LIFETIME: Duration = Duration::from_secs(3600);

pub async fn upload(cluster: &ClusterState, digest: &str, body: Body) -> Result<Response<Body>, Status> {
    let digest = Digest::parse(digest)?;
    let writer = cluster.upgrade.binaries.lock().await;
    writer.save(&digest, body, &in_use(cluster)).await?;
    Ok(response::success(StatusCode::OK, Form::JSON))
}

pub async fn download(app: &App, digest: &str, headers: &HeaderMap) -> Result<Response<Body>, Status> {
    let digest = Digest::parse(digest)?;
    let dir = &app.cluster.upgrade.binaries;
    // A peer's request is not passed on: two servers would wait for each other.
    if dir.size(&digest).await.is_none() && !is_from_peer(headers) {
        app.storage.read_barrier().await?;
        if in_use(&app.cluster).contains(&digest) {
            fetch(&app.cluster, &digest).await?;
        }
    }
    let missing = || Status::new(Reason::NotFound, format!("binary {digest} not found"));
    let size = dir.size(&digest).await.ok_or_else(missing)?;
    let mut response = response::bytes(StatusCode::OK, "application/octet-stream", dir.read(&digest, size));
    response.headers_mut().insert(header::CONTENT_LENGTH, size.into());
    Ok(response)
}

/// Deletes unused binaries, and fetches those of all architectures early, so that the upgrade survives the loss of the
/// server that received them.
pub async fn maintain(cluster: &ClusterState) {
    let mut current = cluster.upgrade.current.subscribe();
    let mut previous = BTreeSet::new();
    loop {
        let phase = current.borrow_and_update().upgrade.as_ref().map(|upgrade| upgrade.phase);
        let used = in_use(cluster);
        for digest in previous.difference(&used) {
            cluster.upgrade.binaries.remove(digest).await;
        }
        cluster.upgrade.binaries.expire(&used, UNUSED_LIFETIME).await;
        for digest in &used {
            if phase == Some(Phase::Upgrading)
                && let Err(error) = fetch(cluster, digest).await
            {
                tracing::warn!(%error, "failed to fetch a binary of the upgrade");
            }
        }
        previous = used;
        let _ = timeout(CLEANUP_INTERVAL, current.changed()).await;
    }
}

/// Copies a binary from the first peer that has it, unless this server does.
async fn fetch(cluster: &ClusterState, digest: &Digest) -> Result<(), Status> {
    let writer = cluster.upgrade.binaries.lock().await;
    if cluster.upgrade.binaries.size(digest).await.is_some() {
        return Ok(());
    }
    let mut peers = cluster.peers.addresses(&cluster.store.raw().snapshot().members());
    peers.remove(&cluster.store.raw().status().member_id);
    let mut failures = String::new();
    for url in peers.values() {
        let saved = match download_from_peer(cluster, url, &paths::upgrade_binary(&digest.to_string())).await {
            Ok(body) => writer.save(digest, Body::new(body), &in_use(cluster)).await.map_err(|status| status.message),
            Err(error) => Err(error.to_string()),
        };
        match saved {
            Ok(()) => return Ok(()),
            Err(error) => failures += &format!(" ({url}: {error})"),
        }
    }
    // Not a 503, for which a node would leave this server.
    let message = format!(
        "cannot get binary {digest} from any server{failures}: to upload it again, run `minik8s upgrade SOURCE`"
    );
    Err(Status::new(Reason::NotFound, message))
}

fn in_use(cluster: &ClusterState) -> BTreeSet<Digest> {
    let upgrade = records::upgrade(&cluster.store.raw().snapshot()).upgrade.unwrap_or_default();
    upgrade.binaries.iter().filter_map(|digest| Digest::parse(digest).ok()).collect()
}
