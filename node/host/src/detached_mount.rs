//! Bind mounts whose attributes are set before they are attached, as ID-mapped mounts require.

use std::{
    io,
    os::fd::{AsRawFd, BorrowedFd, OwnedFd},
    path::Path,
};

use nix::{errno::Errno, libc};
use rustix::{
    fs::CWD,
    mount::{MoveMountFlags, OpenTreeFlags, move_mount, open_tree},
};

/// A bind mount that has no mount point yet. Dropping it unmounts it.
pub struct DetachedMount(OwnedFd);

impl DetachedMount {
    /// Includes the mounts below `source`.
    pub fn of(source: &Path) -> io::Result<DetachedMount> {
        let flags = OpenTreeFlags::OPEN_TREE_CLONE | OpenTreeFlags::OPEN_TREE_CLOEXEC | OpenTreeFlags::AT_RECURSIVE;
        Ok(DetachedMount(open_tree(CWD, source, flags)?))
    }

    pub fn without_submounts(source: &Path) -> io::Result<DetachedMount> {
        Ok(DetachedMount(open_tree(CWD, source, OpenTreeFlags::OPEN_TREE_CLONE | OpenTreeFlags::OPEN_TREE_CLOEXEC)?))
    }

    /// Ends the propagation of mounts and unmounts to and from the source.
    pub fn make_private(&self) -> io::Result<()> {
        let attr = libc::mount_attr { attr_set: 0, attr_clr: 0, propagation: libc::MS_PRIVATE, userns_fd: 0 };
        Ok(self.mount_setattr(attr, 0)?)
    }

    pub fn make_recursively_private(&self) -> io::Result<()> {
        let attr = libc::mount_attr { attr_set: 0, attr_clr: 0, propagation: libc::MS_PRIVATE, userns_fd: 0 };
        Ok(self.mount_setattr(attr, libc::AT_RECURSIVE)?)
    }

    /// Ends the propagation of mounts and unmounts to the source, also for submounts.
    pub fn make_recursively_slave(&self) -> io::Result<()> {
        let attr = libc::mount_attr { attr_set: 0, attr_clr: 0, propagation: libc::MS_SLAVE, userns_fd: 0 };
        Ok(self.mount_setattr(attr, libc::AT_RECURSIVE)?)
    }

    /// Gives files the same owners inside `user_namespace` as they have on disk. Submounts are not affected.
    pub fn map_ids(&self, user_namespace: BorrowedFd) -> io::Result<()> {
        self.set_attribute(libc::MOUNT_ATTR_IDMAP, 0, Some(user_namespace)).map_err(|errno| match errno {
            Errno::EINVAL => io::Error::other(
                "its file system has no ID-mapped mounts on this kernel; hostUsers: false needs them for every volume",
            ),
            errno => errno.into(),
        })
    }

    pub fn make_read_only(&self) -> io::Result<()> {
        Ok(self.set_attribute(libc::MOUNT_ATTR_RDONLY, 0, None)?)
    }

    pub fn make_recursively_read_only(&self) -> io::Result<()> {
        Ok(self.set_attribute(libc::MOUNT_ATTR_RDONLY, libc::AT_RECURSIVE, None)?)
    }

    pub fn attach(self, target: &Path) -> io::Result<()> {
        Ok(move_mount(&self.0, "", CWD, target, MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH)?)
    }

    fn set_attribute(&self, attr_set: u64, flags: libc::c_int, user_namespace: Option<BorrowedFd>) -> nix::Result<()> {
        let userns_fd = user_namespace.map_or(0, |fd| fd.as_raw_fd() as u64);
        self.mount_setattr(libc::mount_attr { attr_set, attr_clr: 0, propagation: 0, userns_fd }, flags)
    }

    fn mount_setattr(&self, attr: libc::mount_attr, flags: libc::c_int) -> nix::Result<()> {
        let (fd, flags) = (self.0.as_raw_fd(), flags | libc::AT_EMPTY_PATH);
        // SAFETY: the kernel only reads the terminated path and `attr`, whose size is passed.
        let result =
            unsafe { libc::syscall(libc::SYS_mount_setattr, fd, c"".as_ptr(), flags, &attr, size_of_val(&attr)) };
        Errno::result(result).map(drop)
    }
}
