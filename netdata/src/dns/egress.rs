//! The pods for which cluster DNS forwards nothing, because their NetworkPolicies allow no egress to it.

use std::{collections::BTreeSet, net::IpAddr};

use client::state_file::StateFile;
use parking_lot::RwLock;

use super::forward::Origin;
pub use super::forward::Transport;

/// By the pod's address.
pub type DeniedQueries = BTreeSet<(IpAddr, Transport)>;

/// The policy controller writes it, and the DNS server reads it.
pub struct DnsEgress {
    /// The address of cluster DNS.
    pub server: IpAddr,
    /// `None` until it has been loaded or set.
    denied: RwLock<Option<DeniedQueries>>,
    /// Like the kernel's rules, it lasts until a reboot. So the pods stay isolated while a new agent has no server.
    file: StateFile,
}

impl DnsEgress {
    pub fn new(server: IpAddr, file: StateFile) -> DnsEgress {
        DnsEgress { server, denied: RwLock::default(), file }
    }

    /// Takes over the previous agent's state, unless there is a newer one.
    pub(super) async fn restore(&self) {
        if let Some(saved) = self.file.load::<DeniedQueries>().await {
            self.denied.write().get_or_insert(saved);
        }
    }

    pub async fn set(&self, denied: DeniedQueries) {
        let previous = self.denied.write().replace(denied.clone());
        if previous.as_ref() != Some(&denied) {
            self.file.save(denied).await;
        }
    }

    pub(super) fn may_forward(&self, origin: Origin) -> bool {
        self.denied.read().as_ref().is_none_or(|denied| !denied.contains(&(origin.client, origin.transport)))
    }
}

#[cfg(test)]
impl DnsEgress {
    pub(crate) fn unrestricted() -> std::sync::Arc<DnsEgress> {
        DnsEgress::new([10, 96, 0, 10].into(), StateFile::new(std::path::PathBuf::new())).into()
    }
}
