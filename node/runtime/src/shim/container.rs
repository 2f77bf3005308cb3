//! A container inside its shim: OCI runtime calls, streams, log and exit.

use std::{
    fs,
    io::{self, Read},
    os::{
        fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd, RawFd},
        unix::process::ExitStatusExt,
    },
    path::{Path, PathBuf},
    process::ExitStatus,
    time::{Duration, Instant},
};

use host::{cgroup::Cgroups, pty};
use jiff::{SignedDuration, Timestamp};
use libcontainer::{
    container::{Container as OciContainer, builder::ContainerBuilder},
    error::LibcontainerError,
    oci_spec::runtime::{Capability, Process, Spec},
    syscall::syscall::SyscallType,
};
use nix::{
    errno::Errno,
    fcntl::{FcntlArg, OFlag, fcntl},
    poll::{PollFd, PollFlags, PollTimeout, poll},
    unistd::Pid,
};
use serde::Deserialize;
use serde_json::Value;

use super::{
    bind_sources, dev_mounts,
    executor::{InitExecutor, SpawnError},
    external_runtime::ExternalRuntime,
    keyring::Keyring,
    log::{LineBuffer, LogFile, Stream},
    seccomp::InitFilter,
    staging::EmptyNamespace,
    streams::{self, CONSOLE_SOCKET, Console, Streams},
};
use crate::protocol::{Create, Exit, IdRange, RunState, SandboxSpec, write_exit};

/// The directory in a bundle with the config as adapted for libcontainer.
const INIT_BUNDLE_DIR: &str = "init";
/// The buffer size for one read of a container's output.
const READ_BYTES: usize = 16 * 1024;
/// Bounds the drain after exit, in case an outside process still writes to a pipe.
const MAX_DRAIN_BYTES: usize = 1 << 20;
/// With more than this unread by an attached client, the container waits for it, as a program waits for its terminal.
const MAX_BACKLOG_BYTES: usize = 64 * 1024;
/// Output buffered for the first attach to a container with stdin.
const MAX_EARLY_OUTPUT_BYTES: usize = 1 << 20;
/// Clients such as `kubectl debug` attach within this time of the container's start. If the container writes output
/// later and no client has attached yet, the buffered output is discarded, unless the container has `stdinOnce`.
const EARLY_WINDOW: SignedDuration = SignedDuration::from_secs(60);
/// A client that reads nothing for this long is disconnected, so the container does not block.
const STUCK_CLIENT_TIMEOUT: Duration = Duration::from_secs(10);
/// How long to wait for the init process to exec its command or report a failure. After that it is assumed to be
/// blocked on a slow file system, and the container is reported as running.
const START_TIMEOUT: Duration = Duration::from_secs(10);
/// The exit code after SIGTERM.
const SIGTERM_EXIT_CODE: i32 = 128 + 15;
/// The exit code after SIGKILL.
const SIGKILL_EXIT_CODE: i32 = 128 + 9;
/// How long attached clients get to receive the remaining output.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

/// An output stream and its unfinished line.
pub struct Output {
    pub fd: OwnedFd,
    stream: Stream,
    lines: LineBuffer,
}

/// A client's view of the streams.
pub struct AttachedClient {
    /// The connection that is notified of the exit.
    pub connection: u64,
    pub stdin: Option<OwnedFd>,
    /// Its input has ended while the container's stays open. It gets its backlog, and no further output.
    is_detaching: bool,
    /// For each stream: the client's pipe, and the backlog not yet written to it.
    outputs: Vec<(Stream, OwnedFd, Vec<u8>)>,
    /// Since when its backlog has been over the limit.
    stuck_since: Option<Instant>,
}

pub struct Container {
    pub spec: Create,
    /// `None` if libcontainer runs the container.
    pub external_runtime: Option<ExternalRuntime>,
    /// The init process; `None` once it has exited.
    pub pid: Option<Pid>,
    pub state: RunState,
    pub keyring: Keyring,
    pub outputs: Vec<Output>,
    pub attached: Vec<AttachedClient>,
    /// Output buffered for the first client to attach, indexed by [`Stream`]. `None` if there is nothing to replay.
    early_output: Option<[Vec<u8>; 2]>,
    /// The container's standard input, or its terminal.
    input: Option<OwnedFd>,
    /// The terminal's slave side. Without it, reads of the master would fail whenever the container has closed its own.
    terminal_peer: Option<OwnedFd>,
    /// Client input not yet written to the container.
    pending_input: Vec<u8>,
    log: Option<LogFile>,
    /// The pipe on which the init process reports a start failure.
    report_pipe: Option<OwnedFd>,
}

/// Where a pod's containers live.
pub struct Paths<'a> {
    pub pod: &'a Path,
}

impl Paths<'_> {
    pub fn bundle(&self, container: &str) -> PathBuf {
        self.pod.join("containers").join(container)
    }

    /// The OCI runtime's own state.
    pub fn oci(&self) -> PathBuf {
        self.pod.join("oci")
    }
}

impl Container {
    /// Runs the pod's OCI runtime up to the point where the command would start.
    pub fn create(
        paths: &Paths,
        sandbox: &SandboxSpec,
        empty_namespace: Option<&EmptyNamespace>,
        spec: Create,
    ) -> Result<Container, SpawnError> {
        let fds_to_close = open_descriptors().map_err(|e| SpawnError::new("list open descriptors", e))?;
        let keyring = Keyring::new().map_err(|e| SpawnError::new("name the container's keyring", e))?;
        keyring.join(&paths.bundle(&spec.container))?;
        let log = LogFile::open(&spec.log_path, spec.log_rotation)
            .map_err(|e| SpawnError::new(&format!("open log {}", spec.log_path.display()), e))?;
        let bundle = paths.bundle(&spec.container);
        fs::create_dir_all(paths.oci())
            .map_err(|e| SpawnError::new(&format!("create {}", paths.oci().display()), e))?;
        let mut container = Container {
            external_runtime: sandbox
                .external_runtime
                .clone()
                .map(|program| ExternalRuntime::new(program, paths, &spec)),
            pid: None,
            state: RunState::Created,
            keyring,
            outputs: Vec::new(),
            attached: Vec::new(),
            early_output: spec.stdin.then(Default::default),
            input: None,
            terminal_peer: None,
            pending_input: Vec::new(),
            log: Some(log),
            report_pipe: None,
            spec,
        };
        let empty_namespace = empty_namespace.filter(|_| sandbox.external_runtime.is_none());
        let created = super::read_json(&bundle.join("config.json")).and_then(|config: Value| {
            let create_init = |config| container.create_init(paths, config, sandbox.id_range, fds_to_close);
            match (sandbox.id_range, empty_namespace) {
                (Some(ids), _) => bind_sources::with_sources(paths.pod, &bundle, ids, || create_init(config)),
                (None, Some(empty_namespace)) => empty_namespace.stage(paths.pod, config, create_init),
                (None, None) => create_init(config),
            }
        });
        let pid = created.inspect_err(|_| container.remove_empty_log())?;
        set_oom_score(pid, container.spec.oom_score_adj);
        container.pid = Some(pid);
        Ok(container)
    }

    /// Creates the init process and connects its streams.
    fn create_init(
        &mut self,
        paths: &Paths,
        mut config: Value,
        ids: Option<IdRange>,
        fds_to_close: Vec<RawFd>,
    ) -> Result<Pid, SpawnError> {
        let bundle = paths.bundle(&self.spec.container);
        let process = Process::deserialize(&config["process"]).map_err(|e| SpawnError::new("read config.json", e))?;
        let (uid, gid) = streams::owner(&process, ids);
        let has_console = self.spec.terminal && !dev_mounts::replaces_dev(&config);
        config["process"]["terminal"] = has_console.into();
        let console = has_console.then(|| Console::open(&bundle)).transpose()?;
        let streams = match console {
            Some(_) => Streams::Terminal,
            None if self.spec.terminal => {
                self.open_host_terminal(uid).map_err(|e| SpawnError::new("open a terminal", e))?
            }
            None => self.open_pipes(uid, gid).map_err(|e| SpawnError::new("make pipes", e))?,
        };
        let pid = match &self.external_runtime {
            Some(runtime) => runtime.create(streams)?,
            None => self.create_with_libcontainer(paths, config, streams, fds_to_close)?,
        };
        if let Some(console) = console {
            self.use_terminal(console.receive()?, uid).map_err(|e| SpawnError::new("use the terminal", e))?;
        }
        Ok(pid)
    }

    fn create_with_libcontainer(
        &mut self,
        paths: &Paths,
        mut config: Value,
        streams: Streams,
        fds_to_close: Vec<RawFd>,
    ) -> Result<Pid, SpawnError> {
        let bundle = paths.bundle(&self.spec.container);
        let filter = InitFilter::prepare(&bundle, &mut config)?;
        let init_bundle = bundle.join(INIT_BUNDLE_DIR);
        fs::create_dir_all(&init_bundle)
            .and_then(|()| fs::write(init_bundle.join("config.json"), serde_json::to_vec(&config)?))
            .map_err(|e| SpawnError::new(&format!("write the config in {}", init_bundle.display()), e))?;
        // libcontainer reads its own copy, which can reuse this memory.
        drop(config);
        let (report, writer) = pipe().map_err(|e| SpawnError::new("make a pipe", e))?;
        set_nonblocking(&report).map_err(|e| SpawnError::new("make a pipe", e))?;
        self.report_pipe = Some(report);
        let has_host_terminal = self.terminal_peer.is_some();
        let builder = ContainerBuilder::new(self.spec.container.clone(), SyscallType::default())
            .with_executor(InitExecutor { fds_to_close, report_fd: writer.as_raw_fd(), filter, has_host_terminal })
            .with_root_path(paths.oci())
            .map_err(|e| SpawnError::other(describe(&e)))?;
        let builder = match streams {
            Streams::Terminal => builder.with_console_socket(Some(bundle.join(CONSOLE_SOCKET))),
            Streams::Pipes { stdin: None, stdout, stderr } => builder.with_stdout(stdout).with_stderr(stderr),
            Streams::Pipes { stdin: Some(stdin), stdout, stderr } => {
                builder.with_stdin(stdin).with_stdout(stdout).with_stderr(stderr)
            }
        };
        let built = builder.as_init(init_bundle).with_systemd(false).build();
        // The second value is a terminal, which libcontainer returns only without a console socket.
        let (built, _) =
            built.map_err(|e| self.read_start_failure().unwrap_or_else(|| SpawnError::other(describe(&e))))?;
        let pid = built.pid().ok_or_else(|| SpawnError::other("the container has no init process".to_owned()))?;
        Ok(Pid::from_raw(pid.as_raw()))
    }

    /// Removes the empty log of a container that never ran, so that a log request gets the reason instead.
    fn remove_empty_log(&mut self) {
        self.log = None;
        if fs::symlink_metadata(&self.spec.log_path).is_ok_and(|meta| meta.is_file() && meta.len() == 0) {
            let _ = fs::remove_file(&self.spec.log_path);
        }
    }

    /// Reads a start failure reported by the init process.
    fn read_start_failure(&self) -> Option<SpawnError> {
        let mut buffer = [0u8; READ_BYTES];
        let length = nix::unistd::read(self.report_pipe.as_ref()?, &mut buffer).ok()?;
        SpawnError::parse(&String::from_utf8_lossy(&buffer[..length]))
    }

    fn open_pipes(&mut self, uid: u32, gid: u32) -> io::Result<Streams> {
        let (stdout, stdout_end) = pipe()?;
        let (stderr, stderr_end) = pipe()?;
        let (stdin_end, stdin) = self.spec.stdin.then(pipe).transpose()?.unzip();
        for fd in [&stdout, &stderr].into_iter().chain(&stdin) {
            streams::chown_pipe(fd, uid, gid)?;
            set_nonblocking(fd)?;
        }
        self.input = stdin;
        for (fd, stream) in [(stdout, Stream::Stdout), (stderr, Stream::Stderr)] {
            self.outputs.push(Output { fd, stream, lines: LineBuffer::default() });
        }
        Ok(Streams::Pipes { stdin: stdin_end, stdout: stdout_end, stderr: stderr_end })
    }

    /// For a container with the host's /dev, whose /dev/ptmx libcontainer refuses.
    fn open_host_terminal(&mut self, uid: u32) -> io::Result<Streams> {
        let flags = OFlag::O_RDWR | OFlag::O_NOCTTY | OFlag::O_CLOEXEC;
        let master = nix::fcntl::open("/dev/ptmx", flags, nix::sys::stat::Mode::empty())?;
        let peer = pty::open_peer_for(master.as_fd(), uid)?;
        self.use_terminal(master, uid)?;
        Ok(Streams::Pipes { stdin: Some(peer.try_clone()?), stdout: peer.try_clone()?, stderr: peer })
    }

    fn use_terminal(&mut self, master: OwnedFd, uid: u32) -> io::Result<()> {
        self.terminal_peer = Some(pty::open_peer_for(master.as_fd(), uid)?);
        set_nonblocking(&master)?;
        self.outputs.push(Output { fd: master.try_clone()?, stream: Stream::Stdout, lines: LineBuffer::default() });
        self.input = Some(master);
        Ok(())
    }

    pub fn start(&mut self, paths: &Paths, now: Timestamp) -> Result<(), SpawnError> {
        if self.state != RunState::Created {
            return Err(SpawnError::other("it is not in the created state".to_owned()));
        }
        match &self.external_runtime {
            Some(runtime) => runtime.start()?,
            None => OciContainer::load(paths.oci().join(&self.spec.container))
                .and_then(|mut container| container.start())
                .map_err(|e| SpawnError::other(describe(&e)))?,
        }
        if let Some(error) = self.await_start() {
            self.remove_empty_log();
            return Err(error);
        }
        self.state = RunState::Running { started_at: now };
        Ok(())
    }

    /// Waits until the command runs, or returns why it did not.
    fn await_start(&mut self) -> Option<SpawnError> {
        let timeout = PollTimeout::try_from(START_TIMEOUT).unwrap_or(PollTimeout::ZERO);
        let fd = self.report_pipe.as_ref()?.as_fd();
        while poll(&mut [PollFd::new(fd, PollFlags::POLLIN)], timeout) == Err(Errno::EINTR) {}
        let error = self.read_start_failure();
        self.report_pipe = None;
        error
    }

    pub fn terminal(&self) -> Option<BorrowedFd<'_>> {
        if self.spec.terminal { self.input.as_ref().map(AsFd::as_fd) } else { None }
    }

    /// Copies available output of stream `index` to the log and attached clients. Returns `false` at EOF.
    pub fn read_output(&mut self, index: usize, now: Timestamp) -> bool {
        let mut chunk = [0u8; READ_BYTES];
        let Some(output) = self.outputs.get_mut(index) else { return false };
        let n = match nix::unistd::read(&output.fd, &mut chunk) {
            Ok(n) => n,
            Err(Errno::EAGAIN | Errno::EINTR) => return true,
            // A terminal returns EIO once its last process is gone.
            Err(_) => 0,
        };
        let stream = output.stream;
        let mut entries = Vec::new();
        if n == 0 {
            output.lines.finish(stream, now, &mut entries);
            self.outputs.remove(index);
        } else {
            output.lines.push(stream, &chunk[..n], now, &mut entries);
        }
        self.log(&entries);
        for client in self.attached.iter_mut().filter(|client| !client.is_detaching) {
            client.push(stream, &chunk[..n]);
        }
        if let Some(early_output) = &mut self.early_output {
            early_output[stream as usize].extend_from_slice(&chunk[..n]);
            let is_late = matches!(&self.state, RunState::Running { started_at } if now.duration_since(*started_at) > EARLY_WINDOW);
            if early_output.iter().map(Vec::len).sum::<usize>() > MAX_EARLY_OUTPUT_BYTES
                || is_late && !self.spec.stdin_once
            {
                // Discard the whole buffer, since a truncated replay would mislead. The log has everything.
                self.early_output = None;
            }
        }
        n > 0
    }

    fn log(&mut self, entries: &[u8]) {
        if entries.is_empty() {
            return;
        }
        if let Some(Err(e)) = self.log.as_mut().map(|log| log.write(entries)) {
            tracing::error!(log = %self.spec.log_path.display(), error = %e, "log lines lost");
        }
    }

    /// Attaches a client, making the shim's pipe ends non-blocking.
    pub fn attach(
        &mut self,
        connection: u64,
        stdin: Option<OwnedFd>,
        outputs: Vec<(Stream, OwnedFd)>,
    ) -> io::Result<()> {
        for fd in stdin.iter().chain(outputs.iter().map(|(_, fd)| fd)) {
            set_nonblocking(fd)?;
        }
        let mut early_output = self.early_output.take().unwrap_or_default();
        let with_backlog =
            |(stream, fd): (Stream, OwnedFd)| (stream, fd, std::mem::take(&mut early_output[stream as usize]));
        let outputs = outputs.into_iter().map(with_backlog).collect();
        self.attached.push(AttachedClient { connection, stdin, is_detaching: false, outputs, stuck_since: None });
        Ok(())
    }

    /// Whether more client input can be read.
    pub fn accepts_input(&self) -> bool {
        self.pending_input.is_empty() && self.input.is_some()
    }

    /// Returns the descriptor that pending input waits for.
    pub fn blocked_input(&self) -> Option<BorrowedFd<'_>> {
        if self.pending_input.is_empty() { None } else { self.input.as_ref().map(AsFd::as_fd) }
    }

    /// Forwards input from client `index`.
    pub fn read_input(&mut self, index: usize) {
        let mut chunk = [0u8; READ_BYTES];
        let Some(client) = self.attached.get_mut(index) else { return };
        let Some(stdin) = &client.stdin else { return };
        match nix::unistd::read(stdin, &mut chunk) {
            Ok(n) if n > 0 => {
                self.pending_input.extend_from_slice(&chunk[..n]);
                self.write_input();
            }
            Err(Errno::EAGAIN | Errno::EINTR) => {}
            _ => {
                client.stdin = None;
                if self.spec.stdin_once && !self.spec.terminal {
                    self.input = None;
                } else {
                    client.is_detaching = true;
                }
            }
        }
    }

    pub fn write_input(&mut self) {
        let Some(input) = &self.input else {
            self.pending_input = Vec::new();
            return;
        };
        match nix::unistd::write(input, &self.pending_input) {
            Ok(n) => drop(self.pending_input.drain(..n)),
            Err(Errno::EAGAIN | Errno::EINTR) => {}
            Err(_) => self.pending_input = Vec::new(),
        }
    }

    /// Flushes output to attached clients, dropping those that are stuck or gone.
    pub fn flush_attached(&mut self) {
        self.attached.retain_mut(AttachedClient::flush);
    }

    /// Removes the detaching clients that have received their backlog, and returns their connections.
    pub fn take_detached(&mut self) -> impl Iterator<Item = u64> {
        let is_done = |client: &mut AttachedClient| client.is_detaching && client.blocked_outputs().next().is_none();
        self.attached.extract_if(.., is_done).map(|client| client.connection)
    }

    /// Drops the client of a closed connection. With `stdinOnce`, one such client stays until its input has been read
    /// to the end, which closes the container's stdin.
    pub fn disconnect(&mut self, connection: u64) {
        let Some(index) = self.attached.iter().position(|client| client.connection == connection) else { return };
        let mut client = self.attached.remove(index);
        let is_first = self.attached.iter().all(|other| !other.outputs.is_empty());
        if self.spec.stdin_once && !self.spec.terminal && client.stdin.is_some() && is_first {
            client.outputs.clear();
            self.attached.insert(index, client);
        }
    }

    /// Whether an attached client's backlog requires backpressure.
    pub fn is_backpressured(&self) -> bool {
        self.attached.iter().any(AttachedClient::is_behind)
    }

    /// Handles the init process's exit: kills the rest, drains output and records the exit.
    pub fn finish(&mut self, paths: &Paths, cgroups: &Cgroups, status: ExitStatus, now: Timestamp) {
        // Kill the rest of the cgroup: unless the container has its own PID namespace, children outlive the init
        // process.
        cgroups.kill_once(&self.spec.cgroup);
        let oom_killed = cgroups.oom_kills(&self.spec.cgroup) > 0;
        self.terminal_peer = None;
        let mut drained = 0;
        while !self.outputs.is_empty() && drained < MAX_DRAIN_BYTES {
            let before = self.outputs.len();
            for index in (0..before).rev() {
                if readable(self.outputs[index].fd.as_fd()) {
                    self.read_output(index, now);
                }
            }
            drained += READ_BYTES;
            self.flush_attached();
            if self.outputs.len() == before && !self.outputs.iter().any(|o| readable(o.fd.as_fd())) {
                break;
            }
        }
        // A dying process may still hold a pipe open, so flush partial lines.
        let mut entries = Vec::new();
        self.outputs.iter_mut().for_each(|output| output.lines.finish(output.stream, now, &mut entries));
        self.log(&entries);
        self.flush_final_output();
        let started_at = match self.state {
            RunState::Running { started_at } => Some(started_at),
            RunState::Created | RunState::Exited(_) => None,
        };
        let (code, signal) = (exit_code(status), status.signal());
        // After an OOM kill in the cgroup, any failure of init counts as OOMKilled, since often a child is killed and
        // init fails as a result. A clean exit or one by SIGTERM does not.
        let oom_killed = oom_killed && !matches!(code, 0 | SIGTERM_EXIT_CODE);
        let exit = Exit { code, signal, oom_killed, started_at, finished_at: now };
        if let Err(e) = write_exit(&paths.bundle(&self.spec.container), &exit) {
            tracing::error!(container = %self.spec.container, error = %e, "failed to record container exit");
        }
        self.state = RunState::Exited(exit);
        self.pid = None;
        self.input = None;
        self.pending_input = Vec::new();
        self.outputs = Vec::new();
        self.attached = Vec::new();
        self.early_output = None;
        self.log = None;
    }
}

impl Container {
    /// Briefly waits for attached clients to receive all output.
    fn flush_final_output(&mut self) {
        let deadline = Instant::now() + FLUSH_TIMEOUT;
        loop {
            self.flush_attached();
            let mut blocked: Vec<PollFd> =
                self.attached.iter().flat_map(AttachedClient::blocked_outputs).map(writable).collect();
            let remaining = deadline.saturating_duration_since(Instant::now());
            if blocked.is_empty() || remaining.is_zero() {
                return;
            }
            let timeout = PollTimeout::try_from(remaining).unwrap_or(PollTimeout::ZERO);
            if poll(&mut blocked, timeout).is_err_and(|e| e != Errno::EINTR) {
                return;
            }
        }
    }
}

/// Returns the exit code as a shell reports it.
pub fn exit_code(status: ExitStatus) -> i32 {
    status.code().or(status.signal().map(|signal| 128 + signal)).unwrap_or(255)
}

fn writable(fd: BorrowedFd<'_>) -> PollFd<'_> {
    PollFd::new(fd, PollFlags::POLLOUT)
}

impl AttachedClient {
    fn push(&mut self, stream: Stream, data: &[u8]) {
        for (_, _, backlog) in self.outputs.iter_mut().filter(|(s, _, _)| *s == stream) {
            backlog.extend_from_slice(data);
        }
    }

    fn is_behind(&self) -> bool {
        self.outputs.iter().any(|(_, _, backlog)| backlog.len() > MAX_BACKLOG_BYTES)
    }

    /// Returns `false` when the client should be dropped.
    fn flush(&mut self) -> bool {
        let mut progress = false;
        self.outputs.retain_mut(|(_, fd, backlog)| {
            if backlog.is_empty() {
                return true;
            }
            match nix::unistd::write(&*fd, backlog) {
                Ok(n) => {
                    progress |= n > 0;
                    backlog.drain(..n);
                    true
                }
                Err(e) => matches!(e, Errno::EAGAIN | Errno::EINTR),
            }
        });
        self.stuck_since =
            if progress || !self.is_behind() { None } else { self.stuck_since.or_else(|| Some(Instant::now())) };
        if self.stuck_since.is_some_and(|since| since.elapsed() > STUCK_CLIENT_TIMEOUT) {
            return false;
        }
        self.stdin.is_some() || self.is_detaching || !self.outputs.is_empty()
    }

    /// Returns the descriptors with pending output.
    pub fn blocked_outputs(&self) -> impl Iterator<Item = BorrowedFd<'_>> {
        self.outputs.iter().filter(|(_, _, backlog)| !backlog.is_empty()).map(|(_, fd, _)| fd.as_fd())
    }
}

/// The shim's own descriptors beyond the three streams.
fn open_descriptors() -> io::Result<Vec<RawFd>> {
    let entries = fs::read_dir("/proc/self/fd")?.flatten();
    let mut fds: Vec<RawFd> =
        entries.filter_map(|e| e.file_name().to_str()?.parse().ok()).filter(|fd| *fd > 2).collect();
    // Leave out the descriptor used for the listing, which is closed by now.
    // SAFETY: F_GETFD of any number is harmless.
    fds.retain(|fd| unsafe { nix::libc::fcntl(*fd, nix::libc::F_GETFD) } >= 0);
    Ok(fds)
}

/// Whether the container's bounding set has `CAP_SYS_PTRACE`. Assumes so if the config is unreadable.
pub fn may_trace(bundle: &Path) -> bool {
    let Ok(spec) = Spec::load(bundle.join("config.json")) else { return true };
    let bounding = spec.process().as_ref().and_then(|p| p.capabilities().as_ref()?.bounding().as_ref());
    bounding.is_none_or(|set| set.contains(&Capability::SysPtrace))
}

/// Builds the error for an init process that was OOM-killed while starting.
pub fn oom_error(bundle: &Path) -> SpawnError {
    let spec = Spec::load(bundle.join("config.json")).ok();
    let limit = spec.and_then(|spec| spec.linux().as_ref()?.resources().as_ref()?.memory().as_ref()?.limit());
    let message = match limit {
        Some(bytes) => format!("its memory limit of {bytes} bytes is too small for the container to start"),
        None => "there is too little memory for the container to start".to_owned(),
    };
    SpawnError { code: Some(SIGKILL_EXIT_CODE), message }
}

/// The whole chain of an error's causes on one line.
fn describe(error: &LibcontainerError) -> String {
    let mut text = error.to_string();
    let mut source = std::error::Error::source(error);
    while let Some(cause) = source {
        let cause_text = cause.to_string();
        if !text.contains(&cause_text) {
            text = format!("{text}: {cause_text}");
        }
        source = cause.source();
    }
    text
}

fn pipe() -> nix::Result<(OwnedFd, OwnedFd)> {
    nix::unistd::pipe2(OFlag::O_CLOEXEC)
}

fn set_nonblocking(fd: &OwnedFd) -> io::Result<()> {
    let flags = OFlag::from_bits_truncate(fcntl(fd, FcntlArg::F_GETFL)?);
    fcntl(fd, FcntlArg::F_SETFL(flags | OFlag::O_NONBLOCK))?;
    Ok(())
}

fn readable(fd: BorrowedFd) -> bool {
    let mut set = [PollFd::new(fd, PollFlags::POLLIN)];
    poll(&mut set, PollTimeout::ZERO).is_ok_and(|n| n > 0)
}

/// Sets `oom_score_adj`. Without CAP_SYS_RESOURCE it cannot be lowered, and stays unchanged.
pub fn set_oom_score(pid: Pid, score: i32) {
    let _ = fs::write(format!("/proc/{pid}/oom_score_adj"), score.to_string());
}

/// Reads up to 1 MiB of a file in the pod's directory.
pub fn read_small(path: &Path) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    fs::File::open(path)?.take(1 << 20).read_to_end(&mut bytes)?;
    Ok(bytes)
}
