//! The staged copy of a volume: a list of its entries, and a copy of each file that the client has not saved.
//! Everything blocks.

use std::{
    collections::HashMap,
    fs::{self, File},
    io::{self, BufRead, BufReader, BufWriter, Write},
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use files::{
    Entry, Kind,
    file_copy::{self, MAX_LEASE_WAIT},
    pass::Pass,
    tree::Inode,
    version::Version,
    walk::{FileId, Found, Walk, file_id},
};
use host::disk::Disk;
use volume_protocol::{Frame, Limits, saved_files::SavedFiles, write_entry, write_file};

use super::{Error, staging::Staging};
use crate::eviction;

/// Bounds the paths, link targets and extended attributes of a volume, which can be far larger than they are on disk.
const MAX_LIST_BYTES: usize = 4_000_000_000;
/// How often the list is checked against the free space.
const SPACE_CHECK_BYTES: usize = 1 << 20;
/// A volume may have this many times its disk's size in data. Compression explains that much, but not shared extents.
const MAX_DISK_MULTIPLE: u64 = 2;
/// Holds the entries of the latest pass, as frames.
const ENTRIES_FILE: &str = "entries";

pub struct Mirror {
    handle: PathBuf,
    dir: PathBuf,
    root: Inode,
    /// As of the end of the latest pass.
    is_deleted: bool,
    staging: Staging,
    /// The files cannot change, and are sent from the volume itself.
    is_read_only: bool,
    /// The staged files that equal their source for as long as it has this version.
    versions: HashMap<FileId, Version>,
    /// The regular files in `ENTRIES_FILE`, in its order.
    files: Vec<StagedFile>,
    /// Whether a mount point in the directory fails a pass.
    refuses_mounts: bool,
    /// `None` for `dev save`, which reads every file.
    saved: Option<Arc<SavedFiles>>,
    data_limit: DataLimit,
    lease_wait_left: Duration,
}

struct StagedFile {
    id: FileId,
    /// Whether holes are looked for. The copy has them also where the source has zeros.
    is_sparse: bool,
}

struct PassState<'a> {
    pass: Pass,
    check: &'a dyn Fn() -> io::Result<()>,
    walk: Walk,
    data_limit: DataLimit,
}

/// How much more data one pass over a volume may find.
#[derive(Clone, Copy)]
pub struct DataLimit {
    bytes_left: u64,
}

impl Mirror {
    /// For a local volume. `spare_dir` takes the list of a volume on a read-only disk.
    pub fn new(
        handle: &str,
        dir: &Path,
        eviction: &eviction::Config,
        limits: &Limits,
        spare_dir: &Path,
    ) -> Result<Mirror, Error> {
        let mut staging = Staging::beside(dir, eviction);
        let is_read_only = staging.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::ReadOnlyFilesystem);
        if is_read_only {
            staging = Staging::beside(&spare_dir.join(handle), eviction);
        }
        let staging = staging.map_err(Error::io("stage a copy of", dir))?;
        Ok(Mirror { is_read_only, ..Mirror::with_staging(handle, dir, limits, staging)? })
    }

    /// For any other directory. Its surroundings are not the node's, so the copy is staged in `storage_dir`. What is
    /// mounted in it is its user's data too, and must not be left out silently.
    pub fn staged_in(
        storage_dir: &Path,
        handle: &str,
        dir: &Path,
        eviction: &eviction::Config,
        limits: &Limits,
    ) -> Result<Mirror, Error> {
        let staging = Staging::inside(storage_dir, eviction).map_err(Error::io("stage a copy of", dir))?;
        Ok(Mirror { refuses_mounts: true, ..Mirror::with_staging(handle, dir, limits, staging)? })
    }

    fn with_staging(handle: &str, dir: &Path, limits: &Limits, staging: Staging) -> Result<Mirror, Error> {
        Ok(Mirror {
            handle: handle.into(),
            dir: dir.to_owned(),
            root: Inode::root(dir).map_err(Error::io("open", dir))?,
            is_deleted: false,
            staging,
            is_read_only: false,
            versions: HashMap::new(),
            files: Vec::new(),
            refuses_mounts: false,
            saved: None,
            data_limit: DataLimit::of(dir, limits),
            lease_wait_left: MAX_LEASE_WAIT,
        })
    }

    pub fn with_saved_files(self, saved: Option<Arc<SavedFiles>>) -> Mirror {
        Mirror { saved, ..self }
    }

    /// Whether the latest pass has found a file that the client lacks.
    pub fn has_files(&self) -> bool {
        !self.files.is_empty()
    }

    /// Lists the volume, and copies what may have changed since the last pass. `check` can abort the pass.
    pub fn update(&mut self, pass: Pass, check: &dyn Fn() -> io::Result<()>) -> Result<(), Error> {
        let list = self.staging.dir.join(ENTRIES_FILE);
        // Before it truncates a file, ext4 may wait for the disk.
        let _ = fs::remove_file(&list);
        let mut entries = BufWriter::new(File::create(&list).map_err(Error::io("create", &list))?);
        let mut state = PassState { pass, check, walk: Walk::new(&self.handle), data_limit: self.data_limit };
        let mut list_bytes = 0;
        self.files.clear();
        while let Some(path) = state.walk.next_path() {
            let entry = self.visit(&path, &mut state).map_err(Error::io("copy", self.handle.join(&path)))?;
            if self.refuses_mounts && state.walk.has_skipped_mount {
                return Err(Error::MountPoint(self.dir.join(path)));
            }
            if let Some(entry) = entry.filter(|_| pass == Pass::Final) {
                let frame = Frame::Entry(entry).encode();
                self.check_list(list_bytes, frame.len()).map_err(Error::io("list", &self.handle))?;
                entries.write_all(&frame).map_err(Error::io("write", &list))?;
                list_bytes += frame.len();
            }
        }
        self.is_deleted = !self.check_source()?;
        entries.flush().map_err(Error::io("write", &list))
    }

    /// Writes the entries of the final pass: depth first, with names in ascending order. A volume that was deleted has
    /// none, so the client takes it for missing.
    pub fn send(&self, out: &mut dyn Write) -> io::Result<()> {
        if self.is_deleted {
            return Ok(());
        }
        let mut entries = BufReader::new(File::open(self.staging.dir.join(ENTRIES_FILE))?);
        let mut files = self.files.iter();
        while !entries.fill_buf()?.is_empty() {
            let Frame::Entry(entry) = Frame::read(&mut entries)? else { return Err(io::ErrorKind::InvalidData.into()) };
            match entry.kind {
                Kind::File(_) => self.send_file(entry, files.next().ok_or(io::ErrorKind::InvalidData)?, out)?,
                _ => write_entry(entry, &mut io::empty(), out)?,
            }
        }
        Ok(())
    }

    fn send_file(&self, entry: Entry, staged: &StagedFile, out: &mut dyn Write) -> io::Result<()> {
        if !self.is_read_only {
            return write_file(File::open(self.staged_path(staged.id))?, entry, staged.is_sparse, out);
        }
        let inode = self.root.open(Path::new(&entry.path).strip_prefix(&self.handle).map_err(io::Error::other)?)?;
        // The disk may have been made writable again.
        let check_unchanged = || {
            let meta = inode.metadata()?;
            let is_unchanged =
                file_id(&meta) == staged.id && self.versions.get(&staged.id) == Some(&Version::of(&meta));
            if is_unchanged { Ok(()) } else { Err(io::Error::other("a file on a read-only disk has changed")) }
        };
        check_unchanged()?;
        write_file(File::open(inode.path())?, entry, staged.is_sparse, out)?;
        check_unchanged()
    }

    /// Whether the volume still exists. Fails if its path now leads to another directory than the copied one.
    fn check_source(&self) -> Result<bool, Error> {
        let current = match fs::metadata(&self.dir) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(false),
            current => current.map_err(Error::io("read", &self.dir))?,
        };
        // No other directory gets its inode number while it is open.
        let copied = self.root.metadata().map_err(Error::io("read", &self.dir))?;
        if file_id(&current) == file_id(&copied) { Ok(true) } else { Err(Error::Replaced(self.dir.clone())) }
    }

    fn check_list(&self, list_bytes: usize, added_bytes: usize) -> io::Result<()> {
        if list_bytes + added_bytes > MAX_LIST_BYTES {
            return Err(io::Error::other("the paths, links and extended attributes of the volume are too large"));
        }
        let is_due = list_bytes % SPACE_CHECK_BYTES + added_bytes >= SPACE_CHECK_BYTES;
        if is_due { self.staging.check_metadata_space() } else { Ok(()) }
    }

    /// Returns `None` for a socket, a mount point, or a file that is gone.
    fn visit(&mut self, path: &Path, state: &mut PassState<'_>) -> io::Result<Option<Entry>> {
        (state.check)()?;
        let Some(mut found) = state.walk.visit(&self.root, path)? else { return Ok(None) };
        let Kind::File(size) = found.entry.kind else { return Ok(Some(found.entry)) };
        let data_bytes = found.data_bytes();
        state.data_limit.take(data_bytes)?;
        let is_saved = self.saved.as_ref().is_some_and(|saved| saved.contains(&saved.state_of(&found)));
        if is_saved {
            found.entry.kind = Kind::Unchanged { size, data_bytes };
        } else {
            self.stage(&found, data_bytes < size, state)?;
        }
        let is_settled = !self.is_read_only && self.versions.contains_key(&file_id(&found.meta));
        if let Some(saved) = self.saved.as_ref().filter(|_| is_saved || is_settled) {
            found.entry.version = Some(saved.state_of(&found).version);
        }
        Ok(Some(found.entry))
    }

    fn stage(&mut self, found: &Found, is_sparse: bool, state: &PassState<'_>) -> io::Result<()> {
        let id = file_id(&found.meta);
        let version = Version::of(&found.meta);
        self.files.push(StagedFile { id, is_sparse });
        if self.is_read_only {
            self.versions.insert(id, version);
        } else if self.versions.get(&id) != Some(&version) {
            self.versions.remove(&id);
            let source = state.pass.open(found, &mut self.lease_wait_left, state.check)?;
            if source.is_skippable {
                self.versions.insert(id, version);
            }
            self.staging.check_metadata_space()?;
            let copy =
                File::options().read(true).write(true).create(true).truncate(false).open(self.staged_path(id))?;
            file_copy::update(&source.file, &copy, version.size, state.check, &|| self.staging.check_space())?;
        }
        Ok(())
    }

    fn staged_path(&self, (device, inode): FileId) -> PathBuf {
        self.staging.dir.join(format!("{device}-{inode}"))
    }
}

impl DataLimit {
    pub fn of(dir: &Path, limits: &Limits) -> DataLimit {
        // A file system may not know its size.
        let disk_bytes = Disk::of(dir).ok().map(|disk| disk.total).filter(|bytes| *bytes > 0).unwrap_or(u64::MAX);
        DataLimit { bytes_left: disk_bytes.saturating_mul(MAX_DISK_MULTIPLE).max(limits.capacity_bytes) }
    }

    pub fn take(&mut self, bytes: u64) -> io::Result<()> {
        let too_large = || io::Error::other("the volume's files are far larger than its disk");
        self.bytes_left = self.bytes_left.checked_sub(bytes).ok_or_else(too_large)?;
        Ok(())
    }
}
