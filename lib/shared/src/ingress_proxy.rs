//! What the agent knows of the ingress proxy process: its settings, and its [`control`] socket. The proxy itself is the
//! crate `ingress`, which the binary passes to the agent as a [`Supervise`] function.

mod address_selector;
pub mod control;

use std::{net::IpAddr, path::PathBuf, sync::Arc, time::Duration};

use api::net::{cidr::Cidr, ip_family::Dual};
use client::{Client, Heartbeat, watchdog::CONTROLLER_STALL_TIMEOUT};
use futures_util::future::BoxFuture;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

pub use self::address_selector::AddressSelector;
use crate::{avoided_nodes::AvoidedNodes, local_only::LocalOnly};

/// The first argument of the process. The second is its [`Config`] as JSON.
pub const SUBCOMMAND: &str = "ingress-proxy";
/// The name of the route loop in the watchdog.
pub const COMPONENT: &str = "loop/ingress";
pub const STALL_TIMEOUT: Duration = CONTROLLER_STALL_TIMEOUT;
/// In the data directory. The guard of an upgrade's trial locks it, and an agent starts once the guard has exited.
pub const TRIAL_LOCK_FILE: &str = "updater/trial.lock";
/// In the data directory: the link to the last known routes, with their TLS keys and passwords.
pub const STATE_FILE: &str = "agent/last-known-ingress";

/// Runs in the agent until dropped: starts the process once the node needs it, and again if it exits.
pub type Supervise = fn(Arc<Supervision>, Arc<Heartbeat>) -> BoxFuture<'static, ()>;

/// What the agent gives to [`Supervise`].
pub struct Supervision {
    pub client: Client,
    /// The agent's own binary, even after its file was replaced.
    pub program: PathBuf,
    pub config: Config,
    pub avoided_nodes: watch::Receiver<AvoidedNodes>,
}

/// The settings of the process. They are on its command line, so they hold no secret.
#[derive(Serialize, Deserialize)]
pub struct Config {
    pub node_name: String,
    /// Every port is served at these addresses.
    pub node_ips: Dual<IpAddr>,
    /// The machine's other addresses at which ports 80 and 443 are served.
    pub addresses: Vec<AddressSelector>,
    pub cluster_cidr: Dual<Cidr>,
    /// Resolves the names of ExternalName backends.
    pub cluster_dns: IpAddr,
    pub cluster_domain: String,
    pub data_dir: PathBuf,
    pub run_dir: PathBuf,
    /// The directory in which the listening addresses are saved for the next start.
    pub state_dir: PathBuf,
    /// The cgroup that the process joins, to leave that of the agent's service.
    pub cgroup: String,
    /// Proxies whose forwarded headers and PROXY protocol headers are trusted.
    pub trusted_proxies: Vec<Cidr>,
    /// Whether to log requests to stdout.
    pub has_access_log: bool,
    /// The host's ports that lead to 80 and 443 of a development cluster.
    #[serde(default)]
    pub relay_ports: Option<[u16; 2]>,
    /// Set if other machines are not served.
    #[serde(default)]
    pub local_only: Option<LocalOnly>,
}
