//! Replaces a file atomically: readers see the old content or the new, never a part.

use std::{
    collections::BTreeSet,
    fs::{self, File},
    io::{self, ErrorKind, Write},
    os::unix::fs::OpenOptionsExt,
    path::{Path, PathBuf},
};

use parking_lot::{Condvar, Mutex};

/// A pending replacement of a file, whose directory must exist.
///
/// By default only the owner can read the file, and it survives a power failure once the write has returned. The
/// temporary file is `NAME.next`, so the next write removes what a crash has left.
#[must_use]
pub struct AtomicFile<'a> {
    path: &'a Path,
    temp_path: PathBuf,
    mode: u32,
    is_durable: bool,
}

impl<'a> AtomicFile<'a> {
    pub fn new(path: &'a Path) -> AtomicFile<'a> {
        // Appended, so that `ca.crt` and `ca.key` get different temporary files.
        let mut temp_path = path.to_owned();
        temp_path.as_mut_os_string().push(".next");
        AtomicFile { path, temp_path, mode: 0o600, is_durable: true }
    }

    /// Sets the permissions. The umask applies.
    pub fn mode(self, mode: u32) -> Self {
        AtomicFile { mode, ..self }
    }

    /// Does not wait for the disk. For state that a reboot invalidates, or that can be lost.
    pub fn without_sync(self) -> Self {
        AtomicFile { is_durable: false, ..self }
    }

    /// Names the temporary file, which must be on the same file system.
    pub fn temp_path(self, temp_path: PathBuf) -> Self {
        AtomicFile { temp_path, ..self }
    }

    /// Gives the temporary file a random, hidden name in `dir`. For a file that several processes may write at once.
    pub fn unique_temp_in(self, dir: &Path) -> Self {
        self.temp_path(dir.join(format!(".tmp{}-{:016x}", std::process::id(), fastrand::u64(..))))
    }

    pub fn write(self, content: impl AsRef<[u8]>) -> io::Result<()> {
        self.write_with(|file| file.write_all(content.as_ref()))
    }

    /// Replaces the file with what `fill` writes. `fill` may also set the owner and the permissions.
    pub fn write_with(self, fill: impl FnOnce(&mut File) -> io::Result<()>) -> io::Result<()> {
        // Concurrent writers of one file would remove or half-publish each other's temporary file.
        let _lock = TempFileLock::acquire(&self.temp_path);
        let result = self.replace(fill);
        if result.is_err() {
            // Do not leave a partial file on a full disk.
            let _ = fs::remove_file(&self.temp_path);
        }
        result
    }

    fn replace(&self, fill: impl FnOnce(&mut File) -> io::Result<()>) -> io::Result<()> {
        // A leftover is never opened: it may have other permissions, or be a symbolic link.
        let create = || File::options().write(true).create_new(true).mode(self.mode).open(&self.temp_path);
        let mut file = match create() {
            Err(error) if error.kind() == ErrorKind::AlreadyExists => {
                fs::remove_file(&self.temp_path)?;
                create()?
            }
            file => file?,
        };
        fill(&mut file)?;
        if self.is_durable {
            file.sync_all()?;
        }
        // A program cannot be executed while it is open for writing.
        drop(file);
        fs::rename(&self.temp_path, self.path)?;
        if self.is_durable {
            let dir = self.path.parent().filter(|dir| !dir.as_os_str().is_empty());
            File::open(dir.unwrap_or(Path::new(".")))?.sync_all()?;
        }
        Ok(())
    }
}

/// The temporary files that this process is writing.
static TEMP_FILES: Mutex<BTreeSet<PathBuf>> = Mutex::new(BTreeSet::new());
static TEMP_FILE_RELEASED: Condvar = Condvar::new();

struct TempFileLock<'a>(&'a Path);

impl TempFileLock<'_> {
    fn acquire(path: &Path) -> TempFileLock<'_> {
        let mut paths = TEMP_FILES.lock();
        TEMP_FILE_RELEASED.wait_while(&mut paths, |paths| paths.contains(path));
        paths.insert(path.to_owned());
        TempFileLock(path)
    }
}

impl Drop for TempFileLock<'_> {
    fn drop(&mut self) {
        TEMP_FILES.lock().remove(self.0);
        TEMP_FILE_RELEASED.notify_all();
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{PermissionsExt, symlink};

    use super::*;

    fn file_count(dir: &Path) -> usize {
        fs::read_dir(dir).unwrap().count()
    }

    #[test]
    fn concurrent_writes_are_atomic() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("token");
        std::thread::scope(|scope| {
            for letter in b'a'..b'i' {
                let path = &path;
                scope.spawn(move || (0..5).for_each(|_| AtomicFile::new(path).write([letter; 5000]).unwrap()));
            }
        });
        let content = fs::read(&path).unwrap();
        assert_eq!(content, [content[0]; 5000]);
        assert_eq!(file_count(dir.path()), 1, "no temporary file remains");
    }

    #[test]
    fn failed_write_keeps_the_old_content() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("file");
        AtomicFile::new(&path).write("old").unwrap();
        let result = AtomicFile::new(&path).unique_temp_in(dir.path()).write_with(|file| {
            file.write_all(b"half")?;
            Err(ErrorKind::StorageFull.into())
        });
        assert_eq!(result.unwrap_err().kind(), ErrorKind::StorageFull);
        assert_eq!(fs::read_to_string(&path).unwrap(), "old");
        assert_eq!(file_count(dir.path()), 1, "no temporary file remains");
    }

    #[test]
    fn does_not_write_through_a_leftover_link() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("key");
        let other = dir.path().join("other");
        fs::write(&other, "other").unwrap();
        symlink(&other, dir.path().join("key.next")).unwrap();
        AtomicFile::new(&path).write("secret").unwrap();
        assert_eq!(fs::read_to_string(&other).unwrap(), "other");
        assert_eq!(fs::symlink_metadata(&path).unwrap().permissions().mode(), 0o100600);
    }
}
