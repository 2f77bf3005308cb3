//! Directories of an NFS server. The kernel is told all that `mount.nfs` would tell it, so that no node needs that program.

use std::{
    fs,
    net::{SocketAddr, TcpStream, ToSocketAddrs},
    path::Path,
    time::Duration,
};

use k8s_openapi::api::core::v1::NFSVolumeSource;
use nix::{
    errno::Errno,
    mount::{MsFlags, mount},
};

use super::options;
use crate::mounts;

const PORT: u16 = 2049;
/// Who does not answer in this time is not waited for in the kernel, where nobody can tell what is going on.
const PATIENCE: Duration = Duration::from_secs(10);
/// What is tried where nobody says which version it is to be. The third one has its locks from daemons that no node needs.
const VERSIONS: [&str; 4] = ["vers=4.2", "vers=4.1", "vers=4.0", "vers=3,nolock"];

/// How a directory is mounted.
#[derive(Debug, PartialEq, Eq)]
struct Plan {
    flags: MsFlags,
    port: u16,
    /// What the kernel's NFS is told, the first that it and the server understand.
    options: Vec<String>,
}

fn plan(read_only: bool, given: &[String]) -> Plan {
    let (mut flags, own) = options::split(given);
    if read_only {
        flags |= MsFlags::MS_RDONLY;
    }
    let port = own.iter().rev().find_map(|option| option.strip_prefix("port=")?.parse().ok()).unwrap_or(PORT);
    let says = |option: &str| ["vers=", "nfsvers=", "v3", "v4"].iter().any(|it| option.starts_with(it));
    let all = if own.iter().any(|option| says(option)) { &[""][..] } else { &VERSIONS };
    let whole = |version: &&str| {
        let parts = own.iter().copied().chain([*version]).filter(|part| !part.is_empty());
        parts.collect::<Vec<_>>().join(",")
    };
    Plan { flags, port, options: all.iter().map(whole).collect() }
}

/// Mounts an exported directory at `dir`, unless something is there.
pub fn provide(dir: &Path, source: &NFSVolumeSource, given: &[String]) -> Result<(), String> {
    // Nothing is asked of `dir` itself where it is mounted: a server that is gone would not answer.
    if mounts::is_mounted(dir) {
        return Ok(());
    }
    fs::create_dir_all(dir).map_err(|error| format!("create {}: {error}", dir.display()))?;
    let NFSVolumeSource { server, path, read_only } = source;
    let plan = plan(*read_only == Some(true), given);
    let host = server.trim_matches(['[', ']']);
    let found = (host, plan.port).to_socket_addrs().map_err(|error| format!("NFS server {server:?}: {error}"))?;
    let address = reached(found).map_err(|why| format!("NFS server {server:?}, port {}: {why}", plan.port))?;
    let from = format!("{server}:{path}");
    let mut refused = None;
    for options in &plan.options {
        let options = [options.as_str(), &format!("addr={address}")].join(",");
        let options = options.trim_start_matches(',');
        match mount(Some(from.as_str()), dir, Some("nfs"), plan.flags, Some(options)) {
            Ok(()) => return Ok(()),
            Err(Errno::ENODEV) => return Err("this machine's kernel has no NFS".to_owned()),
            // Another version may be what the server has.
            Err(error) => refused = Some(error),
        }
    }
    Err(format!("mount {from}: {}", refused.map_or("refused", Errno::desc)))
}

/// The address at which somebody answers.
fn reached(found: impl Iterator<Item = SocketAddr>) -> Result<std::net::IpAddr, String> {
    let mut why = "it has no address".to_owned();
    for address in found {
        match TcpStream::connect_timeout(&address, PATIENCE) {
            Ok(_) => return Ok(address.ip()),
            Err(error) => why = error.to_string(),
        }
    }
    Err(why)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options_are_told_to_whom_they_are_for() {
        let planned = |read_only, given: &[&str]| {
            plan(read_only, &given.iter().map(|option| (*option).to_owned()).collect::<Vec<_>>())
        };
        let usual = planned(false, &[]);
        assert_eq!(
            (usual.flags, usual.port, usual.options),
            (MsFlags::empty(), 2049, VERSIONS.map(str::to_owned).to_vec())
        );
        let given = planned(true, &["nfsvers=4.1", "hard,noatime", "_netdev", "port=12049"]);
        assert_eq!(given.flags, MsFlags::MS_RDONLY | MsFlags::MS_NOATIME);
        assert_eq!((given.port, given.options), (12049, vec!["nfsvers=4.1,hard,port=12049".to_owned()]));
        assert_eq!(planned(false, &["soft"]).options[3], "soft,vers=3,nolock");
    }

    #[test]
    fn a_server_that_is_not_there_is_named() {
        let home = tempfile::tempdir().expect("a directory");
        let source = NFSVolumeSource { server: "127.0.0.1".into(), path: "/a".into(), read_only: None };
        let error = provide(home.path(), &source, &["port=1".to_owned()]).expect_err("nobody is there");
        assert!(error.starts_with("NFS server \"127.0.0.1\", port 1: "), "{error}");
    }
}
