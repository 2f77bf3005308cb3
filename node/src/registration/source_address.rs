//! Selects the addresses that a node uses if `--node-ip` gives none.

use std::{
    io,
    net::{IpAddr, SocketAddr, UdpSocket},
    os::fd::AsRawFd,
};

use host::paths::Paths;
use netdata::{Family, host::monitor};
use nix::libc;
use serde::{Deserialize, Serialize};
use utils::host_address::{self, ip_of};

use crate::{Config, Error, ingress_addresses, state_files};

const DETECTED_FILE: &str = "detected-ip.json";

/// The address that a node beside its server takes without a default route.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Fallback {
    Interface,
    /// For a node whose ingress listens only on the node IPs, and must not be exposed on an interface unasked.
    Offline,
}

impl Fallback {
    pub fn of(config: &Config) -> Fallback {
        // The list is empty without `--ingress-addresses`, unless the node's default is `all`.
        if ingress_addresses::selectors(config).is_empty() { Fallback::Offline } else { Fallback::Interface }
    }
}

/// Assigns the offline address if a server's own node starts on a machine that has no other. Runs on the main thread.
pub async fn ensure_address(config: &Config) -> Result<(), Error> {
    // As on the bridge of a development cluster, or on a VPN tunnel.
    let is_configured = |ip: &IpAddr| config.node_ips.is_some() && !ip.is_loopback() && host_address::is_assigned(*ip);
    let family = config.advertised_server.map(|server| server.ip()).filter(|ip| !is_configured(ip)).map(Family::of);
    let fallback = if config.node_ips.is_some() { Fallback::Interface } else { Fallback::of(config) };
    let Some(family) = family.filter(|family| outgoing_address(*family, fallback).is_none()) else { return Ok(()) };
    tracing::warn!(
        "this machine has no default route; the node takes {}, which only its own pods can reach",
        family.offline_address()
    );
    netdata::host::offline_address::assign(family).await.map_err(Error::Network)
}

/// The node IP that an earlier start has detected.
#[derive(Deserialize, Serialize)]
struct Detected {
    ip: IpAddr,
    /// The configured servers, which other flags may replace with some on another network.
    servers: Vec<String>,
}

/// Returns the detected node IP of the last start, if the machine still has it. A VPN may have changed the routes.
pub fn previous(config: &Config) -> Option<IpAddr> {
    let text = state_files::read(&Paths::new(&config.data_dir).agent_dir(), DETECTED_FILE).ok()??;
    let Detected { ip, servers } = serde_json::from_str(&text).ok()?;
    (servers == config.server_urls && monitor::can_keep(ip)).then_some(ip)
}

/// Records the node IP for [`previous`], unless it is configured, or stands in for that of a late default route.
pub fn record(config: &Config, ip: IpAddr) -> Result<(), Error> {
    let is_provisional = config.local_server.is_some() && outgoing_address(Family::of(ip), Fallback::Offline).is_none();
    if config.node_ips.is_some() || is_provisional || previous(config) == Some(ip) {
        return Ok(());
    }
    let text = serde_json::to_string(&Detected { ip, servers: config.server_urls.clone() }).unwrap_or_default();
    state_files::write(&Paths::new(&config.data_dir).agent_dir(), DETECTED_FILE, &text)
}

/// Returns the source address for the first routable server. If its name has addresses of both families,
/// `preferred` decides. Connecting a UDP socket selects a route without sending anything.
pub async fn for_servers(servers: &[String], fallback: Fallback, preferred: Family) -> Result<IpAddr, Error> {
    let mut reason = "no server is given".to_owned();
    for server in servers {
        let Some((host, port)) = host_and_port(server) else {
            reason = format!("{server:?} is not of the form https://HOST:PORT");
            continue;
        };
        let target = format!("{host}:{port}");
        let rank = |address: &SocketAddr| (source_for(*address).is_err(), Family::of(address.ip()) != preferred);
        let address = match http_client::resolve(&host, port).await.map(|found| found.into_iter().min_by_key(rank)) {
            Ok(Some(address)) => address,
            Ok(None) => {
                reason = format!("the server {target} has no address");
                continue;
            }
            Err(error) => {
                reason = format!("the server {target} cannot be found: {error}");
                continue;
            }
        };
        match source_for(address) {
            // With a server on this host, prefer the address that other hosts would use.
            Ok(ip) if ip.is_loopback() => {
                let family = Family::of(ip);
                let offline = Some(family.offline_address()).filter(|ip| host_address::is_assigned(*ip));
                return Ok(outgoing_address(family, fallback).or(offline).unwrap_or(ip));
            }
            // The API's virtual IP is this host's only while its server holds it.
            Ok(ip) if ip == address.ip() => return Ok(netdata::vip::permanent_address(ip).await),
            Ok(ip) => return Ok(ip),
            Err(error) => {
                reason = format!("this machine has no address towards the server {target} ({error}): give --node-ip");
            }
        }
    }
    Err(Error::Refused(reason))
}

/// Returns the default route's source address, else that of an interface if `fallback` allows it.
fn outgoing_address(family: Family, fallback: Fallback) -> Option<IpAddr> {
    let source = default_route_source(family).ok().filter(|ip| !ip.is_unspecified() && *ip != family.offline_address());
    if fallback == Fallback::Offline {
        return source;
    }
    source.or_else(|| host_address::candidates().into_iter().find(|ip| Family::of(*ip) == family))
}

/// Returns the source address of a family's default route.
fn default_route_source(family: Family) -> io::Result<IpAddr> {
    // Any port works, since nothing is sent; 9 is the discard port.
    source_for((family.documentation_address(), 9).into())
}

/// Returns the host's address in the other family: that of its default route, or else one on the same interface.
pub fn other_family_address(primary_ip: IpAddr) -> Option<IpAddr> {
    let family = Family::of(primary_ip).other();
    let is_routable = |ip: &IpAddr| match ip {
        _ if ip.is_loopback() => false,
        IpAddr::V4(ip) => !ip.is_link_local(),
        IpAddr::V6(ip) => !ip.is_unicast_link_local(),
    };
    if let Ok(ip) = default_route_source(family)
        && is_routable(&ip)
    {
        return Some(ip);
    }
    let interfaces = nix::ifaddrs::getifaddrs().ok()?;
    let interfaces: Vec<(String, IpAddr)> =
        interfaces.filter_map(|interface| Some((interface.interface_name, ip_of(interface.address?)?))).collect();
    let link = &interfaces.iter().find(|(_, ip)| *ip == primary_ip)?.0;
    let mut others =
        interfaces.iter().filter(|(name, ip)| name == link && Family::of(*ip) == family && is_routable(ip));
    others.next().map(|(_, ip)| *ip)
}

fn source_for(target: SocketAddr) -> io::Result<IpAddr> {
    let family = Family::of(target.ip());
    let socket = UdpSocket::bind((family.unspecified(), 0))?;
    if family == Family::V6 {
        prefer_stable(&socket);
    }
    socket.connect(target)?;
    Ok(socket.local_addr()?.ip())
}

/// Prefers a stable IPv6 source address to temporary ones (RFC 8981). Best effort.
fn prefer_stable(socket: &UdpSocket) {
    let preference = libc::IPV6_PREFER_SRC_PUBLIC;
    // SAFETY: the descriptor is open as long as the socket is borrowed, and the value is an int that outlives the call.
    unsafe {
        libc::setsockopt(
            socket.as_raw_fd(),
            libc::IPPROTO_IPV6,
            libc::IPV6_ADDR_PREFERENCES,
            (&raw const preference).cast(),
            size_of_val(&preference) as libc::socklen_t,
        );
    }
}

fn host_and_port(server: &str) -> Option<(String, u16)> {
    let url = reqwest::Url::parse(server).ok()?;
    Some((url.host_str()?.to_owned(), url.port_or_known_default()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn source_address_uses_default_route_for_loopback_server() {
        let found = for_servers(&["https://127.0.0.1:6443".to_owned()], Fallback::Interface, Family::V4)
            .await
            .expect("an address");
        assert_eq!(found, outgoing_address(Family::V4, Fallback::Interface).unwrap_or(IpAddr::from([127, 0, 0, 1])));
        assert!(for_servers(&["nonsense".to_owned()], Fallback::Interface, Family::V4).await.is_err());
    }
}
