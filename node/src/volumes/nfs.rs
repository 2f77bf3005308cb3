//! NFS volumes, mounted directly through the kernel so that nodes need no `mount.nfs`.

use std::{
    fs,
    net::{SocketAddr, TcpStream},
    path::Path,
    time::Duration,
};

use host::{isolation, mounts};
use k8s_openapi::api::core::v1::NFSVolumeSource;
use nix::{
    errno::Errno,
    mount::{MsFlags, mount},
};

use crate::volumes::mount_options;

const PORT: u16 = 2049;
/// The server is dialed first, so that an unreachable one does not hang the mount in the kernel.
const DIAL_TIMEOUT: Duration = Duration::from_secs(10);
/// Tried in this order unless `mountOptions` name a version. `nolock` is never added: with it, pods on two nodes can
/// hold the same file lock.
const VERSIONS: [&str; 4] = ["vers=4.2", "vers=4.1", "vers=4.0", "vers=3"];
/// Added to the error after a failed version 3 mount. Version 4 has locking built in.
const LOCKING_HINT: &str = "NFS version 3 needs rpcbind and rpc.statd on the node for file locks; if no pod locks files, use \
                            a PersistentVolume with nolock in its mountOptions";

/// How a directory is mounted.
#[derive(Debug, PartialEq, Eq)]
struct Plan {
    flags: MsFlags,
    port: u16,
    /// Option strings to try in order.
    options: Vec<String>,
}

fn plan(read_only: bool, requested: &[String]) -> Plan {
    let (mut flags, nfs_options) = mount_options::split(requested);
    if read_only {
        flags |= MsFlags::MS_RDONLY;
    }
    let port = nfs_options.iter().rev().find_map(|option| option.strip_prefix("port=")?.parse().ok()).unwrap_or(PORT);
    let is_version = |option: &str| ["vers=", "nfsvers=", "v3", "v4"].iter().any(|prefix| option.starts_with(prefix));
    let versions = if nfs_options.iter().any(|option| is_version(option)) { &[""][..] } else { &VERSIONS };
    let option_string = |version: &&str| {
        let parts = nfs_options.iter().copied().chain([*version]).filter(|part| !part.is_empty());
        parts.collect::<Vec<_>>().join(",")
    };
    Plan { flags, port, options: versions.iter().map(option_string).collect() }
}

/// Mounts an export at `dir` unless it is already mounted.
pub fn provide(dir: &Path, source: &NFSVolumeSource, requested: &[String]) -> Result<(), String> {
    if isolation::is_rootless() {
        return Err("a rootless cluster cannot mount NFS: run the cluster as root".to_owned());
    }
    // Do not touch a mounted `dir`: a dead server would hang the call.
    if mounts::is_mounted(dir) {
        return Ok(());
    }
    fs::create_dir_all(dir).map_err(|error| format!("create {}: {error}", dir.display()))?;
    let NFSVolumeSource { server, path, read_only } = source;
    let plan = plan(*read_only == Some(true), requested);
    let host = server.trim_matches(['[', ']']);
    let addresses =
        http_client::resolve_blocking(host, plan.port).map_err(|error| format!("NFS server {server:?}: {error}"))?;
    let address =
        first_reachable(addresses).map_err(|reason| format!("NFS server {server:?}, port {}: {reason}", plan.port))?;
    let remote = device(host, path);
    let mut failures = Vec::new();
    for options in &plan.options {
        let data = format!("{options},addr={address}");
        match mount(Some(remote.as_str()), dir, Some("nfs"), plan.flags, Some(data.as_str())) {
            Ok(()) => return Ok(()),
            Err(Errno::ENODEV) => return Err("this machine's kernel has no NFS".to_owned()),
            // The server may support another version.
            Err(error) => failures.push((options.as_str(), error)),
        }
    }
    Err(format!("mount {remote}: {}", describe_failures(&failures)))
}

/// Returns the mount source, `host:path`. An IPv6 host needs brackets, since the kernel splits at the first colon
/// outside them.
fn device(host: &str, path: &str) -> String {
    if host.contains(':') { format!("[{host}]:{path}") } else { format!("{host}:{path}") }
}

/// Lists each attempt with its error.
fn describe_failures(failures: &[(&str, Errno)]) -> String {
    let needs_statd = |options: &str| {
        let has_any = |names: &[&str]| options.split(',').any(|option| names.contains(&option));
        has_any(&["vers=3", "nfsvers=3", "v3"]) && !has_any(&["nolock"])
    };
    let mut parts: Vec<String> =
        failures.iter().map(|(options, error)| format!("{options}: {}", error.desc())).collect();
    if failures.iter().any(|(options, _)| needs_statd(options)) {
        parts.push(LOCKING_HINT.to_owned());
    }
    parts.join("; ")
}

/// Returns the first address that accepts a connection.
fn first_reachable(addresses: impl IntoIterator<Item = SocketAddr>) -> Result<std::net::IpAddr, String> {
    let mut reason = "it has no address".to_owned();
    for address in addresses {
        match TcpStream::connect_timeout(&address, DIAL_TIMEOUT) {
            Ok(_) => return Ok(address.ip()),
            Err(error) => reason = error.to_string(),
        }
    }
    Err(reason)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn splits_flags_and_nfs_options() {
        let planned = |read_only, requested: &[&str]| {
            plan(read_only, &requested.iter().map(|option| (*option).to_owned()).collect::<Vec<_>>())
        };
        let defaults = planned(false, &[]);
        assert_eq!(
            (defaults.flags, defaults.port, defaults.options),
            (MsFlags::empty(), 2049, VERSIONS.map(str::to_owned).to_vec())
        );
        let requested = planned(true, &["nfsvers=4.1", "hard,noatime", "_netdev", "port=12049"]);
        assert_eq!(requested.flags, MsFlags::MS_RDONLY | MsFlags::MS_NOATIME);
        assert_eq!((requested.port, requested.options), (12049, vec!["nfsvers=4.1,hard,port=12049".to_owned()]));
    }

    #[test]
    fn locking_is_disabled_only_on_request() {
        assert_eq!(plan(false, &["soft".to_owned()]).options.last().map(String::as_str), Some("soft,vers=3"));
        assert_eq!(plan(false, &["nolock".to_owned()]).options.last().map(String::as_str), Some("nolock,vers=3"));
    }

    #[test]
    fn error_names_unreachable_server() {
        let tmp = tempfile::tempdir().expect("a directory");
        let source = NFSVolumeSource { server: "127.0.0.1".into(), path: "/a".into(), read_only: None };
        let error = provide(tmp.path(), &source, &["port=1".to_owned()]).expect_err("nothing listens on port 1");
        assert!(error.starts_with("NFS server \"127.0.0.1\", port 1: "), "{error}");
    }

    #[test]
    fn error_lists_each_version_and_what_locking_needs() {
        let message = describe_failures(&[("vers=4.2", Errno::EACCES), ("vers=3", Errno::ECONNREFUSED)]);
        assert_eq!(message, format!("vers=4.2: Permission denied; vers=3: Connection refused; {LOCKING_HINT}"));
        assert_eq!(describe_failures(&[("nolock,vers=3", Errno::EACCES)]), "nolock,vers=3: Permission denied");
    }

    #[test]
    fn ipv6_server_is_bracketed() {
        for (host, expected) in [("nas", "nas:/a"), ("10.0.0.1", "10.0.0.1:/a"), ("fd00::1", "[fd00::1]:/a")] {
            assert_eq!(device(host, "/a"), expected);
        }
    }
}
