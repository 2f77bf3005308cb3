//! Opens the repository for a new backup.
//!
//! Only a cluster's first backup creates one unasked. After that, a location without a repository is probably mistyped,
//! or is an empty mount point on the very disk that is to be backed up.

use anyhow::{Result, anyhow};
use api::cluster_api::backup_status::{BACKUPS, BackupStatus, NAMESPACE};
use backup::Repository;
use k8s_openapi::api::core::v1::ConfigMap;
use reqwest::{Method, StatusCode};

use super::schedule::last_backup;
use crate::{
    cli::{flags::repository::RepositoryArgs, output::escape},
    util::admin_client::{AdminClient, status_of},
};

/// Describes where the cluster has backed up to before, if it has.
pub async fn previous(server: &AdminClient) -> Result<Option<String>> {
    if let Some(last) = last_backup::read(server).await? {
        return Ok(Some(escape(&last.repository)));
    }
    // That record covers neither incomplete backups nor those of earlier releases.
    let path = format!("/api/v1/namespaces/{NAMESPACE}/configmaps/{BACKUPS}");
    let schedule: ConfigMap = match server.request_json(Method::GET, &path, "read the backup schedule").await {
        Err(error) if status_of(&error) == Some(StatusCode::NOT_FOUND) => return Ok(None),
        found => found?,
    };
    let status = BackupStatus::parse(&schedule.metadata.annotations.unwrap_or_default());
    let has_saved = status.last_success != 0 || status.last_incomplete != 0;
    Ok(has_saved.then(|| "its --backup-repository".to_owned()))
}

/// Creates a missing repository unless there is a [`previous`] one. Blocks.
pub fn open(args: &RepositoryArgs, previous: Option<&str>) -> Result<Repository> {
    let Some(previous) = previous else { return args.open_or_init() };
    args.open().map_err(|error| match error.downcast_ref() {
        Some(backup::Error::NoRepository(location)) => anyhow!(
            "there is no backup repository in {location}, and this cluster has backed up to {previous} before: check \
             the location, and that its file system is mounted. To start a new repository there, run \
             `minik8s backup create --init`"
        ),
        _ => error,
    })
}
