//! One run of a schedule: saves, and then deletes what has expired.

use std::{path::PathBuf, sync::Arc};

use admin_client::{AdminClient, KubeContext};
use api::cluster_api::backup_status::{BACKUPS, S3_SNAPSHOTS};
use apiserver::Snapshots;
use backup::{Location, Retention};
use client::Client;
use k8s_openapi::api::core::v1::Namespace;
use reporting::{Context, Error, Reporter, Result};
use tokio::sync::oneshot;
use utils::text::size;

use super::{last_backup, rehearsal::Rehearsal};
use crate::{
    backup::{create, destination, repository::RepositoryConfig},
    snapshot::s3::Destination,
};

/// Keeps an event's message short.
const MAX_NAMED_VOLUMES: usize = 5;

#[derive(Clone)]
pub enum Job {
    Backup(Box<RepositoryConfig>),
    S3Snapshot(Box<Destination>),
}

pub struct Names {
    pub config_map: &'static str,
    /// In metrics and logs.
    pub label: &'static str,
}

pub struct LocalServer {
    pub client: Client,
    pub data_dir: PathBuf,
    pub kubeconfig: PathBuf,
    pub snapshots: Snapshots,
}

pub struct Saved {
    pub message: String,
    pub missing_volumes: usize,
    pub retention: Result<()>,
    /// `None` for a snapshot.
    pub rehearsal: Option<Rehearsal>,
}

impl Job {
    pub(super) fn names(&self) -> Names {
        match self {
            Job::Backup(_) => Names { config_map: BACKUPS, label: "backup" },
            Job::S3Snapshot(_) => Names { config_map: S3_SNAPSHOTS, label: "s3-snapshot" },
        }
    }

    /// The repository, if it is a directory.
    pub(super) fn directory(&self) -> Option<PathBuf> {
        let Job::Backup(config) = self else { return None };
        match &config.location {
            Location::Directory(dir) => Some(dir.clone()),
            Location::S3(_) => None,
        }
    }

    /// An extra run follows a change of the credentials.
    pub(super) async fn run(self, server: &LocalServer, keep: Retention, is_extra: bool) -> Result<Saved> {
        match self {
            Job::Backup(config) => back_up(*config, server, keep).await,
            Job::S3Snapshot(destination) => upload_snapshot(*destination, server, keep.last, is_extra).await,
        }
    }
}

async fn back_up(config: RepositoryConfig, server: &LocalServer, keep: Retention) -> Result<Saved> {
    let admin = AdminClient::new(KubeContext::load(std::slice::from_ref(&server.kubeconfig), None)?)?;
    let location = config.location.clone();
    let previous = destination::previous_for_schedule(&admin, &location).await?;
    let repository = Arc::new(on_thread(move || destination::open(&config, previous.as_deref())).await?);
    let create::Created { backup, left_out, late, skipped_hooks } = create::create(
        &admin,
        repository.clone(),
        &location,
        create::Options { scheduled: true, reads_all: false },
        &Reporter::to_log(),
    )
    .await?;
    let same_disk = last_backup::record(&admin, &backup, &location).await;
    let (total, added) = (size(backup.bytes), size(backup.added_bytes));
    let kind = if backup.incomplete { "incomplete backup" } else { "backup" };
    let missing = Vec::from_iter(backup.missing_volumes().iter().map(ToString::to_string));
    let message = [
        format!("Saved {kind} {} of {total}, which added {added} to the repository", backup.short_id()),
        same_disk.map(|warning| format!(". Warning: {warning}")).unwrap_or_default(),
        volume_note("Missing", &missing),
        volume_note("Left out", &left_out),
        volume_note("Newer than the snapshot", &late),
        volume_note("Hooks skipped", &skipped_hooks),
    ];
    let rehearsal = Some(Rehearsal { repository: Arc::clone(&repository), backup: backup.clone() });
    let retention = on_thread(move || Ok(repository.retain(&backup, keep)?)).await;
    Ok(Saved { message: message.concat(), missing_volumes: missing.len(), retention, rehearsal })
}

/// Returns a sentence to append to an event's message, or nothing if there are no volumes.
fn volume_note(heading: &str, volumes: &[String]) -> String {
    match volumes.split_at(volumes.len().min(MAX_NAMED_VOLUMES)) {
        ([], _) => String::new(),
        (named, []) => format!(". {heading}: {}", named.join(", ")),
        (named, rest) => format!(". {heading}: {} and {} more", named.join(", "), rest.len()),
    }
}

async fn upload_snapshot(destination: Destination, server: &LocalServer, keep: usize, is_extra: bool) -> Result<Saved> {
    let namespace = server.client.get::<Namespace>("", "kube-system").await?;
    let cluster = namespace.metadata.uid.context("the namespace kube-system has no UID")?;
    // A restored copy must not expire its original's snapshots.
    let cluster = match server.snapshots.copy_generation() {
        Some(generation) => format!("{cluster}-copy-{generation}"),
        None => cluster,
    };
    let snapshot = server.snapshots.stream().await.map_err(|status| Error::message(status.message))?;
    let data_dir = server.data_dir.clone();
    on_thread(move || {
        let file = destination.upload(&data_dir, &cluster, snapshot, is_extra)?;
        Ok(Saved {
            message: format!("Saved {}", file.url()),
            missing_volumes: 0,
            retention: file.retain(&cluster, keep),
            rehearsal: None,
        })
    })
    .await
}

/// Unlike with `spawn_blocking`, a server that stops does not wait for the work, which is safe to interrupt.
pub async fn on_thread<T: Send + 'static>(work: impl FnOnce() -> Result<T> + Send + 'static) -> Result<T> {
    let (sender, receiver) = oneshot::channel();
    std::thread::Builder::new().name("backup".to_owned()).spawn(move || drop(sender.send(work())))?;
    receiver.await.ok().context("the backup thread panicked: see the server's log")?
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn note_names_the_first_volumes_and_counts_the_rest() {
        let volumes = ["a", "b", "c", "d", "e", "f", "g"].map(str::to_owned);
        assert_eq!(volume_note("Left out", &[]), "");
        assert_eq!(volume_note("Left out", &volumes[..2]), ". Left out: a, b");
        assert_eq!(volume_note("Left out", &volumes), ". Left out: a, b, c, d, e and 2 more");
    }
}
