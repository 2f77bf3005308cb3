//! Restores a backup.
//!
//! - `source`: the backup, and where its volumes come from
//! - `server`: the store and the server's own volumes, into a data directory
//! - `volumes`, `namespace`: into a running cluster; `placement`: a volume's node and its PersistentVolume
//! - `lost_node`: for `backup recover-node`; `down_node`, `replacement`: the steps that it shares with `--map-node`
//! - `external`: volumes that are not of the local provisioner
//! - `moved`: volumes that have moved since the backup, or that move during the restore
//! - `rehearsal`: into a scratch directory, for `backup verify --restore`
//!
//! Invariant: nothing that exists is replaced without `--overwrite` or `--in-place`, so a restore can be repeated.

mod down_node;
mod external;
pub mod lost_node;
mod moved;
mod namespace;
pub(crate) mod placement;
pub mod rehearsal;
mod replacement;
mod server;
pub(crate) mod source;
#[cfg(test)]
mod tests;
mod volumes;

use admin_client::AdminClient;
use reporting::{Cause, Error, Reporter, Result, VolumeStep, ensure, one_line};

use self::source::Source;
pub use self::{namespace::Scope, server::Target};
use super::{create::cluster_id, keys, manifest::SavedVolume, repository::RepositoryConfig};

/// A backup by its ID, or else the latest one.
pub struct Selection {
    pub repository: RepositoryConfig,
    pub id: Option<String>,
}

impl Selection {
    async fn open(self, cluster: Option<String>, reporter: &Reporter) -> Result<Source> {
        reporter
            .blocking(move |reporter| {
                Source::open(&self.repository.open()?, self.id.as_deref(), cluster.as_deref(), reporter)
            })
            .await
    }
}

/// Restores the store and the server's own volumes into a data directory. Returns the backup's ID.
pub async fn into_data_dir(backup: Selection, target: Target, reporter: &Reporter) -> Result<String> {
    let restore = move |reporter: &Reporter| {
        let (repository, passphrase) = backup.repository.open_with_passphrase()?;
        let source = Source::open(&repository, backup.id.as_deref(), None, reporter)?;
        let later = keys::read_later(&repository, &source.id, &source.reader, target.mode, reporter)?;
        target.restore(&source, later, &passphrase, reporter)?;
        Ok(source.id)
    };
    reporter.blocking(restore).await
}

/// Restores a namespace into a running cluster, or else the volumes that its nodes lack. `node_mapping` has pairs of an
/// old node and its replacement. Returns the backup's ID.
pub async fn into_cluster(
    server: AdminClient,
    backup: Selection,
    scope: Option<Scope>,
    node_mapping: Vec<(String, String)>,
    reporter: &Reporter,
) -> Result<String> {
    let (cluster, wanted) = (cluster_id(&server).await?, scope.clone());
    let open = move |reporter: &Reporter| {
        Source::open_for(&backup.repository.open()?, backup.id.as_deref(), Some(&cluster), wanted.as_ref(), reporter)
    };
    let source = reporter.blocking(open).await?;
    let restorer = volumes::Restorer::new(server, source, node_mapping, reporter).await?;
    match scope {
        Some(scope) => namespace::restore(&restorer, &scope, reporter).await?,
        None => restorer.restore_missing().await?,
    }
    Ok(restorer.source.id.clone())
}

fn report_restored(volume: &SavedVolume, reporter: &Reporter) {
    let step = match volume.path {
        Some(_) => VolumeStep::Restored {
            bytes: volume.bytes,
            node: volume.node().to_owned(),
            earlier_backup: volume.earlier_backup.clone(),
        },
        None => VolumeStep::CreatedEmpty,
    };
    reporter.record_change();
    reporter.volume(volume, step);
}

/// Reports the errors of steps that did not stop the others, and fails if there are any.
fn report(errors: &[Error], subject: &str, reporter: &Reporter) -> Result<()> {
    report_with_advice(errors, subject, "run this again to continue", reporter)
}

fn report_volumes(errors: &[Error], reporter: &Reporter) -> Result<()> {
    if errors.iter().any(|error| matches!(error.kind(), Cause::MissingVolume(_))) {
        return report_with_advice(errors, "volumes", "the lines above say how to continue", reporter);
    }
    report(errors, "volumes", reporter)
}

fn report_with_advice(errors: &[Error], subject: &str, advice: &str, reporter: &Reporter) -> Result<()> {
    errors.iter().for_each(|error| reporter.failure(one_line(error)));
    ensure!(errors.is_empty(), "{} of the {subject} could not be restored: {advice}", errors.len());
    Ok(())
}
