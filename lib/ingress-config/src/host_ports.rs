//! The host ports of a node's pods. A node can read only its own pods, so it lists them on its Node for the proxies of
//! the others, which need a ReferenceGrant to lead a route there. Pure.

use std::{
    collections::BTreeMap,
    fmt,
    net::{IpAddr, SocketAddr},
};

use shared::port_grant::Port;

/// On a Node: its [`HostPort`]s, separated by commas. The node sets it.
pub const ANNOTATION: &str = shared::annotations::INGRESS_HOST_PORTS;

/// Every node caches every Node. The longest entries then take a fifth of the room for annotations.
const MAX_ENTRIES: usize = 256;
/// Ends a list that lacks some ports.
const INCOMPLETE: &str = "...";
const ALL_ADDRESSES: &str = "*";

/// Formatted as `TCP/9001 * bank 10.244.1.2:8080`, which nodes of other releases parse.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct HostPort {
    pub port: Port,
    /// `None` for all addresses of the node.
    pub host_ip: Option<IpAddr>,
    pub namespace: String,
    /// The container port at each IP address of the pod. Empty until it has one.
    pub targets: Vec<SocketAddr>,
}

impl HostPort {
    /// Whether it gets the connections to a port at `ip`, which may be an address of its node.
    pub fn is_at(&self, port: Port, ip: IpAddr, is_node_address: bool) -> bool {
        self.port == port && self.host_ip.map_or(is_node_address, |host_ip| host_ip == ip)
    }

    fn parse(entry: &str) -> Option<HostPort> {
        let mut words = entry.split(' ');
        Some(HostPort {
            port: Port::parse(words.next()?)?,
            host_ip: words.next()?.parse().ok(),
            namespace: words.next()?.to_owned(),
            targets: words.filter_map(|word| word.parse().ok()).collect(),
        })
    }
}

impl fmt::Display for HostPort {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let host_ip = self.host_ip.map_or_else(|| ALL_ADDRESSES.to_owned(), |ip| ip.to_string());
        write!(f, "{} {host_ip} {}", self.port, self.namespace)?;
        self.targets.iter().try_for_each(|target| write!(f, " {target}"))
    }
}

/// Returns the value of [`ANNOTATION`], if there are ports. If not all fit, those of the namespaces with the most are
/// left out.
pub fn to_annotation(mut ports: Vec<HostPort>) -> Option<String> {
    ports.sort();
    let mut counts = BTreeMap::<&str, usize>::new();
    let mut ranked = Vec::new();
    for port in &ports {
        let count = counts.entry(&port.namespace).or_default();
        *count += 1;
        ranked.push((*count, port));
    }
    ranked.sort();
    let mut entries = Vec::from_iter(ranked.iter().take(MAX_ENTRIES).map(|(_, port)| port.to_string()));
    if ranked.len() > MAX_ENTRIES {
        entries.push(INCOMPLETE.to_owned());
    }
    (!entries.is_empty()).then(|| entries.join(","))
}

/// Returns the entries of an [`ANNOTATION`] for one port.
pub fn listed(annotation: &str, port: Port) -> impl Iterator<Item = HostPort> {
    let prefix = format!("{port} ");
    let entries = annotation.split(',').take(MAX_ENTRIES);
    entries.filter(move |entry| entry.starts_with(&prefix)).filter_map(HostPort::parse)
}

/// Whether a port that an [`ANNOTATION`] does not list may be a host port too.
pub fn is_incomplete(annotation: &str) -> bool {
    annotation.ends_with(INCOMPLETE)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn namespace_with_many_ports_displaces_no_other() {
        let entry = "TCP/9001 192.0.2.1 bank 10.244.1.2:80 [fd00::2]:80";
        let bank = HostPort::parse(entry).expect("an entry");
        assert_eq!(to_annotation(vec![bank.clone()]).as_deref(), Some(entry));
        let many = (1..1000).map(|number| HostPort::parse(&format!("TCP/{number} * a")).expect("an entry"));
        let annotation = to_annotation(many.chain([bank.clone()]).collect()).expect("a list");
        assert!(is_incomplete(&annotation) && !is_incomplete(entry));
        assert_eq!(Vec::from_iter(listed(&annotation, bank.port)), [bank]);
    }
}
