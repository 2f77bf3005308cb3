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

const TIMEOUT: Duration = Duration::from_secs(15);

pub async fn read(server: &AdminClient) -> Result<Option<LastBackup>> {
    match server.request_json(Method::GET, &path(), "look up the last backup").await {
        Err(error) if error.status() == Some(StatusCode::NOT_FOUND) => Ok(None),
        object => Ok(LastBackup::from_config_map(&object?)),
    }
}

/// Only warns if it fails: the backup is safe, and a cluster that refuses writes needs backups most.
pub async fn record(server: &AdminClient, backup: &Backup, location: &Location) {
    if backup.incomplete {
        return;
    }
    let repository = describe(location);
    let last = LastBackup { time: backup.time.as_second(), id: backup.short_id().to_owned(), repository };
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
        let last = LastBackup { time: 1, id: "a".to_owned(), repository: "/mnt/usb".to_owned() };
        for (dir, expected) in [("/mnt/usb", true), ("/mnt/./usb/", true), ("/mnt/usb2", false)] {
            assert_eq!(is_in(&last, &Location::Directory(dir.into())), expected, "{dir}");
        }
    }
}
