//! Cluster membership: Raft's view of the members, and their names and URLs.
//!
//! Raft knows members only by ID. Their other attributes are ordinary keys under [`MEMBERS`], so they are replicated
//! and persisted like any key, and an address change is a put.

use std::{
    collections::BTreeMap,
    fs,
    io::ErrorKind,
    path::{Path, PathBuf},
};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::{
    Error, Snapshot,
    disk::{Disk, Mode, RealDisk},
    log::disk_error,
    types::prefix_end,
};

/// The prefix of the keys that describe members.
pub const MEMBERS: &[u8] = b"/minik8s/members/";

/// The key that holds the cluster's generation, which each restore or recovery increases. Members of an earlier
/// generation may still run, even as a quorum, and must not be mistaken for current ones.
pub const GENERATION: &[u8] = b"/minik8s/generation";

/// One member's view of the cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Membership {
    pub member_id: u64,
    /// 0 if there is no leader.
    pub leader_id: u64,
    pub voters: Vec<u64>,
    pub learners: Vec<u64>,
    /// On the leader: the other members that it has heard from recently.
    pub active: Vec<u64>,
}

impl Membership {
    pub fn is_leader(&self) -> bool {
        self.leader_id != 0 && self.leader_id == self.member_id
    }

    pub fn contains(&self, id: u64) -> bool {
        self.voters.contains(&id) || self.learners.contains(&id)
    }

    pub fn ids(&self) -> impl Iterator<Item = u64> {
        self.voters.iter().chain(&self.learners).copied()
    }
}

/// A member's attributes.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct MemberInfo {
    pub name: String,
    /// The URLs for other members.
    #[serde(rename = "peerURLs")]
    pub peer_urls: Vec<String>,
    /// The URLs for etcd clients.
    #[serde(rename = "clientURLs")]
    pub client_urls: Vec<String>,
    /// A tombstone, kept for the whole generation. It tells the member that it was removed if it returns, and stops a
    /// delayed change from adding its ID again.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub removed: bool,
    /// A counter that the member increases from time to time, first on its disk and then here. A disk with a lower one
    /// is an earlier state of the member, and may lack entries that it has acknowledged.
    pub epoch: u64,
    /// The memory that the default quota follows. `None` for a member with a fixed quota. A server that does not know
    /// this field drops it when it rewrites its record, and then no longer counts. See `api::release_0_3_0`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub memory_bytes: Option<u64>,
    /// The name by which other machines find the member on its LAN. `None` if they cannot.
    #[serde(rename = "discoveryID", skip_serializing_if = "Option::is_none")]
    pub discovery_id: Option<String>,
}

impl MemberInfo {
    pub fn encode(&self) -> Bytes {
        serde_json::to_vec(self).expect("strings always serialize").into()
    }
}

pub fn member_key(id: u64) -> Bytes {
    [MEMBERS, format!("{id:016x}").as_bytes()].concat().into()
}

impl Snapshot {
    /// Returns the cluster's generation, which starts at 0.
    pub fn generation(&self) -> u64 {
        let number = self.get(GENERATION).and_then(|kv| std::str::from_utf8(&kv.value).ok()?.parse().ok());
        number.unwrap_or(0)
    }

    /// Returns all members, including removed ones. Skips undecodable records.
    pub fn members(&self) -> BTreeMap<u64, MemberInfo> {
        let read = |kv: &std::sync::Arc<crate::KeyValue>| {
            let id = std::str::from_utf8(kv.key.strip_prefix(MEMBERS)?).ok()?;
            Some((u64::from_str_radix(id, 16).ok()?, serde_json::from_slice(&kv.value).ok()?))
        };
        self.range(MEMBERS..&prefix_end(MEMBERS)).filter_map(read).collect()
    }

    /// Returns the least memory that a present member has published.
    pub fn smallest_memory_bytes(&self) -> Option<u64> {
        self.members().into_values().filter(|info| !info.removed).filter_map(|info| info.memory_bytes).min()
    }
}

/// The file with the ID of a member that joined. The founding member has none.
fn member_id_path(dir: &Path) -> PathBuf {
    dir.join("member")
}

/// Prepares a store directory to join an existing cluster as member `id`. It stays empty until the leader sends a
/// snapshot.
pub fn prepare_join(dir: &Path, id: u64) -> Result<(), Error> {
    RealDisk.create_dir_all(dir).map_err(disk_error("create", dir))?;
    RealDisk.write_atomically(&member_id_path(dir), &mut |file| file.write_at(0, format!("{id:016x}\n").as_bytes()))
}

fn epoch_path(dir: &Path) -> PathBuf {
    dir.join("epoch")
}

/// Reads a store's [epoch](MemberInfo::epoch). A missing or damaged one counts as the earliest.
pub fn read_epoch(dir: &Path) -> Result<u64, Error> {
    let path = epoch_path(dir);
    match fs::read(&path) {
        Ok(bytes) => Ok(String::from_utf8_lossy(&bytes).trim().parse().unwrap_or(0)),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(0),
        Err(error) => Err(disk_error("read", &path)(error)),
    }
}

pub fn write_epoch(dir: &Path, epoch: u64) -> Result<(), Error> {
    RealDisk.write_atomically(&epoch_path(dir), &mut |file| file.write_at(0, format!("{epoch}\n").as_bytes()))
}

fn removal_marker(dir: &Path) -> PathBuf {
    dir.join("removed")
}

/// Marks the store as removed from its cluster. Its own log may end before the removal entry.
pub fn mark_removed(dir: &Path) {
    // Ignore errors: if the marker is missing, the only effect is that uninstalling asks for confirmation.
    let _ = RealDisk.open(&removal_marker(dir), Mode::New);
}

pub fn is_removed(dir: &Path) -> bool {
    removal_marker(dir).exists()
}

/// Whether a directory contains a store. An existing directory is not enough: it may be the mount point of a new disk.
pub fn store_exists(dir: &Path) -> bool {
    let snapshots = RealDisk.list(&dir.join("snapshot")).unwrap_or_default();
    crate::external::is_external(dir).unwrap_or_default()
        || member_id_path(dir).exists()
        || crate::backup::is_being_replaced(dir)
        || snapshots.iter().any(|name| name.ends_with(".snapshot"))
}

/// Returns the ID that [`prepare_join`] wrote, or `None` for the founding member.
pub fn joined_member_id(dir: &Path) -> Result<Option<u64>, Error> {
    let path = member_id_path(dir);
    let text = match fs::read(&path) {
        Ok(bytes) => String::from_utf8_lossy(&bytes).into_owned(),
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(disk_error("read", &path)(error)),
    };
    let reason = "invalid member ID".to_owned();
    u64::from_str_radix(text.trim(), 16).map(Some).map_err(|_| Error::Corrupt { path, offset: 0, reason })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn joined_member_id_is_persisted() {
        let dir = tempfile::tempdir().expect("a directory");
        let store = dir.path().join("store");
        assert_eq!(joined_member_id(&store).expect("a missing file is not an error"), None);
        prepare_join(&store, 7).expect("written");
        prepare_join(&store, u64::MAX).expect("written again");
        assert_eq!(joined_member_id(&store).expect("read"), Some(u64::MAX));
        assert!(store_exists(&store) && !store_exists(dir.path()));
        fs::write(store.join("member"), b"\xa5").expect("damaged");
        assert!(matches!(joined_member_id(&store), Err(Error::Corrupt { .. })));
    }
}
