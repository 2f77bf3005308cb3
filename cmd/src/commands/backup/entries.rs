//! Moves the files of volumes between a node's stream and the repository. Everything blocks.

use std::{
    io::{self, Read},
    path::{Path, PathBuf},
    sync::atomic::{AtomicU64, Ordering},
};

use backup::{Kind as StoredKind, Reader, Writer};
use jiff::Timestamp;
use node::volumes::backup::protocol::{self, Entry, Kind, Summary, Visitor};

use super::manifest::{SavedVolume, local_handle};

/// Stores a node's stream in `dir`, and records the path and size of each volume in it. A node can write only to the
/// volumes that it was asked for.
pub fn store(
    input: &mut dyn Read,
    writer: &mut Writer,
    dir: &Path,
    volumes: &mut [SavedVolume],
    progress: &AtomicU64,
) -> io::Result<Summary> {
    protocol::read_entries(input, &mut |entry, content| {
        let is_in = |handle: &str| {
            Path::new(&entry.path).starts_with(handle)
                && !matches!(&entry.kind, Kind::HardLink(target) if !Path::new(target).starts_with(handle))
        };
        let volume = volumes.iter_mut().find(|volume| local_handle(&volume.persistent_volume).is_some_and(is_in));
        let volume = volume.ok_or_else(|| io::Error::other("the node sent a file of another volume"))?;
        if volume.path.is_none() {
            volume.path = Some(dir.join(volume.id().handle));
        }
        volume.bytes = volume.bytes.saturating_add(entry.size());
        writer.add(&to_stored(entry, dir), &mut Counted { content, progress }).map_err(io::Error::other)
    })
}

/// Visits the entries of a saved volume, with paths relative to its root.
pub fn load(reader: &Reader, volume: &SavedVolume, progress: &AtomicU64, visit: &mut Visitor<'_>) -> io::Result<()> {
    let Some(root) = &volume.path else { return Ok(()) };
    reader
        .walk(root, &mut |entry, content| visit(from_stored(entry, root)?, &mut Counted { content, progress }))
        .map_err(io::Error::other)
}

fn to_stored(entry: Entry, dir: &Path) -> backup::Entry {
    let Entry { path, kind, mode, uid, gid, mtime: (seconds, nanoseconds), xattrs } = entry;
    let kind = match kind {
        Kind::Directory => StoredKind::Directory,
        Kind::File(size) => StoredKind::File { size },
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
    const SECOND: i128 = 1_000_000_000;
    let relative = |path: &PathBuf| match path.strip_prefix(root) {
        Ok(path) => Ok(path.as_os_str().to_owned()),
        Err(_) => Err(io::Error::other(format!("{path:?} is outside the volume"))),
    };
    let kind = match &entry.kind {
        StoredKind::Directory => Kind::Directory,
        StoredKind::File { size } => Kind::File(*size),
        StoredKind::Symlink { target } => Kind::Symlink(target.into()),
        StoredKind::HardLink { target } => Kind::HardLink(relative(target)?),
        StoredKind::Fifo => Kind::Fifo,
        StoredKind::CharDevice { device } => Kind::CharDevice(*device),
        StoredKind::BlockDevice { device } => Kind::BlockDevice(*device),
    };
    let (time, backup::Entry { mode, uid, gid, .. }) = (entry.mtime.as_nanosecond(), entry);
    let mtime = (time.div_euclid(SECOND) as i64, time.rem_euclid(SECOND) as i64);
    let xattrs = entry.xattrs.clone();
    Ok(Entry { path: relative(&entry.path)?, kind, mode: *mode, uid: *uid, gid: *gid, mtime, xattrs })
}

struct Counted<'a> {
    content: &'a mut dyn Read,
    progress: &'a AtomicU64,
}

impl Read for Counted<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.content.read(buffer)?;
        self.progress.fetch_add(count as u64, Ordering::Relaxed);
        Ok(count)
    }
}
