//! The standard streams of a new process in a container.

use std::fs;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixListener;
use std::path::{Path, PathBuf};

use libcontainer::oci_spec::runtime::Process;
use nix::sys::stat::{SFlag, fstat};
use nix::unistd::{Gid, Uid, fchown};

use super::executor::SpawnError;
use crate::protocol::{FrameReader, IdRange};

/// The name of the [`Console`] in a container's bundle.
pub const CONSOLE_SOCKET: &str = "console.sock";

pub enum Streams {
    /// The runtime opens a terminal, and sends its master side to the [`Console`].
    Terminal,
    /// The process's ends of its pipes.
    Pipes { stdin: Option<OwnedFd>, stdout: OwnedFd, stderr: OwnedFd },
}

/// The socket on which an OCI runtime hands over a terminal's master side.
pub struct Console {
    listener: UnixListener,
    path: PathBuf,
}

impl Console {
    pub fn open(bundle: &Path) -> Result<Console, SpawnError> {
        let path = bundle.join(CONSOLE_SOCKET);
        let open = || -> io::Result<UnixListener> {
            let _ = fs::remove_file(&path);
            // Relative to the bundle: a socket's path may hold 107 bytes, a bundle's own is longer. The shim is
            // single-threaded, so its working directory is its own to change.
            std::env::set_current_dir(bundle)?;
            let listener = UnixListener::bind(CONSOLE_SOCKET);
            std::env::set_current_dir("/")?;
            listener
        };
        let listener = open().map_err(|e| SpawnError::new(&format!("listen on {}", path.display()), e))?;
        Ok(Console { listener, path })
    }

    /// The runtime has sent the descriptor before it reports success.
    pub fn receive(self) -> Result<OwnedFd, SpawnError> {
        let receive = || -> io::Result<OwnedFd> {
            self.listener.set_nonblocking(true)?;
            let (socket, _) = self.listener.accept()?;
            let mut frames = FrameReader::default();
            frames.fill(socket.as_fd())?;
            frames.fds.pop().ok_or_else(|| io::Error::other("no file descriptor was received"))
        };
        let master = receive().map_err(|e| SpawnError::new("receive the terminal", e));
        let _ = fs::remove_file(&self.path);
        master
    }
}

/// Returns the UID and GID that a process has on the host, which must own its streams.
pub fn owner(process: &Process, id_range: Option<IdRange>) -> (u32, u32) {
    let host_id = |id: u32| id_range.map_or(id, |range| range.host_id(id));
    (host_id(process.user().uid()), host_id(process.user().gid()))
}

/// Chowns a pipe to the container's user, since opening `/dev/stdout` reopens it with a permission check. Leaves other
/// files, such as `/dev/null`, alone.
pub fn chown_pipe(fd: &impl AsFd, uid: u32, gid: u32) -> nix::Result<()> {
    let kind = SFlag::from_bits_truncate(fstat(fd)?.st_mode) & SFlag::S_IFMT;
    if kind != SFlag::S_IFIFO {
        return Ok(());
    }
    fchown(fd, Some(Uid::from_raw(uid)), Some(Gid::from_raw(gid)))
}
