//! WireGuard encryption between nodes, replacing direct routes and VXLAN (`--wireguard`).
//!
//! `plan` (peers and rules) and `messages` (netlink requests) are pure; `socket` does the I/O. This file manages the
//! interface.
//!
//! Invariants:
//! - One route sends the whole cluster CIDR into the interface, which drops packets without a peer, and rules drop pod
//!   traffic on other interfaces. Either alone prevents plaintext leaks.
//! - The key file is created first and removed last, so leftovers from a crash are detected.

mod messages;
pub mod plan;
mod socket;

use std::{
    collections::BTreeSet,
    fs::{self, File},
    io::{self, Read},
    net::{IpAddr, Ipv4Addr, UdpSocket},
    path::{Path, PathBuf},
    sync::Arc,
};

use api::net::ip_family::{Dual, Family, HasIpFamily};
use k8s_openapi::api::core::v1::Node;
use messages::Request;
use nix::{errno::Errno, libc};
use plan::Identity;
use rtnetlink::{LinkMessageBuilder, LinkUnspec, LinkWireguard, packet_route::route::RouteAttribute};
use socket::Socket;
use tokio::task::spawn_blocking;
use utils::AtomicFile;

use crate::{
    Config,
    error::{Error, Result},
    host::sysctl,
    names::Names,
    nft,
    podnet::{
        cleanup,
        links::{Links, is_errno, route_to},
    },
};

/// The default WireGuard port.
pub const PORT: u16 = 51820;

/// Higher than the bridge route's, so that the bridge wins even if the podCIDR equals the cluster CIDR.
const ROUTE_METRIC: u32 = 2048;

/// Checks that the kernel supports WireGuard and that the port is available. Changes nothing.
pub async fn check(names: &Names, port: u16) -> Result<()> {
    let name = names.wireguard.clone();
    let probe = move || {
        let socket = Socket::open().map_err(|error| match error.kind() {
            io::ErrorKind::NotFound => Error::Conflict(
                "--wireguard: this kernel has no WireGuard; use one with CONFIG_WIREGUARD, such as Debian's own"
                    .to_owned(),
            ),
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

/// Blocks unencrypted pod traffic if WireGuard is enabled, and otherwise removes its leftovers.
pub async fn apply_mode(config: &Config, links: &Links) -> Result<()> {
    let path = key_file(config);
    if config.wireguard_port.is_some() {
        private_key(&path).map_err(Error::file("read or create the WireGuard key", &path))?;
        install_rules(config).await?;
        return cleanup::remove_tunnels(links, &config.names).await;
    }
    if path.exists() || links.index(&config.names.wireguard).await?.is_some() {
        tracing::warn!("pod traffic between nodes is no longer encrypted (no --wireguard)");
        cleanup::remove_wireguard(links, &config.names, config.cluster_cidr.families()).await?;
        for path in [endpoints_file(config), path].into_iter().filter(|path| path.exists()) {
            fs::remove_file(&path).map_err(Error::file("remove", &path))?;
        }
    }
    Ok(())
}

/// Installs the rules that drop unencrypted pod traffic.
pub async fn install_rules(config: &Config) -> Result<()> {
    nft::apply_text(&plan::rules(&config.names, config.cluster_cidr)).await
}

/// The interface's addresses and MTU.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LinkConfig {
    pub gateways: Dual<IpAddr>,
    pub mtu: u32,
}

/// The node's WireGuard interface.
pub struct Interface {
    config: Arc<Config>,
    port: u16,
    /// The configuration that the interface has. `None` makes the next `sync` set it up.
    applied: Option<LinkConfig>,
    /// Nodes already logged as having no key.
    keyless: BTreeSet<String>,
}

impl Interface {
    pub fn of(config: &Arc<Config>) -> Option<Interface> {
        Some(Interface {
            config: Arc::clone(config),
            port: config.wireguard_port?,
            applied: None,
            keyless: BTreeSet::new(),
        })
    }

    /// Makes the next `sync` reconfigure the interface, in case it was modified. Sessions are not interrupted.
    pub fn invalidate(&mut self) {
        self.applied = None;
    }

    /// Syncs the interface's addresses, MTU and peers. Returns the identity to publish.
    pub async fn sync(&mut self, links: &Links, link: LinkConfig, other_nodes: Vec<Arc<Node>>) -> Result<Identity> {
        if self.applied != Some(link) {
            self.set_up(links, link).await?;
            self.applied = Some(link);
        }
        let config = Arc::clone(&self.config);
        let (identity, keyless) = blocking(move || set_peers(&config, &other_nodes)).await?;
        for node in keyless.difference(&self.keyless) {
            tracing::warn!(node, "node has no WireGuard key of its own; pod traffic to and from it is blocked");
        }
        self.keyless = keyless;
        Ok(identity)
    }

    /// Like the VXLAN device, the interface shares the bridge's addresses, so that other nodes can route replies.
    async fn set_up(&self, links: &Links, link: LinkConfig) -> Result<()> {
        let name = &self.config.names.wireguard;
        match links.handle.link().add(LinkWireguard::new(name).build()).execute().await {
            Err(e) if !is_errno(&e, libc::EEXIST) => return Err(Error::netlink("create", name)(e)),
            _ => {}
        }
        let (path, port, interface) = (key_file(&self.config), self.port, name.clone());
        let configure = move || {
            let key = private_key(&path).map_err(Error::file("read or create the WireGuard key", &path))?;
            let set = Socket::open().and_then(|socket| socket.set(Request::set_key_and_port(&interface, key, port)));
            set.map_err(Error::system("set the key and port of", interface))
        };
        blocking(configure).await?;
        let index = links.require_index(name).await?;
        let up = LinkMessageBuilder::<LinkUnspec>::new().index(index).mtu(link.mtu).up().build();
        links.handle.link().change(up).execute().await.map_err(Error::netlink("set up", name))?;
        sysctl::ignore_adverts_and_redirects(name);
        for gateway in link.gateways.iter() {
            let Some(cluster_cidr) = self.config.cluster_cidr.get(gateway.family()) else { continue };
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
        }
        Ok(())
    }
}

/// Applies the peer diff. Returns the interface's identity and the nodes without a key.
fn set_peers(config: &Config, other_nodes: &[Arc<Node>]) -> Result<(Identity, BTreeSet<String>)> {
    let (name, path) = (&config.names.wireguard, endpoints_file(config));
    let socket = Socket::open().map_err(Error::system("read", name))?;
    let device = socket.get(name).map_err(Error::system("read", name))?;
    let key = device.key.ok_or_else(|| Error::system("read", name)(Errno::ENOKEY.into()))?;
    let plan = plan::plan(&key, other_nodes.iter().map(Arc::as_ref), config.cluster_cidr.first().family());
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

/// Reads or generates the private key. Any 32 bytes are valid, since the kernel clamps them.
fn private_key(path: &Path) -> io::Result<[u8; 32]> {
    if !path.exists() {
        let mut key = [0; 32];
        File::open("/dev/urandom")?.read_exact(&mut key)?;
        AtomicFile::new(path).write(key)?;
    }
    fs::read(path)?
        .try_into()
        .map_err(|_| io::Error::other("the key is not 32 bytes long: delete it to generate a new one"))
}

fn key_file(config: &Config) -> PathBuf {
    config.data_dir.join("network/wireguard.key")
}

/// Path of the endpoints last configured, saved for the next agent.
fn endpoints_file(config: &Config) -> PathBuf {
    config.run_dir.join("network/wireguard-endpoints.json")
}

async fn blocking<T: Send + 'static>(work: impl FnOnce() -> Result<T> + Send + 'static) -> Result<T> {
    spawn_blocking(work).await.map_err(|_| Error::Thread { task: "configures WireGuard" })?
}
