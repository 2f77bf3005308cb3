//! A snapshot file that has no name yet, so that a crash leaves neither a partial snapshot nor its secrets behind.

use std::{
    fs::File,
    io::{self, Seek, Write},
    os::{fd::AsRawFd, unix::fs::OpenOptionsExt},
    path::Path,
};

use apiserver::Snapshot;
use nix::{
    fcntl::{AT_FDCWD, AtFlags, OFlag},
    unistd::linkat,
};
use reporting::{Context, Result};
use store::SnapshotSummary;
use utils::AtomicFile;

use super::{decode, encode, passphrase::Passphrase};

/// It has been read back and verified.
pub struct Draft {
    file: File,
    pub summary: SnapshotSummary,
}

impl Draft {
    /// Stores the archive that `write` produces on the file system of `dir`.
    pub fn write(
        dir: &Path,
        passphrase: Option<&Passphrase>,
        write: impl FnOnce(&mut dyn Write) -> io::Result<()>,
    ) -> Result<Draft> {
        let unnamed =
            File::options().read(true).write(true).mode(0o600).custom_flags(OFlag::O_TMPFILE.bits()).open(dir);
        // NFS and FAT have no unnamed files. There, the library deletes one as soon as it is open.
        let mut file = unnamed.or_else(|_| tempfile::tempfile_in(dir))?;
        encode(&file, passphrase, |out| Ok(write(out)?))?;
        file.sync_all()?;
        file.rewind()?;
        let summary = decode(&file, passphrase, |archive| Snapshot::inspect(archive));
        Ok(Draft { file, summary: summary.context("the snapshot could not be read back")? })
    }

    /// Gives it a name in its directory, durably. Also returns its size in bytes.
    pub fn publish(mut self, path: &Path) -> Result<(SnapshotSummary, u64)> {
        let open_file = format!("/proc/self/fd/{}", self.file.as_raw_fd());
        if linkat(AT_FDCWD, open_file.as_str(), AT_FDCWD, path, AtFlags::AT_SYMLINK_FOLLOW).is_ok() {
            self.file.sync_all()?;
            File::open(path.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new(".")))?
                .sync_all()?;
        } else {
            // The name is taken, or the file was deleted and cannot be linked again.
            self.file.rewind()?;
            AtomicFile::new(path).write_with(|copy| io::copy(&mut self.file, copy).map(drop))?;
        }
        Ok((self.summary, self.file.metadata()?.len()))
    }
}
