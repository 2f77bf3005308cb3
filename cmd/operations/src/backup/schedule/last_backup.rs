//! Records the last complete backup in the cluster, for its status and metrics. The last writer wins, whatever its
//! clock says.

mod deleted;

use std::{path::Path, time::Duration};

use admin_client::AdminClient;
use api::cluster_api::{
    LastBackup,
    backup_status::{LAST_BACKUP, NAMESPACE},
};
use backup::{Backup, Location};
use reporting::Result;
use reqwest::{Method, StatusCode, header::CONTENT_TYPE};
use serde_json::Value;
use utils::text::escape;

pub use self::deleted::forget_deleted;
use crate::backup::destination;

const TIMEOUT: Duration = Duration::from_secs(15);

pub async fn read(server: &AdminClient) -> Result<Option<LastBackup>> {
    match server.request_json(Method::GET, &path(), "look up the last backup").await {
        Err(error) if error.status() == Some(StatusCode::NOT_FOUND) => Ok(None),
        object => Ok(LastBackup::from_config_map(&object?)),
    }
}

/// Only warns if it fails: the backup is safe, and a cluster that refuses writes needs backups most.
///
/// Returns a warning for the user if the repository is on a file system with the cluster's data.
pub async fn record(server: &AdminClient, backup: &Backup, location: &Location) -> Option<String> {
    let repository = describe(location);
    let same_file_system_as = destination::same_file_system_as(server, location).await.unwrap_or_else(|error| {
        tracing::warn!("cannot tell whether {repository} is on a disk of the cluster: {error:#}");
        None
    });
    let warning = same_file_system_as.as_ref().map(|owner| {
        escape(&format!(
            "{repository} is on the same file system as the data of {owner}, so the backup is lost with that disk: \
             mount another file system there, or use S3"
        ))
    });
    if !backup.incomplete {
        let time = backup.time.as_second();
        let id = backup.short_id().to_owned();
        let mut last =
            LastBackup { time, id, repository, same_file_system_as, protected_until: Some(time), protected_in: None };
        if last.same_file_system_as.is_some() {
            let previous = read(server).await.ok().flatten().unwrap_or_default();
            let protected_until = previous.protected_until.unwrap_or(0);
            let protected_in =
                if previous.same_file_system_as.is_some() { previous.protected_in } else { Some(previous.repository) };
            last.protected_until = Some(protected_until);
            last.protected_in = protected_in.filter(|_| protected_until != 0);
        }
        if let Err(error) = write(server, &last.to_config_map()).await {
            tracing::warn!("the backup is complete, but `minik8s status` will not show it: {error:#}");
        }
    }
    warning
}

async fn write(server: &AdminClient, record: &Value) -> Result<()> {
    let path = path() + "?fieldManager=minik8s&force=true";
    let request = server.request(Method::PATCH, &path).header(CONTENT_TYPE, "application/apply-patch+yaml");
    request.body(record.to_string()).timeout(TIMEOUT).fetch("record the last backup in the cluster").await.map(drop)
}

pub fn is_in(last: &LastBackup, location: &Location) -> bool {
    is_same_repository(&last.repository, &describe(location))
}

/// Compares paths, so that a trailing slash makes no difference.
fn is_same_repository(a: &str, b: &str) -> bool {
    Path::new(a) == Path::new(b)
}

fn describe(location: &Location) -> String {
    match location {
        Location::Directory(dir) => std::path::absolute(dir).as_ref().unwrap_or(dir).display().to_string(),
        Location::S3(path) => path.to_string(),
    }
}

fn path() -> String {
    format!("/api/v1/namespaces/{NAMESPACE}/configmaps/{LAST_BACKUP}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn location_matches_however_it_is_spelled() {
        let last = LastBackup { time: 1, repository: "/mnt/usb".to_owned(), ..LastBackup::default() };
        for (dir, expected) in [("/mnt/usb", true), ("/mnt/./usb/", true), ("/mnt/usb2", false)] {
            assert_eq!(is_in(&last, &Location::Directory(dir.into())), expected, "{dir}");
        }
    }
}
