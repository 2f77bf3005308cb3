//! Host ports and their conflicts.

use k8s_openapi::api::core::v1::ContainerPort;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HostPort {
    pub ip: String,
    pub protocol: String,
    pub port: i32,
}

impl HostPort {
    /// Returns a container port's host port, if it has one.
    pub fn from_container_port(port: &ContainerPort) -> Option<HostPort> {
        Some(HostPort {
            ip: port.host_ip.clone().unwrap_or_default(),
            protocol: port.protocol.clone().unwrap_or_else(|| "TCP".to_owned()),
            port: port.host_port.filter(|port| *port > 0)?,
        })
    }

    pub fn conflicts(&self, other: &HostPort) -> bool {
        let is_wildcard = |ip: &str| ip.is_empty() || ip == "0.0.0.0";
        let same_ip = self.ip == other.ip || is_wildcard(&self.ip) || is_wildcard(&other.ip);
        self.port == other.port && self.protocol == other.protocol && same_ip
    }
}
