//! What a rootless cluster needs of its machine. This module observes, and `rules` judges.

mod rules;
#[cfg(test)]
mod tests;

use std::{
    env,
    fs::{self, File},
    path::Path,
};

use nix::unistd::geteuid;
use node::preflight::Requirement;
use reporting::{Result, ensure, one_line};

use self::rules::{Essentials, Extras};
use super::{Isolation, cgroup, id_map, pasta};

/// The checks of a node that mean the same without root. A starting node runs them itself.
const NODE_CHECKS: [&str; 4] = ["kernel version", "overlayfs", "data directory", "CA certificates"];
/// The kernel loads these on demand, also for a user namespace.
const MODULES: [&str; 7] = ["overlay", "tun", "bridge", "veth", "nf_tables", "tcp_diag", rules::UDP_MODULE];

/// Fails with all missing prerequisites of a rootless start. Starts no thread.
pub fn ensure() -> Result<()> {
    let rows = rules::essentials(&observe_essentials());
    let missing =
        Vec::from_iter(rows.into_iter().filter_map(|row| Some(format!("{} ({})", row.name, row.state.err()?))));
    ensure!(missing.is_empty(), "missing for a cluster without root: {}. See `minik8s check`", missing.join("; "));
    Ok(())
}

/// The requirements that `minik8s check` shows to a user other than root. Blocks.
pub fn report(data_dir: &Path) -> Vec<Requirement> {
    let mut rows = rules::essentials(&observe_essentials());
    rows.extend(node::preflight::report(data_dir).into_iter().filter(|row| NODE_CHECKS.contains(&row.name)));
    rows.extend(rules::extras(&observe_extras()));
    rows
}

/// Whether this user can become root of a user namespace with subordinate IDs.
pub fn can_map_ids() -> bool {
    let machine = observe_essentials();
    machine.has_id_mappers && machine.id_map_error.is_none() && machine.namespace_error.is_none()
}

/// Returns the controllers that a rootless cluster lacks. Must be called inside it.
pub fn unenforced_limits(isolation: &Isolation) -> Vec<&'static str> {
    let controllers = read("/sys/fs/cgroup/cgroup.controllers");
    let is_delegated = |name: &str| isolation.has_cgroup && controllers.split_whitespace().any(|it| it == name);
    rules::CONTROLLERS.into_iter().filter(|name| isolation.is_rootless && !is_delegated(name)).collect()
}

fn observe_essentials() -> Essentials {
    Essentials {
        uid: geteuid().as_raw(),
        binary: env::current_exe().unwrap_or_default().to_string_lossy().into_owned(),
        os_release: read("/etc/os-release"),
        namespace_error: id_map::probe().err().map(|error| one_line(&error)),
        max_user_namespaces: sysctl("user/max_user_namespaces"),
        unprivileged_userns_clone: sysctl("kernel/unprivileged_userns_clone"),
        apparmor_restricts_userns: sysctl("kernel/apparmor_restrict_unprivileged_userns") == Some(1),
        id_map_error: id_map::IdMap::of_current_user().err().map(|error| one_line(&error)),
        subordinate_ids: [read("/etc/subuid"), read("/etc/subgid")].join("\n"),
        has_id_mappers: is_on_path("newuidmap") && is_on_path("newgidmap"),
        has_pasta: pasta::program().is_some(),
        has_nft: netdata::preflight::has_nft(),
        tun_error: File::options().read(true).write(true).open("/dev/net/tun").err().map(|error| error.kind()),
    }
}

fn observe_extras() -> Extras {
    let uid = geteuid().as_raw();
    Extras {
        uid,
        missing_modules: missing_modules(),
        has_cgroup_v2: Path::new("/sys/fs/cgroup/cgroup.controllers").exists(),
        host_controllers: read("/sys/fs/cgroup/cgroup.controllers").split_whitespace().map(str::to_owned).collect(),
        has_systemd: Path::new("/run/systemd/system").exists(),
        has_user_manager: Path::new(&format!("/run/user/{uid}/systemd")).exists(),
        has_user_bus: Path::new(&format!("/run/user/{uid}/bus")).exists(),
        lingers: Path::new("/var/lib/systemd/linger").join(id_map::user_name()).exists(),
        delegated: cgroup::probe().map_err(|error| one_line(&error)),
        inotify_instances: sysctl("fs/inotify/max_user_instances"),
        first_unprivileged_port: sysctl("net/ipv4/ip_unprivileged_port_start"),
    }
}

/// Returns the modules that are neither present nor loadable. A container has no list of modules, and so reports none.
fn missing_modules() -> Vec<&'static str> {
    let dir = Path::new("/lib/modules").join(read("/proc/sys/kernel/osrelease").trim());
    let Ok(mut available) = fs::read_to_string(dir.join("modules.builtin")) else { return Vec::new() };
    if sysctl("kernel/modules_disabled") != Some(1) {
        available += &read(dir.join("modules.dep"));
    }
    let is_available =
        |name: &str| Path::new("/sys/module").join(name).exists() || available.contains(&format!("/{name}.ko"));
    MODULES.into_iter().filter(|name| !is_available(name)).collect()
}

fn is_on_path(program: &str) -> bool {
    // The C library's default.
    let path = env::var_os("PATH").unwrap_or_else(|| "/bin:/usr/bin".into());
    env::split_paths(&path).any(|dir| dir.join(program).is_file())
}

fn sysctl(name: &str) -> Option<u64> {
    read(Path::new("/proc/sys").join(name)).trim().parse().ok()
}

fn read(path: impl AsRef<Path>) -> String {
    fs::read_to_string(path).unwrap_or_default()
}
