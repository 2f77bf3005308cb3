//! Service frontends (IP and port, or NodePort) and the nftables names derived from them. Pure.

use std::net::IpAddr;

pub use shared::views::service::Protocol;

/// The verdict map that holds a frontend: Service IPs or NodePorts. Service IPs are checked first. Each `Outside` map
/// is checked before its counterpart, and only for clients outside the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum FrontendKind {
    Vip,
    VipOutside,
    NodePort,
    NodePortOutside,
}

impl FrontendKind {
    pub const ALL: [FrontendKind; 4] =
        [FrontendKind::Vip, FrontendKind::VipOutside, FrontendKind::NodePort, FrontendKind::NodePortOutside];

    /// Returns the kind of the same destination for clients inside the cluster.
    pub fn inside(self) -> FrontendKind {
        match self {
            FrontendKind::Vip | FrontendKind::VipOutside => FrontendKind::Vip,
            FrontendKind::NodePort | FrontendKind::NodePortOutside => FrontendKind::NodePort,
        }
    }

    /// Returns the kind of the same destination for clients outside the cluster.
    pub fn outside(self) -> FrontendKind {
        match self {
            FrontendKind::Vip | FrontendKind::VipOutside => FrontendKind::VipOutside,
            FrontendKind::NodePort | FrontendKind::NodePortOutside => FrontendKind::NodePortOutside,
        }
    }

    /// Returns the verdict map's name, which also prefixes the related chains and maps.
    pub fn name(self) -> &'static str {
        match self {
            FrontendKind::Vip => "vip",
            FrontendKind::VipOutside => "vip-outside",
            FrontendKind::NodePort => "node",
            FrontendKind::NodePortOutside => "node-outside",
        }
    }

    /// Returns the chain that DNATs to a frontend's endpoint number `index`.
    pub fn pick_chain(self, index: usize) -> String {
        format!("{}-pick-{index}", self.name())
    }

    /// Returns the map from each frontend to its endpoint number `index`.
    pub fn index_map(self, index: usize) -> String {
        format!("{}-{index}", self.name())
    }

    /// Returns the chain that balances over `endpoint_count` endpoints.
    pub fn spread_chain(self, endpoint_count: usize) -> String {
        if endpoint_count == 1 { self.pick_chain(0) } else { format!("{}-of-{endpoint_count}", self.name()) }
    }
}

/// A Service IP and port, or a NodePort.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Frontend {
    pub kind: FrontendKind,
    /// Unspecified (0.0.0.0 or ::) for NodePorts.
    pub ip: IpAddr,
    pub protocol: Protocol,
    pub port: u16,
}

impl Frontend {
    /// Returns a name for an nftables object, such as a chain, that only this frontend uses.
    pub fn object_name(&self, prefix: &str) -> String {
        format!("{prefix}-{}-{}-{}-{}", self.kind.name(), ip_label(self.ip), self.protocol, self.port)
    }
}

/// Formats an IP for use in a name, where nft allows no colons.
pub fn ip_label(ip: IpAddr) -> String {
    ip.to_string().replace(':', "_")
}
