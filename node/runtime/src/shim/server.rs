//! The loop: one `poll` over the socket, the connections, the children and their streams.

use std::{
    collections::{BTreeMap, HashMap},
    io,
    os::{
        fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd},
        unix::{
            net::{UnixListener, UnixStream},
            process::ExitStatusExt,
        },
    },
    path::PathBuf,
    process::ExitStatus,
    time::{Duration, Instant},
};

use host::{
    cgroup::{Cgroups, FREEZE_TIMEOUT},
    malloc_trim, pty,
};
use jiff::Timestamp;
use nix::{
    errno::Errno,
    libc,
    poll::{PollFd, PollFlags, PollTimeout, poll},
    sys::{
        signal::{SigSet, Signal, kill, killpg},
        signalfd::{SfdFlags, SignalFd},
        wait::waitpid,
    },
    unistd::Pid,
};

use super::{
    container::{self, Container, Paths, exit_code},
    error_capture::{Tail, plain_cause},
    exec::{self, RunningContainer},
    executor::SpawnError,
    log::Stream,
    staging::EmptyNamespace,
};
use crate::protocol::{
    Create, FrameReader, NAMESPACES_DIR, OnHangup, Request, RunState, SandboxSpec, ShimContainer, ShimResponse, send,
};

/// The agent keeps one connection, and one for each running exec and attach.
const MAX_CONNECTIONS: usize = 256;
/// A killed process that has not exited within this time is stuck in the kernel.
const KILL_DEADLINE: Duration = Duration::from_secs(10);
const KILL_RETRY_INTERVAL: Duration = Duration::from_millis(1);

/// libcontainer's log message for a process that died before reporting.
const DIED_SILENTLY: &str = "BrokenChannel";
/// Its message for a process that could not join the cgroup for lack of memory.
const CGROUP_JOIN_OOM: &str = "failed to add task to cgroup: out of memory";
/// Its message for a memory limit below the init process's usage.
const MEMORY_LIMIT_TOO_LOW: &str = "MemoryController(UnableToSet";

/// Milliseconds between checks of clients that do not read.
const RECHECK_MILLIS: u16 = 1000;

struct Connection {
    socket: UnixStream,
    inbox: FrameReader,
    /// Whether the connection is notified of container exits.
    subscribed: bool,
}

/// A process started in a container.
struct Exec {
    connection: u64,
    on_hangup: OnHangup,
}

/// An exec request.
struct ExecRequest {
    connection: u64,
    on_hangup: OnHangup,
    container: String,
    /// The name of the process file in the container's bundle.
    process: String,
    /// `None` if the process gets a terminal.
    streams: Option<Vec<OwnedFd>>,
}

pub struct Server {
    dir: PathBuf,
    sandbox: SandboxSpec,
    cgroups: Cgroups,
    empty_namespace: Option<EmptyNamespace>,
    errors: Tail,
    /// The outcome of the namespace setup: the holder of a shared PID namespace, if any, or the error.
    ready: Result<Option<Pid>, String>,
    connections: BTreeMap<u64, Connection>,
    next_connection: u64,
    containers: BTreeMap<String, Container>,
    execs: HashMap<Pid, Exec>,
    sigchld: SignalFd,
    shutdown: bool,
}

/// The owner of a polled descriptor.
enum PollSource {
    Listener,
    Children,
    Connection(u64),
    /// A container's name and an index into its `outputs`.
    Output(String, usize),
    /// A container's name and the index of the attached client whose stdin is readable.
    Input(String, usize),
    StdinWritable(String),
    ClientWritable,
}

impl Server {
    pub fn new(
        dir: PathBuf,
        sandbox: SandboxSpec,
        cgroups: Cgroups,
        empty_namespace: Option<EmptyNamespace>,
        errors: Tail,
        ready: Result<Option<Pid>, String>,
    ) -> io::Result<Server> {
        let mut mask = SigSet::empty();
        mask.add(Signal::SIGCHLD);
        mask.thread_block()?;
        let sigchld = SignalFd::with_flags(&mask, SfdFlags::SFD_CLOEXEC | SfdFlags::SFD_NONBLOCK)?;
        Ok(Server {
            dir,
            sandbox,
            cgroups,
            empty_namespace,
            errors,
            ready,
            connections: BTreeMap::new(),
            next_connection: 0,
            containers: BTreeMap::new(),
            execs: HashMap::new(),
            sigchld,
            shutdown: false,
        })
    }

    /// Serves until a `Shutdown` request.
    pub fn serve(mut self, listener: UnixListener) -> io::Result<()> {
        while !self.shutdown {
            for source in self.wait(&listener)? {
                self.dispatch(&listener, source);
            }
            let mut detached = Vec::new();
            for container in self.containers.values_mut() {
                container.flush_attached();
                detached.extend(container.take_detached());
            }
            for id in detached {
                self.send(id, &ShimResponse::Ended { code: 0 }, None);
            }
        }
        self.shut_down();
        Ok(())
    }

    fn wait(&self, listener: &UnixListener) -> io::Result<Vec<PollSource>> {
        let mut sources = vec![PollSource::Listener, PollSource::Children];
        let mut poll_fds = vec![poll_readable(listener.as_fd()), poll_readable(self.sigchld.as_fd())];
        for (id, connection) in &self.connections {
            sources.push(PollSource::Connection(*id));
            poll_fds.push(poll_readable(connection.socket.as_fd()));
        }
        for (name, container) in &self.containers {
            // Poll no output while a slow attached client holds the container back. Otherwise iterate in reverse: a
            // stream is removed at EOF, which would shift the later indices.
            let polled_outputs = if container.is_backpressured() { 0 } else { container.outputs.len() };
            for (index, stream) in container.outputs.iter().enumerate().take(polled_outputs).rev() {
                sources.push(PollSource::Output(name.clone(), index));
                poll_fds.push(poll_readable(stream.fd.as_fd()));
            }
            if let Some(fd) = container.blocked_input() {
                sources.push(PollSource::StdinWritable(name.clone()));
                poll_fds.push(PollFd::new(fd, PollFlags::POLLOUT));
            }
            for (index, client) in container.attached.iter().enumerate() {
                if let Some(stdin) = client.stdin.as_ref().filter(|_| container.accepts_input()) {
                    sources.push(PollSource::Input(name.clone(), index));
                    poll_fds.push(poll_readable(stdin.as_fd()));
                }
                for fd in client.blocked_outputs() {
                    sources.push(PollSource::ClientWritable);
                    poll_fds.push(PollFd::new(fd, PollFlags::POLLOUT));
                }
            }
        }
        // While a client holds a container back, poll with a timeout, so that the client is dropped if it stays stuck.
        let is_backpressured = self.containers.values().any(Container::is_backpressured);
        match poll(&mut poll_fds, if is_backpressured { RECHECK_MILLIS.into() } else { PollTimeout::NONE }) {
            Ok(_) | Err(Errno::EINTR) => {}
            Err(e) => return Err(e.into()),
        }
        let ready: Vec<PollFlags> = poll_fds.iter().map(|p| p.revents().unwrap_or(PollFlags::empty())).collect();
        Ok(sources.into_iter().zip(ready).filter(|(_, flags)| !flags.is_empty()).map(|(s, _)| s).collect())
    }

    fn dispatch(&mut self, listener: &UnixListener, source: PollSource) {
        match source {
            PollSource::Listener => self.accept(listener),
            PollSource::Children => {
                while let Ok(Some(_)) = self.sigchld.read_signal() {}
                self.reap();
            }
            PollSource::Connection(id) => self.read_requests(id),
            PollSource::Output(name, index) => {
                let now = Timestamp::now();
                if let Some(container) = self.containers.get_mut(&name) {
                    container.read_output(index, now);
                }
            }
            PollSource::Input(name, index) => {
                if let Some(container) = self.containers.get_mut(&name) {
                    container.read_input(index);
                }
            }
            PollSource::StdinWritable(name) => {
                if let Some(container) = self.containers.get_mut(&name) {
                    container.write_input();
                }
            }
            // Nothing to do here: `serve` flushes attached clients after every poll.
            PollSource::ClientWritable => {}
        }
    }

    fn accept(&mut self, listener: &UnixListener) {
        while let Ok((socket, _)) = listener.accept() {
            if self.connections.len() >= MAX_CONNECTIONS || socket.set_nonblocking(true).is_err() {
                continue;
            }
            self.next_connection += 1;
            let connection = Connection { socket, inbox: FrameReader::default(), subscribed: false };
            self.connections.insert(self.next_connection, connection);
        }
    }

    fn read_requests(&mut self, id: u64) {
        let Some(connection) = self.connections.get_mut(&id) else { return };
        match connection.inbox.fill(connection.socket.as_fd()) {
            Ok(true) => {}
            Err(e) if e.kind() == io::ErrorKind::WouldBlock => return,
            _ => return self.hang_up(id),
        }
        loop {
            let Some(connection) = self.connections.get_mut(&id) else { return };
            match connection.inbox.next_message::<Request>() {
                Ok(Some(request)) => {
                    let fds = std::mem::take(&mut connection.inbox.fds);
                    self.handle_request(id, request, fds);
                }
                Ok(None) => break,
                Err(_) => return self.hang_up(id),
            }
        }
        malloc_trim::trim_heap();
    }

    fn handle_request(&mut self, id: u64, request: Request, fds: Vec<OwnedFd>) {
        let log_offset = self.errors.mark();
        let result: Result<Option<OwnedFd>, SpawnError> = match request {
            Request::Ready => self.ready.as_ref().map(|_| None).map_err(|e| SpawnError::other(e.clone())),
            Request::Create(spec) => self.create(spec, log_offset).map(|()| None),
            Request::Start { container } => self.start(&container).map(|()| None),
            Request::Signal { container, signal } => {
                self.signal(&container, signal).map(|()| None).map_err(SpawnError::other)
            }
            Request::Remove { container } => self.remove(&container).map(|()| None).map_err(SpawnError::other),
            Request::Status => {
                let response = ShimResponse::Status { containers: self.status() };
                return self.send(id, &response, None);
            }
            Request::Subscribe => {
                if let Some(connection) = self.connections.get_mut(&id) {
                    connection.subscribed = true;
                }
                Ok(None)
            }
            Request::Exec { container, process, terminal, on_hangup } => {
                let streams = if terminal { None } else { Some(fds) };
                let exec_request = ExecRequest { connection: id, on_hangup, container, process, streams };
                match self.exec(exec_request) {
                    Err(SpawnError { code: Some(code), message }) => {
                        return self.send(id, &ShimResponse::NotRun { code, message }, None);
                    }
                    result => result,
                }
            }
            Request::Attach { container, stdin, stdout, stderr } => {
                let attached = self.attach(id, &container, [stdin, stdout, stderr], fds);
                attached.map(|()| None).map_err(SpawnError::other)
            }
            Request::Resize { container, columns, rows } => {
                self.resize(&container, columns, rows).map(|()| None).map_err(SpawnError::other)
            }
            Request::Shutdown => {
                self.shutdown = true;
                return;
            }
        };
        match result {
            Ok(fd) => self.send(id, &ShimResponse::Done, fd.as_ref()),
            Err(SpawnError { code: Some(_), message }) => self.send(id, &ShimResponse::Failed { message }, None),
            // libcontainer returns only a generic error and logs the cause.
            Err(SpawnError { code: None, message }) => {
                let message = plain_cause(&self.errors.since(log_offset)).unwrap_or(message);
                self.send(id, &ShimResponse::Failed { message }, None);
            }
        }
    }

    fn find(&mut self, container: &str) -> Result<&mut Container, String> {
        self.containers.get_mut(container).ok_or_else(|| format!("container {container} not found"))
    }

    fn create(&mut self, spec: Create, log_offset: u64) -> Result<(), SpawnError> {
        if let Err(e) = &self.ready {
            return Err(SpawnError::other(e.clone()));
        }
        if self.containers.contains_key(&spec.container) {
            return Err(SpawnError::other(format!("container {} exists", spec.container)));
        }
        let name = spec.container.clone();
        let cgroup = spec.cgroup.clone();
        let frozen = self.freeze_tracers().map_err(SpawnError::other)?;
        let created = Container::create(&Paths { pod: &self.dir }, &self.sandbox, self.empty_namespace.as_ref(), spec);
        for tracer in frozen {
            self.cgroups.thaw(&tracer);
        }
        match created {
            Ok(container) => {
                // An external runtime places its exec processes itself, and they must be where the first one is.
                let is_ours = container.external_runtime.is_none() || self.cgroups.is_emulated();
                let registered = container
                    .pid
                    .filter(|_| is_ours)
                    .map_or(Ok(()), |init| self.cgroups.register_container(&cgroup, init));
                self.containers.insert(name.clone(), container);
                if let Err(error) = registered {
                    self.remove(&name).map_err(SpawnError::other)?;
                    return Err(SpawnError::new("track the container's processes", error));
                }
                self.cgroups.wait_until_thawed(&cgroup);
                Ok(())
            }
            Err(e) => {
                let failed_from_oom = e.code.is_none() && self.failed_from_oom(log_offset);
                // libcontainer does not clean up after all of its own failures.
                self.clean_up(&name, &cgroup);
                Err(if failed_from_oom { container::oom_error(&Paths { pod: &self.dir }.bundle(&name)) } else { e })
            }
        }
    }

    /// Whether a create failed for lack of memory. libcontainer has removed the cgroup and its OOM count, so this is
    /// inferred from a silently killed process, a failed cgroup join, or a memory limit that could not be set.
    fn failed_from_oom(&mut self, log_offset: u64) -> bool {
        let child_was_sigkilled = self.reap();
        let log = self.errors.since(log_offset);
        let cause = plain_cause(&log).unwrap_or_default();
        child_was_sigkilled && cause.contains(DIED_SILENTLY)
            || cause == CGROUP_JOIN_OOM
            || log.contains(MEMORY_LIMIT_TOO_LOW)
    }

    fn start(&mut self, name: &str) -> Result<(), SpawnError> {
        let dir = self.dir.clone();
        let container = self.find(name).map_err(SpawnError::other)?;
        let started = container.start(&Paths { pod: &dir }, Timestamp::now());
        let cgroup = container.spec.cgroup.clone();
        started.map_err(|e| match self.cgroups.oom_kills(&cgroup) {
            0 => e,
            _ => container::oom_error(&Paths { pod: &dir }.bundle(name)),
        })
    }

    /// Freezes containers with CAP_SYS_PTRACE while another is created. In a shared PID namespace they could reach the
    /// host's files through the new process's `/proc/<pid>/root`. Returns the cgroups that the caller must thaw.
    fn freeze_tracers(&self) -> Result<Vec<String>, String> {
        let mut frozen = Vec::new();
        if !self.dir.join(NAMESPACES_DIR).join("pid").exists() {
            return Ok(frozen);
        }
        let paths = Paths { pod: &self.dir };
        let can_trace = |name: &String| container::may_trace(&paths.bundle(name));
        for (_, container) in self.containers.iter().filter(|(name, c)| c.pid.is_some() && can_trace(name)) {
            let cgroup_path = container.spec.cgroup.clone();
            if let Err(e) = self.cgroups.freeze(&cgroup_path, FREEZE_TIMEOUT) {
                self.cgroups.thaw(&cgroup_path);
                frozen.iter().for_each(|cgroup_path: &String| self.cgroups.thaw(cgroup_path));
                return Err(format!("failed to freeze a container of this pod that has CAP_SYS_PTRACE: {e}"));
            }
            frozen.push(cgroup_path);
        }
        Ok(frozen)
    }

    fn signal(&mut self, container: &str, signal: i32) -> Result<(), String> {
        let Some(pid) = self.find(container)?.pid else { return Ok(()) };
        // SAFETY: `kill` takes only integers. libc is called directly because nix's `Signal` has no real-time signals.
        match Errno::result(unsafe { libc::kill(pid.as_raw(), signal) }) {
            Ok(_) | Err(Errno::ESRCH) => Ok(()),
            Err(Errno::EINVAL) => Err(format!("signal {signal} does not exist")),
            Err(e) => Err(format!("kill {pid}: {e}")),
        }
    }

    fn remove(&mut self, name: &str) -> Result<(), String> {
        let Some(container) = self.containers.get(name) else { return Ok(()) };
        let cgroup = container.spec.cgroup.clone();
        self.stop(name, &cgroup)?;
        if let Some(runtime) = self.containers.remove(name).and_then(|container| container.external_runtime)
            && let Err(e) = runtime.delete()
        {
            tracing::error!(container = name, error = %e, "failed to delete container");
        }
        self.clean_up(name, &cgroup);
        Ok(())
    }

    /// Kills until the container's first process has been reaped.
    fn stop(&mut self, name: &str, cgroup: &str) -> Result<(), String> {
        let deadline = Instant::now() + KILL_DEADLINE;
        while let Some(pid) = self.containers.get(name).and_then(|c| c.pid) {
            let _ = kill(pid, Signal::SIGKILL);
            self.cgroups.kill_once(cgroup);
            // Reap exec'd processes too: a PID namespace does not end, and its first process does not exit, until they
            // are reaped.
            self.reap();
            if Instant::now() > deadline {
                return Err(format!("process {pid} did not exit after SIGKILL"));
            }
            std::thread::sleep(KILL_RETRY_INTERVAL);
        }
        Ok(())
    }

    fn clean_up(&mut self, name: &str, cgroup: &str) {
        if let Err(e) = self.cgroups.remove(cgroup) {
            tracing::error!(error = %e, "failed to remove cgroup");
        }
        let state = Paths { pod: &self.dir }.oci().join(name);
        if let Err(e) = host::util::fs_tree::remove(&state) {
            tracing::error!(path = %state.display(), error = %e, "failed to remove container state");
        }
    }

    fn status(&self) -> Vec<ShimContainer> {
        let summarize = |(name, c): (&String, &Container)| ShimContainer {
            container: name.clone(),
            pid: c.pid.map(Pid::as_raw),
            state: c.state.clone(),
        };
        self.containers.iter().map(summarize).collect()
    }

    fn exec(&mut self, exec_request: ExecRequest) -> Result<Option<OwnedFd>, SpawnError> {
        let dir = self.dir.clone();
        let container = self.find(&exec_request.container).map_err(SpawnError::other)?;
        let Some(init) = container.pid.filter(|_| matches!(container.state, RunState::Running { .. })) else {
            return Err(SpawnError::other(format!("container {} is not running", exec_request.container)));
        };
        let (cgroup, oom_score_adj) = (container.spec.cgroup.clone(), container.spec.oom_score_adj);
        let external_runtime = container.external_runtime.clone();
        let streams = match exec_request.streams {
            None => None,
            Some(fds) => Some(
                <[OwnedFd; 3]>::try_from(fds)
                    .map_err(|_| SpawnError::other("expected stdin, stdout and stderr descriptors".to_owned()))?,
            ),
        };
        let bundle = Paths { pod: &dir }.bundle(&exec_request.container);
        container.keyring.join(&bundle)?;
        let running = RunningContainer {
            init,
            bundle: &bundle,
            cgroups: &self.cgroups,
            cgroup: &cgroup,
            oom_score_adj,
            id_range: self.sandbox.id_range,
            external_runtime: external_runtime.as_ref(),
        };
        let started = exec::exec(&running, &exec_request.process, streams);
        let _ = std::fs::remove_file(bundle.join(&exec_request.process));
        let started = started?;
        self.execs.insert(started.pid, Exec { connection: exec_request.connection, on_hangup: exec_request.on_hangup });
        Ok(started.terminal)
    }

    /// Attaches a client. `requested` says which of stdin, stdout and stderr it wants; `fds` holds one descriptor for
    /// each of those.
    fn attach(&mut self, connection: u64, name: &str, requested: [bool; 3], fds: Vec<OwnedFd>) -> Result<(), String> {
        let container = self.find(name)?;
        if matches!(container.state, RunState::Exited(_)) {
            return Err(format!("container {name} has exited"));
        }
        let mut fds = fds.into_iter();
        let mut next = |requested: bool| if requested { fds.next() } else { None };
        let (stdin, stdout, stderr) = (next(requested[0]), next(requested[1]), next(requested[2]));
        let outputs = [(Stream::Stdout, stdout), (Stream::Stderr, stderr)];
        let outputs = outputs.into_iter().filter_map(|(stream, fd)| Some((stream, fd?))).collect();
        container.attach(connection, stdin, outputs).map_err(|e| format!("attach: {e}"))
    }

    fn resize(&mut self, name: &str, columns: u16, rows: u16) -> Result<(), String> {
        let container = self.find(name)?;
        let terminal = container.terminal().ok_or_else(|| format!("container {name} has no terminal"))?;
        pty::resize(terminal, columns, rows).map_err(|e| format!("resize: {e}"))
    }

    /// Reaps all exited children. Returns whether a child that belongs to no container yet was killed by SIGKILL.
    fn reap(&mut self) -> bool {
        let mut child_was_sigkilled = false;
        loop {
            let mut status = 0;
            // SAFETY: the kernel writes one integer to `status`. libc is called directly because nix's `waitpid` would
            // lose a child that was killed by a real-time signal.
            let pid = match Errno::result(unsafe { libc::waitpid(-1, &mut status, libc::WNOHANG) }) {
                Err(Errno::EINTR) => continue,
                Ok(0) | Err(_) => return child_was_sigkilled,
                Ok(pid) => Pid::from_raw(pid),
            };
            let status = ExitStatus::from_raw(status);
            if status.stopped_signal().is_some() {
                continue;
            }
            if let Some(exec) = self.execs.remove(&pid) {
                self.send(exec.connection, &ShimResponse::Ended { code: exit_code(status) }, None);
                continue;
            }
            let name = self.containers.iter().find(|(_, c)| c.pid == Some(pid)).map(|(name, _)| name.clone());
            match name {
                Some(name) => self.container_ended(&name, status),
                None => child_was_sigkilled |= status.signal() == Some(libc::SIGKILL),
            }
        }
    }

    fn container_ended(&mut self, name: &str, status: ExitStatus) {
        let Some(container) = self.containers.get_mut(name) else { return };
        let clients: Vec<u64> = container.attached.iter().map(|a| a.connection).collect();
        container.finish(&Paths { pod: &self.dir }, &self.cgroups, status, Timestamp::now());
        let response = ShimResponse::Exited {
            container: name.to_owned(),
            name: container.spec.name.clone(),
            attempt: container.spec.attempt,
        };
        let subscribers: Vec<u64> = self.connections.iter().filter(|(_, c)| c.subscribed).map(|(id, _)| *id).collect();
        for id in subscribers {
            self.send(id, &response, None);
        }
        for id in clients {
            self.send(id, &ShimResponse::Ended { code: exit_code(status) }, None);
        }
        malloc_trim::trim_heap();
    }

    fn send(&mut self, id: u64, response: &ShimResponse, fd: Option<&OwnedFd>) {
        let Some(connection) = self.connections.get(&id) else { return };
        let fds: Vec<i32> = fd.iter().map(|fd| fd.as_raw_fd()).collect();
        if send(connection.socket.as_fd(), response, &fds).is_err() {
            self.hang_up(id);
        }
    }

    fn hang_up(&mut self, id: u64) {
        self.connections.remove(&id);
        for (pid, exec) in &self.execs {
            if exec.connection == id && exec.on_hangup == OnHangup::Kill {
                // Kill the whole group, since it is usually a child that hangs. A just-started process has no group
                // yet.
                let _ = killpg(*pid, Signal::SIGKILL).or_else(|_| kill(*pid, Signal::SIGKILL));
            }
        }
        for container in self.containers.values_mut() {
            container.disconnect(id);
        }
    }

    fn shut_down(&mut self) {
        let names: Vec<String> = self.containers.keys().cloned().collect();
        for name in names {
            if let Err(e) = self.remove(&name) {
                tracing::error!(container = %name, error = %e, "failed to remove container");
            }
        }
        if let Ok(Some(holder)) = self.ready {
            let _ = kill(holder, Signal::SIGKILL);
            let _ = waitpid(holder, None);
        }
    }
}

fn poll_readable(fd: BorrowedFd<'_>) -> PollFd<'_> {
    PollFd::new(fd, PollFlags::POLLIN)
}
