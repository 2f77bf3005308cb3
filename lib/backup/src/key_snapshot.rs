//! Key snapshots: small restic snapshots with a cluster's keys and revocations, which are saved whenever those change.
//!
//! Invariant: no key snapshot counts as a backup, for any release. It has neither their tags nor their path.

use std::path::Path;

use jiff::{Timestamp, tz::TimeZone};
use rustic_core::{FileType, TreeId, repofile::SnapshotFile};

use crate::{Backup, Entry, NewBackup, Repository, Result, error::catch_damage};

const TAG: &str = "minik8s-keys";
/// The versions are tags, because `restic copy` drops a description.
const GENERATION_TAG: &str = "generation=";
const TRUST_TAG: &str = "trust=";
const FILE: &str = "keys";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct KeyVersion {
    /// See [`StoreVersion::generation`](crate::StoreVersion::generation).
    pub generation: u64,
    /// The version of the cluster's trust state.
    pub trust: u64,
}

struct KeySnapshot {
    id: String,
    version: KeyVersion,
    tree: TreeId,
}

impl Repository {
    /// Saves a cluster's keys, unless the repository has this version or a later one. Deletes those that they replace.
    pub fn save_keys(&self, cluster: &str, version: KeyVersion, mut content: &[u8]) -> Result<()> {
        let earlier = self.key_snapshots(cluster)?;
        if earlier.iter().any(|it| it.version.generation == version.generation && it.version.trust >= version.trust) {
            return Ok(());
        }
        let mut writer = self.writer(NewBackup { reads_all: true, ..NewBackup::default() })?;
        writer.add(&Entry::file(FILE, content.len() as u64), &mut content)?;
        // So that it is never restic's `latest`.
        let time = Timestamp::UNIX_EPOCH.to_zoned(TimeZone::UTC);
        let mut snapshot = SnapshotFile { time, hostname: cluster.to_owned(), ..Default::default() };
        snapshot.paths.add(format!("/{FILE}"));
        snapshot.tags.add(TAG.to_owned());
        snapshot.tags.add(format!("{GENERATION_TAG}{}", version.generation));
        snapshot.tags.add(format!("{TRUST_TAG}{}", version.trust));
        writer.commit_as(snapshot)?;
        // One with a higher version has revocations that a recovery of the cluster has lost.
        let is_replaced =
            |it: &&KeySnapshot| it.version.generation <= version.generation && it.version.trust < version.trust;
        earlier.iter().filter(is_replaced).try_for_each(|it| self.delete(&it.id))
    }

    /// Returns the content of each of a cluster's key snapshots. There is usually one at most.
    pub fn read_keys(&self, cluster: &str) -> Result<Vec<Vec<u8>>> {
        let read = |it: KeySnapshot| self.reader(&Backup { tree: it.tree, ..Backup::default() })?.read(Path::new(FILE));
        self.key_snapshots(cluster)?.into_iter().map(read).collect()
    }

    fn key_snapshots(&self, cluster: &str) -> Result<Vec<KeySnapshot>> {
        let (session, _) = self.session(None)?;
        let mut found = Vec::new();
        for (id, _) in session.files(FileType::Snapshot)? {
            // `Repository::list` reports the damaged ones.
            let Ok(content) = catch_damage(session.read_plain(&self.master_key, FileType::Snapshot, &id))? else {
                continue;
            };
            if let Ok(snapshot) = serde_json::from_slice::<SnapshotFile>(&content)
                && snapshot.hostname == cluster
                && let Some(version) = version_of(&snapshot)
            {
                found.push(KeySnapshot { id: id.to_hex().as_str().to_owned(), version, tree: snapshot.tree });
            }
        }
        Ok(found)
    }
}

/// Returns `None` for any other snapshot.
fn version_of(snapshot: &SnapshotFile) -> Option<KeyVersion> {
    let number = |prefix: &str| snapshot.tags.iter().find_map(|tag| tag.strip_prefix(prefix)?.parse::<u64>().ok());
    let version = KeyVersion { generation: number(GENERATION_TAG)?, trust: number(TRUST_TAG)? };
    snapshot.tags.contains(TAG).then_some(version)
}
