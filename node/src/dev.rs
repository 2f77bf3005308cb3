//! What a node of `minik8s dev` knows about its machine.

use std::{env, net::IpAddr};

use netdata::Dual;
use serde::{Deserialize, Serialize};
use shared::local_only::LocalOnly;

pub use host::paths::{HostMount, find_mount};

/// Gives a worker's agent its [`Settings`], as JSON.
pub const VARIABLE: &str = "_MINIK8S_DEV_NODE";

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Settings {
    /// Where pods reach the machine. `None` if that is the node's own address.
    pub host_ips: Option<Dual<IpAddr>>,
    /// The machine's ports that lead to 80 and 443.
    pub ingress_ports: Option<[u16; 2]>,
    pub mounts: Vec<HostMount>,
    /// Set for the node that is in the machine's network.
    pub local_only: Option<LocalOnly>,
}

impl Settings {
    pub fn of_worker() -> Option<Settings> {
        serde_json::from_str(&env::var(VARIABLE).ok()?).ok()
    }
}
