//! Seccomp profiles: RuntimeDefault, and Localhost profiles from files.
//!
//! The default is an allowlist; other calls fail with EPERM. Calls that need a capability are allowed to containers
//! that have it. The result is the OCI `linux.seccomp`.

use std::{
    collections::BTreeSet,
    fs,
    io::{self, Read},
    path::Path,
};

use libcontainer::oci_spec::runtime::LinuxSeccomp;
use serde_json::{Value, json};

/// Always allowed. Names unknown to libseccomp are skipped.
const ALWAYS_ALLOWED: &str = include_str!("seccomp_names.txt");

/// The calls that each capability allows.
const BY_CAPABILITY: &[(&str, &[&str])] = &[
    ("CAP_DAC_READ_SEARCH", &["open_by_handle_at"]),
    (
        "CAP_SYS_ADMIN",
        &[
            "bpf",
            "clone",
            "clone3",
            "fanotify_init",
            "fsconfig",
            "fsmount",
            "fsopen",
            "fspick",
            "lookup_dcookie",
            "mount",
            "mount_setattr",
            "move_mount",
            "open_tree",
            "perf_event_open",
            "pivot_root",
            "quotactl",
            "quotactl_fd",
            "setdomainname",
            "sethostname",
            "setns",
            "syslog",
            "umount",
            "umount2",
            "unshare",
        ],
    ),
    ("CAP_BPF", &["bpf"]),
    ("CAP_PERFMON", &["perf_event_open"]),
    ("CAP_SYS_BOOT", &["reboot"]),
    ("CAP_SYS_CHROOT", &["chroot"]),
    ("CAP_SYS_MODULE", &["delete_module", "finit_module", "init_module"]),
    ("CAP_SYS_PACCT", &["acct"]),
    ("CAP_SYS_PTRACE", &["kcmp", "pidfd_getfd", "process_madvise"]),
    ("CAP_SYS_RAWIO", &["ioperm", "iopl"]),
    ("CAP_SYS_TIME", &["clock_settime", "clock_settime64", "settimeofday", "stime"]),
    ("CAP_SYS_TTY_CONFIG", &["vhangup"]),
    ("CAP_SYS_NICE", &["get_mempolicy", "mbind", "set_mempolicy", "set_mempolicy_home_node"]),
    ("CAP_SYSLOG", &["syslog"]),
];

/// The CLONE_NEW* bits: a process without CAP_SYS_ADMIN may fork and make threads, but no namespaces.
const CLONE_NAMESPACES: u64 = 0x7E02_0000;
const AF_VSOCK: u64 = 40;
const ENOSYS: u32 = 38;
/// PER_LINUX and PER_LINUX32, each also with UNAME26, and the query value.
const PERSONALITIES: [u64; 5] = [0, 8, 0x0002_0000, 0x0002_0008, 0xFFFF_FFFF];

/// More than any list of system calls takes.
const MAX_PROFILE_BYTES: u64 = 1 << 20;

/// Reads a Localhost profile.
pub fn read(path: &Path) -> io::Result<LinuxSeccomp> {
    let mut text = Vec::new();
    fs::File::open(path)?.take(MAX_PROFILE_BYTES).read_to_end(&mut text)?;
    Ok(serde_json::from_slice(&text)?)
}

/// The profile for a container with these capabilities.
pub fn default_profile(capabilities: &BTreeSet<String>) -> Value {
    let mut names: BTreeSet<&str> = ALWAYS_ALLOWED.split_whitespace().collect();
    for (_, syscalls) in BY_CAPABILITY.iter().filter(|(capability, _)| capabilities.contains(*capability)) {
        names.extend(*syscalls);
    }
    let mut rules = vec![json!({"names": names, "action": "SCMP_ACT_ALLOW"})];
    for value in PERSONALITIES {
        rules.push(rule("personality", 0, value, "SCMP_CMP_EQ"));
    }
    // Every address family but vsock, which reaches a virtual machine's host past the network namespace.
    rules.push(rule("socket", 0, AF_VSOCK, "SCMP_CMP_NE"));
    if !capabilities.contains("CAP_SYS_ADMIN") {
        rules.push(json!({"names": ["clone"], "action": "SCMP_ACT_ALLOW", "args": [
            {"index": 0, "value": CLONE_NAMESPACES, "valueTwo": 0, "op": "SCMP_CMP_MASKED_EQ"}]}));
        // A filter cannot inspect clone3's flags, which are in memory. Libraries fall back to clone on ENOSYS.
        rules.push(json!({"names": ["clone3"], "action": "SCMP_ACT_ERRNO", "errnoRet": ENOSYS}));
    }
    json!({
        "defaultAction": "SCMP_ACT_ERRNO",
        "defaultErrnoRet": 1,
        "architectures": architectures(),
        "syscalls": rules,
    })
}

/// Adapts a profile to libcontainer. In `SCMP_CMP_MASKED_EQ`, runc and the profiles written for it have the mask in
/// `value`, while libcontainer reads it from `valueTwo`. Unadapted, the usual rule for `clone` would match every call.
pub fn for_libcontainer(mut profile: Value) -> Value {
    let rules = profile.get_mut("syscalls").and_then(Value::as_array_mut).into_iter().flatten();
    let conditions = rules.filter_map(|rule| rule.get_mut("args")?.as_array_mut()).flatten();
    for condition in conditions.filter(|condition| condition["op"] == "SCMP_CMP_MASKED_EQ") {
        let (mask, expected) = (condition["value"].take(), condition["valueTwo"].as_u64().unwrap_or(0));
        condition["value"] = json!(expected);
        condition["valueTwo"] = mask;
    }
    profile
}

/// Allows the call `name` if its argument at `index` compares to `value` by `op`.
fn rule(name: &str, index: usize, value: u64, op: &str) -> Value {
    json!({"names": [name], "action": "SCMP_ACT_ALLOW", "args": [{"index": index, "value": value, "valueTwo": 0, "op": op}]})
}

/// This machine's architecture and the 32-bit one it also runs.
fn architectures() -> &'static [&'static str] {
    match std::env::consts::ARCH {
        "x86_64" => &["SCMP_ARCH_X86_64", "SCMP_ARCH_X86"],
        "aarch64" => &["SCMP_ARCH_AARCH64", "SCMP_ARCH_ARM"],
        _ => &[],
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn allowed(profile: &Value) -> BTreeSet<&str> {
        profile["syscalls"][0]["names"].as_array().unwrap().iter().filter_map(Value::as_str).collect()
    }

    #[test]
    fn libcontainer_gets_the_clone_mask_in_value_two() {
        let profile = for_libcontainer(default_profile(&BTreeSet::new()));
        let rule = profile["syscalls"].as_array().unwrap().iter().find(|rule| rule["names"] == json!(["clone"]));
        let expected = json!([{"index": 0, "value": 0, "valueTwo": CLONE_NAMESPACES, "op": "SCMP_CMP_MASKED_EQ"}]);
        assert_eq!(rule.unwrap()["args"], expected);
    }

    #[test]
    fn capabilities_allow_their_syscalls() {
        let none = default_profile(&BTreeSet::new());
        let names = allowed(&none);
        assert!(names.contains("openat") && names.contains("capset") && names.contains("execve"));
        for denied in [
            "mount",
            "unshare",
            "setns",
            "bpf",
            "keyctl",
            "kexec_load",
            "init_module",
            "clone",
            "userfaultfd",
            "reboot",
        ] {
            assert!(!names.contains(denied), "{denied} is allowed without any capability");
        }
        let admin = default_profile(&BTreeSet::from(["CAP_SYS_ADMIN".to_owned()]));
        assert!(allowed(&admin).contains("mount"));
        assert!(none["syscalls"].as_array().unwrap().iter().any(|r| r["names"][0] == "clone3" && r["errnoRet"] == 38));
    }
}
