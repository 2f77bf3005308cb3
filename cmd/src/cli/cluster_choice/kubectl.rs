//! Finds the cluster that kubectl points to.

use std::{
    env,
    ffi::OsStr,
    net::IpAddr,
    path::{Path, PathBuf},
};

use admin_client::KubeContext;
use anyhow::{Result, ensure};
use machine::{
    kubeconfig::destination::Destination,
    paths::{DATA_DIR, default_dev_dir, named_cluster_dirs, select_data_dir},
};
use reqwest::Url;

/// The existing files of KUBECONFIG, or if that is unset, `~/.kube/config`.
pub fn files() -> Result<Vec<PathBuf>> {
    let home = env::var_os("HOME").map(PathBuf::from);
    kubectl_files(&env::var_os("KUBECONFIG").unwrap_or_default(), home.as_deref())
}

/// Whether the server of kubectl's current context is on this machine.
pub fn is_local() -> bool {
    current_context().is_some_and(|context| local_port(&context).is_some())
}

/// Returns kubectl's cluster if it is on this machine, and is not the cluster of `server`, a server's own kubeconfig.
pub fn other_local_cluster(server: &KubeContext) -> Option<KubeContext> {
    server.data_dir.as_ref()?;
    let context = cluster_of_sudo_user().or_else(current_context)?;
    let port = local_port(&context)?;
    // The CA alone does not tell: a restored copy shares it, and a rotation changes it.
    let is_same = context.server == server.server || context.has_ca_of(server) && local_port(server) == Some(port);
    (!is_same).then_some(context)
}

/// Returns the kubeconfig in the data directory of a context's server, if this user has that directory.
pub fn server_of(context: &KubeContext) -> Option<KubeContext> {
    let mut dirs = Vec::from_iter(context.data_dir.clone());
    dirs.push(select_data_dir(None, None));
    for base in [default_dev_dir(), DATA_DIR.into()] {
        dirs.extend(named_cluster_dirs(&base).into_iter().map(|(_, dir)| dir));
        dirs.push(base);
    }
    let mut servers = dirs.iter().filter_map(|dir| KubeContext::of_server(dir).ok());
    servers.find(|server| server.has_ca_of(context) && local_port(server) == local_port(context))
}

fn current_context() -> Option<KubeContext> {
    KubeContext::load(&files().ok()?, None).ok()
}

/// With `sudo`, the kubectl that counts is the user's. Their file is read with their rights, and root
/// prefers its own credentials for that server.
fn cluster_of_sudo_user() -> Option<KubeContext> {
    if env::var_os("KUBECONFIG").is_some_and(|value| !value.is_empty()) {
        return None;
    }
    let kubeconfig = Destination::of_user().into_iter().find(|it| it.owner.is_some())?;
    let context = kubeconfig.as_owner(|file| KubeContext::load(&[file.to_owned()], None)).ok()?;
    // Root would read that file again.
    server_of(&context).or(Some(KubeContext { token_file: None, ..context }))
}

/// Returns `None` for a server on another machine.
fn local_port(context: &KubeContext) -> Option<u16> {
    let url = Url::parse(&context.server).ok()?;
    let host = url.host_str()?.trim_matches(['[', ']']);
    let is_local = host == "localhost" || host.parse::<IpAddr>().is_ok_and(utils::host_address::is_assigned);
    url.port_or_known_default().filter(|_| is_local && context.proxy_url.is_none())
}

fn kubectl_files(variable: &OsStr, home: Option<&Path>) -> Result<Vec<PathBuf>> {
    if variable.is_empty() {
        return Ok(home.map(|home| home.join(".kube/config")).into_iter().filter(|file| may_exist(file)).collect());
    }
    let files: Vec<PathBuf> = env::split_paths(variable).filter(|file| may_exist(file)).collect();
    ensure!(!files.is_empty(), "KUBECONFIG names no existing file: {}", variable.display());
    Ok(files)
}

/// An inaccessible file counts, so that reading it reports the cause.
fn may_exist(file: &Path) -> bool {
    file.try_exists().unwrap_or(true)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kubeconfig_variable_replaces_the_home_directory() -> Result<()> {
        let home = tempfile::tempdir()?;
        let files = |variable: &OsStr| kubectl_files(variable, Some(home.path()));
        assert!(files("".as_ref())?.is_empty());
        let [default, a, b, missing] = [".kube/config", "a", "b", "missing"].map(|name| home.path().join(name));
        std::fs::create_dir(home.path().join(".kube"))?;
        [&default, &a, &b].into_iter().try_for_each(|file| std::fs::write(file, ""))?;
        assert_eq!(files("".as_ref())?, [default]);
        assert_eq!(files(&env::join_paths([&b, &missing, &a])?)?, [b, a]);
        assert!(files(missing.as_os_str()).is_err());
        Ok(())
    }
}
