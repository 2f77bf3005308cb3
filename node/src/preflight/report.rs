//! The report of `minik8s check`: the preflight checks that a starting node runs, plus checks for problems that would
//! disable a feature or cause a failure later. It leaves nothing in the data directory.

use std::path::Path;

use host::{apparmor, info, paths::Paths, selinux};
use netdata::preflight::{host_firewalls, port_conflicts};
use nix::sys::statfs::{
    ECRYPTFS_SUPER_MAGIC, FsType, MSDOS_SUPER_MAGIC, NFS_SUPER_MAGIC, OVERLAYFS_SUPER_MAGIC, TMPFS_MAGIC, statfs,
};
use runtime::IdPool;
use tls_verify::CaBundle;

use super::{
    Necessity, Requirement, SERVICE_RULES, cgroups, ensure, has_joined, is_root, k3s, ports, run_checks, trial,
};
use crate::registration::node_id;

/// File systems that cannot hold the writable layer of an overlay.
const UNFIT_FILESYSTEMS: [(FsType, &str); 4] = [
    (OVERLAYFS_SUPER_MAGIC, "overlayfs"),
    (NFS_SUPER_MAGIC, "NFS"),
    (MSDOS_SUPER_MAGIC, "FAT"),
    (ECRYPTFS_SUPER_MAGIC, "eCryptfs"),
];

/// Checks this machine for the node in `data_dir`, which need not exist. Blocks.
pub fn report(data_dir: &Path) -> Vec<Requirement> {
    let must = |name, state| Requirement { name, necessity: Necessity::Required, state };
    let may = |name, state| Requirement { name, necessity: Necessity::Optional, state };
    let paths = Paths::new(data_dir);
    let mut rows = run_checks();
    if let Some(rules) = rows.iter_mut().find(|row| row.name == SERVICE_RULES).filter(|_| !has_joined(data_dir)) {
        rules.necessity = Necessity::Required;
    }
    rows.push(must("writable cgroups", cgroups::check_writable()));
    rows.extend(cgroups::check_controllers(has_joined(data_dir)));
    rows.push(must("data directory", check_filesystem_of(&paths.agent_dir())));
    // A missing requirement explains more than the failure that it would cause.
    if is_root() && ensure(&rows).is_ok() {
        rows.push(trial::check(data_dir));
    }
    rows.push(may("CA certificates", check_ca_certificates(&CaBundle::system())));
    rows.push(may("SELinux", check_selinux(selinux::mode())));
    rows.push(may("user namespaces", check_user_namespaces()));
    // Other users cannot see the firewall, the AppArmor profiles, or who owns a socket or a link.
    if is_root() {
        rows.push(may("AppArmor", check_apparmor(apparmor::status())));
        rows.extend(ports::check(node_id::address(data_dir)));
        rows.push(may("pod network ports", join_problems(port_conflicts())));
        rows.push(may("firewall", join_problems(host_firewalls().into_iter().filter_map(|it| it.advice).collect())));
        rows.extend(k3s::check());
        rows.push(may("/var/lib/kubelet", paths.kubelet().check_host_link()));
    }
    rows
}

/// Checks the file system on which `dir` is, or would be created.
fn check_filesystem_of(dir: &Path) -> Result<(), String> {
    let dir = std::path::absolute(dir).map_err(|error| format!("cannot resolve {}: {error}", dir.display()))?;
    let found = dir.ancestors().find_map(|dir| statfs(dir).ok()).map(|found| found.filesystem_type());
    // Without root, overlayfs keeps its metadata in user xattrs.
    let is_tmpfs_fit = is_root() || info::is_version_at_least(&info::read("/proc/sys/kernel/osrelease"), [6, 6]);
    let tmpfs = (!is_tmpfs_fit).then_some((TMPFS_MAGIC, "a tmpfs before Linux 6.6"));
    UNFIT_FILESYSTEMS.into_iter().chain(tmpfs).find(|(kind, _)| Some(*kind) == found).map_or(Ok(()), |(_, name)| {
        Err(format!(
            "{} is on {name}, which cannot hold the file systems of containers: set --data-dir to a disk with ext4, \
             XFS or btrfs; in Docker, use a volume",
            dir.display()
        ))
    })
}

fn check_ca_certificates(roots: &CaBundle) -> Result<(), String> {
    if !roots.is_empty() {
        return Ok(());
    }
    Err("this machine has none, so images cannot be pulled from public registries: install them, on Debian and Ubuntu \
         with `apt install ca-certificates`"
        .to_owned())
}

/// Checks that pods with `hostUsers: false` can run.
pub fn check_user_namespaces() -> Result<(), String> {
    IdPool::of_host().and(check_id_mapped_tmpfs(&info::read("/proc/sys/kernel/osrelease")))
}

/// Nearly every pod has a tmpfs volume: its ServiceAccount token.
fn check_id_mapped_tmpfs(kernel_release: &str) -> Result<(), String> {
    if info::is_version_at_least(kernel_release, [6, 3]) {
        return Ok(());
    }
    Err(format!("pods with hostUsers: false need the ID-mapped mounts of Linux 6.3, and this is {kernel_release}"))
}

fn check_apparmor(status: apparmor::Status) -> Result<(), String> {
    status.unavailable_reason().map_or(Ok(()), |reason| {
        Err(format!("{reason}, so containers get no default profile, and pods that name a profile are rejected"))
    })
}

fn check_selinux(mode: selinux::Mode) -> Result<(), String> {
    mode.label_refusal().map_or(Ok(()), |reason| Err(format!("{reason}, so pods with seLinuxOptions are rejected")))
}

pub(super) fn join_problems(problems: Vec<String>) -> Result<(), String> {
    if problems.is_empty() { Ok(()) } else { Err(problems.join("; ")) }
}

#[cfg(test)]
mod tests {
    use nix::mount::{MsFlags, mount, umount};

    use super::*;

    #[test]
    fn user_namespaces_need_linux_6_3() {
        for (release, expected) in [("5.15.0", false), ("6.1.0-37-amd64", false), ("6.3.0", true), ("6.12.9+bpo", true)]
        {
            assert_eq!(check_id_mapped_tmpfs(release).is_ok(), expected, "{release}");
        }
    }

    #[test]
    fn empty_trust_store_names_the_package() {
        let roots = CaBundle::from_pem(b"").expect("no certificates");
        assert!(check_ca_certificates(&roots).is_err_and(|reason| reason.contains("ca-certificates")));
    }

    #[test]
    fn reports_security_modules_that_cannot_be_honoured() {
        assert_eq!(check_apparmor(apparmor::Status::Enabled), Ok(()));
        assert!(check_apparmor(apparmor::Status::ParserMissing).is_err_and(|it| it.contains("apparmor_parser")));
        assert_eq!(check_selinux(selinux::Mode::Permissive), Ok(()));
        assert!(check_selinux(selinux::Mode::Enforcing).is_err_and(|it| it.contains("seLinuxOptions")));
    }

    #[test]
    fn data_directory_cannot_be_on_overlayfs() {
        let tmp = tempfile::tempdir().expect("a directory");
        let [a, b, merged] = ["a", "b", "merged"].map(|name| tmp.path().join(name));
        for dir in [&a, &b, &merged] {
            std::fs::create_dir(dir).expect("created");
        }
        let options = format!("lowerdir={}:{}", a.display(), b.display());
        mount(Some("overlay"), &merged, Some("overlay"), MsFlags::empty(), Some(options.as_str())).expect("mounted");
        let result = check_filesystem_of(&merged.join("new/agent"));
        umount(&merged).expect("unmounted");
        assert!(result.is_err_and(|reason| reason.contains("is on overlayfs")));
        assert_eq!(check_filesystem_of(&merged.join("new/agent")), Ok(()));
    }
}
