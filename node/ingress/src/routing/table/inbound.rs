//! Where a request has arrived, which decides the IngressClasses and entry points that serve it. Pure.

use std::net::{IpAddr, SocketAddr};

use api::net::ingress_class::listen::HTTPS_PORT;

use super::{Availability, PortRoutes, RouteTable, Rule};

#[derive(Clone, Copy, Debug)]
pub enum Inbound {
    Client {
        local: SocketAddr,
        client: IpAddr,
        is_https: bool,
        /// Whether the port is one of [`RouteTable::class_ports`].
        is_class_port: bool,
    },
    /// The proxy's own request. A public site may have its auth server in an internal class.
    AuthRequest,
}

impl RouteTable {
    /// Returns the routes of a port that the node listens on.
    pub fn routes_at(&self, port: u16) -> Option<&PortRoutes> {
        self.ports.get(self.class_ports.get(&port).unwrap_or(&port))
    }

    pub fn inbound(&self, local: SocketAddr, client: IpAddr) -> Inbound {
        let class_port = self.class_ports.get(&local.port());
        let is_https = class_port.copied().unwrap_or(local.port()) == HTTPS_PORT;
        Inbound::Client { local, client, is_https, is_class_port: class_port.is_some() }
    }
}

impl Rule {
    /// Whether the rule exists for a request. One that only keeps a path from other routes exists for all.
    pub fn applies_to(&self, inbound: Inbound) -> bool {
        match (&self.entry_points, inbound) {
            (Some(entry_points), Inbound::Client { local, client, is_https, .. }) => {
                entry_points.admit(local, is_https, client)
            }
            (Some(entry_points), Inbound::AuthRequest) => !entry_points.is_empty(),
            (None, Inbound::Client { is_class_port: true, .. }) => self.availability == Availability::ServedElsewhere,
            (None, _) => true,
        }
    }

    /// Returns the port for HTTPS of a client whose URL has `port`, if that is an own port of the rule. Behind a
    /// router that forwards ports 80 and 443, it is not.
    pub fn own_https_port(&self, port: u16) -> Option<u16> {
        let entry_points = self.entry_points.as_ref()?;
        let is_own = !ingress_config::is_ingress_port(port)
            && entry_points.ports(false).chain(entry_points.ports(true)).any(|own| own == port);
        entry_points.ports(true).next().filter(|_| is_own)
    }
}
