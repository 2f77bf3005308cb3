//! Decides whether a later pass may skip a file that it has read before. Backups, moves and `dev save` share it.
//!
//! Invariant: a file is skipped only if it was read after its last writer had closed it. The kernel sets the change time
//! when a write starts, so that says nothing about an `O_DIRECT` write in flight, or about a dirty mapped page. A
//! version counts only within its [epoch](super::epoch).

use std::{
    fs::{File, Metadata},
    os::{fd::AsRawFd, unix::fs::MetadataExt},
};

use nix::{errno::Errno, libc, sys::statfs};

/// From `asm-generic/fcntl.h`.
const F_SETSIG: libc::c_int = 10;
const SECOND: i128 = 1_000_000_000;
/// File times advance in steps of up to 10 ms, and in whole seconds on ext4 with small inodes.
const FINE_GRANULARITY: i128 = SECOND / 10;
const COARSE_GRANULARITY: i128 = 2 * SECOND;
/// An NFS server sets the change time when data reaches it. This covers its clients' caches, and a clock that differs.
const NFS_SETTLE_TIME: i128 = 600 * SECOND;

/// A version of a file. Unlike the modification time, a program cannot set the change time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Version {
    pub size: u64,
    /// In nanoseconds since the epoch.
    pub changed_at: i128,
}

impl Version {
    pub fn of(meta: &Metadata) -> Version {
        Version { size: meta.len(), changed_at: i128::from(meta.ctime()) * SECOND + i128::from(meta.ctime_nsec()) }
    }

    /// Whether the content that is read from now on stays the file's for as long as it has this version. `file` must be
    /// open only for reading.
    pub fn identifies_content(self, file: &File) -> bool {
        let now = jiff::Timestamp::now().as_nanosecond();
        match has_writer(file) {
            Some(has_writer) => !has_writer && self.is_settled(now),
            None => now - self.changed_at > NFS_SETTLE_TIME && is_on_nfs(file),
        }
    }

    /// Whether a write after `now` is certain to result in another version.
    pub fn is_settled(self, now: i128) -> bool {
        now - self.changed_at > if self.changed_at % SECOND == 0 { COARSE_GRANULARITY } else { FINE_GRANULARITY }
    }
}

/// Whether any process has the file open or mapped for writing. Returns `None` if the kernel does not tell, as for
/// another user's file in a rootless cluster.
pub fn has_writer(file: &File) -> Option<bool> {
    // NFS and SMB also refuse a lease that their server has not granted.
    if !tracks_mapped_writes(file) {
        return None;
    }
    let fcntl = |command: libc::c_int, value: libc::c_int| {
        // SAFETY: the descriptor is open, and these commands take no pointers.
        Errno::result(unsafe { libc::fcntl(file.as_raw_fd(), command, value) })
    };
    // A writer that opens the file during the lease raises a signal. Unlike SIGIO, this one is ignored by default.
    fcntl(F_SETSIG, libc::SIGURG).ok()?;
    match fcntl(libc::F_SETLEASE, libc::F_RDLCK) {
        Ok(_) => fcntl(libc::F_SETLEASE, libc::F_UNLCK).ok().map(|_| false),
        Err(Errno::EAGAIN) => Some(true),
        Err(_) => None,
    }
}

fn is_on_nfs(file: &File) -> bool {
    statfs::fstatfs(file).is_ok_and(|it| it.filesystem_type() == statfs::NFS_SUPER_MAGIC)
}

/// Whether the file system updates a file's change time at the first write to a clean mapped page. tmpfs does not.
pub fn tracks_mapped_writes(file: &File) -> bool {
    let known =
        [statfs::EXT4_SUPER_MAGIC, statfs::XFS_SUPER_MAGIC, statfs::BTRFS_SUPER_MAGIC, statfs::F2FS_SUPER_MAGIC];
    statfs::fstatfs(file).is_ok_and(|it| known.contains(&it.filesystem_type()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::file_copy;

    #[test]
    fn version_is_trusted_only_after_the_last_writer_has_closed_the_file() {
        // Beside the test's binary, since /tmp may be a tmpfs.
        let dir =
            tempfile::tempdir_in(std::env::current_exe().expect("a path").with_file_name("")).expect("a directory");
        let writer = File::create(dir.path().join("f")).expect("created");
        let reader = File::open(dir.path().join("f")).expect("opened");
        let old = Version { size: 0, changed_at: 1 };
        assert!(!old.identifies_content(&reader));
        let is_supported = tracks_mapped_writes(&reader);
        let wait = || file_copy::wait_for_writers(&reader, &mut std::time::Duration::from_millis(20));
        assert_eq!(wait().is_err(), is_supported);
        drop(writer);
        assert_eq!(old.identifies_content(&reader), is_supported);
        wait().expect("no writer");
    }

    #[test]
    fn recent_change_times_are_not_trusted() {
        for (changed_millis, now_millis, expected) in
            [(1001, 1010, false), (1001, 1500, true), (1000, 1500, false), (1000, 3500, true), (9001, 1000, false)]
        {
            let version = Version { size: 0, changed_at: changed_millis * 1_000_000 };
            assert_eq!(version.is_settled(now_millis * 1_000_000), expected, "{changed_millis} {now_millis}");
        }
    }
}
