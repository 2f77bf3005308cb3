//! The host and port that a probe or hook connects to.

use std::{
    io,
    net::{IpAddr, Ipv6Addr},
};

use k8s_openapi::{api::core::v1::Container, apimachinery::pkg::util::intstr::IntOrString};
use tokio::net::TcpStream;

use super::check::ProbeError;

/// A port given by number or by the name of one of the container's ports.
pub fn port(port: &IntOrString, container: &Container) -> Result<u16, ProbeError> {
    let number = match port {
        IntOrString::Int(number) => Some(*number),
        IntOrString::String(name) => container
            .ports
            .iter()
            .flatten()
            .find(|p| p.name.as_deref() == Some(name))
            .map(|p| p.container_port)
            .or_else(|| name.parse().ok()),
    };
    number.and_then(|n| u16::try_from(n).ok()).filter(|n| *n > 0).ok_or_else(|| {
        ProbeError::Errored(match port {
            IntOrString::Int(number) => format!("{number} is not a valid port"),
            IntOrString::String(name) => format!("the container has no port {name:?}"),
        })
    })
}

/// Where a check connects. Displays as the authority of a URL.
#[derive(Clone)]
pub struct Address {
    /// A name or an IP address, without brackets.
    pub host: String,
    pub port: u16,
}

impl Address {
    /// `host` is the check's own field, and defaults to the pod's IP.
    pub fn new(host: Option<&str>, pod_ip: Option<IpAddr>, port: u16) -> Result<Address, ProbeError> {
        let Some(raw_host) = host.filter(|host| !host.is_empty()) else {
            let ip = pod_ip.ok_or_else(|| ProbeError::Errored("the pod has no address yet".to_owned()))?;
            return Ok(Address { host: ip.to_string(), port });
        };
        let host = raw_host.trim().trim_matches(['[', ']']);
        // Other characters would become part of the URL's user, port or path.
        let is_name = |text: &str| !text.is_empty() && text.chars().all(|c| c.is_alphanumeric() || "-._".contains(c));
        let is_ipv6 = |text: &str| text.parse::<Ipv6Addr>().is_ok();
        let has_zone = host.split_once('%').is_some_and(|(ip, zone)| is_ipv6(ip) && is_name(zone));
        if !(is_name(host) || is_ipv6(host) || has_zone) {
            return Err(ProbeError::Errored(format!("host {raw_host:?} is neither a host name nor an IP address")));
        }
        Ok(Address { host: host.to_owned(), port })
    }

    pub async fn connect(&self) -> io::Result<TcpStream> {
        let connected = http_client::connect(&self.host, self.port).await;
        connected.map_err(|error| io::Error::new(error.kind(), format!("dial tcp {self}: {error}")))
    }
}

impl std::fmt::Display for Address {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Address { host, port } = self;
        f.write_str(&api::net::join_host_port(host, port))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ports_by_number_and_name() {
        let value = serde_json::json!({"name": "c", "ports": [{"name": "http", "containerPort": 8080}]});
        let container: Container = serde_json::from_value(value).expect("a container");
        assert_eq!(port(&IntOrString::Int(80), &container), Ok(80));
        assert_eq!(port(&IntOrString::String("http".into()), &container), Ok(8080));
        assert!(port(&IntOrString::String("ftp".into()), &container).is_err());
        assert!(port(&IntOrString::Int(70000), &container).is_err());
    }
}
