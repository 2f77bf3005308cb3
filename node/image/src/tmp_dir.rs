//! Names the entries of the store's `tmp/`, and removes those of processes that have ended.
//!
//! A PID cannot identify the owner: processes in several PID namespaces share a store, and an isolated cluster gets the
//! same PIDs at each start. So each owner locks one byte of the directory, at a random offset that its names contain.

use std::{
    fs::{self, File},
    hash::{BuildHasher, RandomState},
    io,
    path::{Path, PathBuf},
    sync::atomic::{AtomicU64, Ordering},
};

use nix::{
    fcntl::{FcntlArg, fcntl},
    libc,
};

use super::store::remove_tree;

/// Precedes the offset in a name.
const OWNER_PREFIX: &str = "owner";

pub(super) struct TmpDir {
    path: PathBuf,
    dir: File,
    offset: u32,
    serial: AtomicU64,
}

impl TmpDir {
    pub fn open(path: PathBuf) -> io::Result<TmpDir> {
        let offset = RandomState::new().hash_one(std::process::id()) as u32;
        let tmp = TmpDir { dir: File::open(&path)?, path, offset, serial: AtomicU64::new(0) };
        // Where this fails, so does the test for a lock.
        let _ = fcntl(&tmp.dir, FcntlArg::F_OFD_SETLK(&byte_lock(libc::F_RDLCK, offset)));
        for entry in fs::read_dir(&tmp.path)?.flatten() {
            if !tmp.is_owner_alive(&entry.file_name().to_string_lossy()) {
                remove_tree(&entry.path());
            }
        }
        Ok(tmp)
    }

    /// The name starts with the PID, which identifies the owner where the file system has no locks.
    pub fn unique_path(&self, label: &str) -> PathBuf {
        let serial = self.serial.fetch_add(1, Ordering::Relaxed);
        self.path.join(format!("{}-{OWNER_PREFIX}{}-{serial}-{label}", std::process::id(), self.offset))
    }

    fn is_owner_alive(&self, name: &str) -> bool {
        let mut parts = name.split('-');
        let pid = parts.next().unwrap_or_default();
        let offset = parts.next().and_then(|part| part.strip_prefix(OWNER_PREFIX)?.parse().ok());
        offset.and_then(|offset| self.is_locked(offset).ok()).unwrap_or_else(|| Path::new("/proc").join(pid).exists())
    }

    fn is_locked(&self, offset: u32) -> nix::Result<bool> {
        let mut lock = byte_lock(libc::F_WRLCK, offset);
        fcntl(&self.dir, FcntlArg::F_OFD_GETLK(&mut lock))?;
        Ok(libc::c_int::from(lock.l_type) != libc::F_UNLCK)
    }
}

fn byte_lock(kind: libc::c_int, offset: u32) -> libc::flock {
    libc::flock { l_type: kind as _, l_whence: libc::SEEK_SET as _, l_start: offset.into(), l_len: 1, l_pid: 0 }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entry_stays_while_its_owner_lives_whatever_its_pid() {
        let dir = tempfile::tempdir().unwrap();
        let owner = TmpDir::open(dir.path().to_owned()).unwrap();
        let (live_pid, unknown_pid) = (std::process::id(), u32::MAX);
        for (name, stays) in [
            (format!("{unknown_pid}-owner{}-0-layer", owner.offset), true),
            (format!("{live_pid}-owner{}-0-layer", !owner.offset), false),
            (format!("{live_pid}-0-layer"), true),
            (format!("{unknown_pid}-0-layer"), false),
        ] {
            fs::write(dir.path().join(&name), "").unwrap();
            TmpDir::open(dir.path().to_owned()).unwrap();
            assert_eq!(dir.path().join(&name).exists(), stays, "{name}");
        }
    }
}
