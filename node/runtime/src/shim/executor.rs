//! The last steps inside a container before `execve`, for init and exec'd processes.
//!
//! Fixes three libcontainer behaviours: init holds the shim's descriptors until its command starts, inherits the shim's
//! signal dispositions, and reports a failed start only in a log.

use std::{
    collections::HashMap,
    ffi::CString,
    fmt,
    os::fd::RawFd,
    path::{Path, PathBuf},
};

use host::pty;
use libcontainer::{
    oci_spec::runtime::{Process, Spec},
    workload::{Executor, ExecutorError, ExecutorSetEnvsError, ExecutorValidationError},
};
use nix::{
    errno::Errno,
    libc,
    sys::{
        signal::{SigSet, SigmaskHow, sigprocmask},
        statfs::{PROC_SUPER_MAGIC, statfs},
    },
};

use super::seccomp::InitFilter;
use crate::protocol::PROGRAM_NAME_ANNOTATION;

const LAST_SIGNAL: i32 = 64;
/// A shell's exit codes for a command that is not executable, and one that is not found.
pub const EXIT_NOT_EXECUTABLE: i32 = 126;
pub const EXIT_NOT_FOUND: i32 = 127;

/// Why a process could not be started.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SpawnError {
    /// The exit code to report. Set if the command or its resource limits caused the failure. If `None`, `message` may be generic, and the shim
    /// looks for the cause in libcontainer's log.
    pub code: Option<i32>,
    pub message: String,
}

impl SpawnError {
    pub fn other(message: String) -> SpawnError {
        SpawnError { code: None, message }
    }

    pub fn new(operation: &str, error: impl Into<std::io::Error>) -> SpawnError {
        let error = error.into();
        // Omit the standard library's error number.
        let text = error.raw_os_error().map_or_else(|| error.to_string(), |n| errno_text(Errno::from_raw(n)));
        SpawnError::other(format!("{operation}: {text}"))
    }

    pub fn from_errno(operation: &str) -> impl Fn(Errno) -> SpawnError {
        move |error| SpawnError::new(operation, error)
    }

    /// Serializes the error for the report pipe; `parse` reads it.
    pub fn to_line(&self) -> String {
        format!("{} {}\n", self.code.unwrap_or(0), self.message.replace('\n', " "))
    }

    pub fn parse(text: &str) -> Option<SpawnError> {
        let (code, message) = text.lines().next()?.split_once(' ')?;
        let code = code.parse().ok().filter(|code| matches!(*code, EXIT_NOT_EXECUTABLE | EXIT_NOT_FOUND));
        Some(SpawnError { code, message: message.to_owned() })
    }
}

impl fmt::Display for SpawnError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

/// Formats an errno in lower case, as Go programs do.
pub fn errno_text(error: Errno) -> String {
    let text = error.desc();
    let mut chars = text.chars();
    let is_capitalized_word = chars.clone().nth(1).is_some_and(char::is_lowercase);
    match chars.next() {
        Some(first) if is_capitalized_word => first.to_lowercase().chain(chars).collect(),
        _ => text.to_owned(),
    }
}

/// Runs the command of a container's first process.
#[derive(Clone, Default)]
pub struct InitExecutor {
    /// The shim's own descriptors, including sockets, which must not leak into the container's init process.
    pub fds_to_close: Vec<RawFd>,
    /// The pipe for reporting a start failure; closed on exec.
    pub report_fd: RawFd,
    /// `None` if libcontainer applies the seccomp profile, or there is none.
    pub filter: Option<InitFilter>,
    /// Whether the streams are a terminal that libcontainer does not know of.
    pub has_host_terminal: bool,
}

impl InitExecutor {
    fn send_report(&self, failure: &SpawnError) {
        let line = failure.to_line();
        // SAFETY: writes from a buffer that outlives the call; a descriptor that is closed is answered with EBADF.
        unsafe { libc::write(self.report_fd, line.as_ptr().cast(), line.len()) };
    }

    /// Closes what libcontainer leaves open until the command starts, including the shim's log and an unmasked /proc.
    /// libcontainer's own sockets stay open, since they deliver the start signal.
    fn close_all(&self) {
        let open = std::fs::read_dir("/proc/self/fd").into_iter().flatten().flatten();
        let open: Vec<RawFd> = open.filter_map(|e| e.file_name().to_str()?.parse().ok()).collect();
        let keep_open = |fd: RawFd| fd <= libc::STDERR_FILENO || fd == self.report_fd || is_socket(fd);
        for fd in open.into_iter().filter(|fd| !keep_open(*fd)).chain(self.fds_to_close.iter().copied()) {
            // SAFETY: nothing uses these descriptors in this process, whose end is `execve` or `_exit`.
            unsafe { libc::close(fd) };
        }
    }

    fn run(&self, spec: &Spec) -> Result<(), SpawnError> {
        let args = arguments(spec)?;
        let argv: Vec<CString> = args
            .iter()
            .map(|a| CString::new(a.as_bytes()).map_err(|_| SpawnError::other("an argument contains NUL".to_owned())))
            .collect::<Result<_, _>>()?;
        let (program, name) = init_program(spec)?;
        let program = CString::new(program.as_os_str().as_encoded_bytes())
            .map_err(|_| SpawnError::other("the command contains NUL".to_owned()))?;
        reset_signals().map_err(SpawnError::from_errno("reset signals"))?;
        // libcontainer has set the variables in a random order.
        let env = spec.process().iter().flat_map(|process| process.env().iter().flatten());
        let env: Vec<CString> = env.filter_map(|entry| CString::new(entry.as_bytes()).ok()).collect();
        Err(exec_error(name, nix::unistd::execve(&program, &argv, &env).err().unwrap_or(Errno::UnknownErrno)))
    }
}

impl Executor for InitExecutor {
    fn exec(&self, spec: &Spec) -> Result<(), ExecutorError> {
        self.run(spec).inspect_err(|failure| self.send_report(failure)).map_err(|e| ExecutorError::Other(e.message))
    }

    fn validate(&self, spec: &Spec) -> Result<(), ExecutorValidationError> {
        let check = || {
            if self.has_host_terminal {
                pty::set_controlling_terminal().map_err(SpawnError::from_errno("use the terminal"))?;
            }
            make_null_stdin_writable();
            // This is the first hook that libcontainer calls after it has dropped privileges.
            if let Some(filter) = &self.filter {
                filter.load()?;
            }
            check_proc(spec)?;
            init_program(spec).map(drop)
        };
        check().inspect_err(|r| self.send_report(r)).map_err(|e| ExecutorValidationError::ArgValidationError(e.message))
    }

    /// Closes inherited descriptors, then sets the environment. The descriptors are closed in this hook because it is
    /// the last step before the container's other processes may see this one.
    fn setup_envs(&self, envs: HashMap<String, String>) -> Result<(), ExecutorSetEnvsError> {
        self.close_all();
        let names: Vec<_> = std::env::vars_os().map(|(name, _)| name).collect();
        // SAFETY: this process has one thread.
        unsafe {
            names.into_iter().for_each(|name| std::env::remove_var(name));
            envs.iter().for_each(|(name, value)| std::env::set_var(name, value));
        }
        Ok(())
    }
}

/// libcontainer reopens a standard input of /dev/null for reading only, unlike runc.
fn make_null_stdin_writable() {
    let is_null = nix::sys::stat::fstat(std::io::stdin()).is_ok_and(|meta| meta.st_rdev == libc::makedev(1, 3));
    if is_null && let Ok(null) = std::fs::File::options().read(true).write(true).open("/dev/null") {
        let _ = nix::unistd::dup2_stdin(null);
    }
}

/// Checks that /proc is the kernel's. A symlink in the image may have redirected a mount there.
fn check_proc(spec: &Spec) -> Result<(), SpawnError> {
    const MOUNTS: &str = "/proc/self/mountinfo";
    // A mount requested over /proc itself passes: the agent accepts one only of the host's /proc, or for a
    // privileged container.
    if requested_mounts(spec).any(|mount_point| mount_point == Path::new("/proc")) {
        return Ok(());
    }
    let is_procfs = statfs(MOUNTS).is_ok_and(|fs| fs.filesystem_type() == PROC_SUPER_MAGIC);
    let mounts = if is_procfs { std::fs::read_to_string(MOUNTS).ok() } else { None };
    let stray = mounts.map_or_else(|| Some("/proc".to_owned()), |mounts| stray_mount(&mounts, spec));
    stray.map_or(Ok(()), |mount_point| {
        Err(SpawnError::other(format!("a mount covers {mount_point}, which belongs to the kernel")))
    })
}

/// Returns the requested mount destinations, except procfs itself.
fn requested_mounts(spec: &Spec) -> impl Iterator<Item = &Path> {
    let mounts = spec.mounts().iter().flatten().filter(|mount| mount.typ().as_deref() != Some("proc"));
    mounts.map(|mount| mount.destination().as_path())
}

/// Finds a mount at or below /proc that is not procfs, not requested, and not one of the spec's `maskedPaths`.
fn stray_mount(mountinfo: &str, spec: &Spec) -> Option<String> {
    let masks = spec.linux().iter().flat_map(|linux| linux.masked_paths().iter().flatten()).map(Path::new);
    let expected: Vec<&Path> = masks.chain(requested_mounts(spec)).collect();
    mountinfo.lines().find_map(|line| {
        let (mount, kind) = line.split_once(" - ")?;
        let mount_point = mount.split(' ').nth(4)?;
        let valid = kind.starts_with("proc ") || expected.contains(&Path::new(mount_point));
        (Path::new(mount_point).starts_with("/proc") && !valid).then(|| mount_point.to_owned())
    })
}

fn is_socket(fd: RawFd) -> bool {
    // SAFETY: an all-zero stat is valid, and the kernel fills it or says that the descriptor is not open.
    let mut meta: libc::stat = unsafe { std::mem::zeroed() };
    // SAFETY: as above.
    let is_open = unsafe { libc::fstat(fd, &mut meta) } == 0;
    is_open && meta.st_mode & libc::S_IFMT == libc::S_IFSOCK
}

fn arguments(spec: &Spec) -> Result<&Vec<String>, SpawnError> {
    let args = spec.process().as_ref().and_then(|p| p.args().as_ref()).filter(|args| !args.is_empty());
    args.ok_or_else(|| SpawnError::other("there is no command to run".to_owned()))
}

/// Returns the program of a container's first process, and its name for error messages.
fn init_program(spec: &Spec) -> Result<(PathBuf, &str), SpawnError> {
    let program = &arguments(spec)?[0];
    let name =
        spec.annotations().as_ref().and_then(|annotations| annotations.get(PROGRAM_NAME_ANNOTATION)).unwrap_or(program);
    Ok((find_as(program, name, spec.process().as_ref().map_or("", path_variable))?, name.as_str()))
}

pub fn path_variable(process: &Process) -> &str {
    process.env().iter().flatten().rev().find_map(|e| e.strip_prefix("PATH=")).unwrap_or_default()
}

/// Builds the error for a failed `execve`.
pub fn exec_error(program: &str, error: Errno) -> SpawnError {
    SpawnError { code: Some(EXIT_NOT_EXECUTABLE), message: format!("exec {program}: {}", errno_text(error)) }
}

/// Looks up a program as a shell would, with runc's error messages.
pub fn find(program: &str, path: &str) -> Result<PathBuf, SpawnError> {
    find_as(program, program, path)
}

/// Like [`find`], but errors call the program `name`.
fn find_as(program: &str, name: &str, path: &str) -> Result<PathBuf, SpawnError> {
    let lookup_error =
        |code: i32, reason: &str| SpawnError { code: Some(code), message: format!("exec: \"{name}\": {reason}") };
    if program.contains('/') {
        return match check_executable(Path::new(program)) {
            Ok(()) => Ok(PathBuf::from(program)),
            Err(Errno::ENOENT) => Err(lookup_error(EXIT_NOT_FOUND, &format!("stat {name}: no such file or directory"))),
            Err(Errno::EISDIR) => Err(lookup_error(EXIT_NOT_EXECUTABLE, "is a directory")),
            Err(_) => Err(lookup_error(EXIT_NOT_EXECUTABLE, "permission denied")),
        };
    }
    let mut denied = false;
    for dir in path.split(':') {
        let candidate = Path::new(if dir.is_empty() { "." } else { dir }).join(program);
        match check_executable(&candidate) {
            Ok(()) => return Ok(candidate),
            Err(Errno::EACCES) => denied = true,
            Err(_) => {}
        }
    }
    Err(match denied {
        true => lookup_error(EXIT_NOT_EXECUTABLE, "permission denied"),
        false => lookup_error(EXIT_NOT_FOUND, "executable file not found in $PATH"),
    })
}

fn check_executable(path: &Path) -> Result<(), Errno> {
    use std::os::unix::fs::PermissionsExt;
    let meta = std::fs::metadata(path).map_err(|e| Errno::from_raw(e.raw_os_error().unwrap_or(0)))?;
    if meta.is_dir() {
        return Err(Errno::EISDIR);
    }
    // Reject only files without any execute bit. `execve` checks later whether this user may run the file.
    if meta.permissions().mode() & 0o111 == 0 { Err(Errno::EACCES) } else { Ok(()) }
}

/// The shim blocks SIGCHLD and ignores SIGPIPE; both outlive execve unless they are undone.
pub fn reset_signals() -> nix::Result<()> {
    // Use the raw system call: glibc refuses to change the two signals that it reserves, so they would stay ignored if
    // a parent ignored them. An all-zero kernel sigaction is the default disposition on every architecture.
    let default = [0u64; 8];
    for signal in (1..=LAST_SIGNAL).filter(|s| !matches!(*s, libc::SIGKILL | libc::SIGSTOP)) {
        // SAFETY: the kernel reads a sigaction no longer than `default`; no old one is asked for; 8 is its mask's size.
        let result = unsafe {
            libc::syscall(libc::SYS_rt_sigaction, signal, default.as_ptr(), std::ptr::null_mut::<u64>(), 8usize)
        };
        Errno::result(result)?;
    }
    sigprocmask(SigmaskHow::SIG_SETMASK, Some(&SigSet::empty()), None)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn looks_up_executable_in_path() {
        assert_eq!(find("sh", "/nowhere:/bin"), Ok(PathBuf::from("/bin/sh")));
        assert_eq!(find("/bin/sh", ""), Ok(PathBuf::from("/bin/sh")));
        for (program, code, want) in [
            ("no-such-program", 127, "exec: \"no-such-program\": executable file not found in $PATH"),
            ("/no/such", 127, "exec: \"/no/such\": stat /no/such: no such file or directory"),
            ("/etc/passwd", 126, "exec: \"/etc/passwd\": permission denied"),
            ("/etc", 126, "exec: \"/etc\": is a directory"),
        ] {
            let failure = SpawnError { code: Some(code), message: want.to_owned() };
            assert_eq!(find(program, "/bin:/usr/bin"), Err(failure.clone()));
            assert_eq!(SpawnError::parse(&failure.to_line()), Some(failure));
        }
    }

    #[test]
    fn detects_stray_mounts_in_proc() {
        let spec: Spec = serde_json::from_value(serde_json::json!({
            "ociVersion": "1.0.2",
            "mounts": [{"destination": "/proc", "type": "proc"}, {"destination": "/proc/uptime", "type": "bind"}],
            "linux": {"maskedPaths": ["/proc/kcore"]},
        }))
        .expect("valid OCI spec");
        let line = |mount_point: &str, kind: &str| {
            format!("31 23 0:28 / {mount_point} rw,relatime master:1 - {kind} {kind} rw\n")
        };
        let expected_mounts = [("/", "overlay"), ("/proc", "proc"), ("/proc/sys", "proc"), ("/proc/kcore", "tmpfs")];
        let expected_mounts: String =
            expected_mounts.iter().map(|(mount_point, kind)| line(mount_point, kind)).collect();
        for (mount_point, kind, stray) in [
            ("/data", "ext4", None),
            ("/proc/uptime", "fuse.lxcfs", None),
            ("/proc", "ext4", Some("/proc")),
            ("/proc/sys", "ext4", Some("/proc/sys")),
            ("/proc/1/fd", "tmpfs", Some("/proc/1/fd")),
        ] {
            assert_eq!(
                stray_mount(&(expected_mounts.clone() + &line(mount_point, kind)), &spec).as_deref(),
                stray,
                "{mount_point} {kind}"
            );
        }
    }

    #[test]
    fn formats_errors_in_lower_case() {
        for (errno, want) in [(Errno::ENOENT, "no such file or directory"), (Errno::ENOEXEC, "exec format error")] {
            assert_eq!(errno_text(errno), want);
        }
        assert_eq!(exec_error("/x", Errno::EACCES).message, "exec /x: permission denied");
        assert_eq!(
            SpawnError::new("open a terminal", Errno::EIO),
            SpawnError::other("open a terminal: I/O error".to_owned())
        );
    }
}
