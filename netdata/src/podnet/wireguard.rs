//! WireGuard encryption between nodes, replacing direct routes and VXLAN.
//!
//! `selection` (which nodes), `node_ips`, `challenge` and `answer_limit` (which of their addresses), `plan` (peers),
//! `rules` and `messages` (netlink requests) are pure; `socket` and `verifier` do the I/O. This file manages the
//! interface.
//!
//! Invariants:
//! - One route sends the whole cluster CIDR into the interface, which drops packets without a peer, and rules drop pod
//!   traffic on other interfaces. Either alone prevents plaintext leaks. The routes to nodes that need no encryption
//!   are more specific.
//! - A node IP is routed into the interface only if its node has answered a challenge at that address. Otherwise it is
//!   blocked.
//! - The rules come before any file, so a full disk exposes nothing.
//! - The key file is created before the interface and removed after it, so leftovers from a crash are detected.

mod answer_limit;
pub mod challenge;
mod messages;
pub mod node_ips;
pub mod plan;
pub mod rules;
pub mod selection;
mod socket;
pub mod verifier;

use std::{
    collections::BTreeSet,
    fs::{self, File},
    io::{self, Read},
    net::{IpAddr, Ipv4Addr, UdpSocket},
    path::{Path, PathBuf},
    sync::Arc,
};

use api::net::{
    cidr::Cidr,
    ip_family::{Dual, Family, HasIpFamily},
};
use messages::Request;
use nix::{errno::Errno, libc};
use node_ips::NodeIps;
use plan::Identity;
use rtnetlink::{LinkMessageBuilder, LinkUnspec, LinkWireguard, packet_route::route::RouteAttribute};
use selection::{Scope, Selection};
use socket::Socket;
use utils::{AtomicFile, KeyFile, spawn_blocking};

use crate::{
    Config,
    error::{Error, Result},
    host::sysctl,
    names::Names,
    nft::{self, counters, netlink::AddressFamily},
    podnet::{
        cleanup,
        links::{Links, is_errno, route_to},
        policy_rules,
    },
};

/// The default WireGuard port.
pub const PORT: u16 = 51820;

/// Higher than the bridge route's, so that the bridge wins even if the podCIDR equals the cluster CIDR.
const ROUTE_METRIC: u32 = 2048;
/// These three are relative to the data directory.
pub const KEY_FILE: &str = "network/wireguard.key";
const PUBLIC_SCOPE_MARKER: &str = "network/wireguard-public";
/// The latest rotation of all credentials that this node has followed.
const ROTATION_FILE: &str = "network/wireguard-rotation";

/// Checks for `--wireguard` that the kernel supports WireGuard and that the port is available. Changes nothing.
pub async fn check(names: &Names, port: u16) -> Result<()> {
    probe(names, port).await.map_err(|error| match error {
        Error::NoWireGuard => Error::Conflict(format!("--wireguard: {error}")),
        error => error,
    })
}

async fn probe(names: &Names, port: u16) -> Result<()> {
    let name = names.wireguard.clone();
    let probe = move || {
        let socket = Socket::open().map_err(|error| match error.kind() {
            io::ErrorKind::NotFound => Error::NoWireGuard,
            _ => Error::system("find WireGuard in", "the kernel")(error),
        })?;
        // The interface outlives the agent, and keeps its port.
        if socket.get(&name).is_ok_and(|device| device.port == port) {
            return Ok(());
        }
        let port_in_use =
            |error| Error::Conflict(format!("--wireguard-port {port} cannot be used: {error}; choose another port"));
        UdpSocket::bind((Ipv4Addr::UNSPECIFIED, port)).map(drop).map_err(port_in_use)
    };
    blocking(probe).await
}

/// With `--wireguard`, blocks unencrypted pod traffic. Without, removes what the flag has left. Runs before any Node is
/// known, so it keeps what a previous agent has set up for them.
pub async fn apply_mode(config: &Config, links: &Links) -> Result<()> {
    let marker = public_scope_marker(config);
    if config.wireguard {
        let mut has_rules = !marker.exists();
        for family in config.cluster_cidr.families().map(AddressFamily::Ip) {
            has_rules &= counters::exists(family, &config.names.wireguard_table(), rules::COUNTER).await;
        }
        if !has_rules {
            let selection = Selection { scope: Scope::AllNodes, nodes: Vec::new(), node_ips: NodeIps::default() };
            nft::apply_text(&rules::replace(&config.names, config.cluster_cidr, &selection)).await?;
        }
        private_key(config)?;
        remove_file(&marker)?;
        return cleanup::remove_tunnels(links, &config.names).await;
    }
    if !marker.exists() && (key_file(config).exists() || links.index(&config.names.wireguard).await?.is_some()) {
        tracing::warn!("pod traffic to all nodes is no longer encrypted (no --wireguard)");
        remove(config, links).await?;
    }
    Ok(())
}

/// Whether this or a previous agent has set up encryption without `--wireguard`.
pub async fn is_set_up(config: &Config) -> bool {
    // On a full disk, there are only the rules.
    let family = AddressFamily::Ip(config.cluster_cidr.first().family());
    public_scope_marker(config).exists()
        || counters::exists(family, &config.names.wireguard_table(), rules::COUNTER).await
}

async fn remove(config: &Config, links: &Links) -> Result<()> {
    cleanup::remove_wireguard(links, &config.names, config.cluster_cidr.families()).await?;
    let stored_key = KeyFile::of_node(&config.data_dir, KEY_FILE).stored_path();
    [endpoints_file(config), key_file(config), stored_key, public_scope_marker(config)]
        .iter()
        .try_for_each(|it| remove_file(it))
}

/// The interface's addresses and MTU.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LinkConfig {
    pub gateways: Dual<IpAddr>,
    pub mtu: u32,
}

/// The node's WireGuard interface and its rules. Without `--wireguard`, they exist only while a node needs them.
pub struct Interface {
    config: Arc<Config>,
    /// The configuration that the interface has. `None` makes the next `sync` set it up.
    applied: Option<LinkConfig>,
    /// The script of the rules in the kernel, if known.
    rules: Option<String>,
    /// Nodes already logged as having no key.
    keyless: BTreeSet<String>,
    /// What [`ROTATION_FILE`] should say, once known. On a full disk, it keeps the key from being replaced again.
    rotation: Option<String>,
}

impl Interface {
    pub fn new(config: &Arc<Config>) -> Interface {
        Interface { config: Arc::clone(config), applied: None, rules: None, keyless: BTreeSet::new(), rotation: None }
    }

    /// Replaces the key, if there is one, once for each rotation of all credentials. Returns whether it did. The next
    /// `sync` applies the new key, and other nodes refuse this one until they know it.
    pub fn follow_rotation(&mut self, rotation: &str) -> Result<bool> {
        let record = self.config.data_dir.join(ROTATION_FILE);
        if self.rotation.get_or_insert_with(|| fs::read_to_string(&record).unwrap_or_default()).as_str() == rotation {
            return Ok(false);
        }
        let file = KeyFile::of_node(&self.config.data_dir, KEY_FILE);
        let has_key = file.path().exists();
        if has_key {
            generate_key(&file).map_err(Error::file("replace the WireGuard key", key_file(&self.config)))?;
            self.applied = None;
            tracing::info!("replaced the WireGuard key");
        }
        self.rotation = Some(rotation.to_owned());
        if let Err(error) = AtomicFile::new(&record).write(rotation) {
            tracing::warn!(path = %record.display(), %error, "failed to record the rotation of the WireGuard key");
        }
        Ok(has_key)
    }

    /// Makes the next `sync` reconfigure the interface and rules, in case they were modified. Sessions are not
    /// interrupted.
    pub fn invalidate(&mut self) {
        self.applied = None;
        self.rules = None;
    }

    /// Syncs the rules, and then the interface's addresses, MTU and peers. Returns the identity to publish, if any.
    pub async fn sync(&mut self, links: &Links, link: LinkConfig, selection: Selection) -> Result<Option<Identity>> {
        if !self.config.wireguard && selection.nodes.is_empty() {
            self.invalidate();
            if is_set_up(&self.config).await {
                remove(&self.config, links).await?;
            }
            return Ok(None);
        }
        // Either keeps pod traffic off the uplink, so the failure of one does not stop the other.
        let rules = self.sync_rules(&selection).await;
        let identity = self.sync_link(links, link, selection).await;
        rules.and(identity).map(Some)
    }

    async fn sync_rules(&mut self, selection: &Selection) -> Result<()> {
        let rules = rules::replace(&self.config.names, self.config.cluster_cidr, selection);
        if self.rules.as_ref() != Some(&rules) {
            nft::apply_text(&rules).await?;
            self.rules = Some(rules);
        }
        Ok(())
    }

    async fn sync_link(&mut self, links: &Links, link: LinkConfig, selection: Selection) -> Result<Identity> {
        let config = Arc::clone(&self.config);
        if !config.wireguard {
            let marker = public_scope_marker(&config);
            if !marker.exists() {
                AtomicFile::new(&marker).write([]).map_err(Error::file("write", &marker))?;
            }
            private_key(&config)?;
        }
        if self.applied != Some(link) {
            probe(&config.names, config.wireguard_port).await?;
            self.set_up(links, link).await?;
            self.applied = Some(link);
        }
        let (identity, keyless) = blocking(move || set_peers(&config, &selection)).await?;
        for node in keyless.difference(&self.keyless) {
            tracing::warn!(node, "node has no WireGuard key of its own; pod traffic to and from it is blocked");
        }
        self.keyless = keyless;
        Ok(identity)
    }

    async fn set_up(&self, links: &Links, link: LinkConfig) -> Result<()> {
        let name = &self.config.names.wireguard;
        match links.handle.link().add(LinkWireguard::new(name).build()).execute().await {
            Err(e) if !is_errno(&e, libc::EEXIST) => return Err(Error::netlink("create", name)(e)),
            _ => {}
        }
        let (config, port, interface) = (Arc::clone(&self.config), self.config.wireguard_port, name.clone());
        let configure = move || {
            let key = private_key(&config)?;
            let set = Socket::open().and_then(|socket| socket.set(Request::set_key_and_port(&interface, key, port)));
            set.map_err(Error::system("set the key and port of", interface))
        };
        blocking(configure).await?;
        route_into(&self.config, links, link).await
    }
}

/// Brings the interface up, with its routes. Like the VXLAN device, it shares the bridge's addresses, so that other
/// nodes can route replies.
pub async fn route_into(config: &Config, links: &Links, link: LinkConfig) -> Result<()> {
    let name = &config.names.wireguard;
    let index = links.require_index(name).await?;
    let up = LinkMessageBuilder::<LinkUnspec>::new().index(index).mtu(link.mtu).up().build();
    links.handle.link().change(up).execute().await.map_err(Error::netlink("set up", name))?;
    sysctl::ignore_adverts_and_redirects(name);
    for gateway in link.gateways.iter() {
        let Some(cluster_cidr) = config.cluster_cidr.get(gateway.family()) else { continue };
        match gateway.family() {
            Family::V4 => sysctl::set_loose_rp_filter(name)?,
            Family::V6 => sysctl::enable_ipv6(name)?,
        }
        links.set_only_address(index, gateway, gateway.family().bits()).await?;
        // The route is deleted with the interface, so it needs no `ROUTE_PROTOCOL` (see `route_sync`).
        let mut route = route_to(cluster_cidr).output_interface(index).priority(ROUTE_METRIC).build();
        route.attributes.push(RouteAttribute::PrefSource(gateway.into()));
        let added = links.handle.route().add(route).replace().execute().await;
        added.map_err(Error::netlink("add the route to", cluster_cidr.to_string()))?;
        let mark = rules::mark(&config.names);
        let Some(everything) = Cidr::containing(gateway, 0) else { continue };
        let route = route_to(everything).output_interface(index).table_id(mark).build();
        let added = links.handle.route().add(route).replace().execute().await;
        added.map_err(Error::netlink("add the route to nodes through", name))?;
        policy_rules::add_for_mark(links, gateway.family(), mark).await?;
    }
    Ok(())
}

/// Applies the peer diff. Returns the interface's identity and the nodes without a key.
fn set_peers(config: &Config, selection: &Selection) -> Result<(Identity, BTreeSet<String>)> {
    let (name, path) = (&config.names.wireguard, endpoints_file(config));
    let socket = Socket::open().map_err(Error::system("read", name))?;
    let device = socket.get(name).map_err(Error::system("read", name))?;
    let key = device.key.ok_or_else(|| Error::system("read", name)(Errno::ENOKEY.into()))?;
    let plan = plan::plan(&key, selection, config.cluster_cidr.first().family());
    // Without the file, all endpoints are reset; a peer behind NAT is rediscovered at its next keepalive.
    let configured: Vec<_> =
        fs::read(&path).ok().and_then(|bytes| serde_json::from_slice(&bytes).ok()).unwrap_or_default();
    for request in Request::set_peers(name, &plan.steps(&device.peers, &configured)) {
        socket.set(request).map_err(Error::system("set the peers of", name))?;
    }
    let endpoints = plan.endpoints();
    if endpoints != configured {
        fs::write(&path, serde_json::to_vec(&endpoints).unwrap_or_default()).map_err(Error::file("write", &path))?;
    }
    Ok((Identity { key, port: device.port }, plan.keyless_nodes))
}

fn private_key(config: &Config) -> Result<[u8; 32]> {
    let file = KeyFile::of_node(&config.data_dir, KEY_FILE);
    read_or_generate_key(&file).map_err(Error::file("read or create the WireGuard key", key_file(config)))
}

/// Any 32 bytes are valid, since the kernel clamps them.
fn generate_key(file: &KeyFile) -> io::Result<()> {
    let mut key = [0; 32];
    File::open("/dev/urandom")?.read_exact(&mut key)?;
    file.write(key)
}

fn read_or_generate_key(file: &KeyFile) -> io::Result<[u8; 32]> {
    let path = file.path();
    if !path.exists() {
        generate_key(file)?;
    }
    fs::read(path)?
        .try_into()
        .map_err(|_| io::Error::other("the key is not 32 bytes long: delete it to generate a new one"))
}

/// Whether the key that a node uses has been deleted, so that its next start creates another.
pub fn lacks_key(data_dir: &Path, has_wireguard_flag: bool) -> bool {
    (has_wireguard_flag || data_dir.join(PUBLIC_SCOPE_MARKER).exists()) && !data_dir.join(KEY_FILE).exists()
}

fn key_file(config: &Config) -> PathBuf {
    config.data_dir.join(KEY_FILE)
}

/// Path of a file that exists while the key, the rules and the interface are there without `--wireguard`.
fn public_scope_marker(config: &Config) -> PathBuf {
    config.data_dir.join(PUBLIC_SCOPE_MARKER)
}

fn remove_file(path: &Path) -> Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(Error::file("remove", path)(error)),
        _ => Ok(()),
    }
}

/// Path of the endpoints last configured, saved for the next agent.
fn endpoints_file(config: &Config) -> PathBuf {
    config.run_dir.join("network/wireguard-endpoints.json")
}

async fn blocking<T: Send + 'static>(work: impl FnOnce() -> Result<T> + Send + 'static) -> Result<T> {
    spawn_blocking(work).await.map_err(|_| Error::Thread { task: "configures WireGuard" })?
}
