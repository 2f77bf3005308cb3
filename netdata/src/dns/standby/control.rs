//! The control socket of the standby process, and how agents start and stop that process.
//!
//! The protocol must work between different releases: a client sends any byte, and gets one byte with the UDP and the
//! TCP socket. To stop the process, a client removes the socket's file.

use std::{
    fs::{self, Permissions},
    io::{self, Read, Write},
    os::{
        fd::{AsFd, AsRawFd, OwnedFd},
        unix::{
            fs::{MetadataExt, PermissionsExt},
            net::{UnixListener, UnixStream},
        },
    },
    path::{Path, PathBuf},
    process::Stdio,
    time::Duration,
};

use nix::{errno::Errno, sys::socket::MsgFlags};
use tokio::{io::AsyncReadExt, process::Command, task::spawn_blocking};
use utils::{fd_passing, isolation, socket_path::ShortPath};

use super::Program;
use crate::dns::{settings::Settings, sockets::Sockets};

/// In the run directory. Every release removes it with the node's network.
pub(super) const DIR: &str = "network";
const SOCKET_FILE: &str = "dns.sock";

/// The process may be loading its state, or waiting for an upstream server before it exits.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);
/// Enough for an error message.
const MAX_OUTPUT_BYTES: u64 = 4096;

pub(in crate::dns) fn socket_path(run_dir: &Path) -> PathBuf {
    run_dir.join(DIR).join(SOCKET_FILE)
}

/// Connects to the standby process, which has no time limit while a connection is open.
pub fn connect(run_dir: &Path) -> io::Result<UnixStream> {
    let stream = UnixStream::connect(ShortPath::to(&socket_path(run_dir))?.path())?;
    stream.set_read_timeout(Some(RESPONSE_TIMEOUT))?;
    Ok(stream)
}

/// Gets the sockets, which the process goes on serving.
pub(in crate::dns) async fn get_sockets(run_dir: &Path) -> io::Result<Sockets> {
    let run_dir = run_dir.to_owned();
    let request = move || -> io::Result<Sockets> {
        let mut stream = connect(&run_dir)?;
        stream.write_all(&[0])?;
        let (_, fds) = loop {
            match fd_passing::receive(stream.as_fd(), &mut [0], MsgFlags::empty()) {
                // A signal interrupts a read that has a timeout, even with SA_RESTART.
                Err(Errno::EINTR) => {}
                received => break received?,
            }
        };
        let [udp, tcp] = <[OwnedFd; 2]>::try_from(fds).map_err(|_| io::ErrorKind::UnexpectedEof)?;
        Ok(Sockets { udp: udp.into(), tcp: tcp.into() })
    };
    spawn_blocking(request).await?
}

/// Answers a client's request, if it has sent one. Returns whether the connection is still open.
pub(super) fn serve_client(client: &UnixStream, sockets: &Sockets) -> bool {
    match fd_passing::receive(client.as_fd(), &mut [0], MsgFlags::MSG_DONTWAIT) {
        Ok((0, _)) => false,
        Ok(_) => {
            let fds = [sockets.udp.as_raw_fd(), sockets.tcp.as_raw_fd()];
            fd_passing::send(client.as_fd(), &[0], &fds, MsgFlags::MSG_DONTWAIT).is_ok()
        }
        Err(error) => error == Errno::EAGAIN,
    }
}

/// Stops the standby process, if any, and waits until it has closed the sockets.
pub(crate) async fn stop(run_dir: &Path) {
    let run_dir = run_dir.to_owned();
    let stop = move || {
        let stream = connect(&run_dir);
        _ = fs::remove_file(socket_path(&run_dir));
        _ = stream.and_then(|mut stream| stream.read_exact(&mut [0]));
    };
    _ = spawn_blocking(stop).await;
}

/// The agent's link to its standby process, which starts to answer queries when this is dropped.
pub(in crate::dns) struct Link(UnixStream);

impl Link {
    /// Returns a future that completes when the process has exited, with its error output. It keeps the link open.
    pub fn exited(&self) -> io::Result<impl Future<Output = String> + use<>> {
        self.0.set_nonblocking(true)?;
        let stream = tokio::net::UnixStream::from_std(self.0.try_clone()?)?;
        Ok(async move {
            let mut output = Vec::new();
            _ = stream.take(MAX_OUTPUT_BYTES).read_to_end(&mut output).await;
            String::from_utf8_lossy(&output).trim().to_owned()
        })
    }
}

/// Starts a standby process in place of any earlier one.
pub(in crate::dns) fn spawn(program: &Program, settings: &Settings, sockets: &Sockets) -> io::Result<Link> {
    let path = socket_path(&settings.run_dir);
    _ = fs::remove_file(&path);
    let listener = UnixListener::bind(ShortPath::to(&path)?.path())?;
    fs::set_permissions(&path, Permissions::from_mode(0o600))?;
    let inode = fs::metadata(&path)?.ino();
    let (agent_end, standby_end) = UnixStream::pair()?;
    let fds = [sockets.udp.as_raw_fd(), sockets.tcp.as_raw_fd(), listener.as_raw_fd()];
    fd_passing::send(agent_end.as_fd(), &inode.to_ne_bytes(), &fds, MsgFlags::empty())?;
    // Tokio reaps the child.
    Command::new(&program.path)
        .arg0("minik8s")
        .args(&program.args)
        .arg(serde_json::to_string(settings)?)
        .env_clear()
        .envs(isolation::child_environment())
        .current_dir("/")
        // Not the agent's output: the reader of a pipe would wait for this process.
        .stdout(Stdio::null())
        .stderr(OwnedFd::from(standby_end.try_clone()?))
        .stdin(OwnedFd::from(standby_end))
        .spawn()?;
    Ok(Link(agent_end))
}
