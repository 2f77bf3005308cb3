//! Opens the repository for a new backup, and finds out whether it shares a file system with the cluster's data.
//!
//! Once a cluster has backed up, a location without a repository may be mistyped, or be an empty mount point on the
//! very disk that is to be backed up. The command warns of that. The schedule fails, since no user sees its output.
//! A schedule that has never saved anything disregards a manual backup in another location.

use admin_client::AdminClient;
use api::cluster_api::{
    ClusterStatus,
    backup_status::{BACKUPS, BackupStatus, NAMESPACE},
    observations::Observations,
    paths,
};
use backup::{Location, Repository};
use k8s_openapi::api::core::v1::ConfigMap;
use reporting::{Context, Error, Reporter, Result};
use reqwest::{Method, StatusCode};
use utils::{file_system, spawn_blocking, text::escape};

use super::{repository::RepositoryConfig, schedule::last_backup};

/// Describes where the cluster has backed up to before, if it has.
pub async fn previous(server: &AdminClient) -> Result<Option<String>> {
    if let Some(last) = last_backup::read(server).await? {
        return Ok(Some(escape(&last.repository)));
    }
    // A cluster can have backups without that record, for example if all of them are incomplete.
    Ok(has_schedule_saved(server).await?.then(|| "its --backup-repository".to_owned()))
}

/// Like [`previous`], but `None` if the schedule may create its repository in `location`.
pub async fn previous_for_schedule(server: &AdminClient, location: &Location) -> Result<Option<String>> {
    if has_schedule_saved(server).await? {
        return previous(server).await;
    }
    let last = last_backup::read(server).await?.filter(|last| last_backup::is_in(last, location));
    Ok(last.map(|last| escape(&last.repository)))
}

async fn has_schedule_saved(server: &AdminClient) -> Result<bool> {
    let path = format!("/api/v1/namespaces/{NAMESPACE}/configmaps/{BACKUPS}");
    let schedule: ConfigMap = match server.request_json(Method::GET, &path, "read the backup schedule").await {
        Err(error) if error.status() == Some(StatusCode::NOT_FOUND) => return Ok(false),
        found => found?,
    };
    let status = BackupStatus::parse(&schedule.metadata.annotations.unwrap_or_default());
    Ok(status.last_success != 0 || status.last_incomplete != 0)
}

/// Returns the node or server that keeps its data on the repository's file system, such as `node a`.
///
/// The machines report their own file systems, so this process may run on any machine and in any mount namespace.
pub async fn same_file_system_as(server: &AdminClient, location: &Location) -> Result<Option<String>> {
    let Location::Directory(dir) = location else { return Ok(None) };
    let dir = dir.clone();
    let id = spawn_blocking(move || file_system::id(&dir)).await?.context("cannot identify its file system")?;
    let status: ClusterStatus = server.request_json(Method::GET, paths::STATUS, "get the cluster status").await?;
    if let Some(member) = status.members.iter().find(|member| member.file_system.as_ref() == Some(&id)) {
        return Ok(Some(format!("server {}", member.name.as_ref().unwrap_or(&member.id))));
    }
    // The disks do not depend on the namespace, which keeps the rest of the response small.
    let path = format!("{}?namespace={NAMESPACE}", paths::OBSERVATIONS);
    let observations: Observations = server.request_json(Method::GET, &path, "list the nodes' disks").await?;
    Ok(observations.disks.iter().find(|disk| disk.file_system == id).map(|disk| format!("node {}", disk.node)))
}

/// For the schedule: creates a missing repository unless [`previous_for_schedule`] has found one. Blocks.
pub fn open(config: &RepositoryConfig, previous: Option<&str>) -> Result<Repository> {
    let Some(previous) = previous else { return config.open_or_init() };
    config.open().map_err(|error| match describe_missing(&error, previous) {
        Some(missing) => {
            Error::message(format!("{missing}. To start a new repository there, run `minik8s backup create` once"))
        }
        None => error,
    })
}

/// For the command: creates a missing repository, with a warning if there is a [`previous`] one. Blocks.
pub fn open_or_create(config: &RepositoryConfig, previous: Option<&str>, reporter: &Reporter) -> Result<Repository> {
    let Some(previous) = previous else { return config.open_or_init() };
    let error = match config.open() {
        Ok(repository) => return Ok(repository),
        Err(error) => error,
    };
    let missing = describe_missing(&error, previous).ok_or(error)?;
    reporter.warning(format!("{missing}. Creating a new repository, which has none of the earlier backups"));
    config.open_or_init()
}

/// Returns `None` for errors other than a missing repository.
fn describe_missing(error: &Error, previous: &str) -> Option<String> {
    let Some(backup::Error::NoRepository(location)) = error.library_cause() else { return None };
    Some(format!(
        "there is no backup repository in {location}, and this cluster has backed up to {previous} before: check the \
         location, and that its file system is mounted"
    ))
}
