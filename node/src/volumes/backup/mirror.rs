//! The staged copy of a volume: a list of its entries, and one file for each inode with content. Everything blocks.

use std::{
    collections::HashMap,
    fs::{self, File, Metadata},
    io::{self, BufRead, BufReader, BufWriter, Write},
    os::unix::fs::{FileTypeExt, MetadataExt},
    path::{Path, PathBuf},
};

use nix::libc::{ELOOP, ENOENT, ENOTDIR, EXDEV};

use super::{
    Error,
    file_copy::{self, Version},
    protocol::{Entry, Frame, Kind},
    staging::Staging,
    tree::Inode,
};
use crate::eviction;

/// Bounds the agent's memory, which holds about 100 bytes for each file, and some paths.
const MAX_MEMORY_BYTES: usize = 512 << 20;
const BYTES_PER_FILE: usize = 100;
/// Holds the entries of the latest pass, as frames.
const ENTRIES_FILE: &str = "entries";

/// The device and inode numbers. Btrfs subvolumes have their own devices.
type FileId = (u64, u64);

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Pass {
    /// Another pass follows, and must see what has changed since.
    Live,
    Final,
}

pub struct Mirror {
    handle: PathBuf,
    root: Inode,
    staging: Staging,
    tracks_mapped_writes: bool,
    /// The staged files that equal their source for as long as it has this version.
    versions: HashMap<FileId, Version>,
    /// The regular files in `ENTRIES_FILE`, in its order.
    files: Vec<FileId>,
}

/// The state of one pass.
struct Walk<'a> {
    pass: Pass,
    check: &'a dyn Fn() -> io::Result<()>,
    /// In descending order.
    pending: Vec<PathBuf>,
    /// The first path of each file that has several.
    links: HashMap<FileId, PathBuf>,
    /// An estimate for `pending` and `links`.
    memory_bytes: usize,
}

impl Mirror {
    pub fn new(handle: &str, dir: &Path, eviction: &eviction::Config) -> Result<Mirror, Error> {
        Ok(Mirror {
            handle: handle.into(),
            root: Inode::root(dir).map_err(Error::io("open", dir))?,
            staging: Staging::beside(dir, eviction).map_err(Error::io("stage a copy of", dir))?,
            tracks_mapped_writes: file_copy::tracks_mapped_writes(dir),
            versions: HashMap::new(),
            files: Vec::new(),
        })
    }

    /// Lists the volume, and copies what may have changed since the last pass. `check` can abort the pass.
    pub fn update(&mut self, pass: Pass, check: &dyn Fn() -> io::Result<()>) -> Result<(), Error> {
        let list = self.staging.dir.join(ENTRIES_FILE);
        // Before it truncates a file, ext4 may wait for the disk.
        let _ = fs::remove_file(&list);
        let mut entries = BufWriter::new(File::create(&list).map_err(Error::io("create", &list))?);
        let mut walk = Walk { pass, check, pending: vec![PathBuf::new()], links: HashMap::new(), memory_bytes: 0 };
        self.files.clear();
        while let Some(path) = walk.pending.pop() {
            walk.memory_bytes = walk.memory_bytes.saturating_sub(memory_of(&path));
            let entry = self.visit(&path, &mut walk).map_err(Error::io("copy", self.handle.join(&path)))?;
            if let Some(entry) = entry.filter(|_| pass == Pass::Final) {
                entries.write_all(&Frame::Entry(entry).encode()).map_err(Error::io("write", &list))?;
            }
        }
        entries.flush().map_err(Error::io("write", &list))
    }

    /// Writes the entries of the final pass: depth first, with names in ascending order.
    pub fn send(&self, out: &mut dyn Write) -> io::Result<()> {
        let mut entries = BufReader::new(File::open(self.staging.dir.join(ENTRIES_FILE))?);
        let mut files = self.files.iter();
        while !entries.fill_buf()?.is_empty() {
            let Frame::Entry(entry) = Frame::read(&mut entries)? else { return Err(io::ErrorKind::InvalidData.into()) };
            match matches!(entry.kind, Kind::File(_)).then(|| files.next()).flatten() {
                Some(id) => entry.write(&mut File::open(self.staged_path(*id))?, out)?,
                None => entry.write(&mut io::empty(), out)?,
            }
        }
        Ok(())
    }

    /// Returns `None` for a socket, a mount point, or a file that is gone.
    fn visit(&mut self, path: &Path, walk: &mut Walk<'_>) -> io::Result<Option<Entry>> {
        (walk.check)()?;
        let inode = match self.root.open(path) {
            Err(error) if matches!(error.raw_os_error(), Some(ENOENT | ENOTDIR | ELOOP | EXDEV)) => return Ok(None),
            inode => inode?,
        };
        let (meta, full_path) = (inode.metadata()?, self.handle.iter().chain(path).collect::<PathBuf>());
        let kind = match meta.file_type() {
            kind if kind.is_dir() => self.list(&inode, path, walk).map(|()| Kind::Directory)?,
            kind if kind.is_file() => self.stage(&inode, &meta, &full_path, walk)?,
            kind if kind.is_symlink() => Kind::Symlink(inode.link_target()?),
            kind if kind.is_fifo() => Kind::Fifo,
            kind if kind.is_char_device() => Kind::CharDevice(meta.rdev()),
            kind if kind.is_block_device() => Kind::BlockDevice(meta.rdev()),
            _ => return Ok(None),
        };
        Ok(Some(Entry {
            path: full_path.into(),
            kind,
            mode: meta.mode() & 0o7777,
            uid: meta.uid(),
            gid: meta.gid(),
            mtime: (meta.mtime(), meta.mtime_nsec()),
            xattrs: inode.xattrs()?,
        }))
    }

    fn list(&self, dir: &Inode, path: &Path, walk: &mut Walk<'_>) -> io::Result<()> {
        let start = walk.pending.len();
        for entry in fs::read_dir(dir.path())? {
            let child = path.join(entry?.file_name());
            walk.memory_bytes += memory_of(&child);
            if walk.memory_bytes + self.files.len() * BYTES_PER_FILE > MAX_MEMORY_BYTES {
                return Err(io::Error::other("the volume has too many files"));
            }
            walk.pending.push(child);
        }
        walk.pending[start..].sort_unstable_by(|a, b| b.as_os_str().cmp(a.as_os_str()));
        Ok(())
    }

    fn stage(&mut self, inode: &Inode, meta: &Metadata, path: &Path, walk: &mut Walk<'_>) -> io::Result<Kind> {
        let (id, version) = ((meta.dev(), meta.ino()), Version::of(meta));
        if meta.nlink() > 1 {
            if let Some(first) = walk.links.get(&id) {
                return Ok(Kind::HardLink(first.into()));
            }
            walk.memory_bytes += memory_of(path);
            walk.links.insert(id, path.to_owned());
        }
        self.files.push(id);
        if self.versions.get(&id) != Some(&version) {
            self.versions.remove(&id);
            let source = File::open(inode.path())?;
            let now = jiff::Timestamp::now().as_nanosecond();
            if walk.pass == Pass::Live && self.tracks_mapped_writes && version.is_settled(now) {
                file_copy::write_back(&source)?;
                self.versions.insert(id, version);
            }
            let copy =
                File::options().read(true).write(true).create(true).truncate(false).open(self.staged_path(id))?;
            let check = || (walk.check)().and_then(|()| self.staging.check_space());
            file_copy::update(&source, &copy, version.size, &check)?;
        }
        Ok(Kind::File(version.size))
    }

    fn staged_path(&self, (device, inode): FileId) -> PathBuf {
        self.staging.dir.join(format!("{device}-{inode}"))
    }
}

fn memory_of(path: &Path) -> usize {
    path.as_os_str().len() + BYTES_PER_FILE
}
