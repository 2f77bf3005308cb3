//! Reaches Unix sockets whose paths exceed the kernel's limit of 107 bytes, as those below a data directory can.

use std::{
    fs::File,
    io,
    os::fd::AsRawFd,
    path::{Path, PathBuf},
};

/// A path to a socket through a descriptor of its directory. It is valid while this value exists.
pub struct ShortPath {
    path: PathBuf,
    _dir: File,
}

impl ShortPath {
    pub fn to(socket: &Path) -> io::Result<ShortPath> {
        let (dir, name) = socket.parent().zip(socket.file_name()).ok_or(io::ErrorKind::InvalidInput)?;
        let dir = File::open(dir)?;
        Ok(ShortPath { path: Path::new("/proc/self/fd").join(dir.as_raw_fd().to_string()).join(name), _dir: dir })
    }

    pub fn path(&self) -> &Path {
        &self.path
    }
}
