//! The messages that end the credentials of a machine.

use std::net::IpAddr;

use serde::{Deserialize, Serialize};

use super::Certificate;

/// Selects the machine whose credentials to revoke.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Machine {
    /// The name, address or member ID of a server that has been removed.
    Server(String),
    Node(String),
}

/// Revokes the credentials of the machine that sends it.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub struct LeaveRequest {
    /// The node secret, which tells the node from an earlier machine of its name. Empty from a server.
    pub secret: String,
    /// The machine's addresses, which tell it from a copy.
    pub addresses: Vec<IpAddr>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct MachineRevocation {
    /// Whether the cluster knows such a machine.
    pub found: bool,
    pub changed: bool,
    /// Those that this request has revoked.
    pub certificates: Vec<Certificate>,
    /// Whether the request itself was made with one of them.
    pub includes_caller: bool,
}
