//! Collects the facts for the CIS checks from this machine and the API server.

use std::{
    fs,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
    time::Duration,
};

use admin_client::AdminClient;
use api::cluster_api::paths;
use machine::{dev::isolated::isolated_cluster, install::record::ENVIRONMENT_FILE, paths::DEFAULT_CONFIG};
use reporting::{Error, Result};
use reqwest::{Method, Url};
use serde_json::Value;

use super::{
    facts::{Cluster, EndpointProbe, Facts, File, Node, Server},
    tls_probe,
};
use crate::upgrade::snapshot::{DRY_RUN_DIR, SNAPSHOT_DIR};

/// The resources that the checks inspect, with their list paths.
const LISTS: [(&str, &str); 11] = [
    ("namespaces", "/api/v1/namespaces"),
    ("pods", "/api/v1/pods"),
    ("services", "/api/v1/services"),
    ("networkpolicies", "/apis/networking.k8s.io/v1/networkpolicies"),
    ("roles", "/apis/rbac.authorization.k8s.io/v1/roles"),
    ("clusterroles", "/apis/rbac.authorization.k8s.io/v1/clusterroles"),
    ("rolebindings", "/apis/rbac.authorization.k8s.io/v1/rolebindings"),
    ("clusterrolebindings", "/apis/rbac.authorization.k8s.io/v1/clusterrolebindings"),
    ("validatingwebhookconfigurations", "/apis/admissionregistration.k8s.io/v1/validatingwebhookconfigurations"),
    ("mutatingwebhookconfigurations", "/apis/admissionregistration.k8s.io/v1/mutatingwebhookconfigurations"),
    ("validatingadmissionpolicies", "/apis/admissionregistration.k8s.io/v1/validatingadmissionpolicies"),
];
/// Paths to probe for anonymous access, on the API server and on the kubelet.
const API_SERVER_PATHS: [&str; 4] = ["/api/v1/namespaces", "/api/v1/secrets", "/apis", "/metrics"];
const KUBELET_PATHS: [&str; 3] = ["/pods", "/metrics", "/containerLogs/a/b/c"];
/// Timeout for each anonymous request.
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);

/// The usual locations of systemd units and config files.
const UNIT_DIR: &str = "/etc/systemd/system";
const CONFIG_FILES: [&str; 4] = [DEFAULT_CONFIG, ENVIRONMENT_FILE, "/etc/minik8s.yaml", "/etc/minik8s.token"];

/// Checks the cluster of `selected`, or else that of the server in `data_dir`, if there is one.
pub async fn collect_facts(data_dir: &Path, selected: Option<Result<AdminClient>>) -> Facts {
    let has_server = data_dir.join("tls/ca.key").exists();
    // Outside its namespaces, the address of an isolated node may be that of another machine.
    let is_reachable = isolated_cluster(data_dir).is_none() || host::isolation::is_isolated();
    let node = match is_reachable && data_dir.join("agent/identity.json").exists() {
        true => Some(node(data_dir).await),
        false => None,
    };
    // Ignore KUBECONFIG: on a machine without a server, it may point to an unrelated cluster.
    let cluster = match selected.or_else(|| has_server.then(|| AdminClient::of_server(data_dir))) {
        Some(admin) => Some(async { cluster(&admin?).await }.await.map_err(|error| format!("{error:#}"))),
        None => None,
    };
    // The empty name is the data directory itself.
    let server_dirs = ["", "store", "tls", "snapshots", "snapshots/pre-upgrade", SNAPSHOT_DIR, DRY_RUN_DIR];
    Facts { server: has_server.then(|| Server { files: files(data_dir, &server_dirs) }), node, cluster }
}

/// Lists the given subdirectories of `data_dir` and the files directly in them.
fn files(data_dir: &Path, subdirs: &[&str]) -> Vec<File> {
    let owner_uid = fs::metadata(data_dir).map_or(0, |metadata| metadata.uid());
    let mut collected = Vec::new();
    for name in subdirs {
        let dir = data_dir.join(name);
        let entries = fs::read_dir(&dir).into_iter().flatten().flatten().map(|entry| entry.path());
        // Skip subdirectories. One is checked only if it is in `subdirs` itself.
        let entries = entries.filter(|path| !path.is_dir());
        collected.extend([dir.clone()].into_iter().chain(entries).filter_map(|path| file(path, data_dir, owner_uid)));
    }
    collected.sort_by(|a, b| a.path.cmp(&b.path));
    collected
}

/// Returns `None` if the file does not exist.
fn file(path: PathBuf, data_dir: &Path, owner_uid: u32) -> Option<File> {
    let metadata = fs::metadata(&path).ok()?;
    let name = path.strip_prefix(data_dir).unwrap_or(&path).display().to_string();
    let is_foreign = metadata.uid() != 0 && metadata.uid() != owner_uid;
    Some(File { name, mode: metadata.mode() & 0o7777, has_foreign_owner: is_foreign, path })
}

/// Inspects files outside the data directory.
fn system_files(paths: impl Iterator<Item = PathBuf>) -> Vec<File> {
    paths.filter_map(|path| file(path, Path::new("/"), 0)).collect()
}

fn is_minik8s_unit(path: &Path) -> bool {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    name.starts_with("minik8s") && name.ends_with(".service")
}

async fn node(data_dir: &Path) -> Node {
    let probe = match node::registration::node_id::address(data_dir) {
        Some(address) => probe_endpoint(&format!("https://{address}"), &KUBELET_PATHS).await.ok(),
        None => None,
    };
    let units = fs::read_dir(UNIT_DIR).into_iter().flatten().flatten().map(|entry| entry.path());
    let drop_ins =
        fs::read_dir(format!("{DEFAULT_CONFIG}.d")).into_iter().flatten().flatten().map(|entry| entry.path());
    Node {
        files: files(data_dir, &["agent"]),
        units: system_files(units.filter(|path| is_minik8s_unit(path))),
        config_files: system_files(CONFIG_FILES.into_iter().map(PathBuf::from).chain(drop_ins)),
        probe,
    }
}

pub async fn cluster(admin: &AdminClient) -> Result<Cluster> {
    const ACTION: &str = "inspect the cluster";
    let mut cluster = Cluster {
        settings: admin.request_json(Method::GET, paths::SETTINGS, ACTION).await?,
        signing: admin.request_json(Method::GET, paths::SIGNING, ACTION).await?,
        encryption: admin.request_json(Method::GET, paths::ENCRYPTION, ACTION).await?,
        ..Cluster::default()
    };
    for (plural, path) in LISTS {
        let items = admin.request_json::<Value>(Method::GET, path, ACTION).await?["items"].take();
        cluster.lists.insert(plural, serde_json::from_value(items)?);
    }
    cluster.probe = probe_endpoint(admin.server(), &API_SERVER_PATHS).await?;
    Ok(cluster)
}

/// Probes an endpoint as an unauthenticated client.
async fn probe_endpoint(url: &str, probe_paths: &[&str]) -> Result<EndpointProbe> {
    // No credentials are sent, so the server's certificate need not be verified.
    let client =
        http_client::builder().no_proxy().timeout(PROBE_TIMEOUT).tls_danger_accept_invalid_certs(true).build()?;
    let mut anonymous_statuses = Vec::new();
    for path in probe_paths {
        let response = client.get(format!("{url}{path}")).send().await?;
        anonymous_statuses.push(((*path).to_owned(), response.status().as_u16()));
    }
    let url: Url = url.parse().map_err(Error::library)?;
    let address = format!("{}:{}", url.host_str().unwrap_or_default(), url.port_or_known_default().unwrap_or(443));
    let [accepts_old_tls, accepts_weak_ciphers] = [
        tls_probe::accepts_weak_handshake(&address, tls_probe::TLS_1_1).await?,
        tls_probe::accepts_weak_handshake(&address, tls_probe::TLS_1_2).await?,
    ];
    Ok(EndpointProbe { anonymous_statuses, accepts_old_tls, accepts_weak_ciphers })
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn lists_files_of_the_given_directories() {
        let dir = tempfile::tempdir().expect("a directory");
        fs::create_dir_all(dir.path().join("tls/more")).expect("made");
        for (name, mode) in [("token", 0o600), ("tls/ca.key", 0o640)] {
            fs::write(dir.path().join(name), "x").expect("written");
            fs::set_permissions(dir.path().join(name), fs::Permissions::from_mode(mode)).expect("set");
        }
        let found = files(dir.path(), &["", "tls", "none"]);
        let names: Vec<&str> = found.iter().map(|file| file.name.as_str()).collect();
        assert_eq!(names, ["", "tls", "tls/ca.key", "token"]);
        assert_eq!((found[2].mode, found[2].has_foreign_owner), (0o640, false));
    }
}
