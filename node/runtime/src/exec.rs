//! Exec and attach for running containers. Touches no disk.

use std::{
    fs, io,
    os::fd::{AsRawFd, OwnedFd, RawFd},
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    task::{Context, Poll, ready},
    time::Duration,
};

use host::pty;
use nix::fcntl::OFlag;
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, ReadBuf, unix::AsyncFd},
    net::unix::pipe,
};

use super::{
    Error, Runtime, oci,
    shim_client::{ShimConnection, check_response, connection_error},
    types::{ContainerId, ExecOutput, ExecSpec, ExitStatus},
};
use crate::protocol::{OnHangup, Request, ShimResponse};

/// The bytes that `exec_sync` keeps per stream. The rest is read and dropped; a probe's message is far shorter.
pub const MAX_EXEC_SYNC_OUTPUT_BYTES: usize = 64 * 1024;

/// For each pod. A probe that leaves a job behind at every run must not use up the agent's descriptors.
const MAX_BACKGROUND_STREAMS: usize = 32;
/// Bounds the agent's CPU time for a job that writes without end.
const BACKGROUND_READ_INTERVAL: Duration = Duration::from_millis(50);
/// The minimum time that `exec_sync` gives the shim to start a command. It takes milliseconds unless the node is
/// overloaded.
const MIN_START_TIMEOUT: Duration = Duration::from_secs(5);

/// The streams to attach to.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct AttachSpec {
    pub stdin: bool,
    pub stdout: bool,
    pub stderr: bool,
}

pub type Reader = Box<dyn AsyncRead + Send + Unpin>;
pub type Writer = Box<dyn AsyncWrite + Send + Unpin>;

/// A running process's streams. Dropping it closes them; it does not end the process.
pub struct ExecSession {
    /// Dropping it is the end of the process's input.
    pub stdin: Option<Writer>,
    /// With a terminal, everything the process prints.
    pub stdout: Option<Reader>,
    /// `None` for an exec with a terminal, which merges it into `stdout`.
    pub stderr: Option<Reader>,
    /// Set for an exec with a terminal, and for every attach.
    pub resizer: Option<Resizer>,
    connection: ShimConnection,
    uid: String,
    exit_status: Option<ExitStatus>,
}

impl ExecSession {
    /// Waits for the process to exit. Cancel-safe and repeatable.
    pub async fn wait(&mut self) -> Result<ExitStatus, Error> {
        while self.exit_status.is_none() {
            match self.connection.next().await {
                Ok(Some(ShimResponse::Ended { code })) => self.exit_status = Some(ExitStatus { code }),
                Ok(Some(_)) => {}
                Ok(None) | Err(_) => return Err(Error::NoSandbox { uid: self.uid.clone() }),
            }
        }
        Ok(self.exit_status.unwrap_or(ExitStatus { code: 255 }))
    }
}

/// Sets a terminal's size.
#[derive(Clone)]
pub struct Resizer {
    master: Master,
}

/// The owner of the terminal's master side.
#[derive(Clone)]
enum Master {
    Local(Arc<OwnedFd>),
    /// The shim, as the terminal is the container's own.
    Shim(Runtime, ContainerId),
}

impl Resizer {
    pub async fn resize(&self, columns: u16, rows: u16) -> Result<(), Error> {
        match &self.master {
            Master::Local(fd) => {
                use std::os::fd::AsFd;
                pty::resize(fd.as_fd(), columns, rows).map_err(Error::io("resize", "terminal"))
            }
            Master::Shim(runtime, id) => {
                let request = Request::Resize { container: id.local_name(), columns, rows };
                runtime.call_shim(id, "resize", &request).await.map(drop)
            }
        }
    }
}

/// The part of a container's `config.json` that an exec needs. Most of that file is the seccomp profile.
#[derive(serde::Deserialize)]
struct ProcessConfig {
    process: serde_json::Value,
}

impl Runtime {
    /// Starts a process in a running container.
    pub async fn exec(&self, id: &ContainerId, spec: ExecSpec) -> Result<ExecSession, Error> {
        self.start_exec(id, &spec, OnHangup::Leave, Duration::MAX).await
    }

    /// Runs a command to completion, killing it after `timeout` with `Error::Timeout`. That error always means that the
    /// command started; an unresponsive shim gives a different one.
    pub async fn exec_sync(
        &self,
        id: &ContainerId,
        command: &[String],
        timeout: Duration,
    ) -> Result<ExecOutput, Error> {
        let spec = ExecSpec { command: command.to_vec(), stdout: true, stderr: true, ..Default::default() };
        let started = self.start_exec(id, &spec, OnHangup::Kill, timeout.max(MIN_START_TIMEOUT)).await;
        let mut session = started.map_err(|error| match error {
            Error::Timeout { subject, .. } => {
                Error::io("wait for the shim of", subject)(io::ErrorKind::TimedOut.into())
            }
            error => error,
        })?;
        let run = async move {
            let mut stdout = session.stdout.take();
            let mut stderr = session.stderr.take();
            let mut out = (Vec::new(), Vec::new());
            let status = {
                // Do not wait for EOF alone: the command's children may keep the streams open after it has exited.
                let reading =
                    async { tokio::join!(capture(&mut stdout, &mut out.0), capture(&mut stderr, &mut out.1)) };
                let mut reading = Box::pin(reading);
                tokio::select! {
                    biased;
                    _ = &mut reading => session.wait().await?,
                    status = session.wait() => {
                        // Its last output is already in the pipes.
                        let _ = tokio::time::timeout(DRAIN_TIMEOUT, &mut reading).await;
                        status?
                    }
                }
            };
            for stream in stdout.into_iter().chain(stderr) {
                self.discard_output(&id.pod_uid, stream);
            }
            Ok(ExecOutput { status, stdout: out.0, stderr: out.1 })
        };
        match tokio::time::timeout(timeout, run).await {
            Ok(result) => result,
            // The connection is dropped with the future; the shim kills the process when it sees that.
            Err(_) => Err(Error::Timeout { operation: "exec", subject: id.to_string(), seconds: timeout.as_secs() }),
        }
    }

    /// Keeps reading for a command's background job, which would otherwise die of SIGPIPE.
    fn discard_output(&self, pod_uid: &str, mut stream: Reader) {
        let mut readers = self.inner.background_readers.lock();
        readers.retain(|(_, task)| !task.is_finished());
        if readers.iter().filter(|(uid, _)| uid == pod_uid).count() < MAX_BACKGROUND_STREAMS {
            let task = tokio::spawn(async move {
                let mut chunk = vec![0; MAX_EXEC_SYNC_OUTPUT_BYTES];
                while let Ok(1..) = stream.read(&mut chunk).await {
                    tokio::time::sleep(BACKGROUND_READ_INTERVAL).await;
                }
            });
            readers.push((pod_uid.to_owned(), task.abort_handle()));
        }
    }

    /// Attaches to the container's init process. `wait` returns when it exits, or when the shim detaches the session.
    pub async fn attach(&self, id: &ContainerId, spec: AttachSpec) -> Result<ExecSession, Error> {
        let pod_dir = self.pod_dir(&id.pod_uid);
        let mut streams = Streams::default();
        let mut process_fds = Vec::new();
        let mut open = || -> io::Result<()> {
            if spec.stdin {
                let (read, write) = pipe_pair()?;
                streams.stdin = Some(Box::new(pipe::Sender::from_owned_fd(nonblocking(write)?)?));
                process_fds.push(read);
            }
            for (is_requested, reader) in [(spec.stdout, &mut streams.stdout), (spec.stderr, &mut streams.stderr)] {
                if is_requested {
                    let (read, write) = pipe_pair()?;
                    *reader = Some(Box::new(pipe::Receiver::from_owned_fd(nonblocking(read)?)?));
                    process_fds.push(write);
                }
            }
            Ok(())
        };
        open().map_err(Error::io("make pipes for", id.to_string()))?;
        let request =
            Request::Attach { container: id.local_name(), stdin: spec.stdin, stdout: spec.stdout, stderr: spec.stderr };
        let mut connection =
            ShimConnection::connect(&pod_dir).map_err(|_| Error::NoSandbox { uid: id.pod_uid.clone() })?;
        let raw_fds: Vec<RawFd> = process_fds.iter().map(|fd| fd.as_raw_fd()).collect();
        let (response, _) = connection
            .call(&request, &raw_fds)
            .await
            .map_err(|e| connection_error(e, &id.pod_uid, "attach to", &id.to_string()))?;
        check_response(response, "attach to", &id.to_string())?;
        let resizer = Resizer { master: Master::Shim(self.clone(), id.clone()) };
        Ok(streams.session(connection, &id.pod_uid, Some(resizer)))
    }

    async fn start_exec(
        &self,
        id: &ContainerId,
        spec: &ExecSpec,
        on_hangup: OnHangup,
        start_timeout: Duration,
    ) -> Result<ExecSession, Error> {
        static SERIAL: AtomicU64 = AtomicU64::new(0);
        let pod_dir = self.pod_dir(&id.pod_uid);
        let bundle = pod_dir.join("containers").join(id.local_name());
        let config = bundle.join("config.json");
        let bytes = fs::read(&config).map_err(|_| Error::NoSandbox { uid: id.pod_uid.clone() })?;
        let malformed = |e: serde_json::Error| Error::io("parse", &config)(e.into());
        let ProcessConfig { process } = serde_json::from_slice(&bytes).map_err(malformed)?;
        let process = oci::exec_process(process, &spec.command, &spec.env, spec.tty);
        // Include the PID, so that successive agents do not reuse a name.
        let name = format!("exec-{}-{}.json", std::process::id(), SERIAL.fetch_add(1, Ordering::Relaxed));
        let file = bundle.join(&name);
        fs::write(&file, process.to_string()).map_err(Error::io("write", &file))?;
        let started = tokio::time::timeout(start_timeout, self.start_process(id, spec, name, on_hangup)).await;
        let started = started.unwrap_or_else(|_| {
            Err(Error::Timeout { operation: "exec in", subject: id.to_string(), seconds: start_timeout.as_secs() })
        });
        if started.is_err() {
            let _ = fs::remove_file(&file);
        }
        started
    }

    async fn start_process(
        &self,
        id: &ContainerId,
        spec: &ExecSpec,
        process: String,
        on_hangup: OnHangup,
    ) -> Result<ExecSession, Error> {
        let subject = id.to_string();
        let mut connection = ShimConnection::connect(&self.pod_dir(&id.pod_uid))
            .map_err(|_| Error::NoSandbox { uid: id.pod_uid.clone() })?;
        let (mut streams, process_fds) = if spec.tty {
            (Streams::default(), None)
        } else {
            let is_external = self.read_spec(&id.pod_uid).is_none_or(|pod| pod.external_runtime.is_some());
            let opened = if is_external { Streams::only_pipes(spec) } else { Streams::pipes(spec) };
            let (agent_streams, process_fds) = opened.map_err(Error::io("make pipes for", &subject))?;
            (agent_streams, Some(process_fds))
        };
        let raw_fds: Vec<RawFd> = process_fds.iter().flatten().map(|fd| fd.as_raw_fd()).collect();
        let request = Request::Exec { container: id.local_name(), process, terminal: spec.tty, on_hangup };
        let (response, terminal) = connection
            .call(&request, &raw_fds)
            .await
            .map_err(|e| connection_error(e, &id.pod_uid, "exec in", &subject))?;
        drop(process_fds);
        check_response(response, "exec in", &subject)?;
        let mut resizer = None;
        if let Some(terminal) = terminal {
            let terminal = Terminal::new(terminal).map_err(Error::io("use the terminal of", &subject))?;
            resizer = Some(Resizer { master: Master::Local(terminal.fd.get_ref().clone()) });
            streams.stdout = Some(Box::new(terminal.clone()));
            streams.stdin = spec.stdin.then(|| Box::new(terminal) as Writer);
        }
        Ok(streams.session(connection, &id.pod_uid, resizer))
    }
}

/// How long a finished command's output may take to arrive.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);

/// Reads to EOF, keeping only the first bytes, and then closes the stream.
async fn capture(stream: &mut Option<Reader>, captured: &mut Vec<u8>) {
    let Some(reader) = stream else { return };
    let mut chunk = vec![0u8; 8192];
    while let Ok(count @ 1..) = reader.read(&mut chunk).await {
        let unfilled = MAX_EXEC_SYNC_OUTPUT_BYTES.saturating_sub(captured.len());
        captured.extend_from_slice(&chunk[..count.min(unfilled)]);
    }
    *stream = None;
}

/// This side of a process's streams.
#[derive(Default)]
struct Streams {
    stdin: Option<Writer>,
    stdout: Option<Reader>,
    stderr: Option<Reader>,
}

impl Streams {
    /// Like [`Streams::pipes`], but without the host's /dev/null: crun chowns the streams to the container's user.
    fn only_pipes(spec: &ExecSpec) -> io::Result<(Streams, [OwnedFd; 3])> {
        let (mut streams, fds) =
            Streams::pipes(&ExecSpec { stdin: true, stdout: true, stderr: true, ..Default::default() })?;
        streams.stdin.take_if(|_| !spec.stdin);
        let unwanted = [streams.stdout.take_if(|_| !spec.stdout), streams.stderr.take_if(|_| !spec.stderr)];
        for mut output in unwanted.into_iter().flatten() {
            tokio::spawn(async move { tokio::io::copy(&mut output, &mut tokio::io::sink()).await });
        }
        Ok((streams, fds))
    }

    /// Opens pipes for the requested streams and /dev/null for the rest. The array holds the process's ends, in order.
    fn pipes(spec: &ExecSpec) -> io::Result<(Streams, [OwnedFd; 3])> {
        let null = || fs::OpenOptions::new().read(true).write(true).open("/dev/null").map(OwnedFd::from);
        let mut streams = Streams::default();
        let stdin = if spec.stdin {
            let (read, write) = pipe_pair()?;
            streams.stdin = Some(Box::new(pipe::Sender::from_owned_fd(nonblocking(write)?)?));
            read
        } else {
            null()?
        };
        let output = |is_requested: bool, reader: &mut Option<Reader>| -> io::Result<OwnedFd> {
            if !is_requested {
                return null();
            }
            let (read, write) = pipe_pair()?;
            *reader = Some(Box::new(pipe::Receiver::from_owned_fd(nonblocking(read)?)?));
            Ok(write)
        };
        let stdout = output(spec.stdout, &mut streams.stdout)?;
        let stderr = output(spec.stderr, &mut streams.stderr)?;
        Ok((streams, [stdin, stdout, stderr]))
    }

    fn session(self, connection: ShimConnection, uid: &str, resizer: Option<Resizer>) -> ExecSession {
        ExecSession {
            stdin: self.stdin,
            stdout: self.stdout,
            stderr: self.stderr,
            resizer,
            connection,
            uid: uid.to_owned(),
            exit_status: None,
        }
    }
}

fn pipe_pair() -> io::Result<(OwnedFd, OwnedFd)> {
    Ok(nix::unistd::pipe2(OFlag::O_CLOEXEC)?)
}

/// Makes the agent's end of a pipe or terminal non-blocking. The process's end must stay blocking, as programs expect.
fn nonblocking(fd: OwnedFd) -> io::Result<OwnedFd> {
    use nix::fcntl::{FcntlArg, fcntl};
    let flags = OFlag::from_bits_truncate(fcntl(&fd, FcntlArg::F_GETFL)?);
    fcntl(&fd, FcntlArg::F_SETFL(flags | OFlag::O_NONBLOCK))?;
    Ok(fd)
}

/// The master side of a terminal.
#[derive(Clone)]
struct Terminal {
    fd: Arc<AsyncFd<Arc<OwnedFd>>>,
}

impl Terminal {
    fn new(fd: OwnedFd) -> io::Result<Terminal> {
        let fd = Arc::new(nonblocking(fd)?);
        // SAFETY: the descriptor is open, and the `AsyncFd` owns a share of it, so it stays so until it is
        // deregistered.
        let registered = unsafe { AsyncFd::register(fd) }?;
        Ok(Terminal { fd: Arc::new(registered) })
    }
}

impl AsyncRead for Terminal {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        loop {
            let mut guard = ready!(self.fd.poll_read_ready(cx))?;
            let unfilled = buf.initialize_unfilled();
            match guard.try_io(|fd| Ok(nix::unistd::read(fd.get_ref(), unfilled)?)) {
                Ok(Ok(n)) => {
                    buf.advance(n);
                    return Poll::Ready(Ok(()));
                }
                // EIO is a terminal's EOF: the slave side is closed.
                Ok(Err(e)) if e.raw_os_error() == Some(nix::libc::EIO) => return Poll::Ready(Ok(())),
                Ok(Err(e)) => return Poll::Ready(Err(e)),
                Err(_) => {}
            }
        }
    }
}

impl AsyncWrite for Terminal {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, data: &[u8]) -> Poll<io::Result<usize>> {
        loop {
            let mut guard = ready!(self.fd.poll_write_ready(cx))?;
            if let Ok(result) = guard.try_io(|fd| Ok(nix::unistd::write(fd.get_ref(), data)?)) {
                return Poll::Ready(result);
            }
        }
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}
