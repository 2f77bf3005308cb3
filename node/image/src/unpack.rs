//! Unpacks a layer's tar into an overlayfs lower directory.
//!
//! The archive is untrusted: the kernel resolves every path beneath the destination, sizes and counts are capped, and
//! overlayfs attributes are dropped.

mod compression;
mod entry;
mod error;

use std::{
    collections::BTreeSet,
    ffi::{CStr, OsStr},
    fs,
    io::{self, BufRead, BufReader, Read, Write},
    os::fd::{AsRawFd, OwnedFd},
    path::{Path, PathBuf},
};

use host::util::fs_tree;
use nix::{
    errno::Errno,
    fcntl::{AtFlags, OFlag, openat},
    sys::{
        stat::{
            FchmodatFlags, Mode, SFlag, UtimensatFlags, fchmod, fchmodat, futimens, makedev, mkdirat, mknodat,
            utimensat,
        },
        time::TimeSpec,
    },
    unistd::{Gid, Uid, UnlinkatFlags, fchown, fchownat, linkat, symlinkat, unlinkat},
};
use rustix::fs::{XattrFlags, fsetxattr, lgetxattr};
use sha2::{Digest, Sha256};
use tar::EntryType;

use self::entry::{Extensions, TarEntry, header_bytes, header_text, parse_entry, parse_pax_records};
pub(super) use self::{
    compression::{decompressed, is_tar},
    entry::keeps_xattr,
    error::UnpackError,
};
use super::{
    is_in_user_namespace,
    overlay_xattrs::opaque_attribute,
    rooted_fs::{Root, split},
    size_limits::{Budget, DiskGuard, path_cost},
    sparse::SparseMap,
    tar_entries::TarEntries,
};

/// The buffers before and after decompression. Inflating and writing are both slow in small pieces.
const BUFFER_BYTES: usize = 128 << 10;

pub(super) const WHITEOUT_PREFIX: &str = ".wh.";
pub(super) const OPAQUE_MARKER: &str = ".wh..wh..opq";

/// What an archive is unpacked as.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Purpose {
    Layer,
    /// A layer whose diff ID is not needed. Computing it can take half of the time.
    SavedLayer,
    /// The archive around an image's blobs. Its owners are ignored, since a user namespace may not map them.
    ImageArchive,
}

/// The result of unpacking a layer.
#[derive(Debug)]
pub(super) struct Unpacked {
    /// The digest of the uncompressed archive. Empty except for [`Purpose::Layer`].
    pub digest: String,
    /// Parent directories that the archive does not list.
    pub implicit_dirs: BTreeSet<PathBuf>,
}

/// Unpacks a layer into the empty directory `dest`, as far as the image's budget allows it.
pub(super) fn unpack(layer: impl Read, budget: &Budget, dest: &Path) -> Result<Unpacked, UnpackError> {
    unpack_as(Purpose::Layer, layer, budget, dest)
}

pub(super) fn unpack_as(
    purpose: Purpose,
    layer: impl Read,
    budget: &Budget,
    dest: &Path,
) -> Result<Unpacked, UnpackError> {
    let hash = (purpose == Purpose::Layer).then(Sha256::new);
    let plain = decompressed(layer).map_err(UnpackError::Decompress)?;
    let mut source = HashingReader { inner: plain, hash, budget, disk_guard: budget.disk_guard() };
    let dest = fs::canonicalize(dest).map_err(UnpackError::Destination)?;
    let root = Root::open(&dest).map_err(UnpackError::Destination)?;
    let mut unpacker = Unpacker {
        purpose,
        root,
        dest,
        dirs: Vec::new(),
        parent: None,
        implicit_dirs: BTreeSet::new(),
        uncharged: Uncharged::default(),
    };
    unpacker.unpack_all(TarEntries::new(BufReader::with_capacity(BUFFER_BYTES, &mut source)), budget)?;
    unpacker.finish();
    // Padding behind the archive's end is part of what the digest covers. What was buffered is already hashed.
    io::copy(&mut source, &mut io::sink()).map_err(UnpackError::Read)?;
    Ok(Unpacked {
        digest: source.hash.map(|hash| format!("sha256:{}", hex::encode(hash.finalize()))).unwrap_or_default(),
        implicit_dirs: unpacker.implicit_dirs,
    })
}

/// Hashes the stream and enforces the budget.
struct HashingReader<'a, R> {
    inner: R,
    hash: Option<Sha256>,
    budget: &'a Budget,
    disk_guard: DiskGuard,
}

impl<R: Read> Read for HashingReader<'_, R> {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        let n = self.inner.read(buf)?;
        if let Some(hash) = &mut self.hash {
            hash.update(&buf[..n]);
        }
        let count = n as u64;
        self.budget.charge(count).and_then(|()| self.disk_guard.charge(count)).map_err(io::Error::other)?;
        Ok(n)
    }
}

struct Unpacker {
    purpose: Purpose,
    root: Root,
    /// The canonical path of `root`.
    dest: PathBuf,
    /// Times of directories are set last: making files in them changes them.
    dirs: Vec<(PathBuf, TimeSpec)>,
    /// Caches the last entry's directory, since archives list trees in order. Cleared whenever a component of it may
    /// change.
    parent: Option<(PathBuf, OwnedFd)>,
    implicit_dirs: BTreeSet<PathBuf>,
    uncharged: Uncharged,
}

/// What the current entry has cost beyond itself. One path can imply two thousand directories.
#[derive(Default)]
struct Uncharged {
    implicit_dirs: u64,
    path_bytes: u64,
}

impl Unpacker {
    fn unpack_all(&mut self, mut archive: TarEntries<impl BufRead>, budget: &Budget) -> Result<(), UnpackError> {
        let mut extensions = Extensions::default();
        let mut disk_guard = budget.disk_guard();
        while let Some(header) = archive.next().map_err(UnpackError::Read)? {
            budget.charge_entry().and_then(|()| disk_guard.charge_entry()).map_err(UnpackError::Limit)?;
            match header.entry_type() {
                EntryType::GNULongName => extensions.path = Some(header_text(&mut archive)?),
                EntryType::GNULongLink => extensions.link = Some(header_text(&mut archive)?),
                EntryType::XHeader => parse_pax_records(&header_bytes(&mut archive)?, &mut extensions)?,
                EntryType::XGlobalHeader => drop(header_bytes(&mut archive)?),
                kind => {
                    let is_file = matches!(kind, EntryType::Regular | EntryType::Continuous | EntryType::GNUSparse);
                    extensions.size.take().filter(|_| is_file).into_iter().for_each(|size| archive.set_size(size));
                    let sparse = match extensions.sparse.take() {
                        _ if kind == EntryType::GNUSparse => Some(SparseMap::read_gnu(&header, &mut archive)),
                        map => map.filter(|_| is_file).map(|map| map.read_pax(&mut archive)),
                    };
                    extensions.sparse = sparse.transpose().map_err(UnpackError::Read)?;
                    if let Some(overhead) = extensions.sparse.as_ref().map(SparseMap::disk_overhead) {
                        budget
                            .charge(overhead)
                            .and_then(|()| disk_guard.check(overhead))
                            .map_err(UnpackError::Limit)?;
                    }
                    if self.purpose == Purpose::ImageArchive {
                        extensions.uid = Some(Uid::effective().as_raw());
                        extensions.gid = Some(Gid::effective().as_raw());
                    }
                    let tar_entry = parse_entry(&header, std::mem::take(&mut extensions))?;
                    let path = tar_entry.path.display().to_string();
                    self.unpack_entry(tar_entry, &mut archive).map_err(|reason| UnpackError::Entry { path, reason })?;
                    let uncharged = std::mem::take(&mut self.uncharged);
                    budget.charge_paths(uncharged.path_bytes).map_err(UnpackError::Limit)?;
                    for _ in 0..uncharged.implicit_dirs {
                        budget.charge_entry().and_then(|()| disk_guard.charge_entry()).map_err(UnpackError::Limit)?;
                    }
                }
            }
        }
        Ok(())
    }

    fn unpack_entry(&mut self, tar_entry: TarEntry, data: &mut impl BufRead) -> Result<(), String> {
        let Some((dir, name)) = split(&tar_entry.path)? else {
            return if tar_entry.kind.is_dir() {
                self.apply_root_metadata(&tar_entry)
            } else {
                Err("the root is not a directory".to_owned())
            };
        };
        let text = name.to_string_lossy();
        if text == OPAQUE_MARKER {
            return self.make_opaque(&dir).map_err(|e| e.to_string());
        }
        if text.starts_with(".wh..wh.") {
            // AUFS metadata, such as `.wh..wh.plnk`.
            return Ok(());
        }
        if let Some(hidden) = text.strip_prefix(WHITEOUT_PREFIX) {
            if matches!(hidden, "" | "." | "..") {
                return Err("invalid whiteout name".to_owned());
            }
            return self.make_whiteout(&dir, OsStr::new(hidden)).map_err(|e| e.to_string());
        }
        self.create(&dir, &name, tar_entry, data)
    }

    fn create(&mut self, dir: &Path, name: &OsStr, tar_entry: TarEntry, data: &mut impl BufRead) -> Result<(), String> {
        let describe = |e: Errno| e.desc().to_owned();
        let path = dir.join(name);
        if tar_entry.kind.is_dir() {
            let parent = self.parent(dir).map_err(describe)?;
            make_dir(parent, name).map_err(describe)?;
            let fd = openat(parent, name, OFlag::O_DIRECTORY | OFlag::O_NOFOLLOW | OFlag::O_CLOEXEC, Mode::empty())
                .map_err(describe)?;
            apply_metadata(&fd, &tar_entry)?;
            if !self.implicit_dirs.is_empty()
                && let Some(explicit_path) = self.real_path(&fd)
            {
                self.implicit_dirs.remove(&explicit_path);
            }
            self.uncharged.path_bytes += path_cost(&path);
            self.dirs.push((path, tar_entry.mtime));
            return Ok(());
        }
        let target = match (&tar_entry.link, tar_entry.kind) {
            (Some(link), EntryType::Link) => Some(self.link_target(link)?),
            _ => None,
        };
        if !matches!(tar_entry.kind, EntryType::Regular | EntryType::Continuous) {
            self.parent = self.parent.take().filter(|(cached_dir, _)| !cached_dir.starts_with(&path));
        }
        let parent = self.parent(dir).map_err(describe)?;
        remove_existing(parent, name).map_err(describe)?;
        match tar_entry.kind {
            EntryType::Regular | EntryType::Continuous => {
                let flags = OFlag::O_CREAT | OFlag::O_EXCL | OFlag::O_WRONLY | OFlag::O_NOFOLLOW | OFlag::O_CLOEXEC;
                let fd = openat(parent, name, flags, Mode::from_bits_truncate(0o600)).map_err(describe)?;
                let mut file = fs::File::from(fd);
                let written = match &tar_entry.sparse {
                    Some(map) => map.write(data, &mut file),
                    None => write_content(data, &mut file),
                };
                written.map_err(|e| format!("write: {e}"))?;
                let fd = OwnedFd::from(file);
                apply_metadata(&fd, &tar_entry)?;
                futimens(&fd, &tar_entry.mtime, &tar_entry.mtime).map_err(describe)
            }
            EntryType::Link => {
                let (fd, from) = target.ok_or("hard link without a target")?;
                linkat(&fd, from.as_os_str(), parent, name, AtFlags::empty()).map_err(describe)
            }
            EntryType::Symlink => {
                let to = tar_entry.link.as_ref().ok_or("symbolic link without a target")?;
                symlinkat(to, parent, name).map_err(describe)?;
                apply_metadata_at(parent, name, &tar_entry)
            }
            EntryType::Char | EntryType::Block | EntryType::Fifo => match make_device_node(parent, name, &tar_entry) {
                // Only whiteouts can be created in a user namespace. containerd leaves out other devices too.
                Err(Errno::EPERM) if is_in_user_namespace() => Ok(()),
                Err(error) => Err(describe(error)),
                Ok(()) => apply_metadata_at(parent, name, &tar_entry),
            },
            other => Err(format!("tar entry type {:?} is not supported", other.as_byte() as char)),
        }
    }

    /// A hard link's target: the directory is resolved beneath the root, the name itself is not followed.
    fn link_target(&self, link: &Path) -> Result<(OwnedFd, PathBuf), String> {
        let (dir, name) = split(link)?.ok_or("a hard link to the root")?;
        let fd = self
            .root
            .open_at(&dir, OFlag::O_PATH | OFlag::O_DIRECTORY)
            .map_err(|e| format!("hard link to {}: {}", link.display(), e.desc()))?;
        Ok((fd, PathBuf::from(name)))
    }

    fn parent(&mut self, dir: &Path) -> nix::Result<&OwnedFd> {
        let fd = match self.parent.take() {
            Some((cached_dir, fd)) if cached_dir == dir => fd,
            _ => self.make_dirs(dir)?,
        };
        Ok(&self.parent.insert((dir.to_owned(), fd)).1)
    }

    fn make_whiteout(&mut self, dir: &Path, hidden: &OsStr) -> nix::Result<()> {
        self.parent = None;
        let parent = self.parent(dir)?;
        // A whiteout applies only to lower layers.
        if let Ok(own) =
            openat(parent, hidden, OFlag::O_DIRECTORY | OFlag::O_NOFOLLOW | OFlag::O_CLOEXEC, Mode::empty())
        {
            return set_xattr(&own, opaque_attribute(), b"y");
        }
        remove_existing(parent, hidden)?;
        mknodat(parent, hidden, SFlag::S_IFCHR, Mode::empty(), makedev(0, 0))
    }

    /// Opens a directory, recording missing components as implicit.
    fn make_dirs(&mut self, dir: &Path) -> nix::Result<OwnedFd> {
        let flags = OFlag::O_PATH | OFlag::O_DIRECTORY;
        match self.root.open_at(dir, flags) {
            Err(Errno::ENOENT) => {}
            result => return result,
        }
        let is_missing = |part: &&Path| matches!(self.root.open_at(part, flags), Err(Errno::ENOENT));
        let missing: Vec<&Path> = dir.ancestors().take_while(is_missing).collect();
        for part in missing.into_iter().rev() {
            let created = self.root.make_dirs(part)?;
            let path = self.real_path(&created);
            self.uncharged.implicit_dirs += 1;
            self.uncharged.path_bytes += path.as_deref().map_or(0, path_cost);
            self.implicit_dirs.extend(path);
        }
        self.root.open_at(dir, flags)
    }

    /// Returns an open directory's real path relative to the root.
    fn real_path(&self, dir: &OwnedFd) -> Option<PathBuf> {
        let path = fs::read_link(format!("/proc/self/fd/{}", dir.as_raw_fd())).ok()?;
        path.strip_prefix(&self.dest).ok().map(Path::to_owned)
    }

    fn make_opaque(&mut self, dir: &Path) -> io::Result<()> {
        self.make_dirs(dir)?;
        let fd = self.root.open_at(dir, OFlag::O_DIRECTORY)?;
        Ok(set_xattr(&fd, opaque_attribute(), b"y")?)
    }

    fn apply_root_metadata(&mut self, tar_entry: &TarEntry) -> Result<(), String> {
        let fd = self.root.open_at(Path::new("."), OFlag::O_DIRECTORY).map_err(|e| e.to_string())?;
        apply_metadata(&fd, tar_entry)
    }

    fn finish(&mut self) {
        for (path, mtime) in self.dirs.drain(..).rev() {
            // A later member may have replaced it; then there is nothing to set.
            if let Ok(fd) = self.root.open_at(&path, OFlag::O_DIRECTORY | OFlag::O_NOFOLLOW) {
                let _ = futimens(&fd, &mtime, &mtime);
            }
        }
    }
}

/// Writes straight from the reader's buffer. `io::copy` would make a system call for every 8 KiB.
fn write_content(data: &mut impl BufRead, file: &mut fs::File) -> io::Result<()> {
    loop {
        let chunk = data.fill_buf()?;
        let count = chunk.len();
        if count == 0 {
            return Ok(());
        }
        file.write_all(chunk)?;
        data.consume(count);
    }
}

fn make_dir(parent: &OwnedFd, name: &OsStr) -> nix::Result<()> {
    match mkdirat(parent, name, Mode::from_bits_truncate(0o755)) {
        Err(Errno::EEXIST) => {
            match openat(parent, name, OFlag::O_PATH | OFlag::O_DIRECTORY | OFlag::O_NOFOLLOW, Mode::empty()) {
                Ok(_) => Ok(()),
                Err(_) => {
                    remove_existing(parent, name)?;
                    mkdirat(parent, name, Mode::from_bits_truncate(0o755))
                }
            }
        }
        result => result,
    }
}

/// Removes an earlier entry of the same name.
fn remove_existing(parent: &OwnedFd, name: &OsStr) -> nix::Result<()> {
    match unlinkat(parent, name, UnlinkatFlags::NoRemoveDir) {
        Ok(()) | Err(Errno::ENOENT) => Ok(()),
        Err(Errno::EISDIR) => {
            let dir = Path::new(&format!("/proc/self/fd/{}", parent.as_raw_fd())).join(name);
            fs_tree::remove(&dir).map_err(|error| Errno::try_from(error).unwrap_or(Errno::ENOTEMPTY))
        }
        Err(e) => Err(e),
    }
}

fn make_device_node(parent: &OwnedFd, name: &OsStr, tar_entry: &TarEntry) -> nix::Result<()> {
    let kind = match tar_entry.kind {
        EntryType::Char => SFlag::S_IFCHR,
        EntryType::Block => SFlag::S_IFBLK,
        _ => SFlag::S_IFIFO,
    };
    // As under containerd, the character device 0/0 acts as a whiteout.
    mknodat(parent, name, kind, Mode::empty(), tar_entry.device)?;
    fchmodat(parent, name, tar_entry.mode, FchmodatFlags::FollowSymlink)
}

/// Sets the owner and times of an entry that cannot be opened.
fn apply_metadata_at(parent: &OwnedFd, name: &OsStr, tar_entry: &TarEntry) -> Result<(), String> {
    let describe = |e: Errno| e.desc().to_owned();
    fchownat(parent, name, Some(tar_entry.uid), Some(tar_entry.gid), AtFlags::AT_SYMLINK_NOFOLLOW)
        .map_err(|e| describe_chown_error(e, tar_entry))?;
    if tar_entry.kind != EntryType::Symlink {
        // Set the mode again, because changing the owner cleared the set-id bits.
        fchmodat(parent, name, tar_entry.mode, FchmodatFlags::FollowSymlink).map_err(describe)?;
    }
    utimensat(parent, name, &tar_entry.mtime, &tar_entry.mtime, UtimensatFlags::NoFollowSymlink).map_err(describe)
}

/// Sets owner, mode and xattrs, in an order in which none clears another.
fn apply_metadata(fd: &OwnedFd, tar_entry: &TarEntry) -> Result<(), String> {
    fchown(fd, Some(tar_entry.uid), Some(tar_entry.gid)).map_err(|e| describe_chown_error(e, tar_entry))?;
    fchmod(fd, tar_entry.mode).map_err(|e| e.desc().to_owned())?;
    for (name, value) in &tar_entry.xattrs {
        match set_xattr(fd, name, value) {
            // The filesystem lacks these xattrs; containers rarely need them.
            Ok(()) | Err(Errno::EOPNOTSUPP) => {}
            Err(e) => return Err(format!("attribute {name:?}: {}", e.desc())),
        }
    }
    Ok(())
}

fn describe_chown_error(error: Errno, tar_entry: &TarEntry) -> String {
    match error {
        Errno::EINVAL if is_in_user_namespace() => format!(
            "its owner {}:{} is not mapped in the node's user namespace; extend the namespace's UID and GID ranges",
            tar_entry.uid, tar_entry.gid
        ),
        error => error.desc().to_owned(),
    }
}

fn set_xattr(fd: &OwnedFd, name: &CStr, value: &[u8]) -> nix::Result<()> {
    fsetxattr(fd, name, value, XattrFlags::empty()).map_err(|error| Errno::from_raw(error.raw_os_error()))
}

/// Whether a directory of a layer hides what is below it.
pub(super) fn is_opaque(dir: &Path) -> bool {
    let mut value = [0u8; 1];
    lgetxattr(dir, opaque_attribute(), &mut value[..]) == Ok(1) && value == *b"y"
}

#[cfg(test)]
pub(super) mod tests;
