//! Finds network addresses in a container's settings, and the Services that they name.

use std::net::Ipv4Addr;

use super::{
    environment::{Origin, Setting},
    log::{contains_any, is_one_of, words},
};
use crate::{
    index::{Index, PodContainer},
    views::{Port, View, network::Service},
};

/// Bounds the work for a file such as a block list.
const MAX_ADDRESSES: usize = 100;
/// Each word may be compared with the whole line, which can be a minified file.
const MAX_WORDS_PER_LINE: usize = 500;
/// The last part of the name of a variable, flag or key whose value is a host.
const HOST_KEYS: &[&str] = &[
    "host", "hosts", "hostname", "addr", "address", "server", "servers", "endpoint", "broker", "brokers", "service",
    "upstream",
];
/// Commands whose first operand is a host.
const HOST_COMMANDS: &[&str] = &["nc", "ncat", "nslookup", "ping", "dig", "telnet", "-h"];
/// Settings with the program's own address.
const OWN_ADDRESS: &[&str] =
    &["listen", "bind", "advertise", "no_proxy", "allowed", "origin", "public", "external", "redirect"];
const DEFAULT_PORTS: &[(&[&str], u16)] = &[
    (&["http", "ws"], 80),
    (&["https", "wss"], 443),
    (&["postgres", "postgresql"], 5432),
    (&["mysql", "mariadb"], 3306),
    (&["redis"], 6379),
    (&["mongodb"], 27017),
    (&["amqp"], 5672),
];

#[derive(Clone)]
pub struct Address {
    pub host: String,
    pub port: Option<u16>,
    /// Empty for an address that is only in the log.
    pub origin: Origin,
}

impl Address {
    /// A bare name is an address only if `is_host`.
    pub fn parse(word: &str, is_host: bool) -> Option<Address> {
        let (scheme, rest) = word.split_once("://").unwrap_or(("", word));
        let authority = rest.rsplit('@').next()?.split(['/', '?']).next()?;
        let scheme = scheme.trim_start_matches("jdbc:");
        let (host, port) = match authority.split_once(':') {
            Some((host, port)) => (host, Some(port.parse().ok()?)),
            None => (authority, DEFAULT_PORTS.iter().find(|(names, _)| is_one_of(scheme, names)).map(|it| it.1)),
        };
        let is_name = host.starts_with(|c: char| c.is_ascii_alphabetic())
            && host.chars().all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c))
            && !is_one_of(
                host.rsplit('.').next()?,
                &["go", "js", "py", "rb", "rs", "c", "cc", "php", "conf", "yaml", "true", "false"],
            );
        let is_address = is_host || !scheme.is_empty() || port.is_some() || host.contains(".svc");
        let is_ip = host.parse::<Ipv4Addr>().is_ok_and(|ip| !ip.is_unspecified());
        (is_ip || is_name && is_address).then(|| Address { host: host.to_owned(), port, origin: Origin::default() })
    }

    pub fn is_loopback(&self) -> bool {
        self.host == "localhost" || self.host.starts_with("127.")
    }

    /// Whether the Service has a virtual IP address that does not serve the port.
    pub fn misses_port_of(&self, service: &Service) -> bool {
        let is_proxied = service.spec.cluster_ip != "None" && service.spec.r#type != "ExternalName";
        is_proxied && self.port.is_some_and(|port| service.port(&Port::Number(port)).is_none())
    }
}

pub(super) fn configured(settings: &[Setting]) -> Vec<Address> {
    let mut addresses = Vec::new();
    for setting in settings.iter().filter(|setting| !contains_any(&setting.name, OWN_ADDRESS)) {
        let port_name = setting.name.rsplit_once("HOST").map(|(prefix, _)| format!("{prefix}PORT"));
        let port = port_name.and_then(|name| settings.iter().find(|it| it.name == name)?.value.parse().ok());
        let lines = setting.value.lines().filter(|line| !line.trim_start().starts_with('#'));
        let found = lines.flat_map(|line| in_text(line, is_host_key(&setting.name)));
        let found = found.map(|it| Address { port: it.port.or(port), origin: setting.origin.clone(), ..it });
        addresses.extend(found.take(MAX_ADDRESSES - addresses.len()));
    }
    addresses
}

pub(super) fn is_host_key(name: &str) -> bool {
    name == "PGHOST" || name.rsplit(['_', '-', '.']).next().is_some_and(|last| is_one_of(last, HOST_KEYS))
}

/// Reads URLs, `HOST:PORT`, `nc HOST PORT`, `-h HOST -p PORT` and `host=HOST port=PORT`.
pub(super) fn in_text(text: &str, mut expects_host: bool) -> Vec<Address> {
    let words: Vec<&str> = words(text).take(MAX_WORDS_PER_LINE).collect();
    let mut addresses = Vec::new();
    for (position, word) in words.iter().enumerate() {
        let is_own = position > 0 && contains_any(words[position - 1], OWN_ADDRESS);
        if let Some(address) = Address::parse(word, expects_host).filter(|_| !is_own) {
            let next = words[position + 1..].iter().find(|word| !is_one_of(word, &["-p", "--port", "port", "on"]));
            addresses.push(Address { port: address.port.or_else(|| next?.parse().ok()), ..address });
        }
        let is_option = word.starts_with('-') || word.parse::<u32>().is_ok();
        let is_key =
            is_host_key(word) && (word.starts_with("--") || text.contains(&format!("{word}=")) || position == 0);
        expects_host = if expects_host { is_option } else { is_one_of(word, HOST_COMMANDS) || is_key };
    }
    addresses
}

/// The Service that a host name or cluster IP leads to from a namespace.
pub fn service<'a>(index: &Index<'a>, namespace: &str, host: &str) -> Option<&'a Service> {
    let services = &index.cluster.services;
    if host.parse::<Ipv4Addr>().is_ok() {
        return services.iter().find(|service| service.spec.cluster_ip == host);
    }
    match host.to_ascii_lowercase().split('.').collect::<Vec<_>>()[..] {
        [name] => services.get(namespace, name),
        [name, namespace] | [name, namespace, "svc", ..] => services.get(namespace, name),
        _ => None,
    }
}

/// A Service of the pod's namespace that has a port, and does not lead to the pod itself.
pub fn service_with_port<'a>(index: &Index<'a>, container: PodContainer<'_>, port: u16) -> Option<&'a Service> {
    let labels = &container.pod.metadata.labels;
    index.cluster.services.in_namespace(container.pod.namespace()).find(|service| {
        let is_own = service.selects(labels);
        !is_own && service.spec.ports.iter().any(|it| it.port == port || it.target() == Port::Number(port))
    })
}
