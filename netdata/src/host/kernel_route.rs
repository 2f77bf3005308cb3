//! Asks the kernel which route a packet takes, as `ip route get` does.

use std::{fmt, net::IpAddr};

use api::net::ip_family::Family;
use futures_util::TryStreamExt;
use nix::net::if_::if_indextoname;
use rtnetlink::{
    RouteMessageBuilder,
    packet_route::route::{RouteAddress, RouteAttribute, RouteFlags, RouteHeader},
};

use crate::{
    error::{Error, Result},
    names::LINK_PREFIX,
    podnet::links::{Links, address_family},
};

pub(crate) const MAIN_TABLE: u32 = RouteHeader::RT_TABLE_MAIN as u32;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KernelRoute {
    pub interface: String,
    pub gateway: Option<IpAddr>,
    pub table: u32,
}

/// A packet that the host forwards.
pub(crate) struct Forwarded {
    pub from: IpAddr,
    /// The index of the interface at which it arrives.
    pub interface: u32,
}

impl KernelRoute {
    /// Whether this is a route of the pod network. `node_ip` is that of the destination's node, if it is another one.
    pub fn leads_to_pods(&self, node_ip: Option<IpAddr>) -> bool {
        self.interface.starts_with(LINK_PREFIX) || node_ip.is_some() && self.gateway == node_ip
    }
}

impl fmt::Display for KernelRoute {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "through {}", self.interface)?;
        if let Some(gateway) = self.gateway {
            write!(f, " to {gateway}")?;
        }
        match self.table {
            MAIN_TABLE => Ok(()),
            table => write!(f, ", by a policy rule for table {table} (see `ip rule`)"),
        }
    }
}

/// Returns the route to `to` of a forwarded packet, or else of one that the host sends.
pub(crate) async fn lookup(links: &Links, to: IpAddr, forwarded: Option<Forwarded>) -> Result<KernelRoute> {
    let family = Family::of(to);
    let mut query = RouteMessageBuilder::<IpAddr>::new().build();
    query.header = RouteHeader {
        address_family: address_family(family),
        destination_prefix_length: family.bits(),
        // IPv4 would otherwise always name the main table, and IPv6 refuses the flag.
        flags: if family == Family::V4 { RouteFlags::LookupTable } else { RouteFlags::empty() },
        ..RouteHeader::default()
    };
    query.attributes = vec![RouteAttribute::Destination(to.into())];
    if let Some(Forwarded { from, interface }) = forwarded {
        query.header.source_prefix_length = family.bits();
        query.attributes.extend([RouteAttribute::Source(from.into()), RouteAttribute::Iif(interface)]);
    }
    let found = links.handle.route().get(query).execute().try_next().await;
    let found = found.map_err(Error::netlink("find the route to", to.to_string()))?;
    let mut route = KernelRoute { interface: String::new(), gateway: None, table: MAIN_TABLE };
    for attribute in found.into_iter().flat_map(|message| message.attributes) {
        match attribute {
            RouteAttribute::Oif(index) => {
                route.interface = if_indextoname(index).unwrap_or_default().to_string_lossy().into_owned();
            }
            RouteAttribute::Gateway(RouteAddress::Inet(ip)) => route.gateway = Some(ip.into()),
            RouteAttribute::Gateway(RouteAddress::Inet6(ip)) => route.gateway = Some(ip.into()),
            RouteAttribute::Table(table) => route.table = table,
            _ => {}
        }
    }
    Ok(route)
}
