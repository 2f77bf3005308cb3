//! Reads the ports that the load balancer controller has granted to a Service at addresses that are not its own.
//!
//! `shared::port_grant` defines the format. A test of the controller checks that the two agree.

use std::{collections::BTreeSet, net::IpAddr};

use api::json::{items, str_field};
use serde_json::Value;

pub const CONDITION: &str = "minik8s.io/PortsGranted";
/// On a Node: the ports on which programs of its machine listen, as `TCP/22,UDP/123`.
pub const PROGRAM_PORTS_ANNOTATION: &str = "minik8s.io/program-ports";

/// Each port is granted at each address.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Grant {
    pub ports: BTreeSet<Port>,
    pub at_nodes: bool,
    /// Whether the ports are those of a Gateway at the node addresses.
    pub at_listeners: bool,
    pub external_ips: BTreeSet<IpAddr>,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Port {
    pub protocol: String,
    pub number: u16,
}

impl Grant {
    /// Returns the grant in a Service's status. It is empty if there is none.
    pub fn from_status(status: &Value) -> Grant {
        let condition = items(status, "conditions").iter().find(|it| str_field(it, "type") == CONDITION);
        let message = condition.map_or("", |condition| str_field(condition, "message"));
        let words = || message.split([' ', ',']);
        let port = |word: &str| {
            let (protocol, number) = word.split_once('/')?;
            Some(Port { protocol: protocol.to_owned(), number: number.parse().ok()? })
        };
        Grant {
            ports: words().filter_map(port).collect(),
            at_nodes: words().any(|word| word == "nodes"),
            at_listeners: words().any(|word| word == "listeners"),
            external_ips: words().filter_map(|word| word.parse().ok()).collect(),
        }
    }
}
