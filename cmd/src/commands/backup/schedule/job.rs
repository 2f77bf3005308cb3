//! One run of a schedule: saves, and then deletes what has expired.

use std::{path::PathBuf, sync::Arc};

use anyhow::{Context, Result};
use apiserver::Snapshots;
use client::Client;
use k8s_openapi::api::core::v1::Namespace;
use shared::backup_status::{BACKUPS, S3_SNAPSHOTS};
use tokio::sync::oneshot;

use crate::{
    cli::flags::repository::RepositoryArgs,
    commands::{backup::create, snapshot::s3::Destination},
    util::{admin_client, progress::size},
};

#[derive(Clone)]
pub enum Job {
    Backup(RepositoryArgs),
    S3Snapshot(Box<Destination>),
}

pub struct Names {
    pub config_map: &'static str,
    /// In metrics and logs.
    pub label: &'static str,
}

pub struct LocalServer {
    pub client: Client,
    pub kubeconfig: PathBuf,
    pub snapshots: Snapshots,
}

pub struct Saved {
    pub message: String,
    pub retention: Result<()>,
}

impl Job {
    pub(super) fn names(&self) -> Names {
        match self {
            Job::Backup(_) => Names { config_map: BACKUPS, label: "backup" },
            Job::S3Snapshot(_) => Names { config_map: S3_SNAPSHOTS, label: "s3-snapshot" },
        }
    }

    pub(super) async fn run(self, server: &LocalServer, keep: usize) -> Result<Saved> {
        match self {
            Job::Backup(args) => back_up(args, server, keep).await,
            Job::S3Snapshot(destination) => upload_snapshot(*destination, server, keep).await,
        }
    }
}

async fn back_up(args: RepositoryArgs, server: &LocalServer, keep: usize) -> Result<Saved> {
    let repository = Arc::new(on_thread(move || args.open_or_init()).await?);
    let backup = create::create(&admin_client::open(&server.kubeconfig)?, repository.clone(), true).await?;
    let (total, added) = (size(backup.bytes), size(backup.added_bytes));
    let message = format!("Saved backup {} of {total}, which added {added} to the repository", backup.short_id());
    Ok(Saved { message, retention: on_thread(move || Ok(repository.retain(&backup, keep)?)).await })
}

async fn upload_snapshot(destination: Destination, server: &LocalServer, keep: usize) -> Result<Saved> {
    let namespace = server.client.get::<Namespace>("", "kube-system").await?;
    let cluster = namespace.metadata.uid.context("the namespace kube-system has no UID")?;
    let snapshot = server.snapshots.take().await.map_err(anyhow::Error::msg)?;
    on_thread(move || {
        let file = destination.upload(&cluster, snapshot)?;
        Ok(Saved { message: format!("Saved {}", file.url()), retention: file.retain(&cluster, keep) })
    })
    .await
}

/// Unlike with `spawn_blocking`, a server that stops does not wait for the work, which is safe to interrupt.
async fn on_thread<T: Send + 'static>(work: impl FnOnce() -> Result<T> + Send + 'static) -> Result<T> {
    let (sender, receiver) = oneshot::channel();
    std::thread::Builder::new().name("backup".to_owned()).spawn(move || drop(sender.send(work())))?;
    receiver.await.ok().context("the backup thread panicked: see the server's log")?
}
