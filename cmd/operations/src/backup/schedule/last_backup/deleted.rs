//! Takes deleted backups out of the cluster's record, whether `backup rm` or restic has deleted them.
//!
//! The record names a backup by its repository and its time, since `restic tag` changes an ID. If two repositories have
//! the same path, the record may lose a backup that exists, but it never claims more than before.

use std::{fs, os::unix::fs::MetadataExt, sync::Arc, time::Duration};

use admin_client::AdminClient;
use api::{cluster_api::LastBackup, meta::time::rfc3339};
use backup::{Location, Repository};
use reporting::{Reporter, Result};
use reqwest::{Method, StatusCode};
use serde_json::Value;
use utils::text::escape;

use super::{describe, is_same_repository, path, write};
use crate::backup::{create::cluster_id, destination, restore::source::read_manifest, schedule::job::on_thread};

/// A command that needs no cluster must not wait long for one that is down.
const READ_TIMEOUT: Duration = Duration::from_secs(3);

/// What a repository has of the cluster.
struct Seen {
    repository: String,
    same_file_system_as: Option<String>,
    /// The recorded times whose backups it should have, and lacks.
    lost_times: Vec<i64>,
    newest: Option<Remaining>,
}

/// A complete backup.
struct Remaining {
    time: i64,
    id: String,
    /// False for a backup that does not list external volumes.
    has_all_claims: bool,
}

/// Corrects the record if it counts a backup that the repository lacks. Returns the cluster's ID.
///
/// `open` blocks, and is called only if the record names the repository. A copy of it has the same backups, and says
/// nothing about the original.
pub async fn forget_deleted(
    server: &AdminClient,
    location: &Location,
    open: impl FnOnce() -> Result<Arc<Repository>> + Send + 'static,
    reporter: &Reporter,
) -> Result<String> {
    // The record is read first, so that the listing has every backup that it can name.
    let request = server.request(Method::GET, &path()).without_retries().timeout(READ_TIMEOUT);
    let object: Value = match request.fetch_json("look up the last backup").await {
        Err(error) if error.status() == Some(StatusCode::NOT_FOUND) => Value::Null,
        object => object?,
    };
    let cluster = cluster_id(server).await?;
    let Some(last) = LastBackup::from_config_map(&object) else { return Ok(cluster) };
    let repository = describe(location);
    let (to_compare, described) = (last.clone(), repository.clone());
    let times = on_thread(move || Ok(times_in(&to_compare, &described))).await?;
    if times.is_empty() {
        return Ok(cluster);
    }
    let of_cluster = cluster.clone();
    let (lost_times, newest) = on_thread(move || look_for(times, &*open()?, &of_cluster)).await?;
    if lost_times.is_empty() {
        return Ok(cluster);
    }
    let same_file_system_as = destination::same_file_system_as(server, location).await?;
    let corrected = corrected(last, Seen { repository, same_file_system_as, lost_times, newest });
    let mut record = corrected.to_config_map();
    // A backup that has finished meanwhile stays recorded.
    record["metadata"]["resourceVersion"] = object["metadata"]["resourceVersion"].clone();
    write(server, &record).await?;
    let remaining = match corrected.time {
        0 => "it has no record of another: run `minik8s backup create`".to_owned(),
        time => format!("its last complete one is from {}", rfc3339(time)),
    };
    let location = describe(location);
    reporter.warning(escape(&format!("the cluster no longer counts a backup that {location} lacks; {remaining}")));
    Ok(cluster)
}

/// Returns the times of the recorded backups that were in `repository`. Blocks.
fn times_in(last: &LastBackup, repository: &str) -> Vec<i64> {
    let protection = (last.protected_until.unwrap_or(0), last.protected_in.as_deref().unwrap_or_default());
    let recorded = [(last.time, last.repository.as_str()), protection].into_iter().filter(|(time, _)| *time != 0);
    let here = recorded.filter(|(_, path)| is_same_repository(path, repository) || is_same_directory(path, repository));
    here.map(|(time, _)| time).collect()
}

/// Whether two paths lead to one directory on this machine, as through a link or a second mount.
fn is_same_directory(a: &str, b: &str) -> bool {
    let id = |path: &str| {
        let dir = fs::metadata(Some(path).filter(|path| path.starts_with('/'))?).ok()?;
        Some((dir.dev(), dir.ino()))
    };
    id(b).is_some_and(|dir| id(a) == Some(dir))
}

/// Returns those of `times` that no complete backup has. If there are any, also returns the newest backup. Blocks.
fn look_for(mut times: Vec<i64>, repository: &Repository, cluster: &str) -> Result<(Vec<i64>, Option<Remaining>)> {
    let mut backups = repository.list()?.backups;
    backups.retain(|backup| backup.cluster == cluster && !backup.incomplete);
    times.retain(|time| backups.iter().all(|backup| backup.time.as_second() != *time));
    let newest = backups.iter().rfind(|backup| !backup.is_of_copy()).filter(|_| !times.is_empty());
    let Some(newest) = newest else { return Ok((times, None)) };
    // A backup that cannot be read is no protection.
    let remaining = read_manifest(&repository.reader(newest)?, newest).ok().map(|manifest| Remaining {
        time: newest.time.as_second(),
        id: newest.short_id().to_owned(),
        has_all_claims: manifest.lists_external,
    });
    Ok((times, remaining))
}

fn corrected(mut last: LastBackup, seen: Seen) -> LastBackup {
    let Seen { repository, same_file_system_as, lost_times, newest } = seen;
    let protected_until = last.protected_until.unwrap_or(last.time);
    let protecting_time = if last.same_file_system_as.is_some() { protected_until } else { last.time };
    if lost_times.contains(&protecting_time) {
        let protection = newest.as_ref().filter(|it| it.has_all_claims && same_file_system_as.is_none());
        // A later backup may be one of the cluster that this one was restored from.
        last.protected_until = Some(protection.map_or(0, |it| it.time.min(protected_until)));
        last.protected_in = protection.map(|_| repository.clone());
    }
    if !lost_times.contains(&last.time) {
        return last;
    }
    match (newest, last.protected_in.clone()) {
        (Some(Remaining { time, id, has_all_claims }), _) if same_file_system_as.is_none() => {
            let protected_until = has_all_claims.then_some(time.min(last.time));
            LastBackup { time, id, repository, protected_until, ..LastBackup::default() }
        }
        (Some(Remaining { time, id, .. }), _) => LastBackup { time, id, repository, same_file_system_as, ..last },
        (None, Some(repository)) => {
            let time = last.protected_until.unwrap_or(0);
            LastBackup { time, repository, protected_until: Some(time), ..LastBackup::default() }
        }
        (None, None) => LastBackup { repository: last.repository, protected_until: Some(0), ..LastBackup::default() },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn on_usb(time: i64) -> LastBackup {
        LastBackup { time, repository: "/usb".to_owned(), protected_until: Some(time), ..LastBackup::default() }
    }

    fn on_data_disk(time: i64, protected_until: i64) -> LastBackup {
        LastBackup {
            time,
            repository: "/disk".to_owned(),
            same_file_system_as: Some("node a".to_owned()),
            protected_until: Some(protected_until),
            protected_in: (protected_until != 0).then(|| "/usb".to_owned()),
            ..LastBackup::default()
        }
    }

    #[test]
    fn repository_answers_only_for_its_own_backups() {
        for (repository, expected) in [("/disk/", vec![30]), ("/usb", vec![20]), ("/nfs", vec![])] {
            assert_eq!(times_in(&on_data_disk(30, 20), repository), expected, "{repository}");
        }
        assert!(times_in(&on_usb(0), "/usb").is_empty());
    }

    #[test]
    fn link_to_a_repository_answers_for_it_and_a_copy_does_not() -> Result<()> {
        let dir = tempfile::tempdir()?;
        let [original, copy, link] = ["original", "copy", "link"].map(|it| format!("{}/{it}", dir.path().display()));
        [&original, &copy].into_iter().try_for_each(fs::create_dir)?;
        std::os::unix::fs::symlink(&original, &link)?;
        let last = LastBackup { repository: original, ..on_usb(20) };
        assert_eq!([times_in(&last, &link), times_in(&last, &copy)], [vec![20], vec![]]);
        Ok(())
    }

    #[test]
    fn record_falls_back_to_what_is_left() {
        let of_0_3_0 = |time| LastBackup { protected_until: None, ..on_usb(time) };
        let later = LastBackup { protected_until: Some(20), ..on_usb(30) };
        for (last, repository, lost_time, newest, expected) in [
            (on_usb(20), "/usb", 20, None, on_usb(0)),
            (on_usb(20), "/usb", 20, Some((10, true)), on_usb(10)),
            (on_usb(20), "/usb", 20, Some((10, false)), of_0_3_0(10)),
            (on_usb(20), "/usb", 20, Some((30, true)), later),
            (of_0_3_0(20), "/usb", 20, None, on_usb(0)),
            (of_0_3_0(20), "/disk", 20, Some((10, false)), on_data_disk(10, 0)),
            (on_data_disk(30, 20), "/usb", 20, None, on_data_disk(30, 0)),
            (on_data_disk(30, 20), "/usb", 20, Some((10, true)), on_data_disk(30, 10)),
            (on_data_disk(30, 20), "/disk", 30, Some((25, true)), on_data_disk(25, 20)),
            (on_data_disk(30, 20), "/disk", 30, None, on_usb(20)),
        ] {
            let seen = Seen {
                repository: repository.to_owned(),
                same_file_system_as: (repository == "/disk").then(|| "node a".to_owned()),
                lost_times: vec![lost_time],
                newest: newest.map(|(time, has_all_claims)| Remaining { time, id: String::new(), has_all_claims }),
            };
            assert_eq!(corrected(last.clone(), seen), expected, "{last:?} {repository} {newest:?}");
        }
    }
}
