//! Writes the files that the node mounts into containers: three in `/etc`, and the termination log.
//!
//! Containers may edit them. As under the kubelet and containerd, `resolv.conf` and `hostname` are written once per
//! sandbox, and `hosts` at every container start.

use std::{
    fs,
    io::{self, Read},
    path::{Path, PathBuf},
};

use k8s_openapi::api::core::v1::{Container, Pod};
use runtime::{Access, Mount, Propagation};

use crate::podenv::etc_files::{self, ClusterDns};

const HOSTS: &str = "etc-hosts";
const RESOLV_CONF: &str = "resolv.conf";
const HOSTNAME: &str = "hostname";
/// The files in the pod's directory.
pub const NAMES: [&str; 3] = [HOSTS, RESOLV_CONF, HOSTNAME];

/// The default `terminationMessagePath`.
const TERMINATION_LOG: &str = "/dev/termination-log";

/// Writes the files of a new sandbox. Returns warnings about DNS settings that were left out.
pub fn write_sandbox_files(dir: &Path, pod: &Pod, dns: &ClusterDns) -> io::Result<Vec<String>> {
    fs::create_dir_all(dir)?;
    let node_file = fs::read_to_string(&dns.resolv_conf).unwrap_or_default();
    write_if_changed(&dir.join(RESOLV_CONF), &etc_files::resolv_conf(pod, dns, &node_file), 0o644)?;
    let hostname = match has_host_network(pod) {
        true => fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default(),
        false => format!("{}\n", etc_files::kernel_hostname(pod, &dns.domain)),
    };
    write_if_changed(&dir.join(HOSTNAME), &hostname, 0o644)?;
    Ok(etc_files::dns_warnings(pod, dns, &node_file))
}

/// Writes `hosts`, and returns a container's mounts in `/etc`.
pub fn etc_mounts(
    dir: &Path,
    pod: &Pod,
    container: &Container,
    ips: &[String],
    dns: &ClusterDns,
) -> io::Result<Vec<Mount>> {
    let hosts = match has_host_network(pod) {
        true => etc_files::host_network_hosts(pod, &fs::read_to_string("/etc/hosts").unwrap_or_default()),
        false => etc_files::hosts(pod, ips, &dns.domain),
    };
    write_if_changed(&dir.join(HOSTS), &hosts, 0o644)?;
    let is_read_only = container.security_context.as_ref().and_then(|it| it.read_only_root_filesystem) == Some(true);
    let access = if is_read_only { Access::Read } else { Access::Write };
    let files = [
        (HOSTS, "/etc/hosts", Access::Write),
        (RESOLV_CONF, "/etc/resolv.conf", access),
        (HOSTNAME, "/etc/hostname", access),
    ];
    Ok(files.into_iter().filter_map(|(name, path, access)| mount(container, dir.join(name), path, access)).collect())
}

/// Creates an empty termination log, and returns its mount.
pub fn termination_log(container: &Container, host_path: PathBuf) -> io::Result<Option<Mount>> {
    host_path.parent().map_or(Ok(()), fs::create_dir_all)?;
    write_if_changed(&host_path, "", 0o666)?;
    let path = container.termination_message_path.as_deref().filter(|path| !path.is_empty());
    Ok(mount(container, host_path, path.unwrap_or(TERMINATION_LOG), Access::Write))
}

/// Mounts a file at `path`, unless a volume is mounted there. Relative paths start at the container's root.
fn mount(container: &Container, host_path: PathBuf, path: &str, access: Access) -> Option<Mount> {
    let root = Path::new("/");
    let container_path = root.join(path);
    let is_shadowed = container.volume_mounts.iter().flatten().any(|it| root.join(&it.mount_path) == container_path);
    (!is_shadowed).then_some(Mount { host_path, container_path, access, propagation: Propagation::None })
}

fn has_host_network(pod: &Pod) -> bool {
    pod.spec.as_ref().and_then(|spec| spec.host_network) == Some(true)
}

/// Whether a file equals `text`, with a bounded read.
fn has_content(file: impl io::Read, text: &str) -> bool {
    let mut found = Vec::new();
    let read = file.take(text.len() as u64 + 1).read_to_end(&mut found);
    read.is_ok() && found == text.as_bytes()
}

/// Files that containers have mounted are written in place, and only when they differ.
fn write_if_changed(path: &Path, text: &str, mode: u32) -> io::Result<()> {
    use std::os::unix::fs::PermissionsExt;
    if fs::File::open(path).is_ok_and(|file| has_content(file, text)) {
        return Ok(());
    }
    fs::write(path, text)?;
    fs::set_permissions(path, fs::Permissions::from_mode(mode))
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn resolv_conf_keeps_edits_until_the_next_sandbox() {
        let tmp = tempfile::tempdir().expect("a directory");
        let (dir, pod) = (tmp.path(), Pod::default());
        let dns = ClusterDns { server: [10, 96, 0, 10].into(), domain: "local".into(), resolv_conf: PathBuf::new() };
        let container = json!({"name": "c", "securityContext": {"readOnlyRootFilesystem": true}});
        let container = from_value(container).expect("a container");
        let start_container = || {
            let mounts = etc_mounts(dir, &pod, &container, &[], &dns).expect("mounts");
            assert_eq!((mounts[0].access, mounts[1].access), (Access::Write, Access::Read));
            fs::read_to_string(&mounts[1].host_path).expect("a file")
        };
        write_sandbox_files(dir, &pod, &dns).expect("written");
        assert!(start_container().contains("10.96.0.10"));
        fs::write(dir.join(RESOLV_CONF), "edited").expect("written");
        assert_eq!(start_container(), "edited");
        write_sandbox_files(dir, &pod, &dns).expect("written");
        assert!(start_container().contains("10.96.0.10"));
    }

    #[test]
    fn paths_start_at_the_root_and_give_way_to_volumes() {
        let tmp = tempfile::tempdir().expect("a directory");
        for (path, expected) in [("", Some(TERMINATION_LOG)), ("tmp/message", Some("/tmp/message")), ("/v", None)] {
            let mounts = json!([{"name": "v", "mountPath": "v/"}]);
            let container = json!({"name": "c", "terminationMessagePath": path, "volumeMounts": mounts});
            let mount = termination_log(&from_value(container).expect("a container"), tmp.path().join("log"));
            assert_eq!(mount.expect("created").map(|mount| mount.container_path), expected.map(PathBuf::from));
        }
    }

    #[test]
    fn content_comparison_is_bounded() {
        assert!(has_content("x\n".as_bytes(), "x\n"));
        assert!(!has_content(io::repeat(b'x'), "xx") && !has_content("x".as_bytes(), "xx"));
    }
}
