//! Builds a container's OCI runtime config without I/O.

mod cgroups;
mod mounts;
pub(super) mod user_namespace;

use std::{
    collections::{BTreeSet, HashMap},
    path::{Component, Path, PathBuf},
};

use host::capabilities;
use image::ImageConfig;
use libcontainer::oci_spec::runtime::LinuxSeccomp;
use serde_json::{Value, json};

pub(super) use self::mounts::TERMINATION_LOG;
use super::{
    device_filter::DeviceGuard,
    features::{HostDevice, HostFeatures},
    seccomp,
    security::{Seccomp, Security},
    types::{ContainerSpec, Propagation},
    user::User,
};
use crate::protocol::{
    DEFAULT_PATH, DEV_MOUNTS_FLAG, NAMESPACES_DIR, PROGRAM_NAME_ANNOTATION, SandboxSpec, private_namespaces,
    user_namespace_path,
};

/// The default capabilities of common container runtimes.
const DEFAULT_CAPABILITIES: [&str; 14] = [
    "CAP_AUDIT_WRITE",
    "CAP_CHOWN",
    "CAP_DAC_OVERRIDE",
    "CAP_FOWNER",
    "CAP_FSETID",
    "CAP_KILL",
    "CAP_MKNOD",
    "CAP_NET_BIND_SERVICE",
    "CAP_NET_RAW",
    "CAP_SETFCAP",
    "CAP_SETGID",
    "CAP_SETPCAP",
    "CAP_SETUID",
    "CAP_SYS_CHROOT",
];

const MASKED_PATHS: [&str; 12] = [
    "/proc/acpi",
    "/proc/asound",
    "/proc/interrupts",
    "/proc/kcore",
    "/proc/keys",
    "/proc/latency_stats",
    "/proc/sched_debug",
    "/proc/scsi",
    "/proc/timer_list",
    "/proc/timer_stats",
    "/sys/devices/virtual/powercap",
    "/sys/firmware",
];
const READ_ONLY_PATHS: [&str; 5] = ["/proc/bus", "/proc/fs", "/proc/irq", "/proc/sys", "/proc/sysrq-trigger"];

/// The inputs of an OCI config.
pub struct OciInput<'a> {
    pub sandbox: &'a SandboxSpec,
    /// The pod's hostname, or the host's with `hostNetwork`.
    pub hostname: &'a str,
    /// The pod's directory, where its namespaces are pinned.
    pub pod_dir: &'a Path,
    pub spec: &'a ContainerSpec,
    pub image: &'a ImageConfig,
    pub user: &'a User,
    pub rootfs: &'a Path,
    pub cgroup: &'a str,
    pub host_features: &'a HostFeatures,
    /// Empty unless the container is privileged.
    pub devices: &'a [HostDevice],
    /// The Localhost seccomp profile, if any.
    pub profile: Option<&'a LinuxSeccomp>,
    /// The name of a loaded AppArmor profile, if any.
    pub apparmor_profile: Option<&'a str>,
    /// A process whose PID namespace the container joins.
    pub target_pid: Option<i32>,
}

impl OciInput<'_> {
    fn uses_libcontainer(&self) -> bool {
        self.sandbox.external_runtime.is_none()
    }
}

/// Builds the container's `config.json`.
pub fn config(input: &OciInput) -> Result<Value, String> {
    let spec = input.spec;
    let security = &spec.security;
    let capabilities = capabilities(security, input.host_features.device_guard, &input.host_features.bounding_set);
    let args = arguments(spec, input.image);
    if args.is_empty() {
        return Err("no command specified".to_owned());
    }
    let cwd = working_dir(spec, input.image);
    if !cwd.is_absolute() {
        return Err(format!("working directory {} is not an absolute path", cwd.display()));
    }
    let mut process = json!({
        "terminal": spec.tty,
        "user": {"uid": input.user.uid, "gid": input.user.gid, "additionalGids": input.user.additional_gids},
        "args": args,
        "env": environment(spec, input.image, input.hostname, &input.user.home),
        "cwd": cwd,
        // Nothing inheritable: a program with file capabilities must not gain what the container lacks.
        "capabilities": {"bounding": capabilities, "effective": capabilities, "permitted": capabilities},
    });
    if security.no_new_privs {
        // Set only when true: for seccomp, libcontainer treats its presence as true.
        process["noNewPrivileges"] = json!(true);
    }
    if let Some(name) = input.apparmor_profile {
        process["apparmorProfile"] = json!(name);
    }
    let is_bidirectional = spec.mounts.iter().any(|m| m.propagation == Propagation::Bidirectional);
    // libcontainer applies either form recursively to the host's mounts, and other runtimes only the form with `r`.
    let root_propagation = match (is_bidirectional, input.uses_libcontainer()) {
        (true, true) => "shared",
        (true, false) => "rshared",
        (false, true) => "slave",
        (false, false) => "rslave",
    };
    let mut linux = json!({
        "namespaces": namespaces(input),
        "rootfsPropagation": root_propagation,
    });
    // OCI runtimes accept a read-only hierarchy only if the config asks for no cgroup.
    if !input.host_features.cgroups.is_emulated() {
        linux["cgroupsPath"] = json!(input.cgroup);
        linux["resources"] = cgroups::resources(input);
    }
    if !security.privileged && !security.unmasked_proc {
        linux["maskedPaths"] = json!(MASKED_PATHS);
        linux["readonlyPaths"] = json!(READ_ONLY_PATHS);
    }
    if let Some(filter) = seccomp_filter(security, input.profile, &capabilities, input.host_features.has_seccomp)? {
        linux["seccomp"] = if input.uses_libcontainer() { seccomp::for_libcontainer(filter) } else { filter };
    }
    if !input.devices.is_empty() {
        linux["devices"] = input.devices.iter().map(device).collect();
    }
    let mut config = json!({
        "ociVersion": "1.0.2",
        "root": {"path": input.rootfs, "readonly": security.read_only_rootfs},
        "process": process,
        "mounts": mounts::mounts(input)?,
        "linux": linux,
    });
    // Pass on the unexpanded program name only if the program comes from the pod spec. If `args` is longer than the
    // pod's `command` and `args`, the program comes from the image.
    if let Some(name) = spec.program_name.as_ref().filter(|_| args.len() == spec.command.len() + spec.args.len()) {
        config["annotations"][PROGRAM_NAME_ANNOTATION] = json!(name);
    }
    let moves = mounts::moves(input);
    if !moves.is_empty() {
        let paths = moves.iter().flatten().map(|path| json!(path));
        let args =
            [json!("minik8s"), json!("shim"), json!(DEV_MOUNTS_FLAG), json!(input.rootfs)].into_iter().chain(paths);
        // The shim runs the hook, so `/proc/self/exe` is the shim's binary.
        config["hooks"]["createContainer"] = json!([{"path": "/proc/self/exe", "args": args.collect::<Value>()}]);
    }
    Ok(config)
}

/// Selects the seccomp profile. As in Kubernetes, a privileged container has none.
fn seccomp_filter(
    security: &Security,
    localhost_profile: Option<&LinuxSeccomp>,
    capabilities: &BTreeSet<String>,
    has_seccomp: bool,
) -> Result<Option<Value>, String> {
    match &security.seccomp {
        _ if security.privileged => Ok(None),
        Seccomp::Unconfined => Ok(None),
        Seccomp::Unspecified if !has_seccomp => Ok(None),
        _ if !has_seccomp => Err("cannot apply seccompProfile: the node's kernel has no seccomp".to_owned()),
        Seccomp::Unspecified | Seccomp::RuntimeDefault => Ok(Some(seccomp::default_profile(capabilities))),
        Seccomp::Profile(_) => Ok(Some(json!(localhost_profile))),
    }
}

/// The OCI process of something exec'd in a container with this configuration.
pub fn exec_process(mut process: Value, command: &[String], env: &[(String, String)], terminal: bool) -> Value {
    process["args"] = json!(command);
    process["terminal"] = json!(terminal);
    let mut merged: Vec<String> =
        process["env"].as_array().into_iter().flatten().filter_map(Value::as_str).map(str::to_owned).collect();
    if terminal {
        set_env(&mut merged, "TERM", "xterm");
    }
    for (name, value) in env {
        set_env(&mut merged, name, value);
    }
    process["env"] = json!(merged);
    process
}

/// Returns the process's arguments. `command` replaces the image's ENTRYPOINT and discards its CMD; `args` replaces the
/// CMD.
pub fn arguments(spec: &ContainerSpec, image: &ImageConfig) -> Vec<String> {
    // `ENTRYPOINT [""]` clears the base image's entrypoint.
    let entrypoint = if image.entrypoint == [""] { &[] } else { image.entrypoint.as_slice() };
    let command = if spec.command.is_empty() { entrypoint } else { &spec.command };
    let args = if !spec.args.is_empty() {
        spec.args.as_slice()
    } else if spec.command.is_empty() {
        image.cmd.as_slice()
    } else {
        &[]
    };
    command.iter().chain(args).cloned().collect()
}

pub fn working_dir(spec: &ContainerSpec, image: &ImageConfig) -> PathBuf {
    let image_dir = || Some(PathBuf::from(&image.working_dir)).filter(|d| !d.as_os_str().is_empty());
    spec.working_dir.clone().or_else(image_dir).unwrap_or_else(|| PathBuf::from("/"))
}

fn environment(spec: &ContainerSpec, image: &ImageConfig, hostname: &str, home: &str) -> Vec<String> {
    let defaults =
        [("PATH", DEFAULT_PATH), ("HOSTNAME", hostname)].into_iter().chain(spec.tty.then_some(("TERM", "xterm")));
    let image_env = image.env.iter().filter_map(|e| e.split_once('='));
    let pod_env = spec.env.iter().map(|(name, value)| (name.as_str(), value.as_str()));
    // A variable without a name, or with NUL, is one that no process can be given.
    let valid = |(name, value): &(&str, &str)| !name.is_empty() && !name.contains('\0') && !value.contains('\0');
    // A map finds each name's position, since a linear search is too slow for a pod with a hundred thousand variables.
    let (mut env, mut positions) = (Vec::new(), HashMap::new());
    for (name, value) in defaults.chain(image_env).chain(pod_env).filter(valid) {
        let position = *positions.entry(name).or_insert(env.len());
        env.resize(env.len().max(position + 1), String::new());
        env[position] = format!("{name}={value}");
    }
    // An empty HOME counts as unset, as in runc. Otherwise libcontainer would look up the user inside the container,
    // and the C library could load the image's NSS modules while the shim's descriptors are still open.
    if positions.get("HOME").is_none_or(|&position| env[position] == "HOME=") {
        env.retain(|entry| entry != "HOME=");
        env.push(format!("HOME={home}"));
    }
    env
}

fn set_env(env: &mut Vec<String>, name: &str, value: &str) {
    let entry = format!("{name}={value}");
    match env.iter_mut().find(|e| e.split('=').next() == Some(name)) {
        Some(old) => *old = entry,
        None => env.push(entry),
    }
}

/// Unknown capability names are ignored, as by runc.
fn capabilities(security: &Security, device_guard: DeviceGuard, bounding: &BTreeSet<String>) -> BTreeSet<String> {
    let canonical_name = |name: &String| {
        let upper = name.to_ascii_uppercase();
        if upper.starts_with("CAP_") || upper == "ALL" { upper } else { format!("CAP_{upper}") }
    };
    let add: Vec<String> = security.capabilities_add.iter().map(canonical_name).collect();
    let drop: Vec<String> = security.capabilities_drop.iter().map(canonical_name).collect();
    let has_all = security.privileged || add.iter().any(|c| c == "ALL");
    let base: &[&str] = if has_all { &capabilities::ALL } else { &DEFAULT_CAPABILITIES };
    let mut set: BTreeSet<String> = base.iter().map(|c| (*c).to_owned()).collect();
    if drop.iter().any(|c| c == "ALL") && !security.privileged {
        set.clear();
    }
    set.extend(add.into_iter().filter(|c| c != "ALL"));
    if !security.privileged {
        set.retain(|c| !drop.contains(c));
    }
    // Without device filtering, a device node would expose the host's disks.
    if device_guard == DeviceGuard::Unavailable && !security.privileged {
        set.remove("CAP_MKNOD");
    }
    set.retain(|c| bounding.contains(c));
    set
}

fn namespaces(input: &OciInput) -> Value {
    let mut out = vec![json!({"type": "mount"})];
    if input.sandbox.user_namespace {
        out.push(json!({"type": "user", "path": user_namespace_path(input.pod_dir)}));
    }
    for (file, _) in private_namespaces(input.sandbox) {
        let kind = if file == "net" { "network" } else { file };
        out.push(json!({"type": kind, "path": input.pod_dir.join(NAMESPACES_DIR).join(file)}));
    }
    if !input.sandbox.host_pid {
        out.push(if input.sandbox.share_process_namespace {
            json!({"type": "pid", "path": input.pod_dir.join(NAMESPACES_DIR).join("pid")})
        } else if let Some(pid) = input.target_pid {
            json!({"type": "pid", "path": format!("/proc/{pid}/ns/pid")})
        } else {
            json!({"type": "pid"})
        });
    }
    let cgroups = &input.host_features.cgroups;
    if cgroups.is_emulated() || cgroups.is_unified() && !input.spec.security.privileged {
        out.push(json!({"type": "cgroup"}));
    }
    Value::Array(out)
}

/// Normalizes a mount path lexically, ignoring symlinks, as Kubernetes does.
pub fn normalize_path(path: &Path) -> PathBuf {
    path.components().fold(PathBuf::from("/"), |mut out, part| {
        match part {
            Component::Normal(name) => out.push(name),
            Component::ParentDir => drop(out.pop()),
            Component::RootDir | Component::CurDir | Component::Prefix(_) => {}
        }
        out
    })
}

fn device(d: &HostDevice) -> Value {
    json!({"path": d.path, "type": d.kind.to_string(), "major": d.major, "minor": d.minor, "fileMode": d.mode & 0o777, "uid": d.owner.0, "gid": d.owner.1})
}

#[cfg(test)]
mod tests {
    use super::*;

    fn all_capabilities() -> BTreeSet<String> {
        capabilities::ALL.iter().map(|c| (*c).to_owned()).collect()
    }

    #[test]
    fn commands_follow_the_entrypoint_rules() {
        let image = ImageConfig { entrypoint: vec!["e".into()], cmd: vec!["c".into()], ..Default::default() };
        for (command, args, expected) in [
            (vec![], vec![], vec!["e", "c"]),
            (vec!["x"], vec![], vec!["x"]),
            (vec![], vec!["y"], vec!["e", "y"]),
            (vec!["x"], vec!["y"], vec!["x", "y"]),
        ] {
            let to_strings = |v: Vec<&str>| v.into_iter().map(str::to_owned).collect::<Vec<_>>();
            let spec = ContainerSpec { command: to_strings(command), args: to_strings(args), ..Default::default() };
            assert_eq!(arguments(&spec, &image), expected);
        }
    }

    #[test]
    fn normalizes_mount_paths() {
        for (path, expected) in [
            ("/a//b/", "/a/b"),
            ("a/./b", "/a/b"),
            ("/a/../b", "/b"),
            ("/../../b", "/b"),
            ("/tmp/../proc/sys", "/proc/sys"),
        ] {
            assert_eq!(normalize_path(Path::new(path)), Path::new(expected), "{path}");
        }
    }

    #[test]
    fn capabilities_are_added_and_dropped() {
        let capabilities_with = |add: &[&str], drop: &[&str]| {
            let to_strings = |v: &[&str]| v.iter().map(|s| (*s).to_owned()).collect();
            capabilities(
                &Security {
                    capabilities_add: to_strings(add),
                    capabilities_drop: to_strings(drop),
                    ..Default::default()
                },
                DeviceGuard::Allowlist,
                &all_capabilities(),
            )
        };
        assert_eq!(capabilities_with(&[], &[]).len(), DEFAULT_CAPABILITIES.len());
        assert_eq!(capabilities_with(&["NET_ADMIN"], &["ALL"]), BTreeSet::from(["CAP_NET_ADMIN".to_owned()]));
        assert!(!capabilities_with(&[], &["net_raw"]).contains("CAP_NET_RAW"));
        assert_eq!(capabilities_with(&["ALL"], &[]).len(), capabilities::ALL.len());
        assert_eq!(capabilities_with(&["NO_SUCH"], &["NOR_THIS"]), capabilities_with(&[], &[]));
        assert!(!capabilities_with(&["NET_ADMIN"], &["NET_ADMIN"]).contains("CAP_NET_ADMIN"));
        let privileged = Security { privileged: true, ..Default::default() };
        assert_eq!(
            capabilities(&privileged, DeviceGuard::Unavailable, &all_capabilities()).len(),
            capabilities::ALL.len()
        );
        let with_mknod = Security { capabilities_add: vec!["MKNOD".into(), "ALL".into()], ..Default::default() };
        for (guard, expected) in
            [(DeviceGuard::Allowlist, true), (DeviceGuard::Filter, true), (DeviceGuard::Unavailable, false)]
        {
            assert_eq!(
                capabilities(&with_mknod, guard, &all_capabilities()).contains("CAP_MKNOD"),
                expected,
                "{guard:?}"
            );
        }
        let limited = BTreeSet::from(["CAP_CHOWN".to_owned()]);
        assert_eq!(capabilities(&privileged, DeviceGuard::Allowlist, &limited), limited);
    }

    #[test]
    fn ignores_empty_entrypoint() {
        let image = ImageConfig { entrypoint: vec![String::new()], cmd: vec!["sh".to_owned()], ..Default::default() };
        assert_eq!(arguments(&ContainerSpec::default(), &image), ["sh"]);
    }

    #[test]
    fn pod_environment_overrides_image() {
        let invalid = ["=x", "no-value", "N=\0"].map(str::to_owned);
        let env = ["PATH=/x", "A=1", "B=2"].map(str::to_owned).into_iter().chain(invalid).collect();
        let image = ImageConfig { env, ..Default::default() };
        let spec =
            ContainerSpec { env: vec![("A".into(), "3=4".into()), ("C".into(), String::new())], ..Default::default() };
        assert_eq!(environment(&spec, &image, "h", "/"), ["PATH=/x", "HOSTNAME=h", "A=3=4", "B=2", "C=", "HOME=/"]);
        let spec = ContainerSpec { env: vec![("HOME".into(), "/own".into())], ..Default::default() };
        assert_eq!(environment(&spec, &ImageConfig::default(), "h", "/root")[2..], ["HOME=/own"]);
        let spec = ContainerSpec { env: vec![("HOME".into(), String::new())], ..Default::default() };
        assert_eq!(environment(&spec, &ImageConfig::default(), "h", "/root")[2..], ["HOME=/root"]);
    }

    #[test]
    fn exec_inherits_container_process() {
        let config = json!({"process": {"env": ["A=1"], "cwd": "/", "user": {"uid": 7},
            "capabilities": {"bounding": ["CAP_CHOWN"]}}});
        let process =
            exec_process(config["process"].clone(), &["ls".to_owned()], &[("A".to_owned(), "2".to_owned())], false);
        assert_eq!(
            (&process["user"]["uid"], &process["env"], &process["args"]),
            (&json!(7), &json!(["A=2"]), &json!(["ls"]))
        );
        assert_eq!(process["capabilities"], json!({"bounding": ["CAP_CHOWN"]}));
    }

    #[test]
    fn requested_seccomp_profile_needs_kernel_support() {
        for (seccomp, is_refused) in [
            (Seccomp::Unspecified, false),
            (Seccomp::Unconfined, false),
            (Seccomp::RuntimeDefault, true),
            (Seccomp::Profile("/p".into()), true),
        ] {
            let security = Security { seccomp, ..Default::default() };
            assert_eq!(seccomp_filter(&security, None, &BTreeSet::new(), false).is_err(), is_refused, "{security:?}");
        }
    }
}
