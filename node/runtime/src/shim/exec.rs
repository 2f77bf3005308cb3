//! Starts a process in a running container.
//!
//! libcontainer is not used: it enters the PID namespace before the mount namespace, and in between a container with
//! CAP_SYS_PTRACE can reach the host's files through `/proc/<pid>/root`. Here an intermediate child, invisible to the
//! container, enters the namespaces, drops privileges and closes descriptors. Only its own child is created in the PID
//! namespace.
//!
//! Invariant: between `fork` and `execve` nothing needs freeing and nothing is dropped twice: both children end in
//! `execve` or `_exit`.

use std::{
    convert::Infallible,
    ffi::CString,
    fs,
    io::{self, Write},
    os::{
        fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd, RawFd},
        unix::net::UnixStream,
    },
    path::Path,
    time::{Duration, Instant},
};

use host::{capabilities, cgroup::Cgroups, pty};
use libcontainer::oci_spec::runtime::{LinuxSeccomp, Process};
use nix::{
    errno::Errno,
    fcntl::{OFlag, OpenHow, ResolveFlag, openat2},
    libc,
    poll::{PollFd, PollFlags, PollTimeout, poll},
    sched::{CloneFlags, setns},
    sys::{
        signal::{Signal, kill},
        stat::{Mode, SFlag, fstat, major, minor, umask},
        wait::waitpid,
    },
    unistd::{ForkResult, Gid, Pid, Uid, chdir, dup2_stderr, dup2_stdin, dup2_stdout, setsid},
};
use serde::Deserialize;

use super::{
    capability_sets::{permitted, set_capabilities},
    executor::{self, SpawnError},
    external_runtime::ExternalRuntime,
    fork::fork,
    read_json,
    seccomp::Filter,
    streams::{self, Console, Streams},
};
use crate::protocol::IdRange;

/// A slower start means that the container's rootfs hangs.
const START_TIMEOUT: Duration = Duration::from_secs(10);
/// The size limit of a child's error report.
const MAX_REPORT_BYTES: usize = 16 * 1024;
/// The descriptor to which the children move the report socket before closing all higher ones.
const REPORT_FD: RawFd = 3;
/// The byte with which the intermediate child asks to be moved into the container's cgroup, and with which the shim
/// confirms that. No error report starts with it.
const CGROUP_HANDSHAKE: [u8; 1] = [0];
/// The namespaces that every exec enters, in order. The mount namespace hides the host's files.
const NAMESPACES: [(&str, CloneFlags); 6] = [
    ("pid", CloneFlags::CLONE_NEWPID),
    ("ipc", CloneFlags::CLONE_NEWIPC),
    ("uts", CloneFlags::CLONE_NEWUTS),
    ("net", CloneFlags::CLONE_NEWNET),
    ("cgroup", CloneFlags::CLONE_NEWCGROUP),
    ("mnt", CloneFlags::CLONE_NEWNS),
];

/// The container a process is started in.
pub struct RunningContainer<'a> {
    pub init: Pid,
    pub bundle: &'a Path,
    pub cgroups: &'a Cgroups,
    pub cgroup: &'a str,
    pub oom_score_adj: i32,
    /// Set if the pod has a user namespace.
    pub id_range: Option<IdRange>,
    pub external_runtime: Option<&'a ExternalRuntime>,
}

/// A process that was started in a container.
pub struct StartedProcess {
    pub pid: Pid,
    pub terminal: Option<OwnedFd>,
}

/// The part of a container's `config.json` that also applies to exec'd processes.
#[derive(Deserialize)]
struct Config {
    linux: ConfigLinux,
}

#[derive(Deserialize)]
struct ConfigLinux {
    seccomp: Option<LinuxSeccomp>,
}

enum Seccomp {
    Compiled(Filter),
    Profile(LinuxSeccomp),
}

impl Seccomp {
    /// Returns `None` for an unconfined container.
    fn read(bundle: &Path) -> Result<Option<Seccomp>, SpawnError> {
        if let Some(filter) = Filter::read(bundle)? {
            return Ok(Some(Seccomp::Compiled(filter)));
        }
        let config: Config = read_json(&bundle.join("config.json"))?;
        Ok(config.linux.seccomp.map(Seccomp::Profile))
    }

    fn load(&self) -> Result<(), SpawnError> {
        match self {
            Seccomp::Compiled(filter) => filter.load(),
            Seccomp::Profile(profile) => libcontainer::seccomp::initialize_seccomp(profile)
                .map(drop)
                .map_err(|e| SpawnError::other(format!("load the seccomp filter: {e}"))),
        }
    }
}

/// Everything the children need, prepared before the fork.
struct Plan<'a> {
    container: &'a RunningContainer<'a>,
    process: Process,
    argv: Vec<CString>,
    env: Vec<CString>,
    seccomp: Option<Seccomp>,
    namespaces: Vec<(OwnedFd, CloneFlags)>,
    streams: [OwnedFd; 3],
    terminal: bool,
    /// The process's bounding, permitted and effective sets, as a mask.
    capabilities: u64,
}

/// Starts `process_file` (a file in the bundle) with stdin, stdout and stderr, or a terminal of its own.
pub fn exec(
    container: &RunningContainer,
    process_file: &str,
    streams: Option<[OwnedFd; 3]>,
) -> Result<StartedProcess, SpawnError> {
    let process: Process = read_json(&container.bundle.join(process_file))?;
    let (uid, gid) = streams::owner(&process, container.id_range);
    for fd in streams.iter().flatten() {
        streams::chown_pipe(fd, uid, gid).map_err(SpawnError::from_errno("chown the streams"))?;
    }
    if let Some(runtime) = container.external_runtime {
        let console = streams.is_none().then(|| Console::open(container.bundle)).transpose()?;
        let pipes = streams.map(|[stdin, stdout, stderr]| Streams::Pipes { stdin: Some(stdin), stdout, stderr });
        container.cgroups.wait_until_thawed(container.cgroup);
        let pid = runtime.exec(process_file, pipes.unwrap_or(Streams::Terminal))?;
        let terminal = console.map(Console::receive).transpose();
        if terminal.is_err() {
            let _ = kill(pid, Signal::SIGKILL);
        }
        return Ok(StartedProcess { pid, terminal: terminal? });
    }
    let capabilities = capability_mask(&process);
    let (streams, terminal) = match streams {
        Some(streams) => (streams, None),
        None => {
            let (master, slave) =
                open_terminal(container.init, uid).map_err(|e| SpawnError::new("open a terminal", e))?;
            let copy = || slave.try_clone().map_err(|e| SpawnError::new("open a terminal", e));
            ([copy()?, copy()?, copy()?], Some(master))
        }
    };
    let plan = Plan {
        argv: c_strings(process.args().as_deref().unwrap_or_default())?,
        env: c_strings(process.env().as_deref().unwrap_or_default())?,
        seccomp: Seccomp::read(container.bundle)?,
        namespaces: namespaces(container).map_err(|e| SpawnError::new("find the container's namespaces", e))?,
        streams,
        terminal: terminal.is_some(),
        capabilities,
        process,
        container,
    };
    let pid = start(&plan)?;
    Ok(StartedProcess { pid, terminal })
}

fn c_strings(list: &[String]) -> Result<Vec<CString>, SpawnError> {
    let text =
        |s: &String| CString::new(s.as_bytes()).map_err(|_| SpawnError::other("an argument contains NUL".to_owned()));
    list.iter().map(text).collect()
}

fn namespaces(container: &RunningContainer) -> io::Result<Vec<(OwnedFd, CloneFlags)>> {
    let mut out = Vec::with_capacity(NAMESPACES.len());
    // Entering the user namespace drops the host's capabilities, which entering the others may need.
    let user = container.id_range.map(|_| ("user", CloneFlags::CLONE_NEWUSER));
    for (name, flag) in NAMESPACES.into_iter().chain(user) {
        match fs::File::open(format!("/proc/{}/ns/{name}", container.init)) {
            Ok(file) => out.push((file.into(), flag)),
            // A kernel without cgroup namespaces has none to enter.
            Err(e) if e.kind() == io::ErrorKind::NotFound && name == "cgroup" => {}
            Err(e) => return Err(e),
        }
    }
    Ok(out)
}

fn capability_mask(process: &Process) -> u64 {
    let bounding = process.capabilities().as_ref().and_then(|c| c.bounding().as_ref());
    let names: Vec<String> = bounding.into_iter().flatten().map(|c| format!("CAP_{c}")).collect();
    capabilities::mask(&names)
}

/// Opens a terminal in the container's devpts, without following symlinks. Returns the master and slave ends.
fn open_terminal(init: Pid, uid: u32) -> io::Result<(OwnedFd, OwnedFd)> {
    let root = fs::File::open(format!("/proc/{init}/root"))?;
    let how = OpenHow::new()
        .flags(OFlag::O_RDWR | OFlag::O_NOCTTY | OFlag::O_NONBLOCK | OFlag::O_CLOEXEC)
        .resolve(ResolveFlag::RESOLVE_IN_ROOT | ResolveFlag::RESOLVE_NO_SYMLINKS);
    let master = openat2(&root, "dev/pts/ptmx", how)?;
    let meta = fstat(&master)?;
    let is_device = SFlag::from_bits_truncate(meta.st_mode) & SFlag::S_IFMT == SFlag::S_IFCHR;
    // 5:2 is the device number of ptmx.
    if !is_device || (major(meta.st_rdev), minor(meta.st_rdev)) != (5, 2) {
        return Err(io::Error::other("the container's /dev/pts/ptmx is not a pseudo-terminal multiplexer"));
    }

    let peer = pty::open_peer_for(master.as_fd(), uid)?;
    Ok((master, peer))
}

/// A shared page through which the intermediate child reports the PID. Its own child cannot reach it, so a container
/// cannot make the shim track another process.
struct SharedPid(*mut libc::pid_t);

const PAGE_BYTES: usize = 4096;

impl SharedPid {
    fn new() -> nix::Result<SharedPid> {
        let (protection, flags) = (libc::PROT_READ | libc::PROT_WRITE, libc::MAP_SHARED | libc::MAP_ANONYMOUS);
        // SAFETY: a new mapping anywhere; nothing else is touched.
        let page = unsafe { libc::mmap(std::ptr::null_mut(), PAGE_BYTES, protection, flags, -1, 0) };
        if page == libc::MAP_FAILED { Err(Errno::last()) } else { Ok(SharedPid(page.cast())) }
    }

    /// From here on, children of this process do not have the page.
    fn exclude_from_children(&self) -> nix::Result<()> {
        // SAFETY: the page is this value's own.
        Errno::result(unsafe { libc::madvise(self.0.cast(), PAGE_BYTES, libc::MADV_DONTFORK) }).map(drop)
    }

    fn set(&self, pid: libc::pid_t) {
        // SAFETY: the page is aligned and mapped while this value lives; the parent reads it after this process exits.
        unsafe { self.0.write_volatile(pid) }
    }

    fn get(&self) -> Option<Pid> {
        // SAFETY: as above.
        let pid = unsafe { self.0.read_volatile() };
        (pid > 0).then(|| Pid::from_raw(pid))
    }
}

impl Drop for SharedPid {
    fn drop(&mut self) {
        // SAFETY: mapped by `new` and not used elsewhere.
        unsafe { libc::munmap(self.0.cast(), PAGE_BYTES) };
    }
}

/// Forks the intermediate child and waits for the result.
fn start(plan: &Plan) -> Result<Pid, SpawnError> {
    let (reader, writer) = UnixStream::pair().map_err(|e| SpawnError::new("make a socket pair", e))?;
    let shared_pid = SharedPid::new().map_err(SpawnError::from_errno("map a shared page"))?;
    // SAFETY: the shim has one thread, so the child may go on running any code.
    let intermediate = match unsafe { fork() }.map_err(SpawnError::from_errno("fork"))? {
        ForkResult::Child => intermediate_child(plan, &shared_pid, &writer),
        ForkResult::Parent { child } => child,
    };
    drop(writer);
    let RunningContainer { cgroups, cgroup, init, .. } = plan.container;
    let report = read_report(&reader, || cgroups.add_process(cgroup, intermediate, *init));
    if !matches!(report, Ok(Some(_))) {
        let _ = kill(intermediate, Signal::SIGKILL);
    }
    let _ = waitpid(intermediate, None);
    let report = report.map_err(|e| SpawnError::new("join the container's cgroup", e))?;
    // The container can influence the report, but not the PID.
    let failure = report.as_deref().and_then(SpawnError::parse);
    match (failure, shared_pid.get()) {
        (Some(failure), pid) => {
            if let Some(pid) = pid {
                let _ = kill(pid, Signal::SIGKILL);
                let _ = waitpid(pid, None);
            }
            Err(failure)
        }
        (None, Some(pid)) => Ok(pid),
        (None, None) if report.is_none() => {
            Err(SpawnError::other(format!("the process did not start within {START_TIMEOUT:?}")))
        }
        (None, None) => Err(SpawnError::other("the process exited while entering the container".to_owned())),
    }
}

/// Reads the report until both children close the socket; `None` on timeout. Calls `move_to_cgroup` when the
/// intermediate child asks for it.
fn read_report(mut reader: &UnixStream, move_to_cgroup: impl FnOnce() -> io::Result<()>) -> io::Result<Option<String>> {
    let mut move_to_cgroup = Some(move_to_cgroup);
    let deadline = Instant::now() + START_TIMEOUT;
    let mut report = Vec::new();
    let mut chunk = [0u8; 1024];
    while report.len() < MAX_REPORT_BYTES {
        let remaining =
            PollTimeout::try_from(deadline.saturating_duration_since(Instant::now())).unwrap_or(PollTimeout::ZERO);
        match poll(&mut [PollFd::new(reader.as_fd(), PollFlags::POLLIN)], remaining) {
            Ok(0) => return Ok(None),
            Err(Errno::EINTR) => continue,
            Err(_) => break,
            Ok(_) => {}
        }
        match nix::unistd::read(reader, &mut chunk) {
            Ok(0) => break,
            Ok(n) => report.extend_from_slice(&chunk[..n]),
            Err(Errno::EINTR) => {}
            Err(_) => break,
        }
        if let Some(move_to_cgroup) = move_to_cgroup.take_if(|_| report == CGROUP_HANDSHAKE) {
            move_to_cgroup()?;
            reader.write_all(&CGROUP_HANDSHAKE)?;
            report.clear();
        }
    }
    Ok(Some(String::from_utf8_lossy(&report).into_owned()))
}

/// Waits until the shim has moved this process into the container's cgroup.
fn await_cgroup() -> nix::Result<()> {
    // SAFETY: the caller has moved the report socket to this descriptor, which stays open.
    let socket = unsafe { BorrowedFd::borrow_raw(REPORT_FD) };
    nix::unistd::write(socket, &CGROUP_HANDSHAKE)?;
    if nix::unistd::read(socket, &mut [0])? == 0 { Err(Errno::EPIPE) } else { Ok(()) }
}

fn report_and_exit(report: RawFd, report_line: &str) -> ! {
    // SAFETY: the socket stays open for as long as this process lives; it ends here, and nothing is flushed twice.
    unsafe {
        libc::write(report, report_line.as_ptr().cast(), report_line.len());
        libc::_exit(0)
    }
}

fn intermediate_child(plan: &Plan, shared_pid: &SharedPid, writer: &UnixStream) -> ! {
    let mut report = writer.as_raw_fd();
    let Err(error) = enter_and_spawn(plan, shared_pid, &mut report);
    report_and_exit(report, &error.to_line())
}

/// Enters the container, drops privileges, and forks the final process.
fn enter_and_spawn(plan: &Plan, shared_pid: &SharedPid, report: &mut RawFd) -> Result<Infallible, SpawnError> {
    let failed = SpawnError::from_errno;
    // SAFETY: takes numbers only.
    unsafe { libc::prctl(libc::PR_SET_DUMPABLE, 0, 0, 0, 0) };
    // Without CAP_SYS_RESOURCE a score cannot be lowered: then it stays.
    let _ = fs::write("/proc/self/oom_score_adj", plan.container.oom_score_adj.to_string());
    if let Some(profile) = plan.process.apparmor_profile() {
        // Requested while /proc is still the host's. The child inherits the request, which takes effect at `execve`.
        libcontainer::apparmor::apply_profile(profile)
            .map_err(|e| SpawnError::other(format!("apply the AppArmor profile {profile:?}: {e}")))?;
    }
    for (namespace, flag) in &plan.namespaces {
        setns(namespace, *flag).map_err(failed("enter the container's namespaces"))?;
    }
    let [stdin, stdout, stderr] = &plan.streams;
    dup2_stdin(stdin)
        .and_then(|()| dup2_stdout(stdout))
        .and_then(|()| dup2_stderr(stderr))
        .map_err(failed("set the streams"))?;
    // SAFETY: nothing below uses another descriptor than the streams and the report.
    unsafe {
        if *report != REPORT_FD {
            Errno::result(libc::dup3(*report, REPORT_FD, libc::O_CLOEXEC))
                .map_err(failed("duplicate the report socket"))?;
        }
        *report = REPORT_FD;
        libc::syscall(libc::SYS_close_range, REPORT_FD as u32 + 1, u32::MAX, 0u32);
    }
    umask(Mode::from_bits_truncate(0o022));
    become_user(plan)?;
    executor::reset_signals().map_err(failed("reset signals"))?;
    let args = plan.process.args().as_deref().unwrap_or_default();
    let program = executor::find(args.first().map_or("", String::as_str), executor::path_variable(&plan.process))?;
    let program = CString::new(program.as_os_str().as_encoded_bytes())
        .map_err(|_| SpawnError::other("a path contains NUL".to_owned()))?;
    shared_pid.exclude_from_children().map_err(failed("protect the shared page"))?;
    // Only now, because compiling the seccomp filter takes seconds under a low CPU limit.
    await_cgroup().map_err(failed("join the container's cgroup"))?;
    // SAFETY: like fork, except that CLONE_PARENT makes the shim the child's parent; this process has one thread.
    match Errno::result(unsafe { libc::syscall(libc::SYS_clone, libc::CLONE_PARENT | libc::SIGCHLD, 0, 0, 0, 0) }) {
        Ok(0) => {
            // Start the session here, not in the intermediate child, whose exit would hang up the terminal.
            setsid().map_err(failed("begin a session"))?;
            if plan.terminal {
                pty::set_controlling_terminal().map_err(failed("use the terminal"))?;
            }
            let error = nix::unistd::execve(&program, &plan.argv, &plan.env).err().unwrap_or(Errno::UnknownErrno);
            Err(executor::exec_error(&args[0], error))
        }
        Ok(pid) => {
            shared_pid.set(pid as libc::pid_t);
            report_and_exit(*report, "")
        }
        Err(e) => Err(SpawnError::new("fork", e)),
    }
}

/// Sets the working directory, IDs, seccomp filter and capabilities, in an order in which no step forbids the next.
fn become_user(plan: &Plan) -> Result<(), SpawnError> {
    let failed = SpawnError::from_errno;
    let (process, user) = (&plan.process, plan.process.user());
    let cwd = process.cwd();
    let retry_chdir_as_user = match chdir(cwd) {
        Ok(()) => false,
        // The user may have access where root does not, as on NFS.
        Err(Errno::EACCES | Errno::EPERM) => true,
        Err(e) => return Err(SpawnError::new(&format!("chdir to cwd (\"{}\")", cwd.display()), e)),
    };
    for number in (0..=63).filter(|n| plan.capabilities & (1 << n) == 0) {
        // SAFETY: takes numbers only; the kernel returns EINVAL for an unknown capability.
        unsafe { libc::prctl(libc::PR_CAPBSET_DROP, number, 0, 0, 0) };
    }
    // SAFETY: takes numbers only.
    Errno::result(unsafe { libc::prctl(libc::PR_SET_KEEPCAPS, 1, 0, 0, 0) }).map_err(failed("keep capabilities"))?;
    let groups: Vec<Gid> = user.additional_gids().iter().flatten().map(|g| Gid::from_raw(*g)).collect();
    let (uid, gid) = (Uid::from_raw(user.uid()), Gid::from_raw(user.gid()));
    nix::unistd::setgroups(&groups)
        .and_then(|()| nix::unistd::setresgid(gid, gid, gid))
        .and_then(|()| nix::unistd::setresuid(uid, uid, uid))
        .map_err(failed("become the container's user"))?;
    // Changing the user resets the dumpable flag to `fs.suid_dumpable`, so clear it again.
    // SAFETY: takes numbers only.
    unsafe { libc::prctl(libc::PR_SET_DUMPABLE, 0, 0, 0, 0) };
    if retry_chdir_as_user {
        chdir(cwd).map_err(|e| SpawnError::new(&format!("chdir to cwd (\"{}\")", cwd.display()), e))?;
    }
    // Reject a working directory outside the container's root, for which `getcwd` returns no absolute path.
    match nix::unistd::getcwd() {
        Ok(dir) if dir.is_absolute() => {}
        _ => return Err(SpawnError::other("the working directory is outside of the container".to_owned())),
    }
    if process.no_new_privileges() == Some(true) {
        // SAFETY: takes numbers only.
        Errno::result(unsafe { libc::prctl(libc::PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0) })
            .map_err(failed("set no_new_privs"))?;
    }
    if let Some(seccomp) = &plan.seccomp {
        // Installing a filter without no_new_privs needs CAP_SYS_ADMIN. The change of user cleared the effective set,
        // so raise it to the permitted set again first.
        set_capabilities(permitted().map_err(failed("read capabilities"))?).map_err(failed("keep capabilities"))?;
        seccomp.load()?;
    }
    set_capabilities(plan.capabilities).map_err(failed("set capabilities"))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn capability_mask_is_the_bounding_set() {
        let file = json!({"user": {"uid": 0, "gid": 0}, "args": ["ls"], "cwd": "/",
            "capabilities": {"bounding": ["CAP_CHOWN", "CAP_SYS_ADMIN"]}});
        let process: Process = serde_json::from_str(&file.to_string()).expect("a process");
        // CAP_CHOWN is bit 0, and CAP_SYS_ADMIN is bit 21.
        assert_eq!(capability_mask(&process), 1 | 1 << 21);
    }
}
