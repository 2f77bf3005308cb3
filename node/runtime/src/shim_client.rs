//! The client for a shim's socket. Touches no disk.

use std::{
    io,
    os::{
        fd::{AsFd, AsRawFd, OwnedFd, RawFd},
        unix::net::{UnixListener, UnixStream as StdStream},
    },
    path::Path,
    time::Duration,
};

use serde::Serialize;
use tokio::{io::Interest, net::UnixStream};

use super::error::Error;
use crate::protocol::{FrameReader, Request, SOCKET, ShimResponse, send};

/// The kubelet's `runtimeRequestTimeout`. A container is created under its own CPU limit, which on a slow machine takes
/// most of this. It is also longer than the shim's own timeout for an unkillable process.
const CALL_TIMEOUT: Duration = Duration::from_secs(120);

/// A connection to a shim. Responses arrive in request order.
pub struct ShimConnection {
    socket: UnixStream,
    frames: FrameReader,
}

impl ShimConnection {
    /// Fails if no shim is listening.
    pub fn connect(pod_dir: &Path) -> io::Result<ShimConnection> {
        ShimConnection::new(with_socket_path(pod_dir, |path| StdStream::connect(path))?)
    }

    pub fn new(socket: StdStream) -> io::Result<ShimConnection> {
        socket.set_nonblocking(true)?;
        Ok(ShimConnection { socket: UnixStream::from_std(socket)?, frames: FrameReader::default() })
    }

    /// Sends a request and returns the response with its attached descriptor, if any.
    pub async fn call(
        &mut self,
        request: &impl Serialize,
        fds: &[RawFd],
    ) -> io::Result<(ShimResponse, Option<OwnedFd>)> {
        let exchange = async {
            self.socket.async_io(Interest::WRITABLE, || send(self.socket.as_fd(), request, fds)).await?;
            let response = self.next().await?.ok_or(io::ErrorKind::UnexpectedEof)?;
            Ok((response, self.frames.fds.pop()))
        };
        match tokio::time::timeout(CALL_TIMEOUT, exchange).await {
            Ok(result) => result,
            Err(_) => Err(io::ErrorKind::TimedOut.into()),
        }
    }

    /// Sends a request that has no response.
    pub async fn notify(&mut self, request: &Request) -> io::Result<()> {
        self.socket.async_io(Interest::WRITABLE, || send(self.socket.as_fd(), request, &[])).await
    }

    /// Returns the next message, or `None` at EOF.
    pub async fn next(&mut self) -> io::Result<Option<ShimResponse>> {
        loop {
            if let Some(response) = self.frames.next_message()? {
                return Ok(Some(response));
            }
            let (socket, frames) = (&self.socket, &mut self.frames);
            if !socket.async_io(Interest::READABLE, || frames.fill(socket.as_fd())).await? {
                return Ok(None);
            }
        }
    }
}

/// Binds the socket for a new shim in advance, so that clients need not wait for it.
pub fn listen(pod_dir: &Path) -> io::Result<UnixListener> {
    with_socket_path(pod_dir, |path| UnixListener::bind(path))
}

/// Calls `action` with a short path to the shim's socket, through `/proc/self/fd`. Socket paths are limited to 107
/// bytes, and a pod's directory alone can be longer.
fn with_socket_path<T>(pod_dir: &Path, action: impl FnOnce(&Path) -> io::Result<T>) -> io::Result<T> {
    use std::os::unix::fs::OpenOptionsExt;
    let dir = std::fs::OpenOptions::new()
        .read(true)
        .custom_flags(nix::libc::O_PATH | nix::libc::O_DIRECTORY | nix::libc::O_NOFOLLOW)
        .open(pod_dir)?;
    action(Path::new(&format!("/proc/self/fd/{}/{SOCKET}", dir.as_raw_fd())))
}

/// Sends one request on a new connection.
pub async fn call_once(
    pod_dir: &Path,
    uid: &str,
    operation: &'static str,
    subject: &str,
    request: &Request,
) -> Result<ShimResponse, Error> {
    let mut connection = ShimConnection::connect(pod_dir).map_err(|_| Error::NoSandbox { uid: uid.to_owned() })?;
    let (response, _) =
        connection.call(request, &[]).await.map_err(|e| connection_error(e, uid, operation, subject))?;
    check_response(response, operation, subject)
}

/// Converts a connection error. Anything but a timeout means that the shim is gone.
pub fn connection_error(error: io::Error, uid: &str, operation: &'static str, subject: &str) -> Error {
    match error.kind() {
        io::ErrorKind::TimedOut => {
            Error::Timeout { operation, subject: subject.to_owned(), seconds: CALL_TIMEOUT.as_secs() }
        }
        _ => Error::NoSandbox { uid: uid.to_owned() },
    }
}

pub fn check_response(response: ShimResponse, operation: &'static str, subject: &str) -> Result<ShimResponse, Error> {
    match response {
        ShimResponse::NotRun { code, message } => Err(Error::Command { code, message }),
        ShimResponse::Failed { message } => Err(Error::Shim { operation, subject: subject.to_owned(), message }),
        response => Ok(response),
    }
}
