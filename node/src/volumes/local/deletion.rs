//! The directories and records of volumes that enter or leave the trash, or that outlive their deletion.

use std::{fs, io, path::Path};

use host::{
    paths::{StorageDirs, component},
    project_quota,
};

use super::{Binding, Record, RecordFile, WRITE_LOCK, locate, moves::write_record, read_record};
use crate::volumes::{backup::replaced, transfer::sync_parent, trash::protocol::Restore};

/// In place of a claim's UID. It matches none, so no released volume takes the directory until another is bound to it.
const NO_CLAIM: &str = "none";

/// Renames a volume's directory and its replaced data. The caller then removes the volume's record.
pub fn detach(dir: &Path, to: &Path) -> io::Result<()> {
    let _writer = WRITE_LOCK.lock();
    project_quota::release(dir)?;
    rename_with_replaced(dir, to)
}

/// Makes `tree` the directory of a volume that has none.
pub fn attach(storage: &StorageDirs, tree: &Path, request: &Restore) -> io::Result<()> {
    let handle = component(&request.handle).map_err(io::Error::other)?;
    let _writer = WRITE_LOCK.lock();
    let dir = tree.with_file_name(handle);
    for taken in [&dir, &locate(storage, handle)] {
        match taken.symlink_metadata() {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(error),
            Ok(_) => return Err(io::Error::other(format!("{} exists already", taken.display()))),
        }
    }
    let namespace = Some(request.namespace.clone());
    let record = Record { namespace, claim: Some(request.claim.clone()), ..Record::default() };
    let newest = Binding { claim_uid: Some(NO_CLAIM.to_owned()), ..Binding::default() };
    write_record(storage, handle, &dir, RecordFile { record, newest, ..RecordFile::default() })?;
    rename_with_replaced(tree, &dir)
}

/// Whether [`attach`] has made the directory, and the node has not had a PersistentVolume for it since.
pub fn awaits_volume(storage: &StorageDirs, handle: &str) -> bool {
    read_record(storage, handle).is_some_and(|file| file.record.volume_uid.is_none())
        && locate(storage, handle).exists()
}

/// Makes it last that [`super::has_newer_use`] holds, since the deletion itself gives the volume a newer revision.
pub fn mark_kept(storage: &StorageDirs, handle: &str) -> io::Result<()> {
    let handle = component(handle).map_err(io::Error::other)?;
    let _writer = WRITE_LOCK.lock();
    let Some(mut file) = read_record(storage, handle) else { return Ok(()) };
    file.newest.claim_uid = Some(NO_CLAIM.to_owned());
    write_record(storage, handle, &locate(storage, handle), file)
}

/// The replaced data goes first, so a rename that a crash has interrupted is repeated.
fn rename_with_replaced(from: &Path, to: &Path) -> io::Result<()> {
    let copies = replaced::copies_of(from);
    if copies.exists() {
        fs::rename(copies, replaced::copies_of(to))?;
        sync_parent(to)?;
    }
    fs::rename(from, to)?;
    sync_parent(to)
}
