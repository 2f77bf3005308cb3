//! The record of the ports that a Service may have at addresses that are not its own: those of the nodes, its
//! `externalIPs`, and shared pool addresses. Pure.
//!
//! The load balancer controller writes it into the status, which the Service's editors cannot change. Nodes serve only
//! what it lists, so a changed spec takes nothing before the controller has reviewed it.

pub mod reservations;

use std::{collections::BTreeSet, fmt, net::IpAddr};

use client::object;
use k8s_openapi::api::core::v1::{Namespace, Service};

use crate::views::service::{Protocol, port_number};

/// The Service condition whose message is a [`Grant`].
pub const CONDITION: &str = "minik8s.io/PortsGranted";

/// On [`SYSTEM_NAMESPACE`]: all stored Services have been reviewed, so one without a grant is new.
pub const REVIEWED_ANNOTATION: &str = "minik8s.io/ports-reviewed";
pub const SYSTEM_NAMESPACE: &str = "kube-system";

/// On a Namespace: "true" lets its Services and pods take ports that are in use at the node addresses. Roles that are
/// bound in a namespace, other than `cluster-admin`, cannot change its Namespace object.
pub const ALLOW_SHARED_PORTS_ANNOTATION: &str = "minik8s.io/allow-shared-ports";

/// Stands for the addresses of all nodes.
const NODES: &str = "nodes";

/// In the condition of a Gateway's Service, in place of [`NODES`]: the nodes' proxies listen on the ports. The gateway
/// controller writes it. As a [`Grant`], it has no address, so no release adds Service rules for it.
const LISTENERS: &str = "listeners";

/// Formatted as `TCP/80,UDP/53 at nodes,192.0.2.1`. Each port is granted at each address.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Grant {
    pub ports: BTreeSet<Port>,
    pub at_nodes: bool,
    /// Includes the pool addresses that the Service may share.
    pub external_ips: BTreeSet<IpAddr>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Port {
    pub protocol: Protocol,
    pub number: u16,
}

impl Grant {
    /// Returns `None` if the Service has not been reviewed.
    pub fn of(service: &Service) -> Option<Grant> {
        let conditions = service.status.as_ref()?.conditions.as_ref()?;
        let message = &conditions.iter().find(|condition| condition.type_ == CONDITION)?.message;
        let words = || message.split([' ', ',']);
        Some(Grant {
            ports: words().filter_map(Port::parse).collect(),
            at_nodes: words().any(|word| word == NODES),
            external_ips: words().filter_map(|word| word.parse().ok()).collect(),
        })
    }
}

/// The text is a stored format: [`Grant::of`] parses it from conditions and saved node state, also in other releases.
impl fmt::Display for Grant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ports: Vec<String> = self.ports.iter().map(Port::to_string).collect();
        let nodes = self.at_nodes.then(|| NODES.to_owned());
        let addresses: Vec<String> = nodes.into_iter().chain(self.external_ips.iter().map(IpAddr::to_string)).collect();
        let addresses = if addresses.is_empty() { "no shared address".to_owned() } else { addresses.join(",") };
        write!(f, "{} at {addresses}", ports.join(","))
    }
}

impl Port {
    /// Takes the fields of the API. Returns `None` if they are invalid.
    pub fn new(protocol: Option<&str>, number: i32) -> Option<Port> {
        Some(Port { protocol: Protocol::parse(protocol)?, number: port_number(number)? })
    }

    /// Parses the form `TCP/80`.
    pub fn parse(text: &str) -> Option<Port> {
        let (protocol, number) = text.split_once('/')?;
        Port::new(Some(protocol), number.parse().ok()?)
    }

    pub const fn tcp(number: u16) -> Port {
        Port { protocol: Protocol::Tcp, number }
    }

    pub const fn udp(number: u16) -> Port {
        Port { protocol: Protocol::Udp, number }
    }
}

/// Part of the stored format of a [`Grant`].
impl fmt::Display for Port {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.protocol.name().to_uppercase(), self.number)
    }
}

/// Returns the message of the condition for the ports of a Gateway at the node addresses.
pub fn listeners_message(ports: &BTreeSet<Port>) -> String {
    format!("{} at {LISTENERS}", Vec::from_iter(ports.iter().map(Port::to_string)).join(","))
}

pub fn is_for_listeners(message: &str) -> bool {
    message.rsplit(' ').next() == Some(LISTENERS)
}

/// Returns whether `externalIPs` need a grant, going by [`SYSTEM_NAMESPACE`].
pub fn is_required(system_namespace: &Namespace) -> bool {
    object::annotation(system_namespace, REVIEWED_ANNOTATION).is_some()
}

pub fn allows_shared_ports(namespace: &Namespace) -> bool {
    object::annotation(namespace, ALLOW_SHARED_PORTS_ANNOTATION) == Some("true")
}
