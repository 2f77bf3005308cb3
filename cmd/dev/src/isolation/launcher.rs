//! The process that creates a cluster's namespaces, and stays in the host's.

use std::{
    io::{PipeWriter, Write},
    os::fd::OwnedFd,
    path::{Path, PathBuf},
    thread,
};

use netdata::dev::host_sockets::{self, ALL_UIDS, HostSockets};
use nix::{errno::Errno, libc, sched::CloneFlags, unistd::Pid};
use reporting::{Context, Result};
use utils::user::is_rootless;

use super::{Isolation, cgroup, ensure_single_thread, id_map::IdMap, init, pasta::Pasta, prerequisites};

/// All but the user and cgroup namespaces, which only a rootless cluster has.
pub const NAMESPACES: [(&str, CloneFlags); 5] = [
    ("net", CloneFlags::CLONE_NEWNET),
    ("ipc", CloneFlags::CLONE_NEWIPC),
    ("uts", CloneFlags::CLONE_NEWUTS),
    ("pid", CloneFlags::CLONE_NEWPID),
    ("mnt", CloneFlags::CLONE_NEWNS),
];

/// What takes the place of root's privileges.
pub struct Rootless {
    ids: IdMap,
    /// The cluster's cgroup, if the host delegates one.
    pub cgroup: Option<PathBuf>,
}

/// Returns in the cluster process. The launcher and init return only an error, and otherwise exit with the cluster.
pub fn launch(data_dir: &Path) -> Result<Isolation> {
    let rootless = is_rootless().then(Rootless::prepare).transpose()?;
    let (socket_server, socket_client) = host_sockets::channel().context("create a socket pair")?;
    let (wait_for_start, start) = std::io::pipe().context("create a pipe")?;
    init::awaited_signals().thread_block().context("block signals")?;
    if let Some(init) = fork_into_namespaces(rootless.is_some())? {
        drop((socket_client, wait_for_start));
        let code = supervise(init, rootless.as_ref(), data_dir, socket_server, start)?;
        std::process::exit(code);
    }
    drop((socket_server, start));
    init::run(wait_for_start, rootless.as_ref(), data_dir)?;
    // Root's clusters are for all users of the machine, since root cannot tell whom it acts for.
    let owner_uids = rootless.as_ref().map_or_else(|| vec![ALL_UIDS], |it| it.ids.uids.clone());
    Ok(Isolation {
        host: HostSockets::from_channel(socket_client, owner_uids),
        is_rootless: rootless.is_some(),
        has_cgroup: rootless.is_none_or(|it| it.cgroup.is_some()),
    })
}

impl Rootless {
    fn prepare() -> Result<Rootless> {
        prerequisites::ensure()?;
        let cgroup = cgroup::create().unwrap_or_else(|error| {
            tracing::warn!("running without a cgroup: {error:#}");
            None
        });
        Ok(Rootless { ids: IdMap::of_current_user()?, cgroup })
    }
}

/// Returns the child's PID in the parent, and `None` in the child.
fn fork_into_namespaces(is_rootless: bool) -> Result<Option<Pid>> {
    ensure_single_thread()?;
    let mut flags: CloneFlags = NAMESPACES.into_iter().map(|(_, flag)| flag).collect();
    flags.set(CloneFlags::CLONE_NEWUSER, is_rootless);
    let flags = libc::c_long::from(flags.bits() | libc::SIGCHLD);
    // SAFETY: without a stack, clone acts as fork, and no other thread holds a lock. The child has the parent's thread
    // ID in the C library's cache, and starts no thread before its own call of fork has renewed that.
    let pid = unsafe { libc::syscall(libc::SYS_clone, flags, 0usize, 0usize, 0usize, 0usize) };
    let pid = i32::try_from(Errno::result(pid).context("create the cluster's namespaces")?)?;
    Ok((pid != 0).then_some(Pid::from_raw(pid)))
}

/// Lets `init` start, serves it until it exits, and returns its exit code.
fn supervise(
    init: Pid,
    rootless: Option<&Rootless>,
    data_dir: &Path,
    socket_server: OwnedFd,
    mut start: PipeWriter,
) -> Result<i32> {
    if let Some(rootless) = rootless {
        rootless.ids.apply(init)?;
        if let Some(dir) = &rootless.cgroup {
            cgroup::attach(dir, init)?;
        }
    }
    let _pasta = Pasta::start(init, rootless.is_some(), data_dir)?;
    let server = thread::Builder::new().name("host-sockets".into());
    server.spawn(move || host_sockets::serve(socket_server)).context("start a thread")?;
    start.write_all(&[0]).context("start the cluster's init process")?;
    init::forward_signals(init, Some(init))
}
