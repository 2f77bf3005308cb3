//! The control socket of the proxy process that has the node's ports. The agent's client is
//! [`shared::ingress_proxy::control`].
//!
//! In a handover, a successor asks for the listening sockets, receives copies of them, and confirms. Only then does the
//! old process stop accepting, and finish its open connections. The sockets are never closed in between, so no client
//! is refused. If the successor fails or is killed before it confirms, the old process goes on serving.
//!
//! Invariant: this protocol works between releases. A request is one byte. [`TAKE_OVER`] is answered by one tag byte
//! per descriptor, and then [`DONE`]. The process keeps serving unless the successor confirms with [`DONE`] too.
//! Unknown requests and tags are ignored.
//!
//! The handover blocks its thread, so that it cannot be cancelled while neither process would keep the sockets.

use std::{
    fs::{self, Permissions},
    io::{self, ErrorKind, Read, Write},
    os::{
        fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd},
        unix::{fs::PermissionsExt, net::UnixStream},
    },
    path::PathBuf,
    time::Duration,
};

use api::metrics::MetricsPage;
use jiff::Timestamp;
use nix::{
    errno::Errno,
    sys::{
        signal::{Signal, kill},
        socket::{self, Backlog, MsgFlags, sockopt::PeerCredentials},
    },
    unistd::Pid,
};
use shared::ingress_proxy::control::{
    FAILURES, METRICS, REQUEST_TIMEOUT, SOCKET_FILE, STOP, TAKE_OVER, TRAFFIC, socket_path,
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::UnixListener,
    sync::SetOnce,
    time::{sleep, timeout},
};
use utils::fd_passing;

use crate::telemetry::metrics::IngressMetrics;

// Tags of the handover.
const CONTROL_SOCKET: u8 = b'C';
const PORT_SOCKET: u8 = b'P';
const DRAINING_PROCESS: u8 = b'D';
const DONE: u8 = b'.';

/// A process that takes longer is hung. It may first have to save its routes to a slow disk.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(20);
const ACCEPT_RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// Bounds the memory that an agent in a crash loop leaves behind. The oldest process exits first.
const MAX_DRAINING_PROCESSES: usize = 16;

pub enum Request {
    TakeOver(UnixStream),
    Stop(UnixStream),
}

pub struct Control {
    run_dir: PathBuf,
    /// Set once this process has taken over.
    owned: SetOnce<Owned>,
}

struct Owned {
    listener: UnixListener,
    /// Connections to earlier processes, oldest first. Each drains only while its connection is open.
    draining: Vec<OwnedFd>,
}

#[derive(Default)]
struct Inherited {
    listener: Option<OwnedFd>,
    ports: Vec<OwnedFd>,
    draining: Vec<OwnedFd>,
}

impl Control {
    pub fn new(run_dir: PathBuf) -> Control {
        Control { run_dir, owned: SetOnce::new() }
    }

    /// Becomes the process that has the ports, and returns those of its predecessor. Does nothing once it is.
    pub fn take_over(&self) -> Vec<OwnedFd> {
        if self.owned.initialized() {
            return Vec::new();
        }
        let predecessor = socket_path(&self.run_dir).and_then(|(_dir, path)| UnixStream::connect(path));
        let Inherited { listener, ports, draining } = predecessor.ok().and_then(replace).unwrap_or_default();
        match self.listen(listener) {
            Ok(listener) => _ = self.owned.set(Owned { listener, draining }),
            Err(error) => {
                let dir = self.run_dir.display();
                tracing::warn!(%dir, %error, "failed to create {SOCKET_FILE}; a restart will interrupt the ingress");
            }
        }
        ports
    }

    fn listen(&self, inherited: Option<OwnedFd>) -> io::Result<UnixListener> {
        if let Some(listener) = inherited {
            // Makes `SO_PEERCRED` name this process.
            socket::listen(&listener, Backlog::MAXCONN)?;
            return UnixListener::from_std(listener.into());
        }
        let (_dir, path) = socket_path(&self.run_dir)?;
        let _ = fs::remove_file(&path);
        let listener = UnixListener::bind(&path)?;
        fs::set_permissions(path, Permissions::from_mode(0o600))?;
        Ok(listener)
    }

    /// Answers requests for metrics, failures and traffic until another request arrives.
    pub async fn next_request(&self, metrics: &IngressMetrics) -> Request {
        let listener = &self.owned.wait().await.listener;
        loop {
            let Ok((stream, _)) = listener.accept().await else {
                sleep(ACCEPT_RETRY_INTERVAL).await;
                continue;
            };
            if let Ok(Ok(Some(request))) = timeout(REQUEST_TIMEOUT, read_request(stream, metrics)).await {
                return request;
            }
        }
    }

    /// Passes the sockets to the successor. After an error, this process must keep serving them.
    pub fn hand_over(&self, mut successor: &UnixStream, ports: &[BorrowedFd<'_>]) -> io::Result<()> {
        let owned = self.owned.get().ok_or(ErrorKind::NotConnected)?;
        set_blocking(successor)?;
        send(successor, CONTROL_SOCKET, owned.listener.as_fd())?;
        for port in ports {
            send(successor, PORT_SOCKET, *port)?;
        }
        for process in owned.draining.iter().filter(|connection| is_open(connection)) {
            send(successor, DRAINING_PROCESS, process.as_fd())?;
        }
        successor.write_all(&[DONE])?;
        successor.read_exact(&mut [0])
    }
}

/// Waits until the peer closes the connection.
pub async fn closed(stream: UnixStream) -> io::Result<()> {
    tokio::io::copy(&mut into_async(stream)?, &mut tokio::io::sink()).await.map(drop)
}

pub fn into_async(stream: UnixStream) -> io::Result<tokio::net::UnixStream> {
    stream.set_nonblocking(true)?;
    tokio::net::UnixStream::from_std(stream)
}

async fn read_request(mut stream: tokio::net::UnixStream, metrics: &IngressMetrics) -> io::Result<Option<Request>> {
    match stream.read_u8().await? {
        TAKE_OVER => Ok(Some(Request::TakeOver(stream.into_std()?))),
        STOP => Ok(Some(Request::Stop(stream.into_std()?))),
        FAILURES => {
            let json = serde_json::to_vec(&metrics.failures(Timestamp::now().as_second()))?;
            stream.write_all(&json).await.map(|()| None)
        }
        TRAFFIC => {
            let json = serde_json::to_vec(&metrics.traffic(Timestamp::now().as_second()))?;
            stream.write_all(&json).await.map(|()| None)
        }
        METRICS => {
            let mut page = MetricsPage::default();
            metrics.write(&mut page);
            stream.write_all(page.into_text().as_bytes()).await.map(|()| None)
        }
        _ => Ok(None),
    }
}

/// Takes the sockets of the predecessor. Kills it if it hangs, because it would keep the ports forever.
fn replace(mut predecessor: UnixStream) -> Option<Inherited> {
    match receive_all(&predecessor) {
        Ok(mut inherited) => {
            tracing::info!("took over the ports of the previous ingress proxy");
            inherited.draining.push(predecessor.into());
            let excess = inherited.draining.len().saturating_sub(MAX_DRAINING_PROCESSES);
            inherited.draining.drain(..excess);
            return Some(inherited);
        }
        Err(error) if error.kind() == ErrorKind::WouldBlock => {
            let pid = socket::getsockopt(&predecessor, PeerCredentials).ok()?.pid();
            tracing::warn!(pid, "the previous ingress proxy does not respond; killing it");
            // A process of another PID namespace is reported as 0.
            if pid > 0 && kill(Pid::from_raw(pid), Signal::SIGKILL).is_ok() {
                let _ = io::copy(&mut predecessor, &mut io::sink());
            }
        }
        Err(error) => tracing::info!(%error, "the previous ingress proxy has not handed over its ports"),
    }
    None
}

fn receive_all(mut predecessor: &UnixStream) -> io::Result<Inherited> {
    set_blocking(predecessor)?;
    predecessor.write_all(&[TAKE_OVER])?;
    let mut inherited = Inherited::default();
    loop {
        match receive(predecessor) {
            Ok((CONTROL_SOCKET, fd)) => inherited.listener = fd,
            Ok((PORT_SOCKET, fd)) => inherited.ports.extend(fd),
            Ok((DRAINING_PROCESS, fd)) => inherited.draining.extend(fd),
            Ok((DONE, _)) => return predecessor.write_all(&[DONE]).map(|()| inherited),
            Err(error) if error.kind() != ErrorKind::Interrupted => return Err(error),
            Ok(_) | Err(_) => {}
        }
    }
}

fn set_blocking(stream: &UnixStream) -> io::Result<()> {
    stream.set_nonblocking(false)?;
    stream.set_read_timeout(Some(HANDOVER_TIMEOUT))?;
    stream.set_write_timeout(Some(HANDOVER_TIMEOUT))
}

fn is_open(connection: &OwnedFd) -> bool {
    socket::recv(connection.as_raw_fd(), &mut [0], MsgFlags::MSG_DONTWAIT) == Err(Errno::EAGAIN)
}

fn send(stream: &UnixStream, tag: u8, fd: BorrowedFd<'_>) -> io::Result<()> {
    fd_passing::send(stream.as_fd(), &[tag], &[fd.as_raw_fd()], MsgFlags::empty())?;
    Ok(())
}

fn receive(stream: &UnixStream) -> io::Result<(u8, Option<OwnedFd>)> {
    let mut tag = [0];
    let (count, fds) = fd_passing::receive(stream.as_fd(), &mut tag, MsgFlags::empty())?;
    if count == 0 {
        return Err(ErrorKind::UnexpectedEof.into());
    }
    Ok((tag[0], fds.into_iter().next()))
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};

    use shared::ingress_proxy::control::is_served;
    use utils::spawn_blocking;

    use super::*;

    async fn next_successor(control: &Control) -> UnixStream {
        match control.next_request(&IngressMetrics::default()).await {
            Request::TakeOver(successor) => successor,
            Request::Stop(_) => panic!("no client has asked for a stop"),
        }
    }

    #[tokio::test]
    async fn ports_pass_along_and_the_oldest_drain_is_ended() {
        let dir = tempfile::tempdir().expect("a directory");
        let mut port = TcpListener::bind("127.0.0.1:0").expect("a port");
        let waiting = TcpStream::connect(port.local_addr().expect("an address")).expect("a connection");
        let mut current = Control::new(dir.path().to_owned());
        assert!(current.take_over().is_empty());

        let (_dir, path) = socket_path(dir.path()).expect("a path");
        UnixStream::connect(path).expect("a connection").write_all(&[TAKE_OVER]).expect("a request");
        let exited = next_successor(&current).await;
        current.hand_over(&exited, &[port.as_fd()]).expect_err("the successor has not confirmed");

        let mut draining = Vec::new();
        for _ in 0..=MAX_DRAINING_PROCESSES {
            let next = Control::new(dir.path().to_owned());
            let taking_over = spawn_blocking(move || (next.take_over(), next));
            let successor = next_successor(&current).await;
            current.hand_over(&successor, &[port.as_fd()]).expect("a handover");
            draining.push(OwnedFd::from(successor));
            let (mut ports, next) = taking_over.await.expect("no panic");
            port = ports.pop().expect("the port").into();
            current = next;
        }
        assert_eq!(port.accept().expect("a connection").1, waiting.local_addr().expect("an address"));
        assert!(!is_open(&draining[0]) && draining[1..].iter().all(is_open));
        drop(current);
        assert!(!draining.iter().any(is_open) && !is_served(dir.path()).await);
    }
}
