//! Resolves names in the cluster domain. Pure.
//!
//! Specification: <https://github.com/kubernetes/dns/blob/master/docs/specification.md>

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, Ipv6Addr},
    str::FromStr,
};

use api::net::{cidr::Cidr, dns_service};
use client::Key;
use hickory_proto::rr::{
    Name, RData, Record, RecordType,
    rdata::{CNAME, NS, PTR, SOA, SRV, TXT},
};
use serde::{Deserialize, Serialize};
use shared::avoided_nodes::AvoidedNodes;
use shared::views::{
    endpoint_slice::{Endpoint, EndpointSlice},
    service::{Protocol, Service, ServiceKind},
};

use super::avoidance::omitted_ips;
use crate::proxy::index::Index;

/// Record TTL in seconds, as in kube-dns. Bounds how long clients see a stale endpoint.
pub const TTL: u32 = 5;

/// Bounds the work for a headless Service, which has an SRV record for each endpoint and port. No usable record is
/// lost, because a DNS message of 64 KiB holds fewer than this.
const MAX_SRV_RECORDS: usize = 4096;

/// The specification version, served as the `dns-version` TXT record.
const SCHEMA_VERSION: &str = "1.1.0";

/// The names for which cluster DNS is authoritative.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Zone {
    /// Such as `cluster.local`, in lower case, without a final dot.
    pub domain: String,
    /// Networks whose reverse zones are served.
    pub networks: Vec<Cidr>,
    /// The cluster DNS address.
    pub server: IpAddr,
}

/// The result of a lookup.
#[derive(Clone, Debug, PartialEq)]
pub enum Resolution {
    /// The name exists. No answers means that it has only other types (NODATA). The caller follows a CNAME.
    Records {
        answers: Vec<Record>,
        additionals: Vec<Record>,
    },
    NxDomain,
    /// The name is outside the zone and must be forwarded.
    OutOfZone,
    /// The name is in the zone, but the caches have not synced.
    NotSynced,
}

impl Resolution {
    fn records(answers: Vec<Record>) -> Resolution {
        Resolution::Records { answers, additionals: Vec::new() }
    }

    /// Builds records for the addresses that match the query type.
    pub fn addresses(name: &Name, ips: impl IntoIterator<Item = IpAddr>, kind: RecordType) -> Resolution {
        Resolution::records(addresses(name, ips, kind))
    }

    fn no_data() -> Resolution {
        Resolution::records(Vec::new())
    }
}

/// One endpoint under its service's name.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Host {
    /// The pod's hostname where it has one, else its address with dashes.
    name: String,
    ip: IpAddr,
}

impl Zone {
    /// Looks up `name`, ignoring case. `index` is `None` until the caches have synced; until then only names outside
    /// the zone can be decided.
    pub fn resolve(&self, index: Option<&Index>, name: &Name, kind: RecordType) -> Resolution {
        let lower = &normalize(name);
        let Some(index) = index else {
            let empty_index = Index::default();
            let is_out_of_zone = self.resolve(Some(&empty_index), name, kind) == Resolution::OutOfZone;
            return if is_out_of_zone { Resolution::OutOfZone } else { Resolution::NotSynced };
        };
        if lower.ends_with(".arpa") {
            return parse_reverse_name(lower)
                .map_or(Resolution::OutOfZone, |ip| self.resolve_reverse(index, name, ip, kind));
        }
        let Some(relative_name) = lower.strip_suffix(&self.domain) else { return Resolution::OutOfZone };
        if relative_name.is_empty() {
            return self.resolve_apex(name, kind);
        }
        let Some(relative_name) = relative_name.strip_suffix('.') else { return Resolution::OutOfZone };
        let labels: Vec<&str> = relative_name.split('.').rev().collect();
        match *labels {
            ["dns-version"] => records_of_type(kind, RecordType::TXT, || {
                Vec::from_iter(TXT::try_from(SCHEMA_VERSION.to_owned()).map(|text| record(name, RData::TXT(text))))
            }),
            // The target of the zone's NS record.
            ["dns", "ns"] => Resolution::addresses(name, [self.server], kind),
            ["svc" | "pod" | "dns"] => Resolution::no_data(),
            ["svc" | "pod", namespace] if index.has_namespace(namespace) => Resolution::no_data(),
            ["pod", namespace, pod] if index.has_namespace(namespace) => resolve_pod(name, pod, kind),
            ["svc", namespace, ref rest @ ..] if !rest.is_empty() => {
                let key = Key::new(namespace, rest[0]);
                let is_kube_dns = namespace == dns_service::NAMESPACE && *rest == [dns_service::NAME];
                let is_address_query = matches!(kind, RecordType::A | RecordType::AAAA);
                match index.service(&key) {
                    // A node that joined before `--cluster-dns` changed does not serve the built-in Service's address.
                    Some(service) if is_kube_dns && is_address_query && service.has_other_proxy => {
                        Resolution::addresses(name, [self.server], kind)
                    }
                    Some(service) => {
                        let query = ServiceQuery { key, service, rest: &rest[1..], avoided: &index.avoided };
                        self.resolve_service(index, name, kind, &query)
                    }
                    // The name also resolves while the Service is missing: many charts configure nginx with this
                    // resolver name, and nginx does not start unless it resolves.
                    None if is_kube_dns => Resolution::addresses(name, [self.server], kind),
                    None => Resolution::NxDomain,
                }
            }
            _ => Resolution::NxDomain,
        }
    }

    /// Returns the IPs of the node called `name`, unless a pod's search list makes that name one of this zone, as it
    /// does `SERVICE.NAMESPACE`.
    pub fn node_ips<'i>(&self, index: &'i Index, name: &Name) -> Option<&'i [IpAddr]> {
        let lower = normalize(name);
        let ips = index.node_ips(&lower)?;
        let mut labels = lower.rsplit('.');
        let is_in_zone = match (labels.next(), labels.next()) {
            (Some("svc" | "pod"), Some(_)) => true,
            (Some(namespace), Some(service)) => index.service(&Key::new(namespace, service)).is_some(),
            _ => false,
        };
        (!is_in_zone).then_some(ips)
    }

    /// Whether `name` is a Service's full name to which a resolver has appended a search domain.
    pub fn is_search_expansion(&self, name: &Name) -> bool {
        normalize(name).contains(&format!(".svc.{}.", self.domain))
    }

    /// Whether a normalized name is `NAMESPACE.svc.DOMAIN`, which exists but never has an address.
    pub(super) fn is_namespace_name(&self, name: &str) -> bool {
        name.split_once('.').and_then(|(_, parent)| parent.strip_prefix("svc.")) == Some(&self.domain)
    }

    /// Returns the SOA record that sets the TTL of negative responses.
    pub fn authority(&self) -> Option<Record> {
        let apex = Name::from_str(&format!("{}.", self.domain)).ok()?;
        let server = Name::from_str(&format!("ns.dns.{}.", self.domain)).ok()?;
        let contact = Name::from_str(&format!("hostmaster.{}.", self.domain)).ok()?;
        // Serial, then refresh, retry and expiry in seconds. They never matter, because there are no secondary servers.
        let soa = SOA::new(server, contact, 1, 7200, 1800, 86_400, TTL);
        Some(record(&apex, RData::SOA(soa)))
    }

    fn resolve_apex(&self, name: &Name, kind: RecordType) -> Resolution {
        match kind {
            RecordType::SOA => Resolution::records(self.authority().into_iter().collect()),
            RecordType::NS => {
                let server = Name::from_str(&format!("ns.dns.{}.", self.domain));
                Resolution::records(server.into_iter().map(|server| record(name, RData::NS(NS(server)))).collect())
            }
            _ => Resolution::no_data(),
        }
    }

    fn resolve_service(&self, index: &Index, name: &Name, kind: RecordType, query: &ServiceQuery<'_>) -> Resolution {
        if let ServiceKind::ExternalName(target) = &query.service.kind {
            // An IP address is not a valid ExternalName target.
            let target = Some(&**target).filter(|name| !name.is_empty() && name.parse::<IpAddr>().is_err());
            return match (query.rest, target.map(absolute)) {
                ([], Some(Ok(target))) => Resolution::records(vec![record(name, RData::CNAME(CNAME(target)))]),
                _ => Resolution::NxDomain,
            };
        }
        let slices = index.slices(&query.key);
        let headless = query.service.kind == ServiceKind::Headless;
        match *query.rest {
            [] if headless => match &*hosts(&slices, |_| true) {
                [] => Resolution::NxDomain,
                _ if kind == RecordType::SRV => self.endpoint_srv_records(name, query, &slices, |_, _| true),
                found => {
                    let omitted = omitted_ips(query.service, &slices, query.avoided);
                    Resolution::addresses(
                        name,
                        found.iter().map(|host| host.ip).filter(|ip| !omitted.contains(ip)),
                        kind,
                    )
                }
            },
            [] if kind == RecordType::SRV => self.service_srv_records(name, query, |_, _| true),
            [] => Resolution::addresses(name, query.service.cluster_ips.iter().copied(), kind),
            // The specification names endpoints only under headless Services. CoreDNS does so under all Services, and
            // some StatefulSets rely on it.
            [host] if !host.starts_with('_') => {
                let found = hosts(&slices, |found| found.name == host);
                if found.is_empty() {
                    return Resolution::NxDomain;
                }
                Resolution::addresses(name, found.iter().map(|host| host.ip), kind)
            }
            // `_<protocol>.<service>` has no records itself, but names below it do (an empty non-terminal), so answer
            // NODATA instead of NXDOMAIN.
            [protocol] if self.has_port(query, &slices, |_, p| p == protocol) => Resolution::no_data(),
            [protocol, port] => {
                let filter = |name: &str, p: &str| name == port && p == protocol;
                if !self.has_port(query, &slices, filter) {
                    Resolution::NxDomain
                } else if kind != RecordType::SRV {
                    Resolution::no_data()
                } else if headless {
                    self.endpoint_srv_records(name, query, &slices, filter)
                } else {
                    self.service_srv_records(name, query, filter)
                }
            }
            _ => Resolution::NxDomain,
        }
    }

    /// Returns whether a named port matches. `filter` receives `_<name>` and `_<protocol>`.
    fn has_port(
        &self,
        query: &ServiceQuery<'_>,
        slices: &[&EndpointSlice],
        filter: impl Fn(&str, &str) -> bool,
    ) -> bool {
        let service_ports = query.service.ports.iter().map(|port| (&port.name, port.protocol));
        let slice_ports = slices.iter().flat_map(|slice| &slice.ports).map(|port| (&port.name, port.protocol));
        service_ports.chain(slice_ports).any(|(name, protocol)| {
            let (name, protocol) = srv_labels(name, protocol);
            // An unnamed port has the label `_` and no SRV name.
            name.len() > 1 && filter(&name, &protocol)
        })
    }

    fn service_srv_records(
        &self,
        name: &Name,
        query: &ServiceQuery<'_>,
        filter: impl Fn(&str, &str) -> bool,
    ) -> Resolution {
        let Ok(target) = self.service_name(&query.key, "") else { return Resolution::NxDomain };
        let ports = query.service.ports.iter().filter(|port| {
            let (name, protocol) = srv_labels(&port.name, port.protocol);
            filter(&name, &protocol)
        });
        let answers: Vec<Record> = ports.map(|port| srv(name, port.number, &target)).collect();
        let ips = query.service.cluster_ips.iter().copied();
        let additionals = if answers.is_empty() { Vec::new() } else { address_records(&target, ips) };
        Resolution::Records { answers, additionals }
    }

    /// Builds per-endpoint SRV records. Ports come from each slice, since a named port can have different numbers on
    /// different pods.
    fn endpoint_srv_records(
        &self,
        name: &Name,
        query: &ServiceQuery<'_>,
        slices: &[&EndpointSlice],
        filter: impl Fn(&str, &str) -> bool,
    ) -> Resolution {
        let matching_ports = |slice: &EndpointSlice| -> Vec<u16> {
            let ports = slice.ports.iter().filter(|port| {
                let (name, protocol) = srv_labels(&port.name, port.protocol);
                filter(&name, &protocol)
            });
            ports.filter_map(|port| port.number).collect()
        };
        let mut slices = slices.to_vec();
        slices.retain(|slice| !matching_ports(slice).is_empty());
        let omitted = omitted_ips(query.service, &slices, query.avoided);
        let mut found: BTreeSet<(Host, u16)> = BTreeSet::new();
        for slice in slices {
            let ports = matching_ports(slice);
            let hosts = hosts(&[slice], |host| !omitted.contains(&host.ip));
            let pairs = hosts.iter().flat_map(|host| ports.iter().map(|port| (host.clone(), *port)));
            found.extend(pairs.take(MAX_SRV_RECORDS - found.len()));
        }
        let (mut answers, mut additionals) = (Vec::new(), Vec::new());
        let mut previous_host = None;
        for (host, port) in &found {
            let Ok(target) = self.service_name(&query.key, &host.name) else { continue };
            answers.push(srv(name, *port, &target));
            if previous_host.replace(host) != Some(host) {
                additionals.extend(address_records(&target, [host.ip]));
            }
        }
        Resolution::Records { answers, additionals }
    }

    /// Resolves PTR records for ClusterIPs and for endpoints of headless Services.
    fn resolve_reverse(&self, index: &Index, name: &Name, ip: IpAddr, kind: RecordType) -> Resolution {
        let names: Vec<Name> = match index.by_cluster_ip(ip) {
            Some(key) => self.service_name(key, "").into_iter().collect(),
            None => self.endpoint_names(index, ip),
        };
        if !names.is_empty() {
            let pointers = || names.into_iter().map(|target| record(name, RData::PTR(PTR(target)))).collect();
            return records_of_type(kind, RecordType::PTR, pointers);
        }
        if self.networks.iter().any(|network| network.contains(ip)) {
            Resolution::NxDomain
        } else {
            Resolution::OutOfZone
        }
    }

    fn endpoint_names(&self, index: &Index, ip: IpAddr) -> Vec<Name> {
        let mut names = BTreeSet::new();
        for key in index.by_endpoint_ip(ip) {
            let hosts = hosts(&index.slices(key), |host| host.ip == ip);
            names.extend(hosts.iter().filter_map(|host| self.service_name(key, &host.name).ok()));
        }
        names.into_iter().collect()
    }

    /// Returns the full name of the endpoint `host` under a Service, or of the Service itself if `host` is empty.
    fn service_name(&self, key: &Key, host: &str) -> Result<Name, hickory_proto::ProtoError> {
        let dot = if host.is_empty() { "" } else { "." };
        absolute(&format!("{host}{dot}{}.{}.svc.{}", key.name, key.namespace, self.domain))
    }
}

struct ServiceQuery<'a> {
    key: Key,
    service: &'a Service,
    /// The labels to the left of the Service's name, from right to left: `["_tcp", "_http"]` for `_http._tcp.web`.
    rest: &'a [&'a str],
    avoided: &'a AvoidedNodes,
}

/// Lowercases a name and drops the final dot. Dots and non-graphic bytes inside a label become `?`.
pub(super) fn normalize(name: &Name) -> String {
    let mut text = String::with_capacity(name.len());
    for label in name.iter() {
        let is_plain = |byte: u8| byte.is_ascii_graphic() && byte != b'.';
        text.extend(label.iter().map(|&byte| if is_plain(byte) { char::from(byte.to_ascii_lowercase()) } else { '?' }));
        text.push('.');
    }
    text.pop();
    text
}

fn record(name: &Name, data: RData) -> Record {
    Record::from_rdata(name.clone(), TTL, data)
}

fn absolute(name: &str) -> Result<Name, hickory_proto::ProtoError> {
    Name::from_str(&format!("{}.", name.trim_end_matches('.')))
}

fn records_of_type(kind: RecordType, record_type: RecordType, records: impl FnOnce() -> Vec<Record>) -> Resolution {
    if kind == record_type || kind == RecordType::ANY { Resolution::records(records()) } else { Resolution::no_data() }
}

pub(super) fn addresses(name: &Name, ips: impl IntoIterator<Item = IpAddr>, kind: RecordType) -> Vec<Record> {
    let matches_type = |ip: &IpAddr| match kind {
        RecordType::A => ip.is_ipv4(),
        RecordType::AAAA => ip.is_ipv6(),
        RecordType::ANY => true,
        _ => false,
    };
    address_records(name, ips.into_iter().filter(matches_type))
}

fn address_records(name: &Name, ips: impl IntoIterator<Item = IpAddr>) -> Vec<Record> {
    let data = ips.into_iter().map(|ip| match ip {
        IpAddr::V4(ip) => RData::A(ip.into()),
        IpAddr::V6(ip) => RData::AAAA(Ipv6Addr::into(ip)),
    });
    data.map(|data| record(name, data)).collect()
}

fn srv(name: &Name, port: u16, target: &Name) -> Record {
    // Equal priority and weight, so clients choose at random.
    record(name, RData::SRV(SRV::new(0, 100, port, target.clone())))
}

/// Returns the labels `_<name>` and `_<protocol>` of a port's SRV name.
fn srv_labels(name: &str, protocol: Protocol) -> (String, String) {
    (format!("_{name}"), format!("_{protocol}"))
}

/// Resolves a dashed IP address, whether or not such a pod exists.
fn resolve_pod(name: &Name, pod: &str, kind: RecordType) -> Resolution {
    let ip = pod.replace('-', ".").parse().map(IpAddr::V4);
    match ip.or_else(|_| pod.replace('-', ":").parse().map(IpAddr::V6)) {
        Ok(ip) => Resolution::addresses(name, [ip], kind),
        Err(_) => Resolution::NxDomain,
    }
}

/// Parses the address in an `in-addr.arpa` or `ip6.arpa` name.
fn parse_reverse_name(name: &str) -> Option<IpAddr> {
    if let Some(octets) = name.strip_suffix(".in-addr.arpa") {
        let octets: Vec<&str> = octets.split('.').rev().collect();
        return octets.join(".").parse().ok().map(IpAddr::V4);
    }
    let digits: Vec<&str> = name.strip_suffix(".ip6.arpa")?.split('.').rev().collect();
    // Each of the 32 labels must be one hex digit. `from_str_radix` would also accept a leading `+`.
    let is_complete = digits.len() == 32 && digits.concat().len() == 32 && !digits.contains(&"+");
    let bits = u128::from_str_radix(&digits.concat(), 16).ok().filter(|_| is_complete)?;
    Some(Ipv6Addr::from_bits(bits).into())
}

/// Returns the ready endpoints, deduplicated by IP.
fn hosts(slices: &[&EndpointSlice], filter: impl Fn(&Host) -> bool) -> Vec<Host> {
    let mut found: BTreeMap<IpAddr, Host> = BTreeMap::new();
    for host in slices.iter().flat_map(|slice| slice.ready()).flat_map(hosts_of) {
        if filter(&host) {
            found.entry(host.ip).or_insert(host);
        }
    }
    found.into_values().collect()
}

fn hosts_of(endpoint: &Endpoint) -> impl Iterator<Item = Host> {
    endpoint.ips().map(|ip| {
        let name = endpoint.hostname();
        Host { name: name.map_or_else(|| ip.to_string().replace(['.', ':'], "-"), str::to_owned), ip }
    })
}

#[cfg(test)]
mod tests;
