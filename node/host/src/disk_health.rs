//! Notices a disk of the node that hangs, returns errors, or has turned read-only.
//!
//! A check normally causes no I/O, so it wears no SD card and wakes no hard disk. A disk that is only slow keeps
//! completing writes, and is healthy however long a check takes.
//!
//! Invariant: at most one thread waits for each directory.

use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use futures_util::future::join_all;
use rustix::{
    fs::{Mode, OFlags},
    io::Errno,
};
use tokio::{
    sync::watch,
    time::{sleep, timeout},
};
use utils::spawn_blocking;

use crate::paths::Paths;

/// The reason of the node's `Ready` or `DiskPressure` condition.
pub const DISK_FAILED: &str = "DiskFailed";
const CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// Longer than a hard disk takes to spin up, and than the kernel's 30 s before it resets a SCSI or USB device.
const HANG_TIMEOUT: Duration = Duration::from_secs(45);
/// Neither a file nor an attribute has this name.
const ABSENT_NAME: &str = "user.minik8s-disk-check";

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Fault {
    #[error("does not respond")]
    Hung,
    #[error("is read-only")]
    ReadOnly,
    #[error("returns I/O errors")]
    Io,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Content {
    /// What every pod needs: images, logs and the agent's files.
    Node,
    LocalVolumes,
}

#[derive(Clone, Debug, Default)]
pub struct DiskFaults(BTreeMap<(Content, PathBuf), Fault>);

impl DiskFaults {
    /// Describes a fault of the disks with this content.
    pub fn of(&self, content: Content) -> Option<String> {
        self.describe(|found, _| found == content)
    }

    /// Describes a disk of local volumes that hangs.
    pub fn hung_volumes(&self) -> Option<String> {
        self.describe(|content, fault| content == Content::LocalVolumes && fault == Fault::Hung)
    }

    fn describe(&self, is_wanted: impl Fn(Content, Fault) -> bool) -> Option<String> {
        let ((_, dir), fault) = self.0.iter().find(|((content, _), fault)| is_wanted(*content, **fault))?;
        Some(format!("the disk of {} {fault}: see `dmesg` on the node", dir.display()))
    }
}

/// Checks each directory on which an operator may mount a disk. Runs until dropped.
pub async fn run(paths: Paths, faults: watch::Sender<DiskFaults>) {
    let storage = paths.storage();
    let mut checks = Vec::new();
    for name in ["agent", "containers", "images"] {
        checks.push(monitor(Content::Node, paths.agent_dir().with_file_name(name), &faults));
    }
    for dir in storage.configured_dir.into_iter().chain([storage.default_dir]) {
        checks.push(monitor(Content::LocalVolumes, dir, &faults));
    }
    join_all(checks).await;
}

async fn monitor(content: Content, dir: PathBuf, faults: &watch::Sender<DiskFaults>) {
    let report = |fault: Option<Fault>| {
        let is_changed = faults.send_if_modified(|faults| match fault {
            Some(fault) => faults.0.insert((content, dir.clone()), fault) != Some(fault),
            None => faults.0.remove(&(content, dir.clone())).is_some(),
        });
        if let Some(fault) = fault.filter(|_| is_changed) {
            tracing::error!("the disk of {} {fault}; this node gets no new pods", dir.display());
        }
    };
    let device = Arc::new(AtomicU64::new(0));
    let counters = || DeviceCounters::read(device.load(Ordering::Relaxed));
    let mut previous = None;
    loop {
        let current = counters();
        let is_suspect = current == previous && current.is_some_and(|counters| counters.in_flight > 0);
        previous = current;
        let path = dir.clone();
        let found = Arc::clone(&device);
        let checked = spawn_blocking(move || {
            // First, since a disk may have been mounted here after the last check.
            let device = rustix::fs::stat(&path)?.st_dev;
            found.store(device, Ordering::Relaxed);
            if is_emergency_read_only(device) { Err(Errno::ROFS) } else { check(&path, is_suspect) }
        });
        let writes = || Some(counters()?.writes);
        let Ok(result) = watch_progress(checked, writes, || report(Some(Fault::Hung))).await else { return };

        report(match result {
            Err(Errno::ROFS) => Some(Fault::ReadOnly),
            Err(Errno::IO | Errno::UCLEAN | Errno::STALE | Errno::NOTCONN) => Some(Fault::Io),
            // The eviction manager handles a full disk.
            Ok(()) | Err(_) => None,
        });
        sleep(CHECK_INTERVAL).await;
    }
}

/// Awaits `work`, and calls `on_hang` whenever the count of completed writes has stood still for too long.
async fn watch_progress<T>(work: impl Future<Output = T>, writes: impl Fn() -> Option<u64>, on_hang: impl Fn()) -> T {
    let mut work = pin!(work);
    loop {
        let before = writes();
        match timeout(HANG_TIMEOUT, &mut work).await {
            Ok(output) => return output,
            Err(_) if writes() == before => on_hang(),
            Err(_) => {}
        }
    }
}

/// Blocks for as long as the directory's file system does.
fn check(dir: &Path, must_write: bool) -> Result<(), Errno> {
    // This asks for write access before it looks the name up, and so waits for a frozen file system.
    match rustix::fs::unlink(dir.join(ABSENT_NAME)) {
        Err(Errno::NOENT) => {}
        result => result?,
    }
    // A file system that has shut down refuses this, although it still serves cached names.
    if rustix::fs::getxattr(dir, ABSENT_NAME, &mut [0_u8; 1][..]) == Err(Errno::IO) {
        return Err(Errno::IO);
    }
    // A network file system asks its server.
    rustix::fs::statvfs(dir)?;
    if must_write {
        let file = rustix::fs::open(dir, OFlags::TMPFILE | OFlags::WRONLY | OFlags::CLOEXEC, Mode::empty())?;
        rustix::io::write(&file, b"\n")?;
        rustix::fs::fsync(file)?;
    }
    Ok(())
}

/// Since Linux 6.15, an ext4 that has turned read-only after an error is still mounted `rw`.
fn is_emergency_read_only(device: u64) -> bool {
    let Ok(link) = fs::read_link(sysfs_dir(device)) else { return false };
    let options = Path::new("/proc/fs/ext4").join(link.file_name().unwrap_or_default()).join("options");
    fs::read_to_string(options).is_ok_and(|text| text.lines().any(|option| option == "emergency_ro"))
}

fn sysfs_dir(device: u64) -> PathBuf {
    format!("/sys/dev/block/{}:{}", rustix::fs::major(device), rustix::fs::minor(device)).into()
}

/// Fields of the kernel's `Documentation/block/stat.rst`.
#[derive(Clone, Copy, PartialEq, Eq)]
struct DeviceCounters {
    reads: u64,
    writes: u64,
    in_flight: u64,
}

impl DeviceCounters {
    /// Returns `None` unless `device` is a block device. That of Btrfs, ZFS or a share is not. Touches no disk.
    fn read(device: u64) -> Option<DeviceCounters> {
        let text = fs::read_to_string(sysfs_dir(device).join("stat")).ok()?;
        let field = |index: usize| text.split_whitespace().nth(index)?.parse().ok();
        Some(DeviceCounters { reads: field(0)?, writes: field(4)?, in_flight: field(8)? })
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn disk_hangs_only_if_it_completes_no_write() {
        for (step, expected) in [(1, false), (0, true)] {
            let count = Cell::new(0);
            let is_hung = Cell::new(false);
            let writes = || Some(count.replace(count.get() + step));
            watch_progress(sleep(HANG_TIMEOUT * 10), writes, || is_hung.set(true)).await;
            assert_eq!(is_hung.get(), expected);
        }
    }

    #[test]
    fn check_of_a_healthy_disk_leaves_no_file() {
        let dir = tempfile::tempdir_in("/dev/shm").expect("a directory");
        check(dir.path(), true).expect("healthy");
        assert_eq!(dir.path().read_dir().expect("listed").count(), 0);
    }
}
