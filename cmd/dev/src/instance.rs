//! `minik8s dev --name NAME`: additional clusters on one machine. Directories derive from the name, and unused ports
//! and CIDRs are allocated. The allocation is persisted, so that pods and kubeconfigs stay valid across restarts.

use std::{
    fs,
    net::{IpAddr, SocketAddr, TcpListener},
    path::{Path, PathBuf},
};

use machine::{
    dev::state::{ALLOCATION_FILE, State},
    paths::sibling_dirs,
    rollback::Rollback,
};
use netdata::podnet::reservations::{self, Ranges};
use reporting::{Context, Result, ensure};
use serde::{Deserialize, Serialize};

pub const DEFAULT_API_PORT: u16 = 6443;
/// How many ports above the default to try. No machine can run this many clusters.
pub const PORT_SEARCH_RANGE: u16 = 200;
/// Keeps Unix socket paths in the cluster's directories within their length limit.
const MAX_NAME_LEN: usize = 40;

/// The ports and CIDRs of a named cluster, as persisted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Allocation {
    /// The API server's port.
    #[serde(rename = "apiPort")]
    pub api: u16,
    /// The kubelet API's port.
    #[serde(rename = "kubeletPort")]
    pub kubelet: u16,
    #[serde(rename = "clusterCIDR")]
    pub cluster_cidr: String,
    #[serde(rename = "serviceCIDR")]
    pub service_cidr: String,
    #[serde(rename = "clusterDNS")]
    pub cluster_dns: IpAddr,
}

/// An allocation that has not been persisted yet.
#[must_use]
pub struct PendingAllocation {
    pub file: PathBuf,
    pub allocation: Allocation,
}

impl PendingAllocation {
    /// Persists the allocation. Call it only after validation has passed.
    pub fn write(&self, rollback: &mut Rollback) -> Result<()> {
        rollback.track_file(&self.file);
        write(&self.file, &self.allocation)
    }
}

pub fn validate_name(name: &str) -> Result<()> {
    ensure!(
        name.len() <= MAX_NAME_LEN && api::validation::names::dns1123_label(name).is_empty(),
        "--name {name:?}: must be at most {MAX_NAME_LEN} lowercase letters, digits and dashes, such as b"
    );
    Ok(())
}

/// Allocates ports and CIDRs that no other cluster uses, whether it is running or stopped.
pub async fn allocate(data_dir: &Path) -> Result<Allocation> {
    let siblings = siblings(data_dir);
    let taken: Vec<netdata::Cidr> = siblings
        .iter()
        .flat_map(|allocation| [&allocation.cluster_cidr, &allocation.service_cidr])
        .filter_map(|range| range.parse::<netdata::Dual<netdata::Cidr>>().ok())
        .flat_map(netdata::Dual::iter)
        .collect();
    let Ranges { pod_cidr, service_cidr, dns } =
        reservations::free_ranges(Path::new(reservations::DIR), &taken).await?;
    let find_free_port = |default_port: u16, port_field: fn(&Allocation) -> u16| {
        let mut ports = (default_port + 1)..(default_port + PORT_SEARCH_RANGE);
        let found =
            ports.find(|port| !siblings.iter().any(|allocation| port_field(allocation) == *port) && is_free(*port));
        found.with_context(|| format!("no free port among the {PORT_SEARCH_RANGE} ports after {default_port}"))
    };
    Ok(Allocation {
        api: find_free_port(DEFAULT_API_PORT, |allocation| allocation.api)
            .context("choose the API server's port: set --bind")?,
        kubelet: find_free_port(node::server::PORT, |allocation| allocation.kubelet)
            .context("choose --kubelet-port")?,
        cluster_cidr: pod_cidr.to_string(),
        service_cidr: service_cidr.to_string(),
        cluster_dns: dns,
    })
}

fn is_free(port: u16) -> bool {
    TcpListener::bind(SocketAddr::from(([0, 0, 0, 0], port))).is_ok()
}

/// Returns the allocations of the clusters in sibling directories.
fn siblings(data_dir: &Path) -> Vec<Allocation> {
    // A cluster with an unreadable file cannot start, so it cannot conflict.
    sibling_dirs(data_dir).filter_map(|dir| read(&dir.join(ALLOCATION_FILE)).ok().flatten()).collect()
}

/// Returns the host's ports that the API servers of the clusters in sibling directories had last.
pub fn sibling_api_ports(data_dir: &Path) -> Vec<u16> {
    let port =
        |dir: PathBuf| State::load(&dir).ok()??.api_port.or_else(|| Some(read(&dir.join(ALLOCATION_FILE)).ok()??.api));
    sibling_dirs(data_dir).filter_map(port).collect()
}

pub fn read(file: &Path) -> Result<Option<Allocation>> {
    let bytes = match fs::read(file) {
        Ok(bytes) => bytes,
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(error).with_context(|| format!("read {}", file.display())),
    };
    let corrupt_message = || format!("{} is corrupt: remove it to allocate new ports and CIDRs", file.display());
    serde_json::from_slice(&bytes).ok().map(Some).with_context(corrupt_message)
}

fn write(file: &Path, allocation: &Allocation) -> Result<()> {
    if let Some(dir) = file.parent() {
        fs::create_dir_all(dir).with_context(|| format!("create {}", dir.display()))?;
    }
    fs::write(file, format!("{}\n", serde_json::to_string(allocation)?))
        .with_context(|| format!("write {}", file.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn allocation_is_persisted_and_visible_to_siblings() {
        let root = tempfile::tempdir().expect("a directory");
        let (b, c) = (root.path().join("minik8s-b"), root.path().join("minik8s-c"));
        let allocation = Allocation {
            api: 6444,
            kubelet: 10251,
            cluster_cidr: "10.245.0.0/16".to_owned(),
            service_cidr: "10.97.0.0/16".to_owned(),
            cluster_dns: [10, 97, 0, 10].into(),
        };
        assert_eq!(read(&b.join(ALLOCATION_FILE)).expect("a missing file is not an error"), None);
        write(&b.join(ALLOCATION_FILE), &allocation).expect("written");
        assert_eq!(read(&b.join(ALLOCATION_FILE)).expect("read"), Some(allocation.clone()));
        assert_eq!((siblings(&c), siblings(&b)), (vec![allocation], Vec::new()));
        fs::write(b.join(ALLOCATION_FILE), "{}").expect("written");
        assert!(read(&b.join(ALLOCATION_FILE)).is_err_and(|error| error.to_string().contains("remove it")));
        assert_eq!(siblings(&c), Vec::new());
    }
}
