//! Checks that the kernel has the system calls that start a container. Distributions backport them, so the kernel's
//! version alone does not tell.

use host::info;
use nix::{errno::Errno, libc};

/// The first release with all of [`SYSCALLS`].
const MIN_KERNEL: &str = "5.12";
const SYSCALLS: [(&str, libc::c_long); 3] = [
    ("openat2", libc::SYS_openat2),
    ("close_range", libc::SYS_close_range),
    ("mount_setattr", libc::SYS_mount_setattr),
];

pub fn check() -> Result<(), String> {
    verdict(&SYSCALLS.map(|(name, number)| (name, probe(number))), &info::read("/proc/sys/kernel/osrelease"))
}

/// Makes a call with invalid arguments. Each of [`SYSCALLS`] returns `EINVAL` for them before it checks permissions.
fn probe(number: libc::c_long) -> Option<Errno> {
    let (invalid, zero): (libc::c_long, libc::c_long) = (-1, 0);
    // SAFETY: the call is rejected for its flags or its size, before the kernel uses a descriptor or a pointer.
    Errno::result(unsafe { libc::syscall(number, invalid, zero, invalid, zero, zero) }).err()
}

fn verdict(results: &[(&str, Option<Errno>)], release: &str) -> Result<(), String> {
    let failed_with = |errno| {
        let names: Vec<&str> =
            results.iter().filter(|(_, found)| *found == Some(errno)).map(|(name, _)| *name).collect();
        (!names.is_empty()).then(|| names.join(", "))
    };
    if let Some(names) = failed_with(Errno::ENOSYS) {
        return Err(format!(
            "Linux {release} does not provide {names}, so no container can start: boot Linux {MIN_KERNEL} or later, \
             without a seccomp filter that hides these system calls"
        ));
    }
    failed_with(Errno::EPERM).map_or(Ok(()), |names| {
        Err(format!(
            "a seccomp filter forbids {names}, so no container can start: run minik8s without one, in Docker with \
             --privileged"
        ))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn probe_tells_missing_calls_from_present_ones() {
        assert_eq!(SYSCALLS.map(|(_, number)| probe(number)), [Some(Errno::EINVAL); 3]);
        assert_eq!(probe(100_000), Some(Errno::ENOSYS));
    }

    #[test]
    fn names_the_missing_call_and_the_needed_version() {
        let with = |errno| verdict(&[("openat2", Some(Errno::EINVAL)), ("mount_setattr", Some(errno))], "5.10.0");
        assert_eq!(with(Errno::EINVAL), Ok(()));
        let reason = with(Errno::ENOSYS).expect_err("too old");
        assert!(reason.contains("5.10.0 does not provide mount_setattr,") && reason.contains("5.12"), "{reason}");
        assert!(with(Errno::EPERM).is_err_and(|reason| reason.contains("seccomp filter forbids mount_setattr")));
    }
}
