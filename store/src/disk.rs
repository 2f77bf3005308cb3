//! The file system interface of the log and snapshots. It is small, so that tests can substitute a faulty disk.
//!
//! A write is durable once `File::sync` returns. A create, rename or remove is durable once `Disk::sync_dir` returns.

use std::{
    fmt, fs, io,
    os::{fd::AsFd, unix::fs::FileExt},
    path::Path,
};

use crate::{Error, log::disk_error};

pub mod memory;

pub trait Disk: fmt::Debug + Send + Sync {
    /// Creates the directories durably.
    fn create_dir_all(&self, dir: &Path) -> io::Result<()>;
    /// The names of the files in `dir`, in no order.
    fn list(&self, dir: &Path) -> io::Result<Vec<String>>;
    fn open(&self, path: &Path, mode: Mode) -> io::Result<Box<dyn File>>;
    fn read(&self, path: &Path) -> io::Result<Vec<u8>>;
    /// Opens a file that may be too large for [`Disk::read`].
    fn reader(&self, path: &Path) -> io::Result<Box<dyn io::Read>>;
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;
    fn remove(&self, path: &Path) -> io::Result<()>;
    fn sync_dir(&self, dir: &Path) -> io::Result<()>;

    /// Creates or replaces a file durably, so that a crash leaves either the old or the new contents. `write`
    /// fills a temporary file, which has the extension `draft`.
    fn write_atomically(
        &self,
        path: &Path,
        write: &mut dyn FnMut(&mut dyn File) -> io::Result<()>,
    ) -> Result<(), Error> {
        let temp_path = path.with_extension("draft");
        let mut file = self.open(&temp_path, Mode::New).map_err(disk_error("create", &temp_path))?;
        let written = match write(&mut *file) {
            Ok(()) => file.sync().map_err(disk_error("sync", &temp_path)),
            Err(error) => Err(disk_error("write", &temp_path)(error)),
        };
        if written.as_ref().is_err_and(Error::is_out_of_space) {
            // A partial file must not keep the disk full. If this fails too, the first error is the one to report.
            let _ = self.remove(&temp_path);
        }
        written?;
        self.rename(&temp_path, path).map_err(disk_error("rename", &temp_path))?;
        let dir = path.parent().unwrap_or(path);
        self.sync_dir(dir).map_err(disk_error("sync", dir))
    }
}

pub trait File: fmt::Debug + Send {
    fn write_at(&mut self, offset: u64, bytes: &[u8]) -> io::Result<()>;
    fn sync(&mut self) -> io::Result<()>;
    /// Preallocates the file to `length` bytes, so that writes within it change no metadata.
    fn allocate(&mut self, length: u64) -> io::Result<()>;
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mode {
    Existing,
    /// Create or truncate the file.
    New,
}

/// The real file system.
#[derive(Debug)]
pub struct RealDisk;

impl Disk for RealDisk {
    fn create_dir_all(&self, dir: &Path) -> io::Result<()> {
        use std::os::unix::fs::DirBuilderExt;
        let missing: Vec<&Path> = dir.ancestors().take_while(|dir| !dir.exists()).collect();
        // The data includes Secrets, so only the owner may read it.
        fs::DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
        for parent in missing.iter().rev().filter_map(|dir| dir.parent()) {
            self.sync_dir(if parent.as_os_str().is_empty() { Path::new(".") } else { parent })?;
        }
        Ok(())
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        fs::read_dir(dir)?.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned())).collect()
    }

    fn open(&self, path: &Path, mode: Mode) -> io::Result<Box<dyn File>> {
        use std::os::unix::fs::OpenOptionsExt;
        let new = mode == Mode::New;
        let file = fs::OpenOptions::new().read(true).write(true).create(new).truncate(new).mode(0o600).open(path)?;
        Ok(Box::new(RealFile(file)))
    }

    fn read(&self, path: &Path) -> io::Result<Vec<u8>> {
        fs::read(path)
    }

    fn reader(&self, path: &Path) -> io::Result<Box<dyn io::Read>> {
        Ok(Box::new(fs::File::open(path)?))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        fs::rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        fs::remove_file(path)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        fs::File::open(dir)?.sync_all()
    }
}

#[derive(Debug)]
struct RealFile(fs::File);

impl File for RealFile {
    fn write_at(&mut self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.0.write_all_at(bytes, offset)
    }

    fn sync(&mut self) -> io::Result<()> {
        self.0.sync_data()
    }

    fn allocate(&mut self, length: u64) -> io::Result<()> {
        match nix::fcntl::posix_fallocate(self.0.as_fd(), 0, length as i64) {
            Ok(()) => Ok(()),
            // Some file systems cannot preallocate. The log still works, but syncs cost more.
            Err(nix::errno::Errno::EOPNOTSUPP | nix::errno::Errno::EINVAL) => self.0.set_len(length),
            Err(errno) => Err(errno.into()),
        }
    }
}
