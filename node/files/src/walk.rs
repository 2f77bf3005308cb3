//! Lists a tree that pods write to: depth first, with names in ascending order. Everything blocks.

use std::{
    collections::HashMap,
    fs::{self, Metadata},
    io,
    os::unix::fs::{FileTypeExt, MetadataExt},
    path::{Path, PathBuf},
};

use nix::libc::{ELOOP, ENOENT, ENOTDIR, EXDEV};

use super::{Entry, Kind, MAX_EXTENTS, Visitor, extents, tree::Inode};

/// Bounds the agent's memory, which holds about 100 bytes for each file, and some paths.
const MAX_MEMORY_BYTES: u64 = 512 << 20;
/// The limit is at most this part of the machine's memory, which the agent shares with pods.
const MEMORY_DIVISOR: u64 = 4;
const BYTES_PER_FILE: usize = 100;
/// Ends a pass over a tree that grows as fast as it is listed.
const MAX_ENTRIES: u64 = 10_000_000;
/// The unit of `st_blocks`.
const STAT_BLOCK_BYTES: u64 = 512;

/// The device and inode numbers. Btrfs subvolumes have their own devices.
pub type FileId = (u64, u64);

/// Visits the entries of a directory that nothing writes to, with their content. Fails if it has a mount point.
pub fn read_tree(dir: &Path, visit: &mut Visitor<'_>) -> io::Result<()> {
    let root = Inode::root(dir)?;
    let mut walk = Walk::new(Path::new(""));
    while let Some(path) = walk.next_path() {
        let named = |error: io::Error| io::Error::new(error.kind(), format!("cannot read {path:?}: {error}"));
        let found = walk.visit(&root, &path).map_err(named)?;
        if walk.has_skipped_mount {
            return Err(io::Error::other(format!("{path:?} is a mount point: unmount it")));
        }
        let Some(found) = found else { continue };
        let data_bytes = found.data_bytes();
        let Found { mut entry, inode, .. } = found;
        let Kind::File(size) = entry.kind else {
            visit(entry, &mut io::empty())?;
            continue;
        };
        let mut file = fs::File::open(inode.path()).map_err(named)?;
        if data_bytes == size {
            visit(entry, &mut file)?;
        } else {
            let extents = extents::find(&file, size, MAX_EXTENTS).map_err(named)?;
            let mut content = extents::Reader::new(file, &extents);
            entry.kind = Kind::SparseFile { size, extents };
            visit(entry, &mut content)?;
        }
    }
    Ok(())
}

/// Whether a directory has more than `max_bytes` of data. `check` can abort the count.
pub fn exceeds(dir: &Path, max_bytes: u64, check: &dyn Fn() -> io::Result<()>) -> io::Result<bool> {
    let root = Inode::root(dir)?;
    let mut walk = Walk::new(Path::new(""));
    let mut bytes = 0_u64;
    while let Some(path) = walk.next_path().filter(|_| bytes <= max_bytes) {
        check()?;
        let file = walk.visit(&root, &path)?.filter(|found| matches!(found.entry.kind, Kind::File(_)));
        bytes = bytes.saturating_add(file.map_or(0, |file| file.data_bytes()));
    }
    Ok(bytes > max_bytes)
}

pub struct Walk {
    /// Precedes the paths in entries.
    prefix: PathBuf,
    /// In descending order.
    pending: Vec<PathBuf>,
    /// The first path of each file that has several.
    links: HashMap<FileId, PathBuf>,
    /// An estimate for `pending`, `links`, and what the caller keeps for each regular file.
    memory_bytes: usize,
    max_memory_bytes: usize,
    entries: u64,
    pub has_skipped_mount: bool,
}

pub struct Found {
    pub entry: Entry,
    pub inode: Inode,
    pub meta: Metadata,
}

impl Found {
    /// An estimate of a file's size without holes.
    pub fn data_bytes(&self) -> u64 {
        self.meta.blocks().saturating_mul(STAT_BLOCK_BYTES).min(self.meta.len())
    }
}

impl Walk {
    pub fn new(prefix: &Path) -> Walk {
        Walk {
            prefix: prefix.to_owned(),
            pending: vec![PathBuf::new()],
            links: HashMap::new(),
            memory_bytes: 0,
            max_memory_bytes: MAX_MEMORY_BYTES.min(utils::memory::total_bytes() / MEMORY_DIVISOR) as usize,
            entries: 0,
            has_skipped_mount: false,
        }
    }

    /// Returns the next path to visit. That of the root is empty.
    pub fn next_path(&mut self) -> Option<PathBuf> {
        let path = self.pending.pop()?;
        self.memory_bytes = self.memory_bytes.saturating_sub(memory_of(&path));
        Some(path)
    }

    /// Returns `None` for a socket, a mount point, or a file that is gone.
    pub fn visit(&mut self, root: &Inode, path: &Path) -> io::Result<Option<Found>> {
        let inode = match root.open(path) {
            Err(error) if matches!(error.raw_os_error(), Some(ENOENT | ENOTDIR | ELOOP | EXDEV)) => {
                self.has_skipped_mount |= error.raw_os_error() == Some(EXDEV);
                return Ok(None);
            }
            inode => inode?,
        };
        let meta = inode.metadata()?;
        let full_path: PathBuf = self.prefix.iter().chain(path).collect();
        let kind = match (meta.file_type(), self.first_link(&meta, &full_path)) {
            (kind, _) if kind.is_socket() => return Ok(None),
            (_, Some(first)) => Kind::HardLink(first.into()),
            (kind, _) if kind.is_dir() => self.list(&inode, path).map(|()| Kind::Directory)?,
            (kind, _) if kind.is_file() => {
                self.memory_bytes += BYTES_PER_FILE;
                Kind::File(meta.len())
            }
            (kind, _) if kind.is_symlink() => Kind::Symlink(inode.link_target()?),
            (kind, _) if kind.is_fifo() => Kind::Fifo,
            (kind, _) if kind.is_char_device() => Kind::CharDevice(meta.rdev()),
            (kind, _) if kind.is_block_device() => Kind::BlockDevice(meta.rdev()),
            _ => return Ok(None),
        };
        self.check_limits()?;
        let xattrs = if matches!(kind, Kind::HardLink(_)) { Vec::new() } else { inode.xattrs()? };
        let entry = Entry {
            path: full_path.into(),
            kind,
            mode: meta.mode() & 0o7777,
            uid: meta.uid(),
            gid: meta.gid(),
            mtime: (meta.mtime(), meta.mtime_nsec()),
            xattrs,
            version: None,
        };
        Ok(Some(Found { entry, inode, meta }))
    }

    fn list(&mut self, dir: &Inode, path: &Path) -> io::Result<()> {
        let start = self.pending.len();
        for entry in fs::read_dir(dir.path())? {
            let child = path.join(entry?.file_name());
            self.memory_bytes += memory_of(&child);
            self.entries += 1;
            self.check_limits()?;
            self.pending.push(child);
        }
        self.pending[start..].sort_unstable_by(|a, b| b.as_os_str().cmp(a.as_os_str()));
        Ok(())
    }

    fn check_limits(&self) -> io::Result<()> {
        if self.memory_bytes > self.max_memory_bytes || self.entries > MAX_ENTRIES {
            return Err(io::Error::other(
                "the volume has too many files for its node's memory: split it, or exclude it",
            ));
        }
        Ok(())
    }

    /// Returns the path under which this walk has already seen a file.
    fn first_link(&mut self, meta: &Metadata, path: &Path) -> Option<PathBuf> {
        if meta.is_dir() || meta.nlink() <= 1 {
            return None;
        }
        let first = self.links.get(&file_id(meta)).cloned();
        if first.is_none() {
            self.memory_bytes += memory_of(path);
            self.links.insert(file_id(meta), path.to_owned());
        }
        first
    }
}

pub fn file_id(meta: &Metadata) -> FileId {
    (meta.dev(), meta.ino())
}

fn memory_of(path: &Path) -> usize {
    path.as_os_str().len() + BYTES_PER_FILE
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hard_links_count_against_the_memory_limit() -> io::Result<()> {
        let dir = tempfile::tempdir()?;
        let volume = dir.path().join("volume");
        fs::create_dir(&volume)?;
        let visit_all = || {
            let root = Inode::root(&volume)?;
            let mut walk = Walk { max_memory_bytes: 15 * BYTES_PER_FILE, ..Walk::new(Path::new("")) };
            while let Some(path) = walk.next_path() {
                walk.visit(&root, &path)?;
            }
            io::Result::Ok(())
        };
        (0..10).try_for_each(|name| fs::write(volume.join(name.to_string()), ""))?;
        visit_all()?;
        (0..10).try_for_each(|name| fs::hard_link(volume.join(name.to_string()), dir.path().join(name.to_string())))?;
        assert!(visit_all().is_err_and(|error| error.to_string().contains("too many files")));
        Ok(())
    }
}
