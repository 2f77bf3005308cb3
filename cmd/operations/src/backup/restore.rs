//! `minik8s backup restore`.
//!
//! - `source`: the backup, and where its volumes come from
//! - `server`: the store and the server's own volumes, into a data directory
//! - `volumes`, `namespace`: into a running cluster; `placement`: a volume's node and its PersistentVolume
//! - `lost_node`: for `backup recover-node`; `down_node`, `replacement`: the steps that it shares with `--map-node`
//! - `rehearsal`: into a scratch directory, for `backup verify --restore`
//!
//! Invariant: nothing that exists is replaced without `--overwrite` or `--in-place`, so a restore can be repeated.

mod down_node;
pub mod lost_node;
mod namespace;
mod placement;
pub mod rehearsal;
mod replacement;
mod server;
mod source;
#[cfg(test)]
mod tests;
mod volumes;

use anyhow::{Result, ensure};
use tokio::task::spawn_blocking;
use utils::text::size;

use self::source::{MissingVolumeError, Source};
use super::{create::cluster_id, manifest::SavedVolume};
use crate::{admin_client::AdminClient, cli::flags::backup::RestoreBackup, reporting::one_line::one_line};

pub async fn run(flags: RestoreBackup) -> Result<()> {
    let RestoreBackup { id, repository, server, namespace, claim, to_claim, overwrite, .. } = flags;
    if !flags.volumes && namespace.is_none() {
        ensure!(server.kubeconfig.is_none(), "--kubeconfig names a running cluster: add --volumes or --namespace");
        let target = server::Target::new(&server.cluster.data_dir(), flags.default_local_storage_path, flags.mode)?;
        return spawn_blocking(move || target.restore(&Source::open(&repository.open()?, id.as_deref(), None)?))
            .await?;
    }
    let server = AdminClient::find(server)?;
    let cluster = cluster_id(&server).await?;
    let source = spawn_blocking(move || Source::open(&repository.open()?, id.as_deref(), Some(&cluster))).await??;
    let restorer = volumes::Restorer::new(server, source, flags.map_node).await?;
    match namespace {
        Some(namespace) => {
            namespace::restore(&restorer, &namespace::Scope { namespace, claim, to_claim, overwrite }).await
        }
        None => restorer.restore_missing().await,
    }
}

fn print_restored(volume: &SavedVolume) {
    let origin = volume.earlier_backup.as_ref().map(|id| format!(", from the earlier backup {id}")).unwrap_or_default();
    match volume.path {
        Some(_) => println!("{volume}: restored {} on node {}{origin}", size(volume.bytes), volume.node()),
        None => println!("{volume}: created empty, since the backup has no data of it"),
    }
}

/// Prints the errors of steps that did not stop the others, and fails if there are any.
fn report(errors: &[anyhow::Error], subject: &str) -> Result<()> {
    report_with_advice(errors, subject, "run this again to continue")
}

fn report_volumes(errors: &[anyhow::Error]) -> Result<()> {
    if errors.iter().any(|error| error.is::<MissingVolumeError>()) {
        return report_with_advice(errors, "volumes", "the lines above say how to continue");
    }
    report(errors, "volumes")
}

fn report_with_advice(errors: &[anyhow::Error], subject: &str, advice: &str) -> Result<()> {
    errors.iter().for_each(|error| eprintln!("{}", one_line(error)));
    ensure!(errors.is_empty(), "{} of the {subject} could not be restored: {advice}", errors.len());
    Ok(())
}
