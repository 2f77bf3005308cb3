//! A file system of a test's own, which it may fill or break.

use std::{
    fs::File,
    io::{self, ErrorKind, Read},
    os::fd::AsRawFd,
    path::PathBuf,
};

use anyhow::{Result, ensure};
use e2e::{Cluster, host::sh};
use nix::{errno::Errno, libc};

const DISK_BYTES: u64 = 96 << 20;
const FILLER: &str = ".filler";
/// From `linux/ext4.h`.
const EXT4_IOC_SHUTDOWN: libc::Ioctl = 0x8004_587d;
const EXT4_GOING_FLAGS_NOLOGFLUSH: u32 = 2;

/// Dropping it thaws it. The cluster unmounts it.
pub struct SmallDisk {
    dir: PathBuf,
}

impl SmallDisk {
    pub fn mount(cluster: &Cluster, dir: PathBuf) -> Result<SmallDisk> {
        sh(&format!(
            "set -e; truncate -s {DISK_BYTES} {image}; mkfs.ext4 -q -b 4096 -m 0 {image}
             mkdir -p {dir}; mount -o loop {image} {dir}; mountpoint -q {dir}; rmdir {dir}/lost+found",
            image = cluster.path("disk").display(),
            dir = dir.display(),
        ))?;
        Ok(SmallDisk { dir })
    }

    pub fn fill(&self) -> Result<()> {
        let mut filler = File::create(self.dir.join(FILLER))?;
        // A sync releases the blocks that ext4 has reserved in excess.
        for _ in 0..2 {
            let result = io::copy(&mut io::repeat(0).take(DISK_BYTES), &mut filler);
            ensure!(result.as_ref().is_err_and(|error| error.kind() == ErrorKind::StorageFull), "{result:?}");
            filler.sync_all()?;
        }
        Ok(())
    }

    pub fn free(&self) -> Result<()> {
        Ok(File::create(self.dir.join(FILLER))?.sync_all()?)
    }

    pub fn freeze(&self) -> Result<()> {
        self.if_mounted("fsfreeze --freeze")
    }

    pub fn make_read_only(&self) -> Result<()> {
        self.if_mounted("mount -o remount,ro")
    }

    /// Makes all further I/O fail.
    pub fn fail(&self) -> Result<()> {
        let root = File::open(&self.dir)?;
        self.if_mounted("true")?;
        // SAFETY: the descriptor is open, and the call reads one u32.
        Errno::result(unsafe { libc::ioctl(root.as_raw_fd(), EXT4_IOC_SHUTDOWN, &EXT4_GOING_FLAGS_NOLOGFLUSH) })?;
        Ok(())
    }

    fn if_mounted(&self, command: &str) -> Result<()> {
        sh(&format!("findmnt -n -o SOURCE -M {0} | grep -q ^/dev/loop && {command} {0}", self.dir.display()))
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        // This fails unless it is frozen.
        let _ = self.if_mounted("fsfreeze --unfreeze");
    }
}
