//! Resolves the names of ExternalName Services through the cluster DNS, as a pod would.

use std::{
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    sync::OnceLock,
    time::Duration,
};

use hickory_resolver::{
    TokioResolver,
    config::{LookupIpStrategy, NameServerConfig, ResolveHosts, ResolverConfig},
    net::runtime::TokioRuntimeProvider,
};
use tokio::time::timeout;

use crate::{error::ProxyError, routing::table::RouteTable, upstream::nodes::Nodes};

const DNS_PORT: u16 = 53;
/// As in a pod's `resolv.conf`, a name with fewer dots is tried in the search domains first.
const NDOTS: usize = 5;
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(10);
/// Bounds how long a backend stays unavailable after its name was created.
const MAX_NEGATIVE_TTL: Duration = Duration::from_secs(5);
/// Cloud metadata services outside the link-local ranges: Alibaba, Azure, AWS and Google.
const METADATA_ADDRESSES: [IpAddr; 4] = [
    IpAddr::V4(Ipv4Addr::new(100, 100, 100, 200)),
    IpAddr::V4(Ipv4Addr::new(168, 63, 129, 16)),
    IpAddr::V6(Ipv6Addr::new(0xfd00, 0xec2, 0, 0, 0, 0, 0, 0x254)),
    IpAddr::V6(Ipv6Addr::new(0xfd20, 0xce, 0, 0, 0, 0, 0, 0x254)),
];

#[derive(Default)]
pub struct ExternalNames {
    cluster_dns: Option<SocketAddr>,
    cluster_domain: String,
    pub nodes: Nodes,
    /// Created on first use. It caches answers for their TTL.
    resolver: OnceLock<Option<TokioResolver>>,
}

impl ExternalNames {
    pub fn new(cluster_dns: IpAddr, cluster_domain: String, nodes: Nodes) -> ExternalNames {
        let cluster_dns = Some(SocketAddr::new(cluster_dns, DNS_PORT));
        ExternalNames { cluster_dns, cluster_domain, nodes, resolver: OnceLock::new() }
    }

    /// Returns the addresses that may be dialed. They are checked, not the name, which can resolve to anything.
    pub async fn resolve(&self, name: &str, port: u16, table: &RouteTable) -> Result<Vec<SocketAddr>, ProxyError> {
        let ips = match name.trim_end_matches('.').parse() {
            Ok(ip) => vec![ip],
            Err(_) => self.lookup(name).await.ok_or(ProxyError::UnresolvedName)?,
        };
        // A request to the proxy of any node could loop, and would pass allowlists that admit the nodes.
        let is_listening = table.routes_at(port).is_some() || table.udp_ports.contains_key(&port);
        // A pod keeps a host port that it had before an IngressClass named it.
        let may_be_of_pod = table.class_ports.contains_key(&port) && !table.udp_ports.contains_key(&port);
        let is_pod = |ip: IpAddr| may_be_of_pod && self.nodes.forwards_host_port(ip, port);
        let is_proxy = |ip: &IpAddr| is_listening && self.nodes.may_have_proxy(*ip) && !is_pod(*ip);
        let allowed = ips.iter().map(IpAddr::to_canonical).filter(|ip| !is_node_only(*ip) && !is_proxy(ip));
        let addresses: Vec<SocketAddr> = allowed.map(|ip| SocketAddr::new(ip, port)).collect();
        if addresses.is_empty() { Err(ProxyError::ForbiddenAddress) } else { Ok(addresses) }
    }

    async fn lookup(&self, name: &str) -> Option<Vec<IpAddr>> {
        let resolver = self.resolver.get_or_init(|| {
            let address = self.cluster_dns?;
            let mut server = NameServerConfig::udp_and_tcp(address.ip());
            for connection in &mut server.connections {
                connection.port = address.port();
            }
            let config = ResolverConfig::from_name_servers(vec![server]);
            let mut builder = TokioResolver::builder_with_config(config, TokioRuntimeProvider::default());
            let (options, has_ipv4) = (builder.options_mut(), self.nodes.node_ips.iter().any(IpAddr::is_ipv4));
            options.ip_strategy =
                if has_ipv4 { LookupIpStrategy::Ipv4thenIpv6 } else { LookupIpStrategy::Ipv6thenIpv4 };
            (options.use_hosts_file, options.negative_max_ttl) = (ResolveHosts::Never, Some(MAX_NEGATIVE_TTL));
            builder.build().ok()
        });
        let resolver = resolver.as_ref()?;
        let search = async {
            for candidate in self.candidates(name) {
                match resolver.lookup_ip(candidate).await {
                    Ok(found) => return Some(found.iter().collect::<Vec<IpAddr>>()),
                    Err(error) if error.is_no_records_found() => {}
                    // Going on could send a Service's traffic to a public host of the same name.
                    Err(error) => {
                        tracing::debug!(name, %error, "failed to resolve backend");
                        break;
                    }
                }
            }
            None
        };
        timeout(LOOKUP_TIMEOUT, search).await.ok()?
    }

    /// Returns the absolute names to try, in order.
    fn candidates(&self, name: &str) -> Vec<String> {
        let (domain, absolute) = (&self.cluster_domain, format!("{}.", name.trim_end_matches('.')));
        if name.ends_with('.') || name.ends_with(&format!(".svc.{domain}")) || name.matches('.').count() >= NDOTS {
            return vec![absolute];
        }
        vec![format!("{name}.svc.{domain}."), format!("{name}.{domain}."), absolute]
    }
}

/// Returns whether an address reaches something that trusts the node, and that an Ingress must therefore not expose.
fn is_node_only(ip: IpAddr) -> bool {
    let is_link_local = match ip {
        IpAddr::V4(ip) => ip.is_link_local(),
        IpAddr::V6(ip) => ip.is_unicast_link_local(),
    };
    is_link_local || ip.is_loopback() || ip.is_unspecified() || METADATA_ADDRESSES.contains(&ip)
}

#[cfg(test)]
mod tests {
    use api::net::gateway::Protocol;
    use client::{Client, Transport, transport::ResponseFuture};
    use hickory_resolver::proto::{
        op::{Message, MessageType, ResponseCode},
        rr::{RData, Record, rdata::A},
    };
    use k8s_openapi::api::core::v1::Node;
    use serde_json::{from_value, json};
    use shared::node_addresses::ANNOTATION;
    use tokio::net::UdpSocket;

    use super::*;
    use crate::upstream::nodes::LocalAddresses;

    struct Unreachable;

    impl Transport for Unreachable {
        fn send(&self, _request: http::Request<bytes::Bytes>) -> ResponseFuture {
            Box::pin(std::future::pending())
        }
    }

    async fn serve_dns(socket: UdpSocket) {
        let mut buffer = [0; 512];
        while let Ok((length, from)) = socket.recv_from(&mut buffer).await {
            let mut message = Message::from_vec(&buffer[..length]).expect("a query");
            let name = message.queries[0].name.clone();
            let ips = match name.to_ascii().as_str() {
                "mixed.test." => vec![A::new(127, 0, 0, 1), A::new(192, 0, 2, 9)],
                "nodes.test." => vec![A::new(192, 0, 2, 1), A::new(192, 0, 2, 2)],
                "b.default.svc.corp.test." => vec![A::new(192, 0, 2, 8)],
                _ => Vec::new(),
            };
            message.metadata.message_type = MessageType::Response;
            message.metadata.response_code =
                if ips.is_empty() { ResponseCode::NXDomain } else { ResponseCode::NoError };
            message.answers.extend(ips.into_iter().map(|ip| Record::from_rdata(name.clone(), 60, RData::A(ip))));
            socket.send_to(&message.to_vec().expect("a response"), from).await.expect("a write");
        }
    }

    #[tokio::test]
    async fn checks_each_address_of_a_name() {
        let (socket, client) = (UdpSocket::bind("127.0.0.1:0").await.expect("a port"), Client::new(Unreachable));
        let other_node = json!({"metadata": {"name": "b", "annotations": {ANNOTATION: "192.0.2.3/24"}},
            "status": {"addresses": [{"type": "InternalIP", "address": "192.0.2.2"}]}});
        client.cache::<Node>().preload(vec![from_value(other_node).expect("a Node")]);
        let names = ExternalNames {
            cluster_dns: Some(socket.local_addr().expect("an address")),
            cluster_domain: "corp.test".to_owned(),
            nodes: Nodes::new(&client, "a", vec![[192, 0, 2, 1].into()]),
            ..ExternalNames::default()
        };
        tokio::spawn(serve_dns(socket));
        let mut table = RouteTable::default();
        table.listener(80, "", 80, Protocol::Http);
        for (name, expected) in [
            ("mixed.test", Ok(vec![SocketAddr::from(([192, 0, 2, 9], 80))])),
            ("nodes.test.", Err(ProxyError::ForbiddenAddress)),
            ("192.0.2.3", Err(ProxyError::ForbiddenAddress)),
            ("b.default", Ok(vec![SocketAddr::from(([192, 0, 2, 8], 80))])),
            ("b.default.svc", Ok(vec![SocketAddr::from(([192, 0, 2, 8], 80))])),
            ("b.default.svc.corp.test", Ok(vec![SocketAddr::from(([192, 0, 2, 8], 80))])),
            ("b.default.", Err(ProxyError::UnresolvedName)),
            ("missing.test", Err(ProxyError::UnresolvedName)),
        ] {
            assert_eq!(names.resolve(name, 80, &table).await, expected, "{name}");
        }
    }

    #[tokio::test]
    async fn class_port_of_another_node_is_allowed_only_if_a_pod_has_it() {
        let client = Client::new(Unreachable);
        let host_ports = "TCP/8099 * n 10.244.1.2:80,TCP/8098 * n,TCP/80 * n 10.244.1.2:80";
        let annotations = json!({ANNOTATION: "192.0.2.2/24", ingress_config::host_ports::ANNOTATION: host_ports});
        let node = json!({"metadata": {"name": "b", "annotations": annotations}});
        client.cache::<Node>().preload(vec![from_value(node).expect("a Node")]);
        let nodes = Nodes::new(&client, "a", vec![[192, 0, 2, 1].into()]);
        let names = ExternalNames { nodes, ..ExternalNames::default() };
        let mut table = RouteTable { class_ports: [(8098, 80), (8099, 80)].into(), ..RouteTable::default() };
        table.listener(80, "", 80, Protocol::Http);
        for (name, port, expected) in [
            ("192.0.2.2", 8099, true),
            ("192.0.2.2", 8098, false),
            ("192.0.2.2", 80, false),
            ("192.0.2.1", 8099, false),
        ] {
            assert_eq!(names.resolve(name, port, &table).await.is_ok(), expected, "{name}:{port}");
        }
    }

    #[tokio::test]
    async fn refuses_node_only_addresses_and_own_ports() {
        let nodes = Nodes::new(&Client::new(Unreachable), "a", vec![[192, 0, 2, 1].into()]);
        let names = ExternalNames { nodes, ..ExternalNames::default() };
        let mut table = RouteTable::default();
        table.listener(80, "", 80, Protocol::Http);
        let [selected, other] = [[192, 0, 2, 9], [192, 0, 2, 10]].map(IpAddr::from);
        names.nodes.set_local(&LocalAddresses { selected: [selected].into(), all: [selected, other].into() });
        assert_eq!(names.resolve("192.0.2.10", 80, &table).await, Ok(vec![(other, 80).into()]));
        for name in ["127.0.0.2", "0.0.0.0", "169.254.0.1", "::ffff:127.0.0.1", "fe80::1", "192.0.2.1", "192.0.2.9"] {
            assert_eq!(names.resolve(name, 80, &table).await, Err(ProxyError::ForbiddenAddress), "{name}");
        }
        assert_eq!(names.resolve("192.0.2.1", 8123, &table).await, Ok(vec![([192, 0, 2, 1], 8123).into()]));
    }
}
