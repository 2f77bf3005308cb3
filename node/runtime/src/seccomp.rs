//! Seccomp profiles: RuntimeDefault, and Localhost profiles from files.
//!
//! The default is an allowlist. Calls that need a capability are allowed to containers that have it. Calls that the
//! profile denies by name fail with EPERM. All others, such as those newer than the profile or libseccomp, fail with
//! ENOSYS, on which C libraries fall back to older calls. The result is the OCI `linux.seccomp`.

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

/// Never allowed.
const ALWAYS_DENIED: &str = include_str!("seccomp_denied_names.txt");

/// The calls that each capability allows.
const BY_CAPABILITY: &[(&str, &[&str])] = &[
    ("CAP_DAC_READ_SEARCH", &["open_by_handle_at"]),
    (
        "CAP_SYS_ADMIN",
        &[
            "bpf",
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
/// AF_ALG exposes the kernel's crypto code. AF_VSOCK reaches a virtual machine's host past the network namespace.
const DENIED_FAMILIES: [u64; 2] = [38, 40];
/// Address families from this number on fail with ENOSYS. The kernel has 46.
const FAMILY_LIMIT: u64 = 48;
/// The bits of a register that the kernel reads for an `int` argument.
const INT_BITS: u64 = 0xFFFF_FFFF;
const EPERM: u32 = 1;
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
    let mut allowed: BTreeSet<&str> = ALWAYS_ALLOWED.split_whitespace().collect();
    let mut denied: BTreeSet<&str> = ALWAYS_DENIED.split_whitespace().collect();
    for (capability, syscalls) in BY_CAPABILITY {
        let set = if capabilities.contains(*capability) { &mut allowed } else { &mut denied };
        set.extend(*syscalls);
    }
    denied.retain(|name| !allowed.contains(name));
    let mut rules = vec![allow(json!(allowed), None), deny(json!(denied), None)];
    rules.extend(PERSONALITIES.map(|value| allow(json!(["personality"]), first_argument(INT_BITS, value))));
    // One rule covers the families below 32.
    rules.push(allow(json!(["socket"]), first_argument(INT_BITS & !31, 0)));
    for family in 32..FAMILY_LIMIT {
        let rule = if DENIED_FAMILIES.contains(&family) { deny } else { allow };
        rules.push(rule(json!(["socket"]), first_argument(INT_BITS, family)));
    }
    if capabilities.contains("CAP_SYS_ADMIN") {
        rules.push(allow(json!(["clone", "clone3"]), None));
    } else {
        // A filter cannot inspect clone3's flags, which are in memory. It gets ENOSYS, and libraries then use clone.
        rules.push(allow(json!(["clone"]), first_argument(CLONE_NAMESPACES, 0)));
        let flags = (0..u64::BITS).map(|bit| 1u64 << bit).filter(|flag| CLONE_NAMESPACES & flag != 0);
        rules.extend(flags.map(|flag| deny(json!(["clone"]), first_argument(flag, flag))));
    }
    json!({
        "defaultAction": "SCMP_ACT_ERRNO",
        "defaultErrnoRet": ENOSYS,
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

fn allow(names: Value, conditions: Option<Value>) -> Value {
    json!({"names": names, "action": "SCMP_ACT_ALLOW", "args": conditions})
}

fn deny(names: Value, conditions: Option<Value>) -> Value {
    json!({"names": names, "action": "SCMP_ACT_ERRNO", "errnoRet": EPERM, "args": conditions})
}

/// The condition that the bits `mask` of a call's first argument equal `expected`.
fn first_argument(mask: u64, expected: u64) -> Option<Value> {
    Some(json!([{"index": 0, "value": mask, "valueTwo": expected, "op": "SCMP_CMP_MASKED_EQ"}]))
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
    }

    #[test]
    fn no_call_is_both_allowed_and_denied() {
        for (capability, _) in BY_CAPABILITY {
            let profile = default_profile(&BTreeSet::from([(*capability).to_owned()]));
            let (allowed, denied) = (allowed(&profile), profile["syscalls"][1]["names"].as_array().unwrap());
            assert!(denied.iter().all(|name| !allowed.contains(name.as_str().unwrap())), "{capability}");
        }
    }

    #[test]
    fn allows_the_calls_of_32_bit_arm() {
        let profile = default_profile(&BTreeSet::new());
        let arm =
            ["arm_fadvise64_64", "arm_sync_file_range", "breakpoint", "cacheflush", "set_tls", "sync_file_range2"];
        assert!(allowed(&profile).is_superset(&BTreeSet::from(arm)));
    }

    #[test]
    fn swaps_only_the_operands_of_masked_comparisons() {
        let profile = |masked: Value| {
            let equal = json!({"index": 1, "value": 3, "op": "SCMP_CMP_EQ"});
            json!({"syscalls": [{"names": ["read"]}, {"names": ["clone"], "args": [masked, equal]}]})
        };
        assert_eq!(
            for_libcontainer(profile(json!({"index": 0, "value": 6, "op": "SCMP_CMP_MASKED_EQ"}))),
            profile(json!({"index": 0, "value": 0, "valueTwo": 6, "op": "SCMP_CMP_MASKED_EQ"}))
        );
    }
}
