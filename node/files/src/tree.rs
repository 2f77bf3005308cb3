//! Opens files beneath a directory that pods write to, without following symlinks or entering mounts.

use std::{
    fs::{File, Metadata},
    io,
    os::fd::AsRawFd,
    path::{Path, PathBuf},
};

use nix::fcntl::{OFlag, OpenHow, ResolveFlag, openat2};
use rustix::{
    fs::{getxattr, listxattr, listxattr_query},
    io::Errno,
};

use super::xattr_name;

/// The kernel's limit for a list of names, and for a value.
const MAX_XATTR_BYTES: usize = 64 << 10;

/// A reference to a file of any type. Taking it has no effect on a device or a FIFO.
pub struct Inode(File);

impl Inode {
    pub fn root(dir: &Path) -> io::Result<Inode> {
        File::open(dir).map(Inode)
    }

    /// Opens a descendant, or this directory if `path` is empty. A final symlink is opened itself.
    pub fn open(&self, path: &Path) -> io::Result<Inode> {
        let resolve = ResolveFlag::RESOLVE_BENEATH | ResolveFlag::RESOLVE_NO_SYMLINKS | ResolveFlag::RESOLVE_NO_XDEV;
        let how = OpenHow::new().flags(OFlag::O_PATH | OFlag::O_NOFOLLOW | OFlag::O_CLOEXEC).resolve(resolve);
        Ok(Inode(openat2(&self.0, &Path::new(".").join(path), how)?.into()))
    }

    /// Returns a path that leads to this inode for as long as `self` lives, even if the file is replaced.
    pub fn path(&self) -> PathBuf {
        format!("/proc/self/fd/{}", self.0.as_raw_fd()).into()
    }

    pub fn metadata(&self) -> io::Result<Metadata> {
        self.0.metadata()
    }

    pub fn link_target(&self) -> io::Result<std::ffi::OsString> {
        Ok(nix::fcntl::readlinkat(&self.0, "")?)
    }

    pub fn xattrs(&self) -> io::Result<Vec<(String, Vec<u8>)>> {
        let (path, mut xattrs) = (self.path(), Vec::new());
        if matches!(listxattr_query(&path), Ok(0) | Err(Errno::NOTSUP)) {
            return Ok(xattrs);
        }
        let mut buffer = vec![0_u8; MAX_XATTR_BYTES];
        let length = listxattr(&path, &mut buffer[..])?;
        let names = xattr_name::encode(&buffer[..length]);
        for name in names.split('\0').filter(|name| xattr_name::is_portable(name)) {
            match getxattr(&path, xattr_name::decode(name), &mut buffer[..]) {
                Err(Errno::NODATA) => {}
                length => xattrs.push((name.to_owned(), buffer[..length?].to_vec())),
            }
        }
        xattrs.sort();
        Ok(xattrs)
    }
}
