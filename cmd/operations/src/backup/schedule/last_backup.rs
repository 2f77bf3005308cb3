//! Records the last complete backup in the cluster, for its status and metrics. The last writer wins, whatever its
//! clock says.

use std::{path::Path, time::Duration};

use admin_client::AdminClient;
use api::cluster_api::{
    LastBackup,
    backup_status::{LAST_BACKUP, NAMESPACE},
};
use backup::{Backup, Location};
use reporting::Result;
use reqwest::{Method, StatusCode, header::CONTENT_TYPE};
use utils::text::escape;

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
        let protected_until = match same_file_system_as {
            Some(_) => read(server).await.ok().flatten().and_then(|last| last.protected_until).or(Some(0)),
            None => Some(time),
        };
        let id = backup.short_id().to_owned();
        write(server, &LastBackup { time, id, repository, same_file_system_as, protected_until }).await;
    }
    warning
}

async fn write(server: &AdminClient, last: &LastBackup) {
    let path = path() + "?fieldManager=minik8s&force=true";
    let request = server.request(Method::PATCH, &path).header(CONTENT_TYPE, "application/apply-patch+yaml");
    let request = request.body(last.to_config_map().to_string()).timeout(TIMEOUT);
    if let Err(error) = request.fetch("record it in the cluster").await {
        tracing::warn!("the backup is complete, but `minik8s status` will not show it: {error:#}");
    }
}

/// Compares paths, so that a trailing slash makes no difference.
pub fn is_in(last: &LastBackup, location: &Location) -> bool {
    Path::new(&last.repository) == Path::new(&describe(location))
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
