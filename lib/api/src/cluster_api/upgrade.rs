//! The messages of `minik8s upgrade`: the cluster's upgrade, each machine's order, and its report.
//!
//! A machine is a server with its embedded node, or an agent. Its ID is `server/MEMBER-ID` or `node/NAME`.

use std::{collections::BTreeSet, time::Duration};

use serde::{Deserialize, Serialize};

/// How long a server holds a [`SyncRequest`] whose order has not changed.
pub const SYNC_WAIT: Duration = Duration::from_secs(300);
/// Several times the size of an unoptimized build.
pub const MAX_BINARY_BYTES: u64 = 1 << 30;

/// The text of the files that describe a release. Nothing in them is trusted until the signature is verified.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SignedRelease {
    /// `SHA256SUMS`.
    pub checksums: String,
    /// `SHA256SUMS.minisig`.
    pub signature: String,
    /// `release.json`.
    pub manifest: String,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Upgrade {
    pub id: String,
    /// Raised when the upgrade is continued or rolled back, so that a machine that has failed tries again.
    pub attempt: u32,
    pub phase: Phase,
    /// Why the upgrade has stopped.
    pub message: String,
    pub release: SignedRelease,
    /// The release's version, for display.
    pub version: String,
    /// The SHA-256 digests of the binaries that servers keep.
    pub binaries: BTreeSet<String>,
    /// How long a restarted machine may take to become healthy.
    pub timeout_seconds: u64,
    /// The machines whose turn to restart has come.
    pub turns: BTreeSet<String>,
    /// The machines that were offline, and restart when they return.
    pub late: BTreeSet<String>,
}

impl Upgrade {
    pub fn order_for(&self, machine: &str) -> Option<Order> {
        let action = match self.phase {
            Phase::Upgrading if self.turns.contains(machine) => Action::Install,
            Phase::Upgrading => Action::Stage,
            Phase::Completed if self.late.contains(machine) => Action::Install,
            Phase::RollingBack if self.turns.contains(machine) => Action::RollBack,
            Phase::RolledBack if self.late.contains(machine) => Action::RollBack,
            _ => return None,
        };
        let key = OrderKey { upgrade: self.id.clone(), attempt: self.attempt, action };
        Some(Order { key, release: self.release.clone(), timeout_seconds: self.timeout_seconds })
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Phase {
    Upgrading,
    #[default]
    Stopped,
    Completed,
    RollingBack,
    RollbackStopped,
    RolledBack,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Order {
    pub key: OrderKey,
    pub release: SignedRelease,
    pub timeout_seconds: u64,
}

/// Identifies an order. A machine carries out each at most once.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OrderKey {
    pub upgrade: String,
    pub attempt: u32,
    pub action: Action,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Action {
    /// Verify the release, and download its binary.
    Stage,
    Install,
    RollBack,
}

/// What a machine says about itself.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Report {
    pub version: String,
    pub kubernetes: String,
    pub data_format: u32,
    pub architecture: String,
    /// The SHA-256 digest of the running binary. Empty before the first order, so that a start need not compute it.
    pub digest: String,
    /// The IDs of the release keys that it trusts.
    pub keys: Vec<String>,
    /// Why the command cannot upgrade it, and what to do instead.
    pub unmanaged: Option<String>,
    /// The name of a server's embedded node.
    pub node: Option<String>,
    /// The ID of the upgrade that installed the running binary, while the previous one is kept.
    pub installed_by: Option<String>,
    /// The latest order that it has acted on.
    pub order: Option<OrderKey>,
    pub state: State,
    /// Why the order has failed.
    pub message: String,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum State {
    #[default]
    Idle,
    Downloading,
    Staged,
    Restarting,
    /// The machine runs the binary that the order asks for, possibly without a restart.
    Done,
    Failed,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct SyncRequest {
    pub report: Report,
    /// The order of the previous response.
    pub seen: Option<OrderKey>,
    /// Whether to hold the response while the order is still `seen`.
    pub wait: bool,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct SyncResponse {
    pub order: Option<Order>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct UpgradeStatus {
    /// Changes with every write of `upgrade`.
    pub generation: u64,
    pub upgrade: Option<Upgrade>,
    /// Servers first. Hollow nodes are left out.
    pub machines: Vec<Machine>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct UpgradeUpdate {
    /// The generation that the client has read.
    pub generation: u64,
    /// `None` forgets the upgrade.
    pub upgrade: Option<Upgrade>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Machine {
    pub id: String,
    pub name: String,
    /// A server's member ID.
    pub member: Option<String>,
    /// Whether its Node is Ready. `None` for a server without a node.
    pub ready: Option<bool>,
    /// `None` until the machine has sent one.
    pub report: Option<Report>,
}

/// The part of the cluster's status that describes its upgrade.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct UpgradeProgress {
    pub version: String,
    pub phase: Phase,
    pub message: String,
    pub machines: Vec<MachineProgress>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct MachineProgress {
    pub name: String,
    pub server: bool,
    pub version: String,
    /// `Idle` until the machine has acted on this upgrade, or on its rollback.
    pub state: State,
    /// Whether it was offline, and has yet to catch up.
    pub late: bool,
    /// Why it has failed or is left out.
    pub message: String,
}
