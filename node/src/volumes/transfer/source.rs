//! The steps of a move on the node that has the volume.

use std::{
    fs,
    io::Read,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
};

use parking_lot::Mutex;

use super::{
    Error,
    index::{Index, MAX_FILES},
    marker::{Marker, Phase},
    protocol::{Move, Pass, Reply, Sink},
    sender,
};
use crate::{
    host::mounts,
    paths::StorageDirs,
    util::fs_tree,
    volumes::{
        backup::{tree::Inode, walk::Walk},
        local::{self, moves},
    },
};

/// Held from reading a marker to changing it.
static PHASE_LOCK: Mutex<()> = Mutex::new(());

pub fn usage(storage: &StorageDirs, handle: &str) -> Result<Reply, Error> {
    let usage = fs_tree::measure(&directory(storage, handle)?)?;
    let usage = usage.filter(|usage| usage.inodes <= MAX_FILES as u64).ok_or(Error::TooLarge)?;
    Ok(Reply { bytes: usage.bytes, inodes: usage.inodes, ..Reply::default() })
}

/// Returns the volume's directory, without symlinks.
pub fn directory(storage: &StorageDirs, handle: &str) -> Result<PathBuf, Error> {
    let dir = local::directory(storage, handle)?;
    if dir.try_exists()? { Ok(dir.canonicalize()?) } else { Err(Error::Missing(dir)) }
}

/// Reads the target's index, and sends what it lacks. For a final pass, no pod may use the volume.
pub fn send(
    storage: &StorageDirs,
    request: &Move,
    pass: Pass,
    input: &mut dyn Read,
    sink: &mut Sink<'_>,
) -> Result<(), Error> {
    let marker = Marker::of(storage, request)?;
    let dir = directory(storage, &request.volume.handle)?;
    {
        let _exclusive = PHASE_LOCK.lock();
        match (marker.phase()?, pass) {
            (None, Pass::Live) => marker.set(Phase::Sending)?,
            (Some(Phase::Sending | Phase::Sent), Pass::Live) => {}
            (None | Some(Phase::Sending | Phase::Sent), Pass::Final) => marker.set(Phase::Sent)?,
            _ => return Err(Error::WrongPhase),
        }
    }
    sender::send(&dir, Index::read(input)?, pass, sink)
}

/// Deletes the volume after the switch. Returns its directory if that is kept. `is_assigned` says that a
/// PersistentVolume of this node has the handle.
pub fn delete(storage: &StorageDirs, request: &Move, is_assigned: bool) -> Result<Option<PathBuf>, Error> {
    let marker = Marker::of(storage, request)?;
    let handle = &request.volume.handle;
    let dir = local::directory(storage, handle)?;
    let is_deletable = marker.phase()? == Some(Phase::Sent)
        && !is_assigned
        && (!dir.try_exists()? || is_disposable(&dir, &fs::metadata(marker.path(Phase::Sent))?)?);
    let mut kept = None;
    {
        let _exclusive = PHASE_LOCK.lock();
        match marker.phase()? {
            // A directory would be that of a later move back.
            Some(Phase::Deleted) => {}
            Some(Phase::Sent) if is_deletable => moves::retire(storage, request)?,
            None | Some(Phase::Sending | Phase::Sent | Phase::Aborted) => kept = dir.exists().then_some(dir),
            _ => return Err(Error::WrongPhase),
        }
        marker.set(Phase::Deleted)?;
    }
    if !is_assigned {
        moves::remove_retired(storage, request)?;
    }
    Ok(kept)
}

pub fn abort(storage: &StorageDirs, request: &Move) -> Result<(), Error> {
    let marker = Marker::of(storage, request)?;
    let _exclusive = PHASE_LOCK.lock();
    if matches!(marker.phase()?, Some(Phase::Sending | Phase::Sent)) {
        marker.set(Phase::Aborted)?;
    }
    Ok(())
}

/// Whether nothing has changed since the final pass began. A hostPath volume or a process of the host ignores the
/// hold. A disk that an administrator has linked or mounted here is never emptied.
fn is_disposable(dir: &Path, marker: &fs::Metadata) -> Result<bool, Error> {
    if dir.is_symlink() || mounts::is_mounted(&dir.canonicalize()?) {
        return Ok(false);
    }
    let root = Inode::root(dir)?;
    let mut walk = Walk::new(Path::new(""));
    while let Some(path) = walk.next_path() {
        if let Some(found) = walk.visit(&root, &path)?
            && (found.meta.ctime(), found.meta.ctime_nsec()) > (marker.mtime(), marker.mtime_nsec())
        {
            return Ok(false);
        }
    }
    Ok(!walk.has_skipped_mount)
}
