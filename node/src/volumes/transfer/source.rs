//! The steps of a move on the node that has the volume.

use std::{
    fs, io,
    io::Read,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
};

use files::{epoch::Epoch, pass::Pass, tree::Inode, walk::Walk};
use host::{mounts, paths::StorageDirs, util::fs_tree};
use nix::sys::statvfs::{FsFlags, statvfs};
use parking_lot::Mutex;
use volume_protocol::moves::{Move, Reply, Sink};

use super::{
    Error,
    index::{Index, MAX_FILES},
    marker::{Marker, Phase},
    sender,
};
use crate::volumes::local::{self, moves};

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
            (None, Pass::Live) => set_if_writable(&marker, Phase::Sending)?,
            (Some(Phase::Sending | Phase::Sent), Pass::Live) => {}
            (None | Some(Phase::Sending | Phase::Sent), Pass::Final) => set_if_writable(&marker, Phase::Sent)?,
            _ => return Err(Error::WrongPhase),
        }
    }
    sender::send(&dir, Index::read(input)?, pass, Epoch::current(storage), sink)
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
        set_if_writable(&marker, Phase::Deleted)?;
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
        set_if_writable(&marker, Phase::Aborted)?;
    }
    Ok(())
}

/// A volume must be able to leave a read-only disk. Without the marker of a final pass, its directory is kept.
fn set_if_writable(marker: &Marker<'_>, phase: Phase) -> io::Result<()> {
    match marker.set(phase) {
        Err(error) if error.kind() == io::ErrorKind::ReadOnlyFilesystem => Ok(()),
        result => result,
    }
}

/// Whether nothing has changed since the final pass began. A hostPath volume or a process of the host ignores the
/// hold. A disk that an administrator has linked or mounted here is never emptied.
fn is_disposable(dir: &Path, marker: &fs::Metadata) -> Result<bool, Error> {
    let is_read_only = statvfs(dir).is_ok_and(|disk| disk.flags().contains(FsFlags::ST_RDONLY));
    if is_read_only || dir.is_symlink() || mounts::is_mounted(&dir.canonicalize()?) {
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
