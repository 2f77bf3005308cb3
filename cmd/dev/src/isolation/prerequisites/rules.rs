//! Names each missing prerequisite of a rootless cluster, with the command that provides it. Pure.

use std::{io::ErrorKind, ops::Range, path::Path};

use machine::paths::shell_word;
use node::preflight::{Necessity, Requirement};

use crate::isolation::id_map::parse_line;

/// `SUB_UID_MIN` and `SUB_UID_COUNT` as `useradd` defaults them.
const FIRST_SUBORDINATE_ID: u64 = 100_000;
const SUBORDINATE_ID_COUNT: u64 = 65_536;
/// The Raspberry Pi's kernel lacks it.
pub const UDP_MODULE: &str = "udp_diag";
/// The controllers that enforce the limits of pods.
pub const CONTROLLERS: [&str; 3] = ["cpu", "memory", "pids"];
/// What a node with root raises the limit to.
const INOTIFY_INSTANCES: u64 = 1024;
const HTTP_PORT: u64 = 80;

struct Distribution {
    /// A word of `ID` or `ID_LIKE` in os-release.
    id: &'static str,
    install: &'static str,
    /// The package with `newuidmap`.
    id_mappers: &'static str,
}

const DISTRIBUTIONS: [Distribution; 5] = [
    Distribution { id: "debian", install: "apt install", id_mappers: "uidmap" },
    Distribution { id: "fedora", install: "dnf install", id_mappers: "shadow-utils" },
    Distribution { id: "suse", install: "zypper install", id_mappers: "shadow" },
    Distribution { id: "arch", install: "pacman -S", id_mappers: "shadow" },
    Distribution { id: "alpine", install: "apk add", id_mappers: "shadow-subids" },
];

/// The facts that each start checks.
#[derive(Default)]
pub struct Essentials {
    pub uid: u32,
    pub binary: String,
    pub os_release: String,
    /// Why a trial user namespace failed. The sysctls only explain it: an AppArmor profile may exempt this binary.
    pub namespace_error: Option<String>,
    pub max_user_namespaces: Option<u64>,
    pub unprivileged_userns_clone: Option<u64>,
    pub apparmor_restricts_userns: bool,
    pub id_map_error: Option<String>,
    /// The lines of `/etc/subuid` and `/etc/subgid`.
    pub subordinate_ids: String,
    pub has_id_mappers: bool,
    pub has_pasta: bool,
    pub has_nft: bool,
    pub tun_error: Option<ErrorKind>,
}

/// The facts that only `minik8s check` collects.
pub struct Extras {
    pub uid: u32,
    pub missing_modules: Vec<&'static str>,
    pub has_cgroup_v2: bool,
    pub host_controllers: Vec<String>,
    pub has_systemd: bool,
    pub has_user_manager: bool,
    pub has_user_bus: bool,
    pub lingers: bool,
    /// The controllers that a cluster would get, or why it would get no cgroup.
    pub delegated: Result<Vec<String>, String>,
    pub inotify_instances: Option<u64>,
    pub first_unprivileged_port: Option<u64>,
}

pub fn essentials(machine: &Essentials) -> Vec<Requirement> {
    let distribution = distribution(&machine.os_release);
    let program = |is_installed: bool, package: &str| match distribution {
        _ if is_installed => Ok(()),
        Some(Distribution { install, .. }) => cure("not installed", &format!("sudo {install} {package}")),
        None => Err(format!("not installed; on Debian and Ubuntu, run `sudo apt install {package}`")),
    };
    vec![
        required("user namespaces", user_namespaces(machine)),
        required("newuidmap", program(machine.has_id_mappers, distribution.map_or("uidmap", |it| it.id_mappers))),
        required("subordinate IDs", subordinate_ids(machine)),
        required("pasta", program(machine.has_pasta, "passt")),
        required("/dev/net/tun", tun(machine.tun_error)),
        required("nft", program(machine.has_nft, "nftables")),
    ]
}

/// Of the prerequisites of limits, those after a missing one are left out, since they cannot be judged.
pub fn extras(machine: &Extras) -> Vec<Requirement> {
    let (udp, others): (Vec<&str>, Vec<&str>) = machine.missing_modules.iter().partition(|name| **name == UDP_MODULE);
    let mut rows = vec![required("kernel modules", modules(&others)), optional("UDP ports", udp_ports(udp.is_empty()))];
    rows.push(optional("cgroup v2", cgroup_v2(machine)));
    if machine.has_cgroup_v2 {
        rows.push(optional("systemd user session", user_session(machine)));
    }
    if let Ok(delegated) = &machine.delegated {
        rows.push(optional("delegated controllers", controllers(delegated, &machine.host_controllers)));
    }
    if machine.has_user_manager {
        rows.push(optional("lingering", lingering(machine)));
    }
    rows.push(optional("low ports", low_ports(machine.first_unprivileged_port)));
    rows.push(optional("inotify", inotify(machine.inotify_instances)));
    let scope = "these lines are for `minik8s dev`; to check for any other node, run `sudo minik8s check`";
    rows.push(optional("root", Err(scope.to_owned())));
    rows
}

fn user_namespaces(machine: &Essentials) -> Result<(), String> {
    let Some(error) = &machine.namespace_error else { return Ok(()) };
    if machine.max_user_namespaces == Some(0) {
        cure("they are disabled", &set_sysctl("user.max_user_namespaces=16384"))
    } else if machine.unprivileged_userns_clone == Some(0) {
        cure("only root may create them", &set_sysctl("kernel.unprivileged_userns_clone=1"))
    } else if machine.apparmor_restricts_userns {
        cure("AppArmor allows them only to programs with a profile", &add_apparmor_profile(&machine.binary))
    } else if machine.max_user_namespaces.is_none() {
        Err("this kernel has none; use one with CONFIG_USER_NS".to_owned())
    } else {
        Err(format!("{error}; if this is a container, start it with --privileged"))
    }
}

/// The profile confines nothing. Its name depends on the path, because each user may have a binary of their own.
fn add_apparmor_profile(binary: &str) -> String {
    let name = format!("minik8s-{:08x}", utils::fnv(binary.as_bytes()) & 0xffff_ffff);
    let escape = |c: char| if r#"\"*?[]{}^"#.contains(c) { format!("\\{c}") } else { c.to_string() };
    let pattern: String = binary.chars().map(escape).collect();
    let profile = format!("abi <abi/4.0>, profile {name} \"{pattern}\" flags=(unconfined) {{ userns, }}");
    let file = format!("/etc/apparmor.d/{name}");
    format!("printf '%s\\n' {} | sudo tee {file} && sudo apparmor_parser -r {file}", shell_word(Path::new(&profile)))
}

fn subordinate_ids(machine: &Essentials) -> Result<(), String> {
    let Some(error) = &machine.id_map_error else { return Ok(()) };
    let line = format!("{}:{}:{SUBORDINATE_ID_COUNT}", machine.uid, first_free_id(machine));
    // Unlike `usermod`, this works for an account from a directory service too.
    let command = format!("echo {line} | sudo tee -a /etc/subuid /etc/subgid");
    cure(error, &command)
}

/// Returns the start of the first range that is free in both files, and does not contain the user's own ID.
fn first_free_id(machine: &Essentials) -> u64 {
    let parse = |line: &str| parse_line(line).map(|(_, ids)| u64::from(ids.start)..u64::from(ids.end));
    let mut taken: Vec<Range<u64>> = machine.subordinate_ids.lines().filter_map(parse).collect();
    taken.push(u64::from(machine.uid)..u64::from(machine.uid) + 1);
    taken.sort_by_key(|range| range.start);
    let mut start = FIRST_SUBORDINATE_ID;
    for range in taken {
        if range.start < start + SUBORDINATE_ID_COUNT {
            start = start.max(range.end);
        }
    }
    start
}

fn tun(error: Option<ErrorKind>) -> Result<(), String> {
    match error {
        None => Ok(()),
        Some(ErrorKind::PermissionDenied) => cure("this user cannot open it", "sudo chmod 666 /dev/net/tun"),
        Some(_) => Err("no such device; run `sudo modprobe tun`, or give a container --device /dev/net/tun".to_owned()),
    }
}

fn modules(missing: &[&str]) -> Result<(), String> {
    if missing.is_empty() {
        return Ok(());
    }
    let names = missing.join(" ");
    Err(format!(
        "cannot load {names}; if they are installed, run \
         `printf '%s\\n' {names} | sudo tee -a /etc/modules-load.d/minik8s.conf` and reboot"
    ))
}

fn udp_ports(has_module: bool) -> Result<(), String> {
    if has_module {
        return Ok(());
    }
    Err(format!(
        "the cluster's UDP ports do not work at localhost, because {UDP_MODULE} cannot be loaded; use a kernel with \
         CONFIG_INET_UDP_DIAG"
    ))
}

fn cgroup_v2(machine: &Extras) -> Result<(), String> {
    let remedy = match machine {
        Extras { has_cgroup_v2: true, .. } => return Ok(()),
        Extras { has_systemd: true, .. } => "boot with systemd.unified_cgroup_hierarchy=1 on the kernel's command line",
        _ => "have the init system mount cgroup2 at /sys/fs/cgroup",
    };
    Err(format!("limits are not enforced without it; {remedy}"))
}

fn user_session(machine: &Extras) -> Result<(), String> {
    const EFFECT: &str = "limits are not enforced";
    let Err(error) = &machine.delegated else { return Ok(()) };
    if !machine.has_systemd {
        Err(format!("{EFFECT}, because there is no systemd to delegate a cgroup"))
    } else if !machine.has_user_manager {
        cure(&format!("{EFFECT} without one"), &format!("sudo loginctl enable-linger {}", machine.uid))
    } else if !machine.has_user_bus {
        Err(format!(
            "{EFFECT} without its D-Bus; on Debian and Ubuntu, run `sudo apt install dbus-user-session` \
             and log in again"
        ))
    } else {
        Err(format!("{EFFECT}: {error}"))
    }
}

fn controllers(delegated: &[String], on_host: &[String]) -> Result<(), String> {
    let missing_from = |list: &[String]| {
        Vec::from_iter(CONTROLLERS.into_iter().filter(|name| !list.iter().any(|it| it == name))).join(" and ")
    };
    let missing = missing_from(delegated);
    if missing.is_empty() {
        return Ok(());
    }
    let problem = format!("{missing} limits are not enforced");
    if !missing_from(on_host).is_empty() {
        return Err(format!("{problem}, and the machine itself lacks a controller; `sudo minik8s check` says why"));
    }
    let command = "printf '[Service]\\nDelegate=cpu cpuset io memory pids\\n' | sudo install -D -m 644 /dev/stdin \
                   /etc/systemd/system/user@.service.d/minik8s.conf && sudo systemctl daemon-reload";
    cure(&problem, command)
}

fn lingering(machine: &Extras) -> Result<(), String> {
    if machine.lingers {
        return Ok(());
    }
    cure("a detached cluster ends with your last session", &format!("sudo loginctl enable-linger {}", machine.uid))
}

fn low_ports(first_unprivileged: Option<u64>) -> Result<(), String> {
    let Some(first) = first_unprivileged.filter(|first| *first > HTTP_PORT) else { return Ok(()) };
    cure(
        &format!("at localhost, ports below {first} move to higher ones unless all users may bind them"),
        &set_sysctl(&format!("net.ipv4.ip_unprivileged_port_start={HTTP_PORT}")),
    )
}

fn inotify(instances: Option<u64>) -> Result<(), String> {
    let Some(limit) = instances.filter(|limit| *limit < INOTIFY_INSTANCES) else { return Ok(()) };
    cure(
        &format!("your pods and programs share {limit} instances"),
        &set_sysctl(&format!("fs.inotify.max_user_instances={INOTIFY_INSTANCES}")),
    )
}

fn distribution(os_release: &str) -> Option<&'static Distribution> {
    let values = os_release.lines().filter_map(|line| line.strip_prefix("ID=").or(line.strip_prefix("ID_LIKE=")));
    values.flat_map(|value| value.split([' ', '"', '\''])).find_map(|id| DISTRIBUTIONS.iter().find(|it| it.id == id))
}

/// Lasts across reboots. The file's name sorts after the numbered ones, and so overrides them.
fn set_sysctl(setting: &str) -> String {
    format!("sudo sysctl -w {setting} | sudo tee -a /etc/sysctl.d/minik8s.conf")
}

fn cure(problem: &str, command: &str) -> Result<(), String> {
    Err(format!("{problem}; run `{command}`"))
}

fn required(name: &'static str, state: Result<(), String>) -> Requirement {
    Requirement { name, necessity: Necessity::Required, state }
}

fn optional(name: &'static str, state: Result<(), String>) -> Requirement {
    Requirement { name, necessity: Necessity::Optional, state }
}
