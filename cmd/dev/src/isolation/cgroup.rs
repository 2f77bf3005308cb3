//! Gets a delegated cgroup v2 for a rootless cluster: a scope of the user's systemd, or else a writable cgroup that has
//! no other process, as in a service with `Delegate=yes`. Its manager removes it when the cluster has exited.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
    thread::sleep,
    time::{Duration, Instant},
};

use nix::unistd::{AccessFlags, Pid, access, geteuid};
use reporting::{Context, Result, ensure};

pub const ROOT: &str = "/sys/fs/cgroup";
/// The D-Bus name, object and interface of systemd.
const MANAGER: [&str; 3] =
    ["org.freedesktop.systemd1", "/org/freedesktop/systemd1", "org.freedesktop.systemd1.Manager"];
/// systemd replies before it has moved the process. This is D-Bus' own timeout.
const SCOPE_TIMEOUT: Duration = Duration::from_secs(25);
const POLL_INTERVAL: Duration = Duration::from_millis(5);

enum Source {
    /// The cgroup of the user's systemd.
    Systemd(PathBuf),
    Own(PathBuf),
}

/// Returns the controllers that a cluster would get, or why it would get no cgroup.
pub fn probe() -> Result<Vec<String>> {
    let (Source::Systemd(dir) | Source::Own(dir)) = find_source()?;
    controllers(&dir)
}

/// Returns an empty cgroup with all delegated controllers, or `None` if the host delegates no cgroup.
pub fn create() -> Result<Option<PathBuf>> {
    let parent = match find_source() {
        Ok(Source::Systemd(_)) => enter_scope().context("get a cgroup from the user's systemd")?,
        Ok(Source::Own(dir)) => dir,
        Err(_) => return Ok(None),
    };
    // A cgroup passes controllers on only if it has no process itself.
    attach(&parent.join("launcher"), Pid::this())?;
    for controller in controllers(&parent)? {
        // The cluster reports the controllers that it lacks.
        let _ = fs::write(parent.join("cgroup.subtree_control"), format!("+{controller}"));
    }
    Ok(Some(parent.join("cluster")))
}

/// Moves a process into the cgroup `dir`, which is created if needed.
pub fn attach(dir: &Path, pid: Pid) -> Result<()> {
    fs::create_dir_all(dir)
        .and_then(|()| fs::write(dir.join("cgroup.procs"), pid.to_string()))
        .with_context(|| format!("move process {pid} into the cgroup {}", dir.display()))
}

fn find_source() -> Result<Source> {
    ensure!(Path::new(ROOT).join("cgroup.controllers").exists(), "{ROOT} is not a cgroup v2 hierarchy");
    let error = match manager_cgroup() {
        Ok(dir) => return Ok(Source::Systemd(dir)),
        Err(error) => error.context("cannot reach the user's systemd"),
    };
    let own = own_cgroup()?;
    let is_alone = fs::read_to_string(own.join("cgroup.procs")).is_ok_and(|pids| pids.lines().count() == 1);
    if is_alone && access(&own, AccessFlags::W_OK).is_ok() { Ok(Source::Own(own)) } else { Err(error) }
}

fn manager_cgroup() -> Result<PathBuf> {
    let reply: serde_json::Value = serde_json::from_slice(&busctl("get-property", &["ControlGroup"])?)?;
    Ok(format!("{ROOT}{}", reply["data"].as_str().context("it has no cgroup")?).into())
}

fn enter_scope() -> Result<PathBuf> {
    let pid = Pid::this().to_string();
    let unit = format!("minik8s-dev-{pid}.scope");
    let properties: [&[&str]; 4] = [
        &["PIDs", "au", "1", &pid],
        &["Delegate", "b", "true"],
        &["Description", "s", "minik8s development cluster"],
        &["CollectMode", "s", "inactive-or-failed"],
    ];
    let count = properties.len().to_string();
    let mut args = vec!["StartTransientUnit", "ssa(sv)a(sa(sv))", &unit, "fail", &count];
    args.extend(properties.concat());
    // The number of auxiliary units.
    args.push("0");
    busctl("call", &args)?;
    let started = Instant::now();
    loop {
        let own = own_cgroup()?;
        if own.ends_with(&unit) {
            return Ok(own);
        }
        ensure!(started.elapsed() < SCOPE_TIMEOUT, "the scope did not start: see `journalctl --user -u {unit}`");
        sleep(POLL_INTERVAL);
    }
}

fn busctl(verb: &str, args: &[&str]) -> Result<Vec<u8>> {
    let mut command = Command::new("busctl");
    command.args(["--user", "--json=short", verb]).args(MANAGER).args(args);
    // `su` and CI runners leave the variables of another user's session, or none.
    let bus = format!("/run/user/{}/bus", geteuid());
    if Path::new(&bus).exists() {
        command.env("DBUS_SESSION_BUS_ADDRESS", format!("unix:path={bus}"));
    }
    let output = command.output().context("run busctl")?;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr).trim());
    Ok(output.stdout)
}

fn own_cgroup() -> Result<PathBuf> {
    let text = fs::read_to_string("/proc/self/cgroup").context("read /proc/self/cgroup")?;
    let path = text.lines().find_map(|line| line.strip_prefix("0::")).context("this process is in no cgroup v2")?;
    Ok(format!("{ROOT}{path}").into())
}

fn controllers(dir: &Path) -> Result<Vec<String>> {
    let file = dir.join("cgroup.controllers");
    let text = fs::read_to_string(&file).with_context(|| format!("read {}", file.display()))?;
    Ok(text.split_whitespace().map(str::to_owned).collect())
}
