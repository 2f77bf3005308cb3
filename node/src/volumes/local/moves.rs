//! The directories and records of volumes that move to or from this node. The caller validates the ID and the handle.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use api::well_known::VOLUME_NODE_LABEL;
use client::object;
use host::{paths::StorageDirs, project_quota, util::fs_tree};
use k8s_openapi::api::core::v1::{PersistentVolume, Pod};
use volume_protocol::moves::Move;

use super::{RECORD_SUFFIX, Record, RecordFile, VolumeDirectory, WRITE_LOCK, locate, read_record, record_name};
use crate::{
    state_files,
    volumes::{backup::staging, transfer::sync_parent},
};

/// Begins the name of a staging directory and of its record, after a dot. No handle has a `+`.
const STAGING_PREFIX: &str = "moving+";

/// Returns the node of a volume, if that is not the pod's. A directory on the pod's node is then an old copy.
pub(super) fn other_node<'a>(volume: &'a PersistentVolume, pod: &Pod) -> Option<&'a str> {
    let own = pod.spec.as_ref()?.node_name.as_ref()?;
    let node = object::label(volume, VOLUME_NODE_LABEL).filter(|node| *node != own.as_str())?;
    // An administrator who has moved the data by hand may have changed only the affinity.
    let terms = &volume.spec.as_ref()?.node_affinity.as_ref()?.required.as_ref()?.node_selector_terms;
    let mut requirements = terms.iter().flat_map(|it| it.match_expressions.iter().chain(&it.match_fields).flatten());
    (!requirements.any(|it| it.values.as_ref().is_some_and(|values| values.contains(own)))).then_some(node)
}

pub fn parent_for_new(storage: &StorageDirs) -> &Path {
    storage.configured_dir.as_ref().unwrap_or(&storage.default_dir)
}

/// Whether the directory is that of a node which shares `--default-local-storage-path`, such as the source.
pub fn is_of_another_node(storage: &StorageDirs, handle: &str) -> bool {
    let dir = locate(storage, handle);
    dir.exists() && !dir.starts_with(&storage.default_dir) && read_record(storage, handle).is_none()
}

/// Returns where the staging directory is or belongs.
pub fn staging_dir(storage: &StorageDirs, request: &Move) -> PathBuf {
    let name = staging_name(request);
    let recorded = read_record(storage, &name).and_then(|file| file.directory);
    recorded.unwrap_or_else(|| parent_for_new(storage).join(format!(".{name}")))
}

/// Must precede the directory, so that `minik8s volume ls` and `minik8s uninstall` find it.
pub fn record_staging(storage: &StorageDirs, request: &Move, dir: &Path) -> io::Result<()> {
    write_record(storage, &staging_name(request), dir, record_of(request))
}

pub fn remove_staging(storage: &StorageDirs, request: &Move) -> io::Result<()> {
    let name = staging_name(request);
    if let Some(dir) = read_record(storage, &name).and_then(|file| file.directory) {
        fs_tree::remove(&dir)?;
    }
    remove_record(storage, &name)
}

/// Lists the staging directories, without their sizes.
pub(super) fn list_staging(storage: &StorageDirs) -> Vec<VolumeDirectory> {
    let describe = |entry: fs::DirEntry| {
        let name = entry.file_name().into_string().ok()?;
        let name = name.strip_prefix('.')?.strip_suffix(RECORD_SUFFIX).filter(|it| it.starts_with(STAGING_PREFIX))?;
        let file = read_record(storage, name)?;
        Some(VolumeDirectory { record: file.record, bytes: None, path: file.directory.filter(|dir| dir.exists())? })
    };
    fs::read_dir(&storage.default_dir).into_iter().flatten().flatten().filter_map(describe).collect()
}

/// Makes `tree` the volume's directory. An older copy gets another handle.
pub fn install(storage: &StorageDirs, request: &Move, tree: &Path) -> io::Result<()> {
    let handle = &request.volume.handle;
    let _writer = WRITE_LOCK.lock();
    let old = locate(storage, handle);
    if old.symlink_metadata().is_ok() {
        let old_handle = old_handle(request);
        let kept = old.with_file_name(&old_handle);
        write_record(storage, &old_handle, &kept, read_record(storage, handle).unwrap_or_default())?;
        project_quota::release(&old)?;
        rename(&old, &kept)?;
    }
    let dir = staging_dir(storage, request).with_file_name(handle);
    // The record must not vouch for any other directory.
    if dir.try_exists()? || locate(storage, handle).try_exists()? {
        return Err(io::Error::other(format!("the node has several directories named {handle}: rename them")));
    }
    write_record(storage, handle, &dir, RecordFile { unused_copy_of: Some(request.id.clone()), ..record_of(request) })?;
    rename(tree, &dir)
}

/// Returns where [`install`] has put an older copy.
pub fn old_copy(storage: &StorageDirs, request: &Move) -> Option<PathBuf> {
    Some(locate(storage, &old_handle(request))).filter(|dir| dir.exists())
}

/// Whether this move has installed the directory, and the node has not had the PersistentVolume since.
pub fn is_unused_copy(storage: &StorageDirs, request: &Move) -> bool {
    let handle = &request.volume.handle;
    let file = read_record(storage, handle).unwrap_or_default();
    file.unused_copy_of.as_ref() == Some(&request.id) && locate(storage, handle).exists()
}

/// Undoes [`install`], except for the older copy. Returns `false` if the directory may have been used.
pub fn withdraw(storage: &StorageDirs, request: &Move, tree: &Path) -> io::Result<bool> {
    let handle = &request.volume.handle;
    let _writer = WRITE_LOCK.lock();
    let dir = locate(storage, handle);
    if is_unused_copy(storage, request) {
        rename(&dir, tree)?;
        remove_record(storage, handle)?;
    }
    Ok(!dir.try_exists()?)
}

/// Renames the source before it is deleted, so that no part of it can pass for the volume.
pub fn retire(storage: &StorageDirs, request: &Move) -> io::Result<()> {
    let _writer = WRITE_LOCK.lock();
    let dir = locate(storage, &request.volume.handle);
    if !dir.try_exists()? {
        return Ok(());
    }
    project_quota::release(&dir)?;
    rename(&dir, &dir.with_file_name(retired_name(request)))
}

/// Deletes a retired source, and then the record by which it is found. Needs no free space.
pub fn remove_retired(storage: &StorageDirs, request: &Move) -> io::Result<()> {
    let handle = &request.volume.handle;
    fs_tree::remove(&locate(storage, handle).with_file_name(retired_name(request)))?;
    let _writer = WRITE_LOCK.lock();
    if locate(storage, handle).try_exists()? { Ok(()) } else { remove_record(storage, handle) }
}

fn staging_name(request: &Move) -> String {
    format!("{STAGING_PREFIX}{}+{}", request.id, request.volume.handle)
}

/// After a crash, the agent's next start removes it.
fn retired_name(request: &Move) -> String {
    format!("{}{}+{}", staging::PREFIX, request.id, request.volume.handle)
}

fn old_handle(request: &Move) -> String {
    format!("{}-old-{}", request.volume.handle, request.id)
}

fn record_of(request: &Move) -> RecordFile {
    let namespace = Some(request.volume.namespace.clone());
    let record = Record { namespace, claim: Some(request.volume.claim.clone()), ..Record::default() };
    RecordFile { record, ..RecordFile::default() }
}

pub(super) fn write_record(storage: &StorageDirs, name: &str, dir: &Path, mut file: RecordFile) -> io::Result<()> {
    file.directory = (dir != storage.default_dir.join(name)).then(|| dir.to_owned());
    let text = serde_json::to_string(&file)? + "\n";
    state_files::write(&storage.default_dir, &record_name(name), &text)
        .map_err(|error| io::Error::other(utils::with_causes(&error)))
}

fn remove_record(storage: &StorageDirs, name: &str) -> io::Result<()> {
    fs_tree::remove(&storage.default_dir.join(record_name(name)))
}

fn rename(from: &Path, to: &Path) -> io::Result<()> {
    fs::rename(from, to)?;
    sync_parent(to)
}
