//! The source and the destination of a trace, as users write them. Pure.

use std::net::IpAddr;

use api::validation::names;
use client::Key;
use netdata::nft::frontend::Protocol;

/// The source or destination of a traced connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TracePeer {
    Address(IpAddr),
    /// A node, or the DNS name of a Service if no node has that name.
    Node(String),
    Pod(Key),
    Service(Key),
    /// One of the Deployment's pods.
    Deployment(Key),
    /// A Service, or a pod if no Service has that name, or `KIND/NAME` if neither exists.
    Named(Key),
}

impl TracePeer {
    /// Accepts kubectl's spellings of a kind.
    pub fn of_kind(kind: &str, key: Key) -> Option<TracePeer> {
        match kind {
            "po" | "pod" | "pods" => Some(TracePeer::Pod(key)),
            "svc" | "service" | "services" => Some(TracePeer::Service(key)),
            "deploy" | "deployment" | "deployments" | "deployment.apps" => Some(TracePeer::Deployment(key)),
            _ => None,
        }
    }
}

pub fn trace_peer(text: &str) -> Result<TracePeer, String> {
    if let Ok(ip) = text.parse() {
        return Ok(TracePeer::Address(ip));
    }
    let invalid =
        || "expected NAMESPACE/NAME, svc/NAME, pod/NAME, deploy/NAME, a DNS name, a node or an IP address".to_owned();
    // A fully qualified DNS name ends with a dot.
    let parts: Vec<&str> = text.strip_suffix('.').unwrap_or(text).split('/').collect();
    let is_valid = parts.iter().all(|part| names::dns1123_subdomain(part).is_empty());
    match *parts {
        [node] if is_valid => Ok(TracePeer::Node(node.to_owned())),
        [namespace, name] if is_valid => Ok(TracePeer::Named(Key::new(namespace, name))),
        [kind, namespace, name] if is_valid => TracePeer::of_kind(kind, Key::new(namespace, name)).ok_or_else(invalid),
        _ => Err(invalid()),
    }
}

/// The destination of a traced connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TraceDestination {
    pub peer: TracePeer,
    pub port: u16,
    pub protocol: Protocol,
}

pub fn trace_destination(text: &str) -> Result<TraceDestination, String> {
    let invalid = || "expected a destination with a port, such as default/web:80 or default/dns:53/udp".to_owned();
    let (to, port) = text.rsplit_once(':').ok_or_else(invalid)?;
    let (port, protocol) = port.split_once('/').unwrap_or((port, "tcp"));
    let to = to.strip_prefix('[').and_then(|to| to.strip_suffix(']')).unwrap_or(to);
    let port = port.parse::<u16>().ok().filter(|port| *port > 0).ok_or_else(invalid)?;
    let protocol = Protocol::parse(Some(&protocol.to_uppercase())).ok_or_else(invalid)?;
    Ok(TraceDestination { peer: trace_peer(to)?, port, protocol })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_trace_destinations() {
        let (web, dns) = (Key::new("shop", "web"), Key::new("kube-system", "dns"));
        let (v4, v6) = ("10.0.0.1".parse().expect("an address"), "fd00::1".parse().expect("an address"));
        for (text, peer, port, protocol) in [
            ("shop/web:80", TracePeer::Named(web.clone()), 80, Protocol::Tcp),
            ("pod/shop/web:80", TracePeer::Pod(web.clone()), 80, Protocol::Tcp),
            ("deploy/shop/web:80", TracePeer::Deployment(web.clone()), 80, Protocol::Tcp),
            ("svc/web:80", TracePeer::Named(Key::new("svc", "web")), 80, Protocol::Tcp),
            ("service/kube-system/dns:53/udp", TracePeer::Service(dns), 53, Protocol::Udp),
            ("node-a.example:22/TCP", TracePeer::Node("node-a.example".to_owned()), 22, Protocol::Tcp),
            ("10.0.0.1:9/sctp", TracePeer::Address(v4), 9, Protocol::Sctp),
            ("[fd00::1]:80", TracePeer::Address(v6), 80, Protocol::Tcp),
        ] {
            assert_eq!(trace_destination(text), Ok(TraceDestination { peer, port, protocol }), "{text}");
        }
        for text in
            ["shop/web", "shop/web:", "shop/web:0", "shop/web:http", "a b:80", "a/b/c:80", "shop/web:80/icmp", ":80"]
        {
            assert!(trace_destination(text).is_err(), "{text}");
        }
    }
}
