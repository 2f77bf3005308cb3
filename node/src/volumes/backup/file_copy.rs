//! Brings the staged copy of a file up to date, and tells whether that is necessary.

use std::{
    fs::{File, Metadata},
    io,
    os::{
        fd::AsRawFd,
        unix::fs::{FileExt, MetadataExt, OpenOptionsExt},
    },
    path::Path,
    time::Duration,
};

use nix::{libc, sys::statfs};
use rustix::fs::ioctl_ficlone;

use super::extents::{next_data, next_hole};

/// For all files of a volume. The kernel breaks one lease after 45 seconds.
pub const MAX_LEASE_WAIT: Duration = Duration::from_secs(60);
const BLOCK_BYTES: u64 = 256 << 10;
const LEASE_POLL_INTERVAL: Duration = Duration::from_millis(5);
const SECOND: i128 = 1_000_000_000;
/// File times advance in steps of up to 10 ms, and in whole seconds on ext4 with small inodes.
const FINE_GRANULARITY: i128 = SECOND / 10;
const COARSE_GRANULARITY: i128 = 2 * SECOND;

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

    /// Whether a write after `now` is certain to result in another version.
    pub fn is_settled(self, now: i128) -> bool {
        now - self.changed_at > if self.changed_at % SECOND == 0 { COARSE_GRANULARITY } else { FINE_GRANULARITY }
    }
}

/// Whether the file system updates a file's change time at the first write to a clean mapped page. tmpfs does not.
pub fn tracks_mapped_writes(dir: &Path) -> bool {
    let known =
        [statfs::EXT4_SUPER_MAGIC, statfs::XFS_SUPER_MAGIC, statfs::BTRFS_SUPER_MAGIC, statfs::F2FS_SUPER_MAGIC];
    statfs::statfs(dir).is_ok_and(|it| known.contains(&it.filesystem_type()))
}

/// Opens a file for reading. A process with a lease on it would make that block for 45 seconds. Here, the wait is
/// taken from `wait_left`, and `check` can abort it.
pub fn open(path: &Path, wait_left: &mut Duration, check: &dyn Fn() -> io::Result<()>) -> io::Result<File> {
    loop {
        match File::options().read(true).custom_flags(libc::O_NONBLOCK).open(path) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => check()?,
            opened => return opened,
        }
        let rest = wait_left.checked_sub(LEASE_POLL_INTERVAL);
        *wait_left = rest.ok_or_else(|| io::Error::other("a process does not give up its lease on the file"))?;
        std::thread::sleep(LEASE_POLL_INTERVAL);
    }
}

/// Writes a file's dirty pages back. A program can write to a dirty mapped page without changing the file's times.
pub fn write_back(file: &File) -> io::Result<()> {
    let flags = libc::SYNC_FILE_RANGE_WAIT_BEFORE | libc::SYNC_FILE_RANGE_WRITE | libc::SYNC_FILE_RANGE_WAIT_AFTER;
    // SAFETY: the descriptor is open, and the call takes no pointers.
    nix::errno::Errno::result(unsafe { libc::sync_file_range(file.as_raw_fd(), 0, 0, flags) })?;
    Ok(())
}

/// Makes `copy` equal to the first `size` bytes of `source`. Without reflinks, it writes only the blocks that differ,
/// so that frozen pods do not wait for the disk. `check` runs before each block and `check_space` before each write,
/// and both can abort the copy.
pub fn update(
    source: &File,
    copy: &File,
    size: u64,
    check: &dyn Fn() -> io::Result<()>,
    check_space: &dyn Fn() -> io::Result<()>,
) -> io::Result<()> {
    check()?;
    copy.set_len(size)?;
    if ioctl_ficlone(copy, source).is_ok() {
        return Ok(());
    }
    let mut buffers = [(); 2].map(|()| vec![0; size.min(BLOCK_BYTES) as usize]);
    let mut offset = 0;
    let mut data_end = 0;
    loop {
        if offset >= data_end {
            offset = next_data(source, offset).min(next_data(copy, offset));
            if offset >= size {
                return Ok(());
            }
            // A running pod may have punched a hole here meanwhile.
            data_end = next_hole(source, offset).max(next_hole(copy, offset)).clamp(offset + 1, size);
        }
        check()?;
        let length = (data_end - offset).min(BLOCK_BYTES);
        let [new, old] = buffers.each_mut().map(|buffer| &mut buffer[..length as usize]);
        match source.read_exact_at(new, offset) {
            // A running pod has truncated the file, which the next pass sees.
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(()),
            result => result?,
        }
        copy.read_exact_at(old, offset)?;
        if new != old {
            check_space()?;
            copy.write_all_at(new, offset)?;
        }
        offset += length;
    }
}
