//! `minik8s backup restore`.
//!
//! - `server`: the store and the server's own volumes, into an empty data directory
//! - `volumes`, `namespace`: into a running cluster; `placement`: a volume's node and its PersistentVolume
//!
//! Invariant: nothing that exists is replaced without `--overwrite`, so an interrupted restore can be repeated.

mod namespace;
mod placement;
mod server;
mod volumes;

use std::{path::Path, sync::Arc};

use anyhow::{Context, Result, ensure};
use backup::Reader;
use tokio::task::spawn_blocking;

use super::{
    create::cluster_id,
    manifest::{MANIFEST_FILE, Manifest, SavedVolume},
};
use crate::{
    cli::{
        flags::{backup::RestoreBackup, repository::RepositoryArgs},
        output,
    },
    util::{admin_client::AdminClient, progress::size},
};

/// An open backup.
struct Source {
    id: String,
    reader: Arc<Reader>,
    manifest: Manifest,
}

pub async fn run(flags: RestoreBackup) -> Result<()> {
    let RestoreBackup { id, repository, server, namespace, claim, to_claim, overwrite, .. } = flags;
    if !flags.volumes && namespace.is_none() {
        ensure!(server.kubeconfig.is_none(), "--kubeconfig names a running cluster: add --volumes or --namespace");
        let target = server::Target::new(&server.cluster.data_dir(), flags.default_local_storage_path)?;
        return spawn_blocking(move || target.restore(&Source::open(&repository, id.as_deref(), None)?)).await?;
    }
    let server = AdminClient::find(server)?;
    let cluster = cluster_id(&server).await?;
    let source = spawn_blocking(move || Source::open(&repository, id.as_deref(), Some(&cluster))).await??;
    let restorer = volumes::Restorer::new(server, source, flags.map_node).await?;
    match namespace {
        Some(namespace) => {
            namespace::restore(&restorer, &namespace::Scope { namespace, claim, to_claim, overwrite }).await
        }
        None => restorer.restore_missing().await,
    }
}

impl Source {
    /// Without an ID, opens the latest backup of `cluster`, or else of the repository's only cluster. Blocks.
    fn open(repository: &RepositoryArgs, id: Option<&str>, cluster: Option<&str>) -> Result<Source> {
        let repository = repository.open()?;
        let backups = repository.list()?.backups;
        let cluster = cluster.filter(|cluster| id.is_none() && backups.iter().any(|it| it.cluster == *cluster));
        let backup = repository.find(id, cluster)?;
        let (id, reader) = (backup.short_id().to_owned(), repository.reader(&backup)?);
        let manifest = serde_json::from_slice(&reader.read(Path::new(MANIFEST_FILE))?)
            .with_context(|| format!("cannot read {MANIFEST_FILE} of backup {id}"))?;
        println!("restoring from backup {id} of {:.0}", backup.time);
        Ok(Source { id, reader: Arc::new(reader), manifest })
    }
}

fn print_restored(volume: &SavedVolume) {
    match volume.path {
        Some(_) => println!("{volume}: restored {} on node {}", size(volume.bytes), volume.node()),
        None => println!("{volume}: created empty, since the backup has no data of it"),
    }
}

/// Prints the errors of steps that did not stop the others, and fails if there are any.
fn report(errors: &[anyhow::Error], subject: &str) -> Result<()> {
    errors.iter().for_each(|error| eprintln!("{}", output::one_line(error)));
    ensure!(errors.is_empty(), "{} of the {subject} could not be restored: run this again to continue", errors.len());
    Ok(())
}
