//! Moves the files of volumes between a node's stream and the repository. Everything blocks.

use std::{
    io::{self, Read},
    path::{Path, PathBuf},
    sync::atomic::{AtomicU64, Ordering},
};

use backup::{Kind as StoredKind, Reader, Writer};
use files::{Entry, FileVersion, Kind, Visitor};
use jiff::Timestamp;
use volume_protocol::{
    Summary,
    saved_files::{FileState, SavedFiles},
};

use super::{
    holes::{self, Filled},
    manifest::SavedVolume,
};
use crate::local_volume::local_handle;

/// A fingerprint has 16 bytes, and a request holds three copies. That is an eighth of the memory.
const MEMORY_BYTES_PER_SAVED_FILE: u64 = 8 * 48;

/// Stores a node's stream in `dir`, and records the path and size of each volume in it. A node can write only to the
/// volumes that it was asked for. Only a failure of the repository keeps `writer` from being used further.
pub fn store(
    input: &mut dyn Read,
    writer: &mut Writer,
    dir: &Path,
    volumes: &mut [SavedVolume],
    progress: &AtomicU64,
) -> io::Result<Summary> {
    let mut zero_allowances = Vec::from_iter(volumes.iter().map(|volume| holes::allowance(volume.capacity_bytes())));
    volume_protocol::read_entries(input, &mut |entry, content| {
        let is_in = |handle: &str| {
            Path::new(&entry.path).starts_with(handle)
                && !matches!(&entry.kind, Kind::HardLink(target) if !Path::new(target).starts_with(handle))
        };
        let index = volumes.iter().position(|volume| local_handle(&volume.persistent_volume).is_some_and(is_in));
        let index = index.ok_or_else(|| io::Error::other("the node sent a file of another volume"))?;
        let volume = &mut volumes[index];
        if volume.path.is_none() {
            volume.path = Some(dir.join(volume.id().handle));
        }
        let version = entry.version.and_then(to_stored_version);
        if let Kind::Unchanged { data_bytes, .. } = entry.kind {
            volume.bytes = volume.bytes.saturating_add(data_bytes);
            let version =
                version.ok_or_else(|| io::Error::other("the node sent an unchanged file without a version"))?;
            return writer.try_add_unchanged(&to_stored(entry, dir), version).map_err(io::Error::other);
        }
        volume.bytes = volume.bytes.saturating_add(entry.size());
        let content = &mut Counted { content, progress };
        let added = match &entry.kind {
            Kind::SparseFile { size, extents } if holes::fit(*size, entry.size(), &mut zero_allowances[index]) => {
                let plain = Entry { kind: Kind::File(*size), ..entry.clone() };
                // An unchanged file is not counted again, so its zeros would add up from one backup to the next.
                let version = version.filter(|_| holes::are_free(*size, entry.size()));
                writer.try_add(&to_stored(plain, dir), version, &mut Filled::new(content, *size, extents))
            }
            _ => writer.try_add(&to_stored(entry, dir), version, content),
        };
        added.map_err(io::Error::other)
    })
}

/// Lists the files in `dir` that a node need not send again, as many as fit the memory.
pub fn saved_files(writer: &mut Writer, dir: &Path) -> backup::Result<SavedFiles> {
    let mut saved = SavedFiles::default();
    let mut room = utils::memory::total_bytes() / MEMORY_BYTES_PER_SAVED_FILE;
    writer.saved_files(dir, &mut |file| {
        let Some(rest) = room.checked_sub(1) else { return };
        room = rest;
        let version = FileVersion { inode: file.version.inode, ctime: from_stored_time(file.version.ctime) };
        let path = file.path.strip_prefix(dir).unwrap_or(file.path);
        saved.add(&FileState { path, size: file.size, mtime: from_stored_time(file.mtime), version });
    })?;
    Ok(saved)
}

/// Visits the entries of a saved volume, with paths relative to its root.
pub fn load(reader: &Reader, volume: &SavedVolume, progress: &AtomicU64, visit: &mut Visitor<'_>) -> io::Result<()> {
    let Some(root) = &volume.path else { return Ok(()) };
    reader
        .walk(root, &mut |entry, content| visit(from_stored(entry, root)?, &mut Counted { content, progress }))
        .map_err(io::Error::other)
}

fn to_stored(entry: Entry, dir: &Path) -> backup::Entry {
    let Entry { path, kind, mode, uid, gid, mtime: (seconds, nanoseconds), xattrs, .. } = entry;
    let kind = match kind {
        Kind::Directory => StoredKind::Directory,
        Kind::File(size) | Kind::Unchanged { size, .. } => StoredKind::File { size },
        Kind::SparseFile { size, extents } => StoredKind::SparseFile { size, extents },
        Kind::Symlink(target) => StoredKind::Symlink { target: target.into() },
        Kind::HardLink(target) => StoredKind::HardLink { target: dir.join(target) },
        Kind::Fifo => StoredKind::Fifo,
        Kind::CharDevice(device) => StoredKind::CharDevice { device },
        Kind::BlockDevice(device) => StoredKind::BlockDevice { device },
    };
    // A time beyond the year 9999 is not worth a failed backup.
    let mtime = Timestamp::new(seconds, nanoseconds as i32).unwrap_or_default();
    backup::Entry { path: dir.join(path), kind, mode, uid, gid, mtime, xattrs }
}

fn from_stored(entry: &backup::Entry, root: &Path) -> io::Result<Entry> {
    let relative = |path: &PathBuf| match path.strip_prefix(root) {
        Ok(path) => Ok(path.as_os_str().to_owned()),
        Err(_) => Err(io::Error::other(format!("{path:?} is outside the volume"))),
    };
    let kind = match &entry.kind {
        StoredKind::Directory => Kind::Directory,
        StoredKind::File { size } => Kind::File(*size),
        StoredKind::SparseFile { size, extents } => Kind::SparseFile { size: *size, extents: extents.clone() },
        StoredKind::Symlink { target } => Kind::Symlink(target.into()),
        StoredKind::HardLink { target } => Kind::HardLink(relative(target)?),
        StoredKind::Fifo => Kind::Fifo,
        StoredKind::CharDevice { device } => Kind::CharDevice(*device),
        StoredKind::BlockDevice { device } => Kind::BlockDevice(*device),
    };
    let backup::Entry { mode, uid, gid, .. } = entry;
    let mtime = from_stored_time(entry.mtime);
    let xattrs = entry.xattrs.clone();
    Ok(Entry { path: relative(&entry.path)?, kind, mode: *mode, uid: *uid, gid: *gid, mtime, xattrs, version: None })
}

fn to_stored_version(FileVersion { inode, ctime: (seconds, nanoseconds) }: FileVersion) -> Option<backup::FileVersion> {
    Some(backup::FileVersion { inode, ctime: Timestamp::new(seconds, nanoseconds.try_into().ok()?).ok()? })
}

fn from_stored_time(time: Timestamp) -> (i64, i64) {
    const SECOND: i128 = 1_000_000_000;
    let time = time.as_nanosecond();
    (time.div_euclid(SECOND) as i64, time.rem_euclid(SECOND) as i64)
}

pub(crate) struct Counted<'a> {
    pub content: &'a mut dyn Read,
    pub progress: &'a AtomicU64,
}

impl Read for Counted<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.content.read(buffer)?;
        self.progress.fetch_add(count as u64, Ordering::Relaxed);
        Ok(count)
    }
}
