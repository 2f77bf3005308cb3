//! Runs a container as a node would, with its root on the data directory's file system.
//!
//! That takes a process of its own, in mount and network namespaces that end with it. Runs on the main thread.

use std::{
    os::unix::process::CommandExt,
    path::{Path, PathBuf},
    process::{Command, Stdio},
    time::Duration,
};

use host::{mounts, paths::Paths, util::fs_tree};
use jiff::Timestamp;
use nix::{
    mount::{MsFlags, mount},
    sched::{CloneFlags, unshare},
};
use runtime::{Runtime, RuntimeConfig};
use tokio::time::timeout;

use super::{Necessity, Requirement};
use crate::Error;

pub const SUBCOMMAND: &str = "container-check";
/// A container starts within a second, unless the CPU is emulated.
const TIMEOUT: Duration = Duration::from_secs(120);

/// Checks that the node in `data_dir`, which need not exist, could run a container. Blocks.
pub fn check(data_dir: &Path) -> Requirement {
    let state = run_process(data_dir).map_err(|reason| format!("cannot run a container: {reason}"));
    Requirement { name: "containers", necessity: Necessity::Required, state }
}

fn run_process(data_dir: &Path) -> Result<(), String> {
    let agent_dir = std::path::absolute(Paths::new(data_dir).agent_dir()).map_err(|error| error.to_string())?;
    let parent = agent_dir.ancestors().find(|dir| dir.is_dir()).unwrap_or(Path::new("/"));
    let mut command = Command::new("/proc/self/exe");
    // Outside our process group, it also cleans up after Ctrl-C.
    command.arg0("minik8s").arg(SUBCOMMAND).arg(parent).stdin(Stdio::null()).process_group(0);
    let isolate = || {
        unshare(CloneFlags::CLONE_NEWNS | CloneFlags::CLONE_NEWNET)?;
        Ok(mount(None::<&str>, "/", None::<&str>, MsFlags::MS_REC | MsFlags::MS_SLAVE, None::<&str>)?)
    };
    // SAFETY: the closure makes only system calls, and neither allocates nor locks.
    let output =
        unsafe { command.pre_exec(isolate) }.output().map_err(|error| format!("create namespaces: {error}"))?;
    if output.status.success() {
        return Ok(());
    }
    let error = String::from_utf8_lossy(&output.stderr);
    let last_line = error.lines().last().map(|line| line.trim_start_matches("minik8s: ").to_owned());
    Err(last_line.unwrap_or_else(|| output.status.to_string()))
}

/// The process of [`SUBCOMMAND`]. Its files are in a temporary directory in `parent`.
pub async fn main(parent: PathBuf) -> Result<(), Error> {
    // A PID alone is not unique if the machine has containers.
    let name = format!("check-{}-{}", std::process::id(), Timestamp::now().subsec_nanosecond());
    let dir = parent.join(format!(".minik8s-{name}"));
    host::paths::create_private_dir(&dir).map_err(Error::io("create", &dir))?;
    let result = run_container(&dir, name).await;
    let removed = mounts::unmount_below(&dir).and_then(|()| fs_tree::remove(&dir));
    result.and(removed.map_err(Error::io("remove", &dir)))
}

async fn run_container(dir: &Path, name: String) -> Result<(), Error> {
    let run_dir = dir.join("run");
    std::fs::create_dir(&run_dir).map_err(Error::io("create", &run_dir))?;
    super::check_file_types(dir).map_err(Error::io("use the disk of", dir.parent().unwrap_or(dir)))?;
    let mounted = mount(Some("tmpfs"), &run_dir, Some("tmpfs"), MsFlags::empty(), None::<&str>);
    mounted.map_err(std::io::Error::from).map_err(Error::io("mount a tmpfs at", &run_dir))?;
    let runtime = Runtime::open(RuntimeConfig {
        data_dir: dir.to_owned(),
        run_dir,
        node_name: name.clone(),
        log_rotation: Default::default(),
        cgroup: name,
        cgroups: Default::default(),
        registries: Default::default(),
        shim_exe: None,
        sysctls: Default::default(),
        disable_default_seccomp: false,
        handlers: Default::default(),
    })
    .map_err(Error::Runtime)?;
    let result = match timeout(TIMEOUT, runtime.self_test()).await {
        Ok(result) => result.map_err(Error::Runtime),
        Err(_) => Err(Error::Refused(format!("it did not finish in {TIMEOUT:?}"))),
    };
    // An empty cgroup that stays says nothing against the machine.
    let _ = runtime.remove_self_test_node().await;
    result
}
