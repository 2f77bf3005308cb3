//! A pod's namespaces: made by the shim, pinned by bind mounts, entered by each container.

use std::{fs, io, os::fd::AsRawFd, path::Path};

use host::{id_map, pod_sysctls};
use nix::{
    errno::Errno,
    mount::{MntFlags, MsFlags, mount, umount2},
    sched::{CloneFlags, setns, unshare},
    sys::signal::{SaFlags, SigAction, SigHandler, SigSet, Signal, sigaction},
    unistd::{ForkResult, Pid, fork, pivot_root},
};

use super::user_namespace;
use crate::protocol::{IdRange, NAMESPACES_DIR, SHM_DIR, SandboxSpec, private_namespaces, user_namespace_path};

/// Makes and pins everything the pod's containers share. `Some` is the process that holds a shared pid namespace.
pub fn set_up(dir: &Path, spec: &SandboxSpec) -> io::Result<Option<Pid>> {
    fs::create_dir_all(dir.join(NAMESPACES_DIR))?;
    if !spec.host_ipc {
        make_shm(&dir.join(SHM_DIR), spec.id_range.map_or(0, |ids| ids.first))?;
    }
    let pid_holder = match spec.id_range {
        Some(ids) => set_up_in_user_namespace(dir, spec, ids)?,
        None => set_up_with_host_users(dir, spec)?,
    };
    if let Some(pid) = pid_holder {
        pin(dir, pid, "pid")?;
    }
    Ok(pid_holder)
}

fn set_up_with_host_users(dir: &Path, spec: &SandboxSpec) -> io::Result<Option<Pid>> {
    let pid_namespace = shares_pid_namespace(spec).then_some(("pid", CloneFlags::CLONE_NEWPID));
    let mut host_namespaces = Vec::new();
    for (name, flag) in private_namespaces(spec).into_iter().chain(pid_namespace) {
        host_namespaces.push((fs::File::open(format!("/proc/self/ns/{name}"))?, flag));
    }
    let result = create(spec).and_then(|pid_holder| pin_private(dir, spec, Pid::this()).map(|()| pid_holder));
    // Always return to the shim's original namespaces.
    for (file, flag) in host_namespaces {
        setns(file, flag)?;
    }
    result
}

/// The user namespace must own the others, or the pod's capabilities would not apply to them.
fn set_up_in_user_namespace(dir: &Path, spec: &SandboxSpec, ids: IdRange) -> io::Result<Option<Pid>> {
    pin(dir, user_namespace::create(ids)?.pid, "user")?;
    let (child, pid_holder) =
        user_namespace::run_as_root(&user_namespace_path(dir), || Ok(create(spec)?.map(Pid::as_raw)))?;
    pin_private(dir, spec, child.pid)?;
    Ok(pid_holder.map(Pid::from_raw))
}

/// Moves this process into new namespaces, and configures them. Returns the holder of a shared pid namespace.
fn create(spec: &SandboxSpec) -> io::Result<Option<Pid>> {
    unshare(private_namespaces(spec).into_iter().map(|(_, flag)| flag).collect())?;
    if !spec.host_network {
        loopback_up()?;
        rustix::system::sethostname(spec.hostname.as_bytes())?;
        // As in other runtimes, any user may bind low ports and ping. Best effort.
        let last_gid = if spec.id_range.is_some() {
            IdRange::SIZE - 1
        } else {
            id_map::GIDS.highest().min(i32::MAX.unsigned_abs())
        };
        let _ = fs::write("/proc/sys/net/ipv4/ip_unprivileged_port_start", "0");
        let _ = fs::write("/proc/sys/net/ipv4/ping_group_range", format!("0 {last_gid}"));
    }
    for (name, value) in spec.sysctls.iter().filter(|(name, _)| !pod_sysctls::is_for_interfaces(name)) {
        let has_mapped_ids = spec.user_namespace && name.ends_with("ping_group_range");
        let hint = if has_mapped_ids { "; with hostUsers: false, IDs must be below 65536" } else { "" };
        pod_sysctls::set(name, value).map_err(|e| io::Error::new(e.kind(), format!("{e}{hint}")))?;
    }
    shares_pid_namespace(spec).then(spawn_pid_holder).transpose()
}

fn shares_pid_namespace(spec: &SandboxSpec) -> bool {
    spec.share_process_namespace && !spec.host_pid
}

fn pin_private(dir: &Path, spec: &SandboxSpec, process: Pid) -> io::Result<()> {
    private_namespaces(spec).into_iter().try_for_each(|(name, _)| pin(dir, process, name))
}

/// Keeps a namespace of `process` alive with a bind mount in the pod's directory.
fn pin(dir: &Path, process: Pid, name: &str) -> io::Result<()> {
    let (source, target) = (format!("/proc/{process}/ns/{name}"), dir.join(NAMESPACES_DIR).join(name));
    fs::File::create(&target)?;
    Ok(mount(Some(source.as_str()), &target, None::<&str>, MsFlags::MS_BIND, None::<&str>)?)
}

fn loopback_up() -> io::Result<()> {
    use nix::{
        libc,
        sys::socket::{AddressFamily, SockFlag, SockType, socket},
    };
    let control = socket(AddressFamily::Inet, SockType::Datagram, SockFlag::SOCK_CLOEXEC, None)?;
    // SAFETY: an all-zero ifreq is valid; it is filled with a terminated name before use.
    let mut request: libc::ifreq = unsafe { std::mem::zeroed() };
    for (to, from) in request.ifr_name.iter_mut().zip(b"lo") {
        *to = *from as libc::c_char;
    }
    request.ifr_ifru.ifru_flags = (libc::IFF_UP | libc::IFF_RUNNING) as libc::c_short;
    // SAFETY: SIOCSIFFLAGS reads an ifreq, which `request` is, and keeps no pointer to it.
    Errno::result(unsafe { libc::ioctl(control.as_raw_fd(), libc::SIOCSIFFLAGS as _, &request) })?;
    Ok(())
}

/// Mounts the pod's shared `/dev/shm`: a 64 MiB tmpfs, as in other runtimes.
fn make_shm(path: &Path, owner: u32) -> io::Result<()> {
    fs::create_dir_all(path)?;
    let flags = MsFlags::MS_NOSUID | MsFlags::MS_NODEV | MsFlags::MS_NOEXEC;
    let options = format!("mode=1777,size=67108864,uid={owner},gid={owner}");
    Ok(mount(Some("shm"), path, Some("tmpfs"), flags, Some(options.as_str()))?)
}

/// Forks the first process of a shared pid namespace: it adopts and reaps orphans, and does nothing else.
fn spawn_pid_holder() -> io::Result<Pid> {
    unshare(CloneFlags::CLONE_NEWPID)?;
    // The child signals on this pipe once it is confined; no container may see it earlier.
    let (reader, writer) = nix::unistd::pipe2(nix::fcntl::OFlag::O_CLOEXEC)?;
    // SAFETY: the shim has one thread, so the child may go on running any code.
    let child = match unsafe { fork() }? {
        ForkResult::Child => run_pid_holder(writer),
        ForkResult::Parent { child } => child,
    };
    drop(writer);
    let mut ready_byte = [0u8; 1];
    if nix::unistd::read(&reader, &mut ready_byte)? == 0 {
        return Err(io::Error::other("the holder of the shared pid namespace failed to confine itself"));
    }
    Ok(child)
}

/// The body of the holder process. A container with CAP_SYS_PTRACE can inspect `/proc/1`, so it keeps no descriptors,
/// capabilities or host root.
fn run_pid_holder(ready: std::os::fd::OwnedFd) -> ! {
    // The mount point of its empty root. Any directory will do that the root of a user namespace can reach.
    let jail = "/proc";
    let confine = || -> nix::Result<()> {
        unshare(CloneFlags::CLONE_NEWNS)?;
        mount(None::<&str>, "/", None::<&str>, MsFlags::MS_REC | MsFlags::MS_PRIVATE, None::<&str>)?;
        mount(Some("jail"), jail, Some("tmpfs"), MsFlags::MS_RDONLY, Some("size=0,mode=000"))?;
        nix::unistd::chdir(jail)?;
        pivot_root(".", ".")?;
        umount2(".", MntFlags::MNT_DETACH)?;
        nix::unistd::chdir("/")?;
        let ignore = SigAction::new(SigHandler::SigIgn, SaFlags::empty(), SigSet::empty());
        // SAFETY: ignoring a signal installs no handler code. The kernel then reaps this process's children itself.
        unsafe { sigaction(Signal::SIGCHLD, &ignore) }?;
        drop_capabilities()
    };
    if confine().is_err() || nix::unistd::write(&ready, b"1").is_err() {
        // SAFETY: ends this process at once; nothing of the parent's is flushed twice.
        unsafe { nix::libc::_exit(1) }
    }
    // SAFETY: closes every descriptor of this process; nothing below uses one.
    unsafe { nix::libc::syscall(nix::libc::SYS_close_range, 0u32, u32::MAX, 0u32) };
    loop {
        nix::unistd::pause();
    }
}

fn drop_capabilities() -> nix::Result<()> {
    use nix::libc;
    for capability in 0..=63 {
        // SAFETY: PR_CAPBSET_DROP takes a number; one the kernel does not know is answered with EINVAL.
        unsafe { libc::prctl(libc::PR_CAPBSET_DROP, capability, 0, 0, 0) };
    }
    // The version 3 capability header for this process, followed by all-empty capability sets.
    let header: [u32; 2] = [0x2008_0522, 0];
    let data = [0u32; 6];
    // SAFETY: both pointers are to arrays of the layout capset(2) reads.
    Errno::result(unsafe { libc::syscall(libc::SYS_capset, header.as_ptr(), data.as_ptr()) }).map(drop)
}
