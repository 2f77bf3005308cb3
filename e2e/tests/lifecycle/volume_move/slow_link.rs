//! Slows the link to a node, so that a fault meets a transfer in the middle of a file.

use anyhow::Result;
use e2e::{Cluster, host::Host, wait};
use serde_json::Value;

use super::fixture::DEADLINE;

/// A file of this size takes 16 seconds over the link.
pub const FILE_BYTES: usize = 16 << 20;
/// Far more than a node's other traffic.
const TRANSFER_BYTES: u64 = 1 << 20;

/// The link has its full speed again when this is dropped.
pub struct SlowLink {
    router: Host,
    port: String,
}

impl SlowLink {
    pub fn to(cluster: &Cluster, node: &str) -> Result<SlowLink> {
        let link = SlowLink { router: cluster.network.router(), port: format!("p-{node}") };
        link.router.sh(&format!("tc qdisc add dev {} root tbf rate 8mbit burst 128k latency 100ms", link.port))?;
        Ok(link)
    }

    /// Waits until the node has received a part of a file.
    pub fn wait_for_transfer(&self) -> Result<()> {
        let before = self.bytes()?;
        wait("transfer", DEADLINE, || Ok((self.bytes()? > before + TRANSFER_BYTES).then_some(())))
    }

    fn bytes(&self) -> Result<u64> {
        let qdiscs: Value = serde_json::from_str(&self.router.sh(&format!("tc -s -j qdisc show dev {}", self.port))?)?;
        Ok(qdiscs[0]["bytes"].as_u64().unwrap_or_default())
    }
}

impl Drop for SlowLink {
    fn drop(&mut self) {
        let _ = self.router.sh(&format!("tc qdisc del dev {} root", self.port));
    }
}
