//! Brings the staged copy of a file up to date.

use std::{
    fs::File,
    io,
    os::unix::fs::{FileExt, OpenOptionsExt},
    path::Path,
    time::Duration,
};

use nix::libc;
use rustix::fs::ioctl_ficlone;

use super::{
    extents::{next_data, next_hole},
    version,
};

/// For all files of a volume. The kernel breaks one lease after 45 seconds.
pub const MAX_LEASE_WAIT: Duration = Duration::from_secs(60);
const BLOCK_BYTES: u64 = 256 << 10;
const LEASE_POLL_INTERVAL: Duration = Duration::from_millis(5);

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

/// Waits until no process has the file open for writing. The wait is taken from `wait_left`. The kernel closes the
/// files of a process that has exited only once their asynchronous writes have ended.
pub fn wait_for_writers(file: &File, wait_left: &mut Duration) -> io::Result<()> {
    while version::has_writer(file) == Some(true) {
        let rest = wait_left.checked_sub(LEASE_POLL_INTERVAL);
        *wait_left =
            rest.ok_or_else(|| io::Error::other("a process outside its pods has it open for writing: stop it"))?;
        std::thread::sleep(LEASE_POLL_INTERVAL);
    }
    Ok(())
}
