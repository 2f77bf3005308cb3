//! Applies route plans and VXLAN tunnels over netlink, and adopts those of a previous agent.

use std::{
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
    os::fd::AsRawFd,
};

use api::net::{
    cidr::Cidr,
    ip_family::{Dual, Family, HasIpFamily},
};
use futures_util::TryStreamExt;
use nix::libc;
use rtnetlink::{
    LinkMessageBuilder, LinkUnspec, LinkVxlan, RouteMessageBuilder,
    packet_route::{
        AddressFamily,
        link::LinkAttribute,
        neighbour::{NeighbourAddress, NeighbourAttribute, NeighbourFlags, NeighbourMessage, NeighbourState},
        route::{RouteAddress, RouteAttribute, RouteMessage, RouteMetric, RouteProtocol, RouteScope},
    },
};
pub use shared::agent_ports::VXLAN_PORT;

use crate::{
    error::{Error, Result},
    host::{kernel_route, sysctl},
    names::{self, Names},
    podnet::{
        links::{DEFAULT_MTU, Links, address_family, is_errno, mac_of, route_to},
        policy_rules,
        routes::{RouteKind, Routes, Step},
    },
};

/// The route protocol that identifies our routes across restarts. Values below 4 are reserved, and routing daemons use
/// others (/etc/iproute2/rt_protos).
pub(super) const ROUTE_PROTOCOL: RouteProtocol = RouteProtocol::Other(109);

/// Returns the VXLAN overhead: outer Ethernet, IP, UDP and VXLAN headers.
pub fn overhead(family: Family) -> u32 {
    match family {
        Family::V4 => 50,
        Family::V6 => 70,
    }
}

/// Linux has no IPv6 on a device with a smaller MTU.
pub const MIN_MTU_V6: u32 = 1280;

/// Identifies one node's routes and tunnels in one IP family; several nodes may share the namespace.
#[derive(Clone, Debug)]
pub struct FamilyNetwork {
    pub names: Names,
    pub node_ip: IpAddr,
    pub cluster_cidr: Cidr,
    pub service_cidr: Cidr,
}

impl FamilyNetwork {
    /// Returns whether a route to `to` belongs to this cluster. Clusters in one namespace have disjoint ranges.
    pub fn owns(&self, to: Cidr) -> bool {
        to == self.service_cidr || self.cluster_cidr.overlaps(to)
    }

    pub fn family(&self) -> Family {
        self.cluster_cidr.family()
    }

    fn vxlan(&self) -> &str {
        self.names.vxlan(self.family())
    }
}

/// Returns one network per IP family in which the node has an address.
pub fn family_networks(
    names: &Names,
    node_ips: Dual<IpAddr>,
    cluster_cidrs: Dual<Cidr>,
    service_cidrs: Dual<Cidr>,
) -> Vec<FamilyNetwork> {
    let network = |(cluster_cidr, service_cidr): (Cidr, Cidr)| {
        let node_ip = node_ips.get(cluster_cidr.family())?;
        Some(FamilyNetwork { names: names.clone(), node_ip, cluster_cidr, service_cidr })
    };
    cluster_cidrs.iter().zip(service_cidrs.iter()).filter_map(network).collect()
}

/// Syncs the routes to other nodes for one IP family.
#[derive(Debug)]
pub struct RouteSyncer {
    network: FamilyNetwork,
    /// The routes currently installed.
    routes: Routes,
    /// The VXLAN device's interface index. `None` makes the next `sync` that needs a tunnel set the device up.
    vxlan_index: Option<u32>,
    /// The largest packet that fits into a tunnel.
    mtu: u32,
    /// The pod gateway address that the routes and device were created with.
    gateway: Option<IpAddr>,
}

impl RouteSyncer {
    pub fn new(network: FamilyNetwork) -> RouteSyncer {
        RouteSyncer { network, routes: Routes::default(), vxlan_index: None, mtu: 0, gateway: None }
    }

    pub fn network(&self) -> &FamilyNetwork {
        &self.network
    }

    /// Returns the host's directly connected networks, except pod networks and loopback.
    pub async fn local_networks(links: &Links) -> Result<Vec<Cidr>> {
        Ok(links.host_addresses().await?.into_iter().filter_map(|a| Cidr::containing(a.ip, a.prefix)).collect())
    }

    /// Syncs the kernel to `desired`. After an error, the next call retries the missing steps.
    pub async fn sync(&mut self, links: &Links, desired: &Routes, gateway: IpAddr) -> Result<()> {
        // After a podCIDR change, reapply everything: the kernel dropped the routes with the old source address.
        if self.gateway != Some(gateway) {
            (self.routes, self.vxlan_index, self.gateway) = (Routes::default(), None, Some(gateway));
        }
        if !desired.tunnels().is_empty() && self.vxlan_index.is_none() {
            self.mtu = self.tunnel_mtu(links).await?.unwrap_or(DEFAULT_MTU - overhead(self.network.family()));
            self.vxlan_index = Some(ensure_vxlan(links, &self.network, gateway, self.mtu).await?);
        }
        let mut installed = desired.clone();
        let mut results = Vec::new();
        for step in Routes::diff(&self.routes, desired) {
            match (self.apply_step(links, &step, gateway).await, step) {
                // A node reports its own address. One that the kernel refuses cuts off only that node.
                (Err(error), Step::AddTunnel(node) | Step::AddRoute { node, .. }) if is_invalid_address(&error) => {
                    tracing::warn!(%error, %node, "failed to route to a node's pods; check the node's InternalIP");
                    installed.to.retain(|_, (other, _)| *other != node);
                }
                (result, _) => results.push(result),
            }
        }
        results.into_iter().collect::<Result<()>>()?;
        self.routes = installed;
        Ok(())
    }

    /// Returns the tunnel MTU, if the node IP is assigned.
    async fn tunnel_mtu(&self, links: &Links) -> Result<Option<u32>> {
        let mtu = links.mtu_of(self.network.node_ip).await?;
        Ok(mtu.map(|mtu| mtu.saturating_sub(overhead(self.network.family()))))
    }

    /// Removes unwanted routes and tunnels, and makes the next `sync` reapply everything.
    pub async fn adopt(&mut self, links: &Links, desired: &Routes) -> Result<()> {
        self.routes = Routes::default();
        if self.tunnel_mtu(links).await?.is_some_and(|mtu| mtu != self.mtu) {
            self.vxlan_index = None;
        }
        for (route, to) in our_routes(links, &self.network).await? {
            if !desired.to.contains_key(&to) && to != self.network.service_cidr {
                delete_route(links, route, to).await?;
            }
        }
        // Remove unwanted tunnels now. `sync` diffs against `self.routes`, which was just cleared, so it would never
        // see them.
        if let Some(index) = links.index(self.network.vxlan()).await? {
            for node in tunnel_peers(links, index, self.network.family()).await? {
                if !desired.tunnels().contains(&node) {
                    remove_tunnel(links, Some(index), node).await?;
                }
            }
        }
        Ok(())
    }

    async fn apply_step(&self, links: &Links, step: &Step, gateway: IpAddr) -> Result<()> {
        match step {
            Step::AddTunnel(node) => add_tunnel(links, self.vxlan_index, *node).await,
            Step::AddRoute { pod_cidr, node, kind } => {
                let mut route = self.route(*pod_cidr, *node, *kind);
                // A fixed source lets NetworkPolicies identify the host on any route.
                route.attributes.push(RouteAttribute::PrefSource(gateway.into()));
                if *kind == RouteKind::Direct {
                    route.attributes.extend(interface_to(links, *node).await.map(RouteAttribute::Oif));
                }
                // The VXLAN device's MTU was raised to the IPv6 minimum, which is more than the tunnel carries, so set
                // the real MTU on the route.
                if *kind == RouteKind::Vxlan && self.mtu < MIN_MTU_V6 {
                    route.attributes.push(RouteAttribute::Metrics(vec![RouteMetric::Mtu(self.mtu)]));
                }
                let added = links.handle.route().add(route).replace().execute().await;
                added.map_err(Error::netlink("add the route to", pod_cidr.to_string()))
            }
            Step::RemoveRoute { pod_cidr, node, kind } => {
                delete_route(links, self.route(*pod_cidr, *node, *kind), *pod_cidr).await
            }
            Step::RemoveTunnel(node) => remove_tunnel(links, self.vxlan_index, *node).await,
        }
    }

    fn route(&self, pod_cidr: Cidr, node: IpAddr, kind: RouteKind) -> RouteMessage {
        let mut route = route_to(pod_cidr).protocol(ROUTE_PROTOCOL);
        let next = if kind == RouteKind::Vxlan { next_hop(node) } else { node };
        route.get_mut().attributes.push(RouteAttribute::Gateway(next.into()));
        match (kind, self.vxlan_index) {
            // The node IP is not in the VXLAN device's subnet, but has a static neighbor entry.
            (RouteKind::Vxlan, Some(index)) => route.output_interface(index).onlink().build(),
            _ => route.build(),
        }
    }
}

/// Returns the interface on whose link `node` is. Left to choose one for a gateway, the kernel skips a VPN's `throw`
/// route for the LAN, and takes the VPN's interface.
async fn interface_to(links: &Links, node: IpAddr) -> Option<u32> {
    let route = kernel_route::lookup(links, node, None).await.ok()?;
    if route.gateway.is_some() || route.interface == "lo" {
        return None;
    }
    links.index(&route.interface).await.ok()?
}

fn is_invalid_address(error: &Error) -> bool {
    matches!(error, Error::Netlink { source, .. } if source.raw_os_error() == Some(libc::EINVAL))
}

/// Returns a node's next-hop address inside the tunnel. IPv6 rejects a gateway that is routed elsewhere, so it uses a
/// link-local address built from the node's MAC.
fn next_hop(node: IpAddr) -> IpAddr {
    match node {
        IpAddr::V4(_) => node,
        IpAddr::V6(_) => {
            let [a, b, c, d, e, f] = mac_of(node).map(u16::from);
            Ipv6Addr::new(0xfe80, 0, 0, 0, 0, a << 8 | b, c << 8 | d, e << 8 | f).into()
        }
    }
}

/// Routes the service CIDR for host processes. Packets are DNATed before they leave; the route only admits them on
/// hosts without a default route, and selects a source that every node can route back to.
pub async fn ensure_service_route(links: &Links, service_cidr: Cidr, bridge: u32, gateway: IpAddr) -> Result<()> {
    let route = route_to(service_cidr).output_interface(bridge).scope(RouteScope::Link).protocol(ROUTE_PROTOCOL);
    let mut route = route.build();
    route.attributes.push(RouteAttribute::PrefSource(gateway.into()));
    let added = links.handle.route().add(route).replace().execute().await;
    added.map_err(Error::netlink("add the route to services", service_cidr.to_string()))
}

/// Removes all routes and policy rules of this network.
pub async fn remove_all_routes(links: &Links, network: &FamilyNetwork) -> Result<()> {
    for (route, to) in our_routes(links, network).await? {
        delete_route(links, route, to).await?;
    }
    policy_rules::remove_all(links, network).await
}

/// Whether any minik8s node created a route, going by its `ROUTE_PROTOCOL`.
pub fn is_ours(route: &RouteMessage) -> bool {
    route.header.protocol == ROUTE_PROTOCOL
}

/// Lists the routes of this cluster only.
async fn our_routes(links: &Links, network: &FamilyNetwork) -> Result<Vec<(RouteMessage, Cidr)>> {
    let entries = marked_routes(links, network.family()).await?;
    Ok(entries.into_iter().filter(|(_, to)| network.owns(*to)).collect())
}

/// Lists the routes created by any minik8s node, with their destinations.
pub async fn marked_routes(links: &Links, family: Family) -> Result<Vec<(RouteMessage, Cidr)>> {
    routes_where(links, family, is_ours).await
}

/// Lists the routes of all tables that `filter` accepts, except default routes, with their destinations.
pub(crate) async fn routes_where(
    links: &Links,
    family: Family,
    filter: impl Fn(&RouteMessage) -> bool,
) -> Result<Vec<(RouteMessage, Cidr)>> {
    let mut query = RouteMessageBuilder::<IpAddr>::new().build();
    query.header.address_family = address_family(family);
    let _guard = links.dump_lock.lock().await;
    let mut entries = links.handle.route().get(query).execute();
    let mut routes = Vec::new();
    while let Some(route) = entries.try_next().await.map_err(Error::netlink("list", "routes"))? {
        let to = route.attributes.iter().find_map(|attribute| match attribute {
            RouteAttribute::Destination(RouteAddress::Inet(ip)) => {
                Cidr::containing(*ip, route.header.destination_prefix_length)
            }
            RouteAttribute::Destination(RouteAddress::Inet6(ip)) => {
                Cidr::containing(*ip, route.header.destination_prefix_length)
            }
            _ => None,
        });
        if let (true, Some(to)) = (filter(&route), to) {
            routes.push((route, to));
        }
    }
    Ok(routes)
}

async fn delete_route(links: &Links, route: RouteMessage, to: Cidr) -> Result<()> {
    match links.handle.route().del(route).execute().await {
        Err(e) if !is_errno(&e, libc::ESRCH) => Err(Error::netlink("delete the route to", to.to_string())(e)),
        _ => Ok(()),
    }
}

/// Creates or updates the VXLAN device. It shares the bridge's address, so that packets sent or masqueraded through it
/// have a source that other nodes can route back to.
async fn ensure_vxlan(links: &Links, network: &FamilyNetwork, gateway: IpAddr, tunnel_mtu: u32) -> Result<u32> {
    let FamilyNetwork { node_ip, cluster_cidr, .. } = *network;
    let (vxlan, family) = (network.vxlan(), network.family());
    let mac = mac_of(node_ip);
    let mtu = if family == Family::V6 { tunnel_mtu.max(MIN_MTU_V6) } else { tunnel_mtu };
    let device = LinkVxlan::new(vxlan, names::vni(cluster_cidr));
    let device = match node_ip {
        IpAddr::V4(ip) => device.local(ip),
        IpAddr::V6(ip) => device.local6(ip),
    };
    let device = device.port(VXLAN_PORT).learning(false).address(mac.to_vec()).mtu(mtu).up().build();
    let existing = links.find(vxlan).await?;
    // An existing device carries traffic. Replace it only if its MAC shows that it was created for a different node IP.
    if existing.as_ref().is_some_and(|link| !link.attributes.contains(&LinkAttribute::Address(mac.to_vec()))) {
        links.delete(vxlan).await?;
    }
    match links.handle.link().add(device).execute().await {
        Err(e) if !is_errno(&e, libc::EEXIST) => return Err(Error::netlink("create", vxlan)(e)),
        _ => {}
    }
    let index = links.require_index(vxlan).await?;
    // Set the MTU first: a previous agent may have left it too small for IPv6.
    let up = LinkMessageBuilder::<LinkUnspec>::new().index(index).mtu(mtu).up().build();
    links.handle.link().change(up).execute().await.map_err(Error::netlink("set up", vxlan))?;
    // Any host that can reach this node could forge a tunneled router advertisement.
    sysctl::ignore_adverts_and_redirects(vxlan);
    match family {
        Family::V4 => sysctl::set_loose_rp_filter(vxlan)?,
        Family::V6 => sysctl::enable_ipv6(vxlan)?,
    }
    links.set_only_address(index, gateway, family.bits()).await?;
    disable_tx_checksum_offload(vxlan)?;
    Ok(index)
}

/// Returns a node's neighbor entries in the tunnel: its node IP, by which `tunnel_peers` finds the tunnel after an
/// agent restart, and its next hop.
fn neighbours(node: IpAddr) -> impl Iterator<Item = IpAddr> {
    [node].into_iter().chain(Some(next_hop(node)).filter(|hop| *hop != node))
}

async fn add_tunnel(links: &Links, vxlan: Option<u32>, node: IpAddr) -> Result<()> {
    let Some(index) = vxlan else { return Ok(()) };
    let mac = mac_of(node);
    for ip in neighbours(node) {
        let neighbour = links.handle.neighbours().add(index, ip).link_layer_address(&mac).replace();
        neighbour.execute().await.map_err(Error::netlink("add the neighbour", ip.to_string()))?;
    }
    let mut fdb_entry = links.handle.neighbours().add_bridge(index, &mac).destination(node).replace();
    // Use the device's own FDB, not a bridge's.
    fdb_entry.message_mut().header.flags = NeighbourFlags::Own;
    fdb_entry.execute().await.map_err(Error::netlink("add the tunnel to", node.to_string()))
}

/// Lists the nodes that have a tunnel, by their permanent neighbor entries.
async fn tunnel_peers(links: &Links, vxlan: u32, family: Family) -> Result<Vec<IpAddr>> {
    let _guard = links.dump_lock.lock().await;
    let mut entries = links.handle.neighbours().get().execute();
    let mut nodes = Vec::new();
    while let Some(entry) = entries.try_next().await.map_err(Error::netlink("list", "neighbours"))? {
        let node = entry.attributes.iter().find_map(|attribute| match attribute {
            NeighbourAttribute::Destination(NeighbourAddress::Inet(ip)) => Some(IpAddr::V4(*ip)),
            NeighbourAttribute::Destination(NeighbourAddress::Inet6(ip)) if !ip.is_unicast_link_local() => {
                Some(IpAddr::V6(*ip))
            }
            _ => None,
        });
        let node = node.filter(|node| Family::of(*node) == family);
        let is_permanent = entry.header.state == NeighbourState::Permanent;
        nodes.extend(node.filter(|_| entry.header.ifindex == vxlan && is_permanent));
    }
    Ok(nodes)
}

async fn remove_tunnel(links: &Links, vxlan: Option<u32>, node: IpAddr) -> Result<()> {
    let Some(index) = vxlan else { return Ok(()) };
    for ip in neighbours(node) {
        links.delete_neighbor(index, ip).await?;
    }
    let mut fdb_entry = NeighbourMessage::default();
    fdb_entry.header.family = AddressFamily::Bridge;
    fdb_entry.header.ifindex = index;
    fdb_entry.header.flags = NeighbourFlags::Own;
    fdb_entry.attributes.push(NeighbourAttribute::LinkLayerAddress(mac_of(node).to_vec()));
    fdb_entry.attributes.push(NeighbourAttribute::Destination(node.into()));
    match links.handle.neighbours().del(fdb_entry).execute().await {
        Err(e) if !is_errno(&e, libc::ENOENT) => Err(Error::netlink("delete the tunnel to", node.to_string())(e)),
        _ => Ok(()),
    }
}

/// Disables TX checksum offload. Some NICs corrupt the inner checksum of tunneled packets, which breaks everything but
/// ping. Software checksums are cheap at these sizes.
fn disable_tx_checksum_offload(interface: &str) -> Result<()> {
    /// From linux/ethtool.h and linux/sockios.h.
    const ETHTOOL_STXCSUM: u32 = 0x17;
    const SIOCETHTOOL: libc::Ioctl = 0x8946;

    #[repr(C)]
    struct EthtoolValue {
        command: u32,
        data: u32,
    }

    let failed = || Error::system("disable checksum offload on", interface)(std::io::Error::last_os_error());
    let socket = std::net::UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).map_err(Error::system("open", "a socket"))?;
    let mut value = EthtoolValue { command: ETHTOOL_STXCSUM, data: 0 };
    // SAFETY: an all-zero ifreq is a valid value of that plain C struct.
    let mut request: libc::ifreq = unsafe { std::mem::zeroed() };
    for (to, from) in request.ifr_name.iter_mut().zip(interface.bytes()) {
        // `c_char` is signed on x86-64 and unsigned on arm64.
        *to = libc::c_char::from_ne_bytes([from]);
    }
    request.ifr_ifru.ifru_data = (&raw mut value).cast();
    // SAFETY: the request names the interface, ends its name by a zero (names are shorter than the field), and points
    // to an ethtool_value that outlives the call.
    let result = unsafe { libc::ioctl(socket.as_raw_fd(), SIOCETHTOOL, &raw mut request) };
    if result == 0 { Ok(()) } else { Err(failed()) }
}
