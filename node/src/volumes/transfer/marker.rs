//! The phase of a move on this node: an empty file `.move+ID+HANDLE+PHASE` in the storage directory. It changes by a
//! rename, which is atomic and needs no free blocks.

use std::{
    fs::{self, File},
    io,
    path::PathBuf,
    time::SystemTime,
};

use host::paths::{self, StorageDirs, component};
use volume_protocol::moves::Move;

use super::{Error, sync_parent};
use crate::volumes::local;

const PREFIX: &str = ".move+";
/// For the ID and the handle together, so that all names that are made of them fit in 255 bytes.
const MAX_NAME_BYTES: usize = 220;
/// The markers of ended moves stay, to refuse their late requests.
const MAX_ENDED: usize = 256;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    Sending,
    /// A final pass has begun, at the marker's modification time.
    Sent,
    Deleted,
    Receiving,
    /// The staged tree is complete and on disk.
    Verified,
    /// The tree is the volume's directory.
    Committed,
    Confirmed,
    Aborted,
}

const ACTIVE: [Phase; 5] = [Phase::Sending, Phase::Sent, Phase::Receiving, Phase::Verified, Phase::Committed];
const ENDED: [Phase; 3] = [Phase::Deleted, Phase::Confirmed, Phase::Aborted];

impl Phase {
    fn suffix(self) -> &'static str {
        match self {
            Phase::Sending => "+sending",
            Phase::Sent => "+sent",
            Phase::Deleted => "+deleted",
            Phase::Receiving => "+receiving",
            Phase::Verified => "+verified",
            Phase::Committed => "+committed",
            Phase::Confirmed => "+confirmed",
            Phase::Aborted => "+aborted",
        }
    }
}

pub struct Marker<'a> {
    storage: &'a StorageDirs,
    stem: String,
}

impl<'a> Marker<'a> {
    /// Also validates the ID and the handle for use in paths.
    pub fn of(storage: &'a StorageDirs, request: &Move) -> Result<Marker<'a>, Error> {
        let id = component(&request.id).map_err(|error| io::Error::other(format!("the move's ID {error}")))?;
        let handle = component(&request.volume.handle).map_err(local::Error::from)?;
        if id.len() + handle.len() > MAX_NAME_BYTES {
            return Err(io::Error::other("the volumeHandle is too long for a move").into());
        }
        Ok(Marker { storage, stem: format!("{PREFIX}{id}+{handle}") })
    }

    pub fn phase(&self) -> io::Result<Option<Phase>> {
        for phase in ACTIVE.into_iter().chain(ENDED) {
            if self.path(phase).try_exists()? {
                return Ok(Some(phase));
            }
        }
        Ok(None)
    }

    pub fn set(&self, phase: Phase) -> io::Result<()> {
        let path = self.path(phase);
        if ENDED.contains(&phase) {
            prune(self.storage);
        }
        if let Some(old) = self.phase()? {
            fs::rename(self.path(old), &path)?;
        } else if !self.storage.default_dir.exists() {
            paths::create_private_dir(&self.storage.default_dir)?;
        }
        let file = File::options().append(true).create(true).open(&path)?;
        file.set_modified(SystemTime::now())?;
        file.sync_all()?;
        sync_parent(&path)
    }

    pub fn path(&self, phase: Phase) -> PathBuf {
        self.storage.default_dir.join(format!("{}{}", self.stem, phase.suffix()))
    }
}

/// Whether the latest move of a volume took it away from this node.
pub fn was_moved_away(storage: &StorageDirs, handle: &str) -> bool {
    last_move_ended_in(storage, handle, Phase::Deleted)
}

/// Whether the latest move of a volume brought it to this node.
pub fn was_moved_here(storage: &StorageDirs, handle: &str) -> bool {
    last_move_ended_in(storage, handle, Phase::Confirmed)
}

fn last_move_ended_in(storage: &StorageDirs, handle: &str, phase: Phase) -> bool {
    let suffixes = [Phase::Deleted, Phase::Confirmed].map(|phase| format!("+{handle}{}", phase.suffix()));
    let latest = list(storage).into_iter().rfind(|name| suffixes.iter().any(|suffix| name.ends_with(suffix.as_str())));
    latest.is_some_and(|name| name.ends_with(phase.suffix()))
}

fn prune(storage: &StorageDirs) {
    let ended = list(storage).into_iter().filter(|name| ENDED.iter().any(|phase| name.ends_with(phase.suffix())));
    for name in ended.rev().skip(MAX_ENDED) {
        let _ = fs::remove_file(storage.default_dir.join(name));
    }
}

/// Returns the names of all markers, oldest first.
fn list(storage: &StorageDirs) -> Vec<String> {
    let entries = fs::read_dir(&storage.default_dir).into_iter().flatten().flatten();
    let mut names: Vec<String> = entries.filter_map(|entry| entry.file_name().into_string().ok()).collect();
    names.retain(|name| name.starts_with(PREFIX));
    names.sort_by_cached_key(|name| fs::metadata(storage.default_dir.join(name)).and_then(|it| it.modified()).ok());
    names
}
