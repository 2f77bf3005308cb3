//! Manages interfaces, addresses and pod routes over netlink.
//!
//! A pod has a /32 address and routes everything, including traffic to local pods, through the bridge. Every packet
//! thus passes the host's rules in both directions. In a shared subnet, replies to a Service connection would go
//! directly to the client without being un-NATed.
//!
//! IPv6 uses a /128 and static neighbor entries on both ends, so no other pod can respond to neighbor discovery.

use std::{
    fs::File,
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
    os::fd::{AsRawFd, FromRawFd, IntoRawFd, OwnedFd},
    path::Path,
    sync::Arc,
    thread,
};

use api::net::{
    cidr::Cidr,
    ip_family::{Dual, Family, HasIpFamily},
};
use futures_util::TryStreamExt;
use nix::sched::{CloneFlags, setns};
use rtnetlink::{
    AddressMessageBuilder, Handle, LinkBridge, LinkBridgePort, LinkMessageBuilder, LinkUnspec, LinkVeth,
    RouteMessageBuilder,
    packet_route::{
        AddressFamily,
        address::{AddressAttribute, AddressHeaderFlags, AddressMessage, AddressScope},
        link::{InfoData, InfoKind, InfoPortKind, InfoVeth, LinkAttribute, LinkFlags, LinkInfo, LinkMessage},
        neighbour::{NeighbourAttribute, NeighbourMessage},
        route::{RouteAttribute, RouteScope},
    },
};
use tokio::{sync::oneshot, task::JoinHandle};
use utils::fnv;

use crate::{
    error::{Error, Result},
    host::sysctl,
    names::{DEV_LINK_PREFIX, LINK_PREFIX},
    podnet::ipam,
    vip::lease,
};

/// Used when a link's MTU is unknown.
pub const DEFAULT_MTU: u32 = 1500;

/// The interface name inside a pod.
pub(crate) const POD_LINK: &str = "eth0";

/// The loopback interface is the first in every namespace.
pub(crate) const LOOPBACK_INDEX: u32 = shared::link_monitor::LOOPBACK_INDEX;

/// A route netlink client for interfaces, addresses and routes, in the network namespace of the thread that opened it.
#[derive(Debug)]
pub struct Links {
    pub(crate) handle: Handle,
    connection: JoinHandle<()>,
    /// Held during a dump; the kernel allows only one at a time per socket.
    pub(crate) dump_lock: tokio::sync::Mutex<()>,
}

/// An interface of this host.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Link {
    pub index: u32,
    pub name: String,
    /// The index of the bridge or bond that it is a port of.
    pub controller: Option<u32>,
}

/// An address of an interface of this host.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Address {
    pub index: u32,
    pub ip: IpAddr,
    pub prefix: u8,
}

/// The desired state of the bridge.
#[derive(Clone, Debug)]
pub struct BridgeSpec<'a> {
    pub name: &'a str,
    /// The node's podCIDRs.
    pub pod_cidrs: Dual<Cidr>,
    pub mtu: u32,
}

/// The desired state of a pod's veth pair.
#[derive(Clone, Debug)]
pub struct PodLink<'a> {
    pub netns: &'a Path,
    pub name: String,
    /// The pod IPs. The MAC derives from the first, as the anti-spoofing rules expect.
    pub ips: Dual<IpAddr>,
    pub gateways: Dual<IpAddr>,
    pub mtu: u32,
    pub bridge_index: u32,
}

impl Links {
    /// Opens a socket in the calling thread's network namespace.
    pub fn open() -> Result<Links> {
        let (connection, handle, _) = rtnetlink::new_connection().map_err(Error::system("open", "netlink"))?;
        Ok(Links { handle, connection: tokio::spawn(connection), dump_lock: tokio::sync::Mutex::default() })
    }

    /// Uses a route netlink socket, which may belong to another network namespace.
    pub(crate) fn from_socket(socket: OwnedFd) -> Links {
        // SAFETY: the descriptor is open, and its ownership is passed on.
        let socket = unsafe { rtnetlink::sys::TokioSocket::from_raw_fd(socket.into_raw_fd()) };
        let (connection, handle, _) = rtnetlink::from_socket(socket);
        Links { handle, connection: tokio::spawn(connection), dump_lock: tokio::sync::Mutex::default() }
    }

    /// Opens a socket in a pod's network namespace and sets the sysctls there, from a temporary thread. `subject` names
    /// the namespace in errors.
    pub async fn open_in(netns: Arc<File>, subject: String, ips: Dual<IpAddr>) -> Result<Links> {
        let (send, receive) = oneshot::channel();
        let runtime = tokio::runtime::Handle::current();
        let spawned = thread::Builder::new().name("pod-netns".into()).spawn(move || {
            let open = || {
                setns(&*netns, CloneFlags::CLONE_NEWNET)
                    .map_err(|e| Error::system("enter the network namespace", subject)(e.into()))?;
                sysctl::prepare_pod(POD_LINK, ips.families())?;
                let _runtime_guard = runtime.enter();
                Links::open()
            };
            // If the receiver is gone, dropping the value closes the socket.
            let _ = send.send(open());
        });
        spawned.map_err(Error::system("start", "a thread"))?;
        receive.await.map_err(|_| Error::Thread { task: "enters a network namespace" })?
    }

    async fn open_in_pod(pod: &PodLink<'_>) -> Result<(Arc<File>, Links)> {
        let netns = Arc::new(File::open(pod.netns).map_err(Error::file("open", pod.netns))?);
        let pod_links = Links::open_in(Arc::clone(&netns), pod.netns.display().to_string(), pod.ips).await?;
        Ok((netns, pod_links))
    }

    pub async fn find(&self, name: &str) -> Result<Option<LinkMessage>> {
        match self.handle.link().get().match_name(name).execute().try_next().await {
            Ok(link) => Ok(link),
            Err(e) if is_errno(&e, nix::libc::ENODEV) => Ok(None),
            Err(e) => Err(Error::netlink("find interface", name)(e)),
        }
    }

    pub async fn index(&self, name: &str) -> Result<Option<u32>> {
        Ok(self.find(name).await?.map(|link| link.header.index))
    }

    /// Returns the index of an interface that must exist.
    pub(crate) async fn require_index(&self, name: &str) -> Result<u32> {
        self.index(name).await?.ok_or_else(|| Error::NoInterface { name: name.to_owned() })
    }

    /// Deletes an interface, if it is there.
    pub async fn delete(&self, name: &str) -> Result<()> {
        match self.index(name).await? {
            Some(index) => self.delete_index(index, name).await,
            None => Ok(()),
        }
    }

    pub async fn delete_index(&self, index: u32, name: &str) -> Result<()> {
        match self.handle.link().del(index).execute().await {
            Err(e) if !is_errno(&e, nix::libc::ENODEV) => Err(Error::netlink("delete interface", name)(e)),
            _ => Ok(()),
        }
    }

    /// Deletes the interfaces that are ports of a bridge.
    pub async fn delete_ports_of(&self, bridge: &str) -> Result<()> {
        let Some(controller) = self.index(bridge).await? else { return Ok(()) };
        for port in self.list().await?.into_iter().filter(|link| link.controller == Some(controller)) {
            self.delete_index(port.index, &port.name).await?;
        }
        Ok(())
    }

    /// Lists the host's addresses, except IPv6 link-local ones and the API's virtual IP.
    pub async fn addresses(&self) -> Result<Vec<Address>> {
        let _guard = self.dump_lock.lock().await;
        let mut entries = self.handle.address().get().execute();
        let mut found = Vec::new();
        while let Some(message) = entries.try_next().await.map_err(Error::netlink("list", "addresses"))? {
            if lease::is_lease(&message) {
                continue;
            }
            let find = |read: fn(&AddressAttribute) -> Option<IpAddr>| message.attributes.iter().find_map(read);
            let local = find(|it| if let AddressAttribute::Local(ip) = it { Some(*ip) } else { None });
            // IPv6 has `Local` only on point-to-point links.
            let ip = local.or_else(|| find(|it| if let AddressAttribute::Address(ip) = it { Some(*ip) } else { None }));
            if let Some(ip) = ip.filter(|ip| !matches!(ip, IpAddr::V6(ip) if ip.is_unicast_link_local())) {
                found.push(Address { index: message.header.index, ip, prefix: message.header.prefix_len });
            }
        }
        Ok(found)
    }

    /// Like [`Links::addresses`], without those of pod networks and loopback.
    pub async fn host_addresses(&self) -> Result<Vec<Address>> {
        let is_excluded = |name: &str| name == "lo" || name.starts_with(LINK_PREFIX);
        let excluded_links: Vec<u32> =
            self.list().await?.into_iter().filter(|link| is_excluded(&link.name)).map(|link| link.index).collect();
        Ok(self.addresses().await?.into_iter().filter(|address| !excluded_links.contains(&address.index)).collect())
    }

    /// Returns the MTU of the link that has `ip`, or `DEFAULT_MTU` if that link is loopback.
    pub async fn mtu_of(&self, ip: IpAddr) -> Result<Option<u32>> {
        // Loopback's 64 KiB MTU does not apply to real links.
        let mtu =
            |link: LinkMessage| mtu_in(&link).filter(|_| link.header.index != LOOPBACK_INDEX).unwrap_or(DEFAULT_MTU);
        Ok(self.link_with_address(ip).await?.map(mtu))
    }

    /// Whether a bridge has this address. That of a development cluster does not count, since its ports hairpin.
    pub async fn is_bridged(&self, ip: IpAddr) -> Result<bool> {
        let is_dev =
            |it: &LinkAttribute| matches!(it, LinkAttribute::IfName(name) if name.starts_with(DEV_LINK_PREFIX));
        let link = self.link_with_address(ip).await?;
        Ok(link.is_some_and(|link| has_kind(&link, InfoKind::Bridge) && !link.attributes.iter().any(is_dev)))
    }

    /// Whether the host has a VXLAN device, of any program.
    pub async fn has_vxlan_device(&self) -> Result<bool> {
        let _guard = self.dump_lock.lock().await;
        let links: Vec<LinkMessage> =
            self.handle.link().get().execute().try_collect().await.map_err(Error::netlink("list", "interfaces"))?;
        Ok(links.iter().any(|link| has_kind(link, InfoKind::Vxlan)))
    }

    async fn link_with_address(&self, ip: IpAddr) -> Result<Option<LinkMessage>> {
        let Some(address) = self.addresses().await?.into_iter().find(|address| address.ip == ip) else {
            return Ok(None);
        };
        let mut links = self.handle.link().get().match_index(address.index).execute();
        links.try_next().await.map_err(Error::netlink("find interface of", ip.to_string()))
    }

    /// Lists the bridge ports whose MTU differs from `mtu`.
    pub async fn ports_with_other_mtu(&self, bridge: u32, mtu: u32) -> Result<Vec<String>> {
        let _guard = self.dump_lock.lock().await;
        let mut entries = self.handle.link().get().execute();
        let mut found = Vec::new();
        while let Some(link) = entries.try_next().await.map_err(Error::netlink("list", "interfaces"))? {
            if link.attributes.contains(&LinkAttribute::Controller(bridge)) && mtu_in(&link) != Some(mtu) {
                let name = link.attributes.into_iter().find_map(|a| match a {
                    LinkAttribute::IfName(name) => Some(name),
                    _ => None,
                });
                found.extend(name);
            }
        }
        Ok(found)
    }

    /// Sets an interface's MTU, if it exists.
    pub async fn set_mtu(&self, name: &str, mtu: u32) -> Result<()> {
        let Some(index) = self.index(name).await? else { return Ok(()) };
        let change = LinkMessageBuilder::<LinkUnspec>::new().index(index).mtu(mtu).build();
        self.handle.link().change(change).execute().await.map_err(Error::netlink("set the MTU of", name))
    }

    /// Sets the MTU on both ends of a veth pair. The host end goes last, since it marks completion.
    pub async fn set_pod_mtu(&self, pod: &PodLink<'_>) -> Result<()> {
        Links::open_in_pod(pod).await?.1.set_mtu(POD_LINK, pod.mtu).await?;
        self.set_mtu(&pod.name, pod.mtu).await
    }

    /// Creates or updates the bridge, with the gateway address of each podCIDR.
    pub async fn ensure_bridge(&self, spec: &BridgeSpec<'_>) -> Result<u32> {
        let BridgeSpec { name, pod_cidrs, mtu } = *spec;
        let gateways = ipam::gateways(pod_cidrs);
        // Without a fixed MAC, a bridge borrows one from its ports, and it would change under the pods.
        let mac = mac_of(gateways.first());
        let bridge = LinkBridge::new(name).address(mac.to_vec()).mtu(mtu).up().build();
        match self.handle.link().add(bridge).execute().await {
            Err(e) if !is_errno(&e, nix::libc::EEXIST) => return Err(Error::netlink("create bridge", name)(e)),
            _ => {}
        }
        let index = self.require_index(name).await?;
        // Do this early, before a pod can send a router advertisement.
        sysctl::prepare_bridge(name, pod_cidrs.families())?;
        let change = LinkMessageBuilder::<LinkUnspec>::new().index(index).address(mac.to_vec()).mtu(mtu).up().build();
        self.handle.link().change(change).execute().await.map_err(Error::netlink("set up bridge", name))?;
        for (gateway, pod_cidr) in gateways.iter().zip(pod_cidrs.iter()) {
            self.set_only_address(index, gateway, pod_cidr.prefix()).await?;
        }
        Ok(index)
    }

    /// Makes `ip` the interface's only address of its family.
    pub(crate) async fn set_only_address(&self, index: u32, ip: IpAddr, prefix: u8) -> Result<()> {
        let is_stale = |a: &Address| a.index == index && a.ip != ip && a.ip.family() == ip.family();
        for old in self.addresses().await?.into_iter().filter(is_stale) {
            self.delete_address(&old).await?;
        }
        self.ensure_address(index, ip, prefix, AddressScope::Universe).await
    }

    /// Lists all interfaces.
    pub async fn list(&self) -> Result<Vec<Link>> {
        let _guard = self.dump_lock.lock().await;
        let entries: Vec<LinkMessage> =
            self.handle.link().get().execute().try_collect().await.map_err(Error::netlink("list", "interfaces"))?;
        let read = |link: LinkMessage| {
            let name = link.attributes.iter().find_map(|a| match a {
                LinkAttribute::IfName(name) => Some(name.clone()),
                _ => None,
            });
            let controller = link.attributes.iter().find_map(|a| match a {
                LinkAttribute::Controller(index) => Some(*index),
                _ => None,
            });
            Link { index: link.header.index, name: name.unwrap_or_default(), controller }
        };
        Ok(entries.into_iter().map(read).collect())
    }

    /// Adds a host-scoped address to the loopback interface.
    pub async fn ensure_host_address(&self, ip: IpAddr) -> Result<()> {
        let lo = LinkMessageBuilder::<LinkUnspec>::new().index(LOOPBACK_INDEX).up().build();
        self.handle.link().change(lo).execute().await.map_err(Error::netlink("set up", "lo"))?;
        self.ensure_address(LOOPBACK_INDEX, ip, ip.family().bits(), AddressScope::Host).await
    }

    pub async fn remove_host_address(&self, ip: IpAddr) -> Result<()> {
        self.delete_address(&Address { index: LOOPBACK_INDEX, ip, prefix: ip.family().bits() }).await
    }

    pub(crate) async fn ensure_address(&self, index: u32, ip: IpAddr, prefix: u8, scope: AddressScope) -> Result<()> {
        let mut request = self.handle.address().add(index, ip, prefix).replace();
        request.message_mut().header.scope = scope;
        if ip.is_ipv6() {
            // The address is unique and needed immediately, so skip DAD.
            request.message_mut().header.flags = AddressHeaderFlags::Nodad;
        }
        request.execute().await.map_err(Error::netlink("add address", ip.to_string()))
    }

    async fn delete_address(&self, address: &Address) -> Result<()> {
        let Address { index, ip, prefix } = *address;
        let message: AddressMessage = match ip {
            IpAddr::V4(ip) => AddressMessageBuilder::<Ipv4Addr>::new().index(index).address(ip, prefix).build(),
            IpAddr::V6(ip) => AddressMessageBuilder::<Ipv6Addr>::new().index(index).address(ip, prefix).build(),
        };
        match self.handle.address().del(message).execute().await {
            Err(e) if !is_errno(&e, nix::libc::EADDRNOTAVAIL) => {
                Err(Error::netlink("delete address", ip.to_string())(e))
            }
            _ => Ok(()),
        }
    }

    /// Connects a pod. One message creates the veth pair, with one end on the bridge and the other in the pod.
    pub async fn connect_pod(&self, pod: &PodLink<'_>) -> Result<()> {
        let (netns, pod_links) = Links::open_in_pod(pod).await?;
        let pair = || {
            let peer = LinkMessageBuilder::<LinkUnspec>::new()
                .name(POD_LINK)
                .address(mac_of(pod.ips.first()).to_vec())
                .mtu(pod.mtu)
                .setns_by_fd(netns.as_raw_fd())
                .build();
            LinkMessageBuilder::<LinkVeth>::new_with_info_kind(InfoKind::Veth)
                .name(pod.name.clone())
                .set_info_data(InfoData::Veth(InfoVeth::Peer(peer)))
                .mtu(pod.mtu)
                .controller(pod.bridge_index)
                .up()
                .build()
        };
        let mut created = self.handle.link().add(pair()).execute().await;
        if created.as_ref().is_err_and(|e| is_errno(e, nix::libc::EEXIST)) {
            // The link is either already working, or left over from an incomplete attempt or from the pod's previous
            // namespace.
            if pod_links.addresses().await?.iter().any(|address| address.ip == pod.ips.first()) {
                return Ok(());
            }
            self.delete(&pod.name).await?;
            pod_links.delete(POD_LINK).await?;
            created = self.handle.link().add(pair()).execute().await;
        }
        created.map_err(Error::netlink("create the link of", pod.netns.display().to_string()))?;
        tokio::try_join!(
            self.allow_hairpin(&pod.name),
            self.add_static_neighbor(pod.bridge_index, pod.ips),
            pod_links.configure_pod_netns(pod)
        )?;
        Ok(())
    }

    pub(crate) async fn set_group(&self, name: &str, group: u32) -> Result<()> {
        let mut change = LinkMessageBuilder::<LinkUnspec>::new().index(self.require_index(name).await?).build();
        change.attributes.push(LinkAttribute::Group(group));
        self.handle.link().change(change).execute().await.map_err(Error::netlink("set the group of", name))
    }

    /// Adds a static IPv6 neighbor entry, with the MAC derived from the primary IP. IPv4 uses ARP.
    async fn add_static_neighbor(&self, interface: u32, ips: Dual<IpAddr>) -> Result<()> {
        let Some(ip) = ips.get(Family::V6) else { return Ok(()) };
        let neighbour = self.handle.neighbours().add(interface, ip).link_layer_address(&mac_of(ips.first())).replace();
        neighbour.execute().await.map_err(Error::netlink("add the neighbour", ip.to_string()))
    }

    /// Removes a deleted pod's neighbor entry.
    pub async fn remove_static_neighbor(&self, bridge: u32, ips: Dual<IpAddr>) -> Result<()> {
        let Some(IpAddr::V6(ip)) = ips.get(Family::V6) else { return Ok(()) };
        self.delete_neighbor(bridge, ip.into()).await
    }

    pub(crate) async fn delete_neighbor(&self, interface: u32, ip: IpAddr) -> Result<()> {
        let mut neighbour = NeighbourMessage::default();
        neighbour.header.family = address_family(ip.family());
        neighbour.header.ifindex = interface;
        neighbour.attributes.push(NeighbourAttribute::Destination(ip.into()));
        match self.handle.neighbours().del(neighbour).execute().await {
            Err(e) if !is_errno(&e, nix::libc::ENOENT) => {
                Err(Error::netlink("delete the neighbour", ip.to_string())(e))
            }
            _ => Ok(()),
        }
    }

    /// Enables hairpin mode. With `net.bridge.bridge-nf-call-iptables`, which other software may set, a pod's
    /// connection to itself through a Service is turned around inside the bridge.
    pub(crate) async fn allow_hairpin(&self, name: &str) -> Result<()> {
        let Some(index) = self.index(name).await? else { return Ok(()) };
        let port = LinkBridgePort::new(index).hairpin(true).build();
        self.handle.link().set_port(port).execute().await.map_err(Error::netlink("set up the bridge port", name))
    }

    /// Enables bridge netfilter if `port` belongs to a CNI plugin's bridge. Its pods share a subnet, so Service replies
    /// would otherwise bypass NAT.
    pub async fn enable_bridge_netfilter(&self, port: &str) -> Result<()> {
        let Some(bridge) = self.find(port).await?.as_ref().and_then(bridge_of) else { return Ok(()) };
        sysctl::warn_if_no_br_netfilter();
        let failed = || Error::netlink("set up the bridge of", port);
        let change = LinkMessageBuilder::<LinkBridge>::new_with_info_kind(InfoKind::Bridge).index(bridge);
        let change = change.nf_call_iptables(true).nf_call_ip6tables(true).build();
        self.handle.link().change(change).execute().await.map_err(failed())?;
        let bridge = self.handle.link().get().match_index(bridge).execute().try_next().await.map_err(failed())?;
        // A promiscuous bridge already hairpins and would deliver packets twice.
        if bridge.is_some_and(|bridge| bridge.header.flags.contains(LinkFlags::Promisc)) {
            return Ok(());
        }
        self.allow_hairpin(port).await
    }

    async fn configure_pod_netns(&self, pod: &PodLink<'_>) -> Result<()> {
        let subject = || pod.netns.display().to_string();
        let lo = LinkMessageBuilder::<LinkUnspec>::new().index(LOOPBACK_INDEX).up().build();
        self.handle.link().change(lo).execute().await.map_err(Error::netlink("set up lo in", subject()))?;
        let missing = || Error::NoInterface { name: format!("{POD_LINK} in {}", subject()) };
        let index = self.index(POD_LINK).await?.ok_or_else(missing)?;
        // A veth end cannot be created up, because its peer does not exist yet.
        let eth0 = LinkMessageBuilder::<LinkUnspec>::new().index(index).up().build();
        self.handle.link().change(eth0).execute().await.map_err(Error::netlink("set up eth0 in", subject()))?;
        self.add_static_neighbor(index, pod.gateways).await?;
        for (ip, gateway) in pod.ips.iter().zip(pod.gateways.iter()) {
            self.ensure_address(index, ip, ip.family().bits(), AddressScope::Universe).await?;
            let to = |prefix| Cidr::containing(gateway, prefix).map(route_to);
            let gateway_route = to(gateway.family().bits()).map(|route| route.scope(RouteScope::Link));
            let default = to(0).map(|mut route| {
                route.get_mut().attributes.push(RouteAttribute::Gateway(gateway.into()));
                route
            });
            for route in gateway_route.into_iter().chain(default) {
                let route = route.output_interface(index).build();
                let added = self.handle.route().add(route).replace().execute().await;
                added.map_err(Error::netlink("add a route in", subject()))?;
            }
        }
        Ok(())
    }
}

impl Drop for Links {
    fn drop(&mut self) {
        self.connection.abort();
    }
}

fn has_kind(link: &LinkMessage, kind: InfoKind) -> bool {
    let kind = LinkInfo::Kind(kind);
    link.attributes.iter().any(|a| matches!(a, LinkAttribute::LinkInfo(entries) if entries.contains(&kind)))
}

fn mtu_in(link: &LinkMessage) -> Option<u32> {
    link.attributes.iter().find_map(|a| if let LinkAttribute::Mtu(mtu) = a { Some(*mtu) } else { None })
}

/// The bridge that an interface is a port of.
fn bridge_of(link: &LinkMessage) -> Option<u32> {
    let bridge_port_kind = LinkInfo::PortKind(InfoPortKind::Bridge);
    let is_port = link
        .attributes
        .iter()
        .any(|a| matches!(a, LinkAttribute::LinkInfo(entries) if entries.contains(&bridge_port_kind)));
    let controller = |a: &LinkAttribute| if let LinkAttribute::Controller(index) = a { Some(*index) } else { None };
    link.attributes.iter().find_map(controller).filter(|_| is_port)
}

/// Returns whether the kernel responded with `errno`.
pub(crate) fn is_errno(error: &rtnetlink::Error, errno: i32) -> bool {
    matches!(error, rtnetlink::Error::NetlinkError(message) if message.raw_code() == -errno)
}

/// Derives a locally administered MAC from an IP. Distinct for the pods of one node, whose IPv6 addresses differ only
/// in the last byte.
pub fn mac_of(ip: IpAddr) -> [u8; 6] {
    let [a, b, c, d] = match ip {
        IpAddr::V4(ip) => ip.octets(),
        IpAddr::V6(ip) => {
            let [.., a, b, c, d] = fnv(&ip.octets()).to_be_bytes();
            [a, b, c, d]
        }
    };
    [0x02, 0x6d, a, b, c, d]
}

pub(crate) fn address_family(family: Family) -> AddressFamily {
    match family {
        Family::V4 => AddressFamily::Inet,
        Family::V6 => AddressFamily::Inet6,
    }
}

/// Starts building a route to `to`.
pub(crate) fn route_to(to: Cidr) -> RouteMessageBuilder<IpAddr> {
    let mut route = RouteMessageBuilder::<IpAddr>::new();
    let message = route.get_mut();
    message.header.address_family = address_family(to.family());
    message.header.destination_prefix_length = to.prefix();
    message.attributes.push(RouteAttribute::Destination(to.base().into()));
    route
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mac_is_derived_from_ip() {
        assert_eq!(mac_of([10, 0, 0, 7].into()), [2, 0x6d, 10, 0, 0, 7]);
        let pod_cidr = "fd00:10:244:1::/64".parse::<Cidr>().unwrap();
        let macs = (0..256).filter_map(|n| pod_cidr.nth(n)).map(mac_of).collect::<std::collections::BTreeSet<_>>();
        assert_eq!(macs.len(), 256);
    }
}
