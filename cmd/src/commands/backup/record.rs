//! Tells the cluster of backups that a repository no longer has, also from the commands that need no cluster.

use std::{sync::Arc, time::Duration};

use admin_client::AdminClient;
use backup::{Location, Repository};
use operations::backup::{repository::RepositoryConfig, schedule::last_backup::forget_deleted};
use tokio::time::timeout;

use crate::cli::{
    cluster_choice,
    flags::{RunningServer, backup::BackupAction},
    terminal::terminal,
};

/// The command has its result, and must not wait out a repository or a cluster that has stopped responding.
const TIMEOUT: Duration = Duration::from_secs(20);

/// A repository that a command reads, and the cluster that may count its backups.
pub struct Check {
    config: RepositoryConfig,
    server: AdminClient,
}

impl Check {
    /// `None` if there is no cluster, or if the action checks by itself, lists no backups, or must change nothing.
    pub fn of(action: &BackupAction) -> Option<Check> {
        let (repository, server): (_, Option<&RunningServer>) = match action {
            BackupAction::Ls(flags) => (&flags.repository, None),
            BackupAction::Show(flags) => (&flags.repository, None),
            BackupAction::Get(flags) => (&flags.repository, None),
            BackupAction::Extract(flags) => (&flags.repository, None),
            BackupAction::Verify(flags) if !flags.restore => (&flags.repository, None),
            BackupAction::Restore(flags) if !flags.dry_run && (flags.volumes || flags.namespace.is_some()) => {
                (&flags.repository, Some(&flags.server))
            }
            BackupAction::RecoverNode(flags) if !flags.dry_run => (&flags.repository, Some(&flags.server)),
            _ => return None,
        };
        Some(Check { config: repository.clone().into(), server: cluster_choice::find_quietly(server)? })
    }

    pub async fn run(self) {
        let location = self.config.location.clone();
        correct(&self.server, &location, move || self.config.open().map(Arc::new)).await;
    }
}

/// Returns the ID of the cluster, if its record is now right.
pub async fn correct(
    server: &AdminClient,
    location: &Location,
    open: impl FnOnce() -> reporting::Result<Arc<Repository>> + Send + 'static,
) -> Option<String> {
    let corrected = timeout(TIMEOUT, forget_deleted(server, location, open, terminal())).await.ok()?;
    corrected.inspect_err(|error| tracing::debug!("failed to check the record of the last backup: {error:#}")).ok()
}
