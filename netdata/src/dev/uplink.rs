//! The link from an isolated cluster to other networks: a tap device, whose packets pasta turns into sockets of the
//! host. The device is persistent, so its addresses and routes depend neither on pasta nor on the host's network.

mod firewall;
mod host_routes;

use std::{
    fs::File,
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
    os::fd::AsRawFd,
    path::PathBuf,
    time::Duration,
};

use api::net::{cidr::Cidr, ip_family::Family};
use nix::{errno::Errno, libc};
use rtnetlink::{
    LinkBridge, LinkMessageBuilder, LinkUnspec,
    packet_route::{address::AddressScope, link::LinkFlags, route::RouteAttribute},
};
use tokio::time::{sleep, timeout};
use utils::with_causes;

pub use self::firewall::Policy;
use self::host_routes::{HostMonitor, HostRoutes};
use super::{host_sockets::HostSockets, resolver};
use crate::{
    error::{Error, Result},
    host::sysctl,
    nft,
    podnet::links::{LOOPBACK_INDEX, Links, route_to},
};

pub const LINK: &str = "uplink";
pub const TUN_DEVICE: &str = "/dev/net/tun";
/// The largest that pasta supports. It terminates TCP, so the MTU of the host's links does not matter, and its cost is
/// per packet. Nodes and pods inherit this value.
pub const MTU: u32 = 65_520;

/// The cluster cannot reach other machines in these subnets, so they are small, and outside the usual ranges of pods,
/// Docker, QEMU and home routers.
pub const V4: Addresses = Addresses {
    node: IpAddr::V4(Ipv4Addr::new(172, 16, 255, 254)),
    gateway: IpAddr::V4(Ipv4Addr::new(172, 16, 255, 253)),
    prefix: 30,
};
pub const V6: Addresses = Addresses {
    node: IpAddr::V6(Ipv6Addr::new(0xfd93, 0x6d6b, 0x3873, 0, 0, 0, 0, 2)),
    gateway: IpAddr::V6(Ipv6Addr::new(0xfd93, 0x6d6b, 0x3873, 0, 0, 0, 0, 1)),
    prefix: 64,
};

/// pasta normally attaches within 50 ms.
const CARRIER_TIMEOUT: Duration = Duration::from_secs(3);
const CARRIER_POLL_INTERVAL: Duration = Duration::from_millis(10);

pub struct Addresses {
    pub node: IpAddr,
    pub gateway: IpAddr,
    pub prefix: u8,
}

pub struct Uplink {
    links: Links,
    monitor: HostMonitor,
    policy: Policy,
    resolv_confs: Vec<PathBuf>,
    host: HostRoutes,
    /// The rules in effect.
    script: String,
}

impl Uplink {
    /// Sets up a new network namespace. The link always has IPv4, with which the nodes pull images.
    pub async fn create(host: &HostSockets, policy: Policy, resolv_confs: Vec<PathBuf>) -> Result<Uplink> {
        let mut uplink = Uplink {
            links: Links::open()?,
            monitor: HostMonitor::open(host).map_err(Error::system("watch", "the host's routes"))?,
            policy,
            resolv_confs,
            host: HostRoutes::default(),
            script: String::new(),
        };
        uplink.create_link().await?;
        uplink.sync_rules().await?;
        Ok(uplink)
    }

    /// The destinations of the host's routes, with its own addresses.
    pub fn host_routes(&self) -> Vec<Cidr> {
        self.host.reachable.iter().copied().collect()
    }

    /// Waits for pasta, so that the first pulls succeed. Returns whether it has attached.
    pub async fn wait_for_carrier(&self) -> bool {
        let attached = async {
            while !matches!(self.links.find(LINK).await, Ok(Some(it)) if it.header.flags.contains(LinkFlags::LowerUp)) {
                sleep(CARRIER_POLL_INTERVAL).await;
            }
        };
        timeout(CARRIER_TIMEOUT, attached).await.is_ok()
    }

    /// Keeps the rules in step with the host's routes and name servers. Runs until dropped.
    pub async fn maintain(mut self) {
        loop {
            let _ = timeout(resolver::POLL_INTERVAL, self.monitor.changed()).await;
            if let Err(error) = self.sync_rules().await {
                tracing::warn!(error = with_causes(&error), "failed to update the rules for outbound traffic");
            }
        }
    }

    async fn create_link(&self) -> Result<()> {
        let handle = &self.links.handle;
        if self.policy.has_pasta {
            create_tap().map_err(Error::file("create a tap device with", TUN_DEVICE))?;
        } else {
            // Unlike a tap or a dummy device, a bridge needs nothing that the node does not need anyway.
            let added = handle.link().add(LinkBridge::new(LINK).build()).execute().await;
            added.map_err(Error::netlink("create interface", LINK))?;
        }
        let index = self.links.require_index(LINK).await?;
        let link = LinkMessageBuilder::<LinkUnspec>::new;
        for (name, change) in [("lo", link().index(LOOPBACK_INDEX)), (LINK, link().index(index).mtu(MTU))] {
            handle.link().change(change.up().build()).execute().await.map_err(Error::netlink("set up", name))?;
        }
        sysctl::ignore_adverts_and_redirects(LINK);
        for family in self.policy.families() {
            if family == Family::V6 {
                ["lo", LINK].into_iter().try_for_each(sysctl::enable_ipv6)?;
            }
            let Addresses { node, gateway, prefix } = addresses(family);
            self.links.ensure_address(index, node, prefix, AddressScope::Universe).await?;
            let Some(mut route) = Cidr::containing(gateway, 0).map(route_to) else { continue };
            route.get_mut().attributes.push(RouteAttribute::Gateway(gateway.into()));
            let added = handle.route().add(route.output_interface(index).build()).execute().await;
            added.map_err(Error::netlink("add the default route of", LINK))?;
        }
        Ok(())
    }

    async fn sync_rules(&mut self) -> Result<()> {
        self.host = self.monitor.read().await?;
        let script = self.policy.script(&self.host, &resolver::name_servers(&self.resolv_confs).await);
        if script != self.script {
            nft::apply_text(&script).await?;
            self.script = script;
        }
        Ok(())
    }
}

/// Returns the path of pasta, if it is installed.
pub fn pasta_program() -> Option<PathBuf> {
    nft::find_executable(nft::program_dirs().into_iter(), "pasta")
}

pub fn open_tun_device() -> io::Result<File> {
    File::options().read(true).write(true).open(TUN_DEVICE)
}

pub fn addresses(family: Family) -> Addresses {
    if family == Family::V4 { V4 } else { V6 }
}

fn create_tap() -> io::Result<()> {
    let tun = open_tun_device()?;
    // An `ifreq` is a name and then a union, here of the flags.
    let mut request = [0; size_of::<libc::ifreq>()];
    let flags = ((libc::IFF_TAP | libc::IFF_NO_PI) as u16).to_ne_bytes();
    request[..LINK.len()].copy_from_slice(LINK.as_bytes());
    request[libc::IFNAMSIZ..][..flags.len()].copy_from_slice(&flags);
    // SAFETY: the kernel reads and writes one `ifreq`, and the buffer has that size.
    Errno::result(unsafe { libc::ioctl(tun.as_raw_fd(), libc::TUNSETIFF, request.as_mut_ptr()) })?;
    // SAFETY: this request takes a number, not a pointer.
    Errno::result(unsafe { libc::ioctl(tun.as_raw_fd(), libc::TUNSETPERSIST, 1usize) })?;
    Ok(())
}
