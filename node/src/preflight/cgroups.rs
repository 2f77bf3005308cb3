//! Checks the cgroup controllers, and explains why one is missing.

use std::path::Path;

use host::{cgroup::Cgroups, info};
use nix::sys::statvfs::{FsFlags, statvfs};

use super::{Necessity, Requirement};

/// What explains a missing controller.
struct Boot {
    /// The kernel's command line.
    cmdline: String,
    /// The board's name in the device tree; empty on a PC.
    model: String,
}

/// Checks that there are cgroups at all.
pub fn check_mounted() -> Result<(), String> {
    match Cgroups::detect() {
        Ok(cgroups) if cgroups.is_emulated() => Ok(()),
        Ok(cgroups) if ["memory", "cpu", "pids"].iter().any(|name| cgroups.supports(name)) => Ok(()),
        Ok(_) if Path::new("/sys/fs/cgroup/cgroup.controllers").exists() => Err(
            "cgroup v2 is mounted at /sys/fs/cgroup without the memory, cpu and pids controllers: enable them in the \
            kernel, release them from cgroup v1, or in a container have the host delegate them"
                .to_owned(),
        ),
        Ok(_) => Err(
            "no control groups are mounted at /sys/fs/cgroup: mount them, by `mount -t cgroup2 none /sys/fs/cgroup`, \
            or run in a container with the host's"
                .to_owned(),
        ),
        Err(error) => Err(format!("/proc/self/mountinfo cannot be read: {error}")),
    }
}

/// Checks that cgroups can be created. An unprivileged container has them mounted read-only.
pub fn check_writable() -> Result<(), String> {
    let is_read_only = |dir: &Path| statvfs(dir).is_ok_and(|found| found.flags().contains(FsFlags::ST_RDONLY));
    let is_writable = Cgroups::detect().is_ok_and(|cgroups| match cgroups.v1().next() {
        Some(hierarchy) => !is_read_only(&hierarchy.mount),
        None => !is_read_only(Path::new("/sys/fs/cgroup")),
    });
    is_writable.then_some(()).ok_or_else(|| {
        "/sys/fs/cgroup is mounted read-only, so no container can start: run minik8s in a privileged container"
            .to_owned()
    })
}

/// Checks each controller, the memory controller first.
pub fn check_controllers(has_joined: bool) -> [Requirement; 3] {
    let cgroups = Cgroups::detect();
    let boot = Boot { cmdline: info::read("/proc/cmdline"), model: info::read("/proc/device-tree/model") };
    requirements(|name| cgroups.as_ref().is_ok_and(|cgroups| cgroups.supports(name)), &boot, has_joined)
}

fn requirements(is_present: impl Fn(&str) -> bool, boot: &Boot, has_joined: bool) -> [Requirement; 3] {
    // A node that has joined may run pods without the memory controller, and an upgrade must not stop it.
    let memory = if has_joined { Necessity::Optional } else { Necessity::Required };
    [
        ("memory cgroup", "memory", memory, "memory limits are not enforced, and memory is not measured"),
        ("cpu cgroup", "cpu", Necessity::Optional, "CPU limits are not enforced"),
        ("pids cgroup", "pids", Necessity::Optional, "the number of a pod's processes cannot be limited"),
    ]
    .map(|(name, controller, necessity, effect)| {
        let state =
            if is_present(controller) { Ok(()) } else { Err(format!("{effect}: {}", remedy(controller, boot))) };
        Requirement { name, necessity, state }
    })
}

/// Says why a controller is missing, and how to get it.
fn remedy(controller: &str, boot: &Boot) -> String {
    let parameter = |key: &str| {
        let lists_controller = |list: &str| list.split(',').any(|name| name == controller);
        boot.cmdline.split_whitespace().find(|word| word.strip_prefix(key).is_some_and(lists_controller))
    };
    // On a Raspberry Pi the parameter that disables it comes from the firmware, and is in no file.
    if controller == "memory" && boot.model.contains("Raspberry Pi") && parameter("cgroup_enable=").is_none() {
        return "Raspberry Pi OS boots with cgroup_disable=memory; append `cgroup_memory=1 cgroup_enable=memory` to the \
                line in /boot/firmware/cmdline.txt (/boot/cmdline.txt on older systems), and reboot"
            .to_owned();
    }
    match parameter("cgroup_disable=").filter(|_| parameter("cgroup_enable=").is_none()) {
        Some(word) => format!(
            "the kernel was booted with {word}; remove that from its command line (with GRUB: edit /etc/default/grub \
             and run update-grub), and reboot"
        ),
        None => format!(
            "the {controller} controller is not available in /sys/fs/cgroup; use a kernel that has it, and in a \
             container have the host delegate it"
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::{super::ensure, *};

    fn boot(cmdline: &str, model: &str) -> Boot {
        Boot { cmdline: cmdline.to_owned(), model: model.to_owned() }
    }

    #[test]
    fn names_cause_and_cure_of_a_missing_memory_controller() {
        const PI: &str = "Raspberry Pi 5 Model B Rev 1.0\0";
        for (cmdline, model, expected) in [
            ("ro cgroup_disable=memory quiet", "", "booted with cgroup_disable=memory; remove that"),
            ("cgroup_disable=hugetlb,memory", "", "booted with cgroup_disable=hugetlb,memory;"),
            ("cgroup_disable=memory", PI, "`cgroup_memory=1 cgroup_enable=memory` to the line in /boot/firmware/"),
            ("console=tty1", PI, "cgroup_enable=memory"),
            ("cgroup_disable=memory cgroup_enable=memory", PI, "delegate"),
            ("cgroup_disable=hugetlb", "", "delegate"),
        ] {
            let found = remedy("memory", &boot(cmdline, model));
            assert!(found.contains(expected), "{cmdline}: {found}");
        }
    }

    #[test]
    fn only_a_new_node_needs_the_memory_controller() {
        for (missing, has_joined, starts) in [("memory", false, false), ("memory", true, true), ("pids", false, true)] {
            let found = requirements(|name| name != missing, &boot("", ""), has_joined);
            assert_eq!(found.iter().filter(|requirement| requirement.state.is_err()).count(), 1);
            assert_eq!(ensure(&found).is_ok(), starts, "{missing} {has_joined}");
        }
    }
}
