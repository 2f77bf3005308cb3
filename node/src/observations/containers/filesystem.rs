//! The files that a new container would see: its image's layers, with its volumes on top. Nothing is mounted.
//!
//! Invariant: the kernel follows no symlink of an image or a volume. Each is read, and resolved against the container's
//! root. Files are opened with `O_PATH`, and only regular ones are reopened for reading.

use std::{
    cell::Cell,
    collections::BTreeSet,
    ffi::OsString,
    fs::{self, File, Metadata},
    io::Read,
    os::{
        fd::AsRawFd,
        unix::fs::{FileTypeExt, MetadataExt, OpenOptionsExt},
    },
    path::{Path, PathBuf},
    time::Instant,
};

use api::cluster_api::observations::{FileInfo, MountObservations};
use image::opaque_attribute;
use nix::{
    errno::Errno,
    fcntl::{OFlag, OpenHow, ResolveFlag, open, openat2, readlinkat},
    sys::{
        stat::Mode,
        statvfs::{FsFlags, fstatvfs},
    },
};
use runtime::{KERNEL_MOUNTS, resolve_symlinks};

use super::{MAX_ITEMS, bounded};

/// Bounds the listing of one directory in one layer.
const MAX_LISTED_NAMES: usize = 1024;
/// Writes fail before the last blocks are used.
const MIN_FREE_BYTES: u64 = 64 << 10;

#[derive(Clone)]
pub struct Volume {
    pub mount_path: String,
    /// `None` if it cannot be examined.
    pub host_path: Option<PathBuf>,
    /// Whether the content of its files must not be read.
    pub is_secret: bool,
}

/// It cannot be told whether the file exists.
#[derive(Debug)]
pub struct Unknown;

pub struct Filesystem {
    /// Lowest first.
    layers: Vec<PathBuf>,
    /// With their resolved mount points, outermost first.
    volumes: Vec<(PathBuf, Volume)>,
    /// Everything is unknown from then on.
    deadline: Instant,
}

pub struct Entry {
    handle: File,
    pub meta: Metadata,
    is_secret: bool,
}

impl Filesystem {
    pub fn new(layers: Vec<PathBuf>, mut volumes: Vec<Volume>, deadline: Instant) -> Filesystem {
        let mut files = Filesystem { layers, volumes: Vec::new(), deadline };
        volumes.sort_by_key(|volume| Path::new(&volume.mount_path).components().count());
        for volume in volumes {
            let path = Path::new("/").join(&volume.mount_path);
            let mount_point = files.resolve(&path).unwrap_or(path);
            files.volumes.push((mount_point, volume));
        }
        files
    }

    /// The same without the volumes.
    pub fn image(&self) -> Filesystem {
        Filesystem::new(self.layers.clone(), Vec::new(), self.deadline)
    }

    /// Looks up an absolute path, following symlinks.
    pub fn find(&self, path: &Path) -> Result<Option<Entry>, Unknown> {
        self.entry(&self.resolve(path)?)
    }

    pub fn describe_mounts(&self) -> Vec<MountObservations> {
        let describe = |(mount_point, volume): &(PathBuf, Volume)| {
            let root = self.entry(mount_point).ok().flatten();
            MountObservations {
                mount_path: bounded(&volume.mount_path),
                file: root.as_ref().map(Entry::info),
                hidden: self.names_in_image(mount_point),
                empty: root.as_ref().is_some_and(Entry::is_empty_directory),
                full: root.is_some_and(|root| root.is_on_full_disk()),
            }
        };
        self.volumes.iter().take(MAX_ITEMS).map(describe).collect()
    }

    fn resolve(&self, path: &Path) -> Result<PathBuf, Unknown> {
        let is_known = Cell::new(true);
        let resolved = resolve_symlinks(path, |prefix| {
            let Ok(entry) = self.entry(prefix) else {
                is_known.set(false);
                return None;
            };
            readlinkat(entry.filter(|entry| entry.meta.is_symlink())?.handle, "").ok().map(PathBuf::from)
        });
        resolved.filter(|_| is_known.get()).ok_or(Unknown)
    }

    /// Looks up a path without following any symlink.
    fn entry(&self, path: &Path) -> Result<Option<Entry>, Unknown> {
        if Instant::now() > self.deadline {
            return Err(Unknown);
        }
        let enclosing =
            self.volumes.iter().filter_map(|(point, volume)| Some((volume, path.strip_prefix(point).ok()?)));
        if let Some((volume, relative)) = enclosing.min_by_key(|(_, relative)| relative.as_os_str().len()) {
            let entry = Entry::open(volume.host_path.as_deref().ok_or(Unknown)?, relative)?;
            return Ok(entry.map(|entry| Entry { is_secret: volume.is_secret, ..entry }));
        }
        if KERNEL_MOUNTS.iter().any(|dir| path.starts_with(dir)) {
            return Err(Unknown);
        }
        let relative = path.strip_prefix("/").map_err(|_| Unknown)?;
        self.layers_with(relative)?.first().map_or(Ok(None), |layer| Entry::open(layer, relative))
    }

    /// Returns the layers that make up a file or a merged directory, highest first, by the rules of overlayfs.
    fn layers_with(&self, relative: &Path) -> Result<Vec<&PathBuf>, Unknown> {
        let mut layers: Vec<&PathBuf> = self.layers.iter().rev().collect();
        let mut prefix = PathBuf::new();
        for name in relative {
            if Instant::now() > self.deadline {
                return Err(Unknown);
            }
            prefix.push(name);
            for layer in std::mem::take(&mut layers) {
                let Some(entry) = Entry::open(layer, &prefix)? else { continue };
                if entry.meta.is_dir() || layers.is_empty() && !entry.is_whiteout() {
                    layers.push(layer);
                }
                if !entry.meta.is_dir() || entry.is_opaque() {
                    break;
                }
            }
        }
        Ok(layers)
    }

    pub fn names_in_image(&self, dir: &Path) -> Vec<String> {
        let relative = dir.strip_prefix("/").unwrap_or(dir);
        let mut names = BTreeSet::new();
        for layer in self.layers_with(relative).unwrap_or_default() {
            if let Some(dir) = Entry::open(layer, relative).ok().flatten().filter(|entry| entry.meta.is_dir()) {
                names.extend(dir.names().take(MAX_LISTED_NAMES.saturating_sub(names.len())));
            }
        }
        let visible = names.iter().filter(|name| self.layers_with(&relative.join(name)).is_ok_and(|it| !it.is_empty()));
        visible.take(MAX_ITEMS).map(|name| name.to_string_lossy().into_owned()).collect()
    }
}

impl Entry {
    pub fn info(&self) -> FileInfo {
        let meta = &self.meta;
        FileInfo { directory: meta.is_dir(), uid: meta.uid(), gid: meta.gid(), mode: meta.mode() & 0o7777 }
    }

    pub fn is_executable(&self) -> bool {
        self.meta.is_file() && self.meta.mode() & 0o111 != 0
    }

    /// Reads the start of a regular file, unless it is secret.
    pub fn read(&self, max_bytes: u64) -> Option<Vec<u8>> {
        if self.is_secret || !self.meta.is_file() {
            return None;
        }
        // A container can hold a lease on the file, for which a blocking open would wait.
        let file = File::options().read(true).custom_flags(OFlag::O_NONBLOCK.bits()).open(self.proc_path()).ok()?;
        let mut bytes = Vec::new();
        file.take(max_bytes).read_to_end(&mut bytes).ok()?;
        Some(bytes)
    }

    /// The names in a directory.
    pub fn names(&self) -> impl Iterator<Item = OsString> + use<> {
        fs::read_dir(self.proc_path()).into_iter().flatten().flatten().map(|it| it.file_name())
    }

    pub fn open(root: &Path, relative: &Path) -> Result<Option<Entry>, Unknown> {
        let flags = OFlag::O_PATH | OFlag::O_CLOEXEC;
        let mut fd = open(root, flags, Mode::empty()).map_err(|_| Unknown)?;
        if !relative.as_os_str().is_empty() {
            let resolve =
                ResolveFlag::RESOLVE_BENEATH | ResolveFlag::RESOLVE_NO_SYMLINKS | ResolveFlag::RESOLVE_NO_XDEV;
            fd = match openat2(&fd, relative, OpenHow::new().flags(flags | OFlag::O_NOFOLLOW).resolve(resolve)) {
                Ok(fd) => fd,
                Err(Errno::ENOENT | Errno::ENOTDIR | Errno::ENAMETOOLONG) => return Ok(None),
                Err(_) => return Err(Unknown),
            };
        }
        let handle = File::from(fd);
        Ok(Some(Entry { meta: handle.metadata().map_err(|_| Unknown)?, handle, is_secret: false }))
    }

    fn proc_path(&self) -> String {
        format!("/proc/self/fd/{}", self.handle.as_raw_fd())
    }

    fn is_empty_directory(&self) -> bool {
        let listing = fs::read_dir(self.proc_path());
        self.meta.is_dir() && listing.is_ok_and(|all| all.flatten().all(|it| it.file_name() == "lost+found"))
    }

    fn is_whiteout(&self) -> bool {
        self.meta.file_type().is_char_device() && self.meta.rdev() == 0
    }

    fn is_opaque(&self) -> bool {
        let mut value = [0_u8];
        rustix::fs::getxattr(self.proc_path(), opaque_attribute(), &mut value[..]).is_ok() && value == *b"y"
    }

    fn is_on_full_disk(&self) -> bool {
        let Ok(disk) = fstatvfs(&self.handle) else { return false };
        let is_mostly_used = disk.blocks_available() < disk.blocks() / 2;
        let lacks_blocks = is_mostly_used && disk.blocks_available() * disk.fragment_size() < MIN_FREE_BYTES;
        let lacks_inodes = disk.files() > 0 && disk.files_available() == 0;
        !self.is_secret && !disk.flags().contains(FsFlags::ST_RDONLY) && (lacks_blocks || lacks_inodes)
    }
}
