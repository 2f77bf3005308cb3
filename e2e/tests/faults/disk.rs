//! A separate file system for each server, which can be filled up or made to fail.
//!
//! It is ext4 on a loop device, backed by a sparse file in a tmpfs. When the tmpfs is full, the device fails writes
//! like a dying disk, which surfaces at the next sync. The file system can also be shut down, after which every
//! operation fails immediately.

use std::{
    fs,
    os::fd::AsRawFd,
    path::{Path, PathBuf},
};

use anyhow::{Context, Result};
use e2e::{
    host::sh,
    wait::{seconds, wait},
};

/// More than a server writes in the longest run. Only written blocks use memory.
const DISK_SIZE: &str = "512m";

/// How a disk fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiskFailure {
    /// Block writes fail, which surfaces at the next sync.
    Blocks,
    /// The file system is shut down, and every operation returns EIO.
    FileSystem,
}

// FS_IOC_SHUTDOWN from linux/fs.h. It is declared as a read ioctl, although the kernel only takes input.
nix::ioctl_read!(shut_down, b'X', 125, u32);
/// Shuts down without flushing the journal, so that unsynced data is lost.
const NO_LOG_FLUSH: u32 = 2;

pub struct Disk {
    /// The mount point of the tmpfs that holds the disk image.
    backing: PathBuf,
    mount: PathBuf,
}

impl Disk {
    pub fn new(dir: &Path, name: &str) -> Result<Disk> {
        let disk = Disk { backing: dir.join(format!("{name}-backing")), mount: dir.join(name) };
        fs::create_dir_all(&disk.backing)?;
        fs::create_dir_all(&disk.mount)?;
        disk.mount_new()?;
        Ok(disk)
    }

    pub fn path(&self) -> &Path {
        &self.mount
    }

    /// Mounts a new, empty file system.
    fn mount_new(&self) -> Result<()> {
        let (backing, mount) = (self.backing.display(), self.mount.display());
        sh(&format!(
            "set -e; mount -t tmpfs -o size=600m,mode=700 none {backing}; truncate -s {DISK_SIZE} {backing}/disk
             mkfs.ext4 -q -m 0 -F {backing}/disk; mount -o loop {backing}/disk {mount}"
        ))
        .with_context(|| format!("make a file system on {mount}"))
    }

    /// Replaces the disk with an empty one. It must not be in use.
    pub fn replace(&self) -> Result<()> {
        unmount(&self.mount)?;
        unmount(&self.backing)?;
        self.mount_new()
    }

    /// Uses up all free space.
    pub fn fill(&self) -> Result<()> {
        // The second file takes what fallocate left over, and is expected to end with ENOSPC.
        let mount = self.mount.display();
        sh(&format!(
            "fallocate -l $(stat -f -c '%a * %S' {mount} | xargs expr) {mount}/ballast || true
             cat /dev/zero >{mount}/rest 2>/dev/null || true"
        ))
    }

    pub fn free_space(&self) -> Result<()> {
        sh(&format!("rm -f {0}/ballast {0}/rest", self.mount.display()))
    }

    pub fn fail(&self, failure: DiskFailure) -> Result<()> {
        match failure {
            DiskFailure::Blocks => self.fail_blocks(),
            DiskFailure::FileSystem => self.fail_file_system(),
        }
    }

    fn fail_file_system(&self) -> Result<()> {
        let root = fs::File::open(&self.mount)?;
        let mut flags = NO_LOG_FLUSH;
        // SAFETY: the descriptor is open, and `flags` outlives the call.
        unsafe { shut_down(root.as_raw_fd(), &raw mut flags) }.context("shut the file system down").map(drop)
    }

    /// Makes every write that reaches the device fail.
    fn fail_blocks(&self) -> Result<()> {
        let backing = self.backing.display();
        // Discard the image's blocks and shrink the tmpfs to its minimum of one page, then fill that page, so that no
        // block can be written again. A concurrent write by the server can make this fail, hence the retry.
        let script = format!(
            "fallocate -p -o 0 -l {DISK_SIZE} {backing}/disk && mount -o remount,size=4k {backing} &&
             head -c 4096 /dev/zero >{backing}/page"
        );
        wait("failing disk", seconds(5), || sh(&script).map(Some))
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        let _ = unmount(&self.mount);
        let _ = unmount(&self.backing);
    }
}

/// Unmounts with retries, because a process that just exited may still hold a file open.
fn unmount(mount: &Path) -> Result<()> {
    let mount = mount.display();
    wait(&format!("unmount of {mount}"), seconds(5), || sh(&format!("umount {mount}")).map(Some))
        .or_else(|_| sh(&format!("umount -l {mount}")))
}

/// Unmounts and removes what an aborted run left below `dir`.
pub fn clean(dir: &Path) -> Result<()> {
    sh(&format!(
        "awk -v d={0}/ 'index($2, d) == 1 {{print $2}}' /proc/mounts | sort -r | xargs -r -n1 umount -l; rm -rf {0}",
        dir.display()
    ))
}
