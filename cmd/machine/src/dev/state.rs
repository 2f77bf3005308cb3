//! What a development cluster remembers between starts, and whether its data directory belongs to `dev`.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    io::ErrorKind,
    net::{IpAddr, Ipv4Addr},
    path::{Path, PathBuf},
};

use netdata::{Cidr, Dual, dev::localhost::INGRESS_PORTS};
use reporting::{Context, Result};
use serde::{Deserialize, Serialize};
use utils::AtomicFile;

use crate::{migrate, paths::sibling_dirs};

pub const FILE: &str = "dev-state.json";

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct State {
    /// Part of the names of the node bridge and its rules.
    pub id: String,
    /// Whether `dev` has created the data directory, and no `server` or `agent` has used it. `dev rm` requires this.
    pub is_disposable: bool,
    pub name: Option<String>,
    pub nodes: u8,
    /// The subnets of the node bridge.
    pub subnets: Option<Dual<Cidr>>,
    /// Kept while the registry is off, since image references contain it.
    pub registry_port: Option<u16>,
    /// The earlier values of `registry_port` in an isolated cluster, newest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub former_registry_ports: Vec<u16>,
    /// The port of an isolated cluster's API server on the host.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub api_port: Option<u16>,
    pub has_registry: bool,
    /// The names of the node flags of the last start. Their values are not remembered.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub node_flags: BTreeSet<String>,
    /// Whether the cluster runs in namespaces of its own. Its run directory and its network are then not the host's.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_isolated: bool,
    /// Those of the last start, for `dev save`. A stored state may lack them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub settings: Option<Settings>,
    /// Set for a clone.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub origin: Option<Origin>,
    /// The host's ports that the cluster has reserved. `None` until a start has reserved them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ports: Option<Vec<PublishedPort>>,
    /// The value of `--context-name`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub context_name: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_start: Option<Invocation>,
}

/// A port of the host that leads to a port of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct PublishedPort {
    /// `None` for localhost.
    pub address: Option<IpAddr>,
    pub host_port: u16,
    pub node_port: u16,
    pub protocol: Transport,
    pub node: u8,
}

impl PublishedPort {
    /// An IPv6 address does not count, since `localhost` may resolve only to 127.0.0.1.
    pub fn is_at_localhost(&self) -> bool {
        self.address.is_none_or(|ip| ip == Ipv4Addr::LOCALHOST || ip == Ipv4Addr::UNSPECIFIED)
    }

    /// Whether this leads from localhost to a node's TCP port.
    pub fn serves(&self, node_port: u16) -> bool {
        self.node_port == node_port && self.protocol == Transport::Tcp && self.is_at_localhost()
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "UPPERCASE")]
pub enum Transport {
    Tcp,
    Udp,
}

/// The command that has started a cluster, which `dev start` repeats.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Invocation {
    /// Without the program's name.
    pub args: Vec<String>,
    /// Those that set flags, and those that a file of k3d expands.
    pub variables: BTreeMap<String, String>,
    pub working_dir: PathBuf,
}

/// The settings of a saved cluster that its objects depend on, and that its clones therefore keep.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Origin {
    pub node_name: String,
    pub settings: Settings,
    /// The ports of `localhost` in image references.
    pub registry_ports: Vec<u16>,
    /// The addresses of the saved cluster's nodes and load balancers, which a clone must not reach.
    pub blocked: Vec<Cidr>,
}

/// The values of flags by name, as on a command line. A name that this release does not know is ignored.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Settings(pub BTreeMap<String, String>);

impl Settings {
    pub fn contains(&self, flag: &str) -> bool {
        self.0.contains_key(flag.trim_start_matches('-'))
    }
}

impl State {
    pub fn new(data_dir: &Path, is_disposable: bool) -> State {
        let path = std::path::absolute(data_dir).unwrap_or_else(|_| data_dir.to_owned());
        let id = format!("{:08x}", utils::fnv(path.as_os_str().as_encoded_bytes()) & 0xffff_ffff);
        State {
            id,
            is_disposable,
            name: None,
            nodes: 1,
            subnets: None,
            registry_port: None,
            former_registry_ports: Vec::new(),
            api_port: None,
            has_registry: false,
            node_flags: BTreeSet::new(),
            is_isolated: false,
            settings: None,
            origin: None,
            ports: None,
            context_name: None,
            last_start: None,
        }
    }

    /// The name of a kubeconfig context that, unlike the server's, is known before the cluster exists.
    pub fn context(&self) -> String {
        self.context_name.clone().unwrap_or_else(|| format!("minik8s-{}", self.name.as_deref().unwrap_or(DEFAULT_NAME)))
    }

    /// The ports of localhost that lead to 80 and 443.
    pub fn ingress_ports(&self) -> [Option<u16>; 2] {
        INGRESS_PORTS.map(|number| self.ports.iter().flatten().find(|it| it.serves(number)).map(|it| it.host_port))
    }

    /// Named clusters and clones leave the default ports to the default cluster.
    pub fn takes_default_ports(&self) -> bool {
        self.name.is_none() && self.origin.is_none()
    }

    /// Returns `None` unless `dev` is known to have run in `data_dir`.
    pub fn load(data_dir: &Path) -> Result<Option<State>> {
        let file = data_dir.join(FILE);
        match fs::read(&file) {
            Ok(bytes) => {
                let state = serde_json::from_slice(&bytes).ok().filter(|it: &State| netdata::names::is_id(&it.id));
                state
                    .map(Some)
                    .with_context(|| format!("{} is corrupt: remove it, and set --nodes again", file.display()))
            }
            Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => {
                Ok(migrate::dev_state(data_dir))
            }
            Err(error) => Err(error).with_context(|| format!("read {}", file.display())),
        }
    }

    /// The ports of `localhost` by which image references may name this cluster's registry.
    pub fn registry_ports(&self) -> BTreeSet<u16> {
        let inherited = self.origin.iter().flat_map(|origin| &origin.registry_ports);
        inherited.chain(&self.former_registry_ports).chain(&self.registry_port).copied().collect()
    }

    /// Writes nothing if nothing has changed, so that a cluster starts on a full disk.
    pub fn save(&self, data_dir: &Path) -> Result<()> {
        let (path, text) = (data_dir.join(FILE), format!("{}\n", serde_json::to_string(self)?));
        if fs::read_to_string(&path).is_ok_and(|saved| saved == text) {
            return Ok(());
        }
        write_private(&path, &text)
    }
}

/// Whether `data_dir` has no other files than those that prepare a first start.
pub fn is_unused(data_dir: &Path) -> bool {
    let mut entries = fs::read_dir(data_dir).into_iter().flatten().flatten();
    let names = ["agent", "agent.first-start", "images", "manifests", "lost+found"];
    entries.all(|entry| names.iter().any(|name| entry.file_name() == *name))
}

/// Records that a `server` or an `agent` uses `data_dir`, so that `dev rm` refuses it from now on.
pub fn disown(data_dir: &Path) -> Result<()> {
    match State::load(data_dir) {
        Ok(Some(state)) if state.is_disposable => State { is_disposable: false, ..state }.save(data_dir),
        // `dev rm` refuses an unreadable state too.
        Ok(_) | Err(_) => Ok(()),
    }
}

/// Returns the states of the clusters in sibling directories.
pub fn siblings(data_dir: &Path) -> Vec<State> {
    sibling_dirs(data_dir).filter_map(|dir| State::load(&dir).ok().flatten()).collect()
}

/// Atomically replaces a file with one that only its owner can read.
pub fn write_private(path: &Path, text: &str) -> Result<()> {
    AtomicFile::new(path)
        .unique_temp_in(path.parent().unwrap_or(path))
        .write(text)
        .with_context(|| format!("write {}", path.display()))
}

/// The file in the data directory that records the allocation.
pub const ALLOCATION_FILE: &str = "dev.json";

/// Stands for the cluster that was started without `--name`.
pub const DEFAULT_NAME: &str = "default";
