//! A compact Service with only the fields that nodes need for service routing and DNS.
//!
//! Every node caches all Services. A full one decodes to about 2 KB plus labels; this one takes 400 bytes.

use std::{collections::BTreeSet, fmt, net::IpAddr};

use api::{net::cidr::Cidr, well_known::SERVICE_PROXY_NAME_LABEL};
use client::{Cached, IdentityRef, decode::ObjectIdentity, object};
use k8s_openapi::api::core::v1::{self as full, ServicePort, ServiceSpec};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use serde::Deserialize;

use crate::{
    foreign::ingress_annotations::IngressAnnotations,
    gateway,
    load_balancer::{self, SourceRanges},
    port_grant::Grant,
};

/// Traefik's annotation for the protocol that a Service's pods speak: `http`, `https` or `h2c`.
pub const SCHEME_ANNOTATION: &str = "traefik.ingress.kubernetes.io/service.serversscheme";
/// Kubernetes' default of `sessionAffinityConfig.clientIP.timeoutSeconds`: three hours.
const DEFAULT_AFFINITY_SECONDS: u32 = 10_800;
/// The rules hold a copy of the endpoints for each combination of a Service's addresses and ports. If all copies
/// together would exceed this number, each is truncated. It allows 5,000 endpoints on 100 ports, with one ClusterIP and
/// the node port.
pub const MAX_ENDPOINT_COPIES: usize = 1_000_000;
/// With session affinity, each copy takes a chain and a set. This bounds those that the Service's spec multiplies. It
/// allows 16 endpoints on 1,000 ports.
pub const MAX_AFFINITY_COPIES: usize = 1 << 15;

/// Address lists contain both IP families, without duplicates. Invalid addresses and ports are dropped.
#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(from = "full::Service")]
pub struct Service {
    pub identity: ObjectIdentity,
    pub kind: ServiceKind,
    /// The primary family comes first.
    pub cluster_ips: Box<[IpAddr]>,
    pub ports: Box<[Port]>,
    /// The `externalIPs`, except those that [`Service::grant`] lacks.
    pub external_ips: Box<[IpAddr]>,
    /// If set, only its ports are served at the external IPs and node addresses.
    pub grant: Option<Box<Grant>>,
    /// The load balancer's ingress addresses, except those with `ipMode: Proxy`. Empty if the source ranges admit no
    /// client.
    pub load_balancer_ips: Box<[IpAddr]>,
    /// The load balancer addresses that were allocated from the built-in load balancer's address pool.
    pub pool_ips: Box<[IpAddr]>,
    /// The load balancer's source ranges, sorted. Empty allows all clients, unless `admits_no_client` is set.
    pub source_ranges: Box<[Cidr]>,
    /// Whether it has source ranges that are all invalid, or too many to enforce.
    pub admits_no_client: bool,
    /// Whether it is of type `LoadBalancer`, and not left to another load balancer than the built-in one.
    pub has_built_in_load_balancer: bool,
    pub internal_traffic: TrafficPolicy,
    pub external_traffic: TrafficPolicy,
    /// The `healthCheckNodePort`.
    pub health_check_node_port: Option<u16>,
    /// The `ClientIP` session affinity timeout, counted from a client's last new connection.
    pub affinity_seconds: Option<u32>,
    /// Whether it has a `trafficDistribution`.
    pub has_traffic_distribution: bool,
    pub publishes_not_ready_addresses: bool,
    /// Whether a label assigns it to another service proxy.
    pub has_other_proxy: bool,
    /// They may restrict access through Ingresses in a way that nodes cannot enforce.
    pub ingress_annotations: Option<Box<IngressAnnotations>>,
    /// The value of [`SCHEME_ANNOTATION`].
    pub scheme: Option<Box<str>>,
    /// The UID of the Gateway that owns this Service.
    pub gateway: Option<Box<str>>,
}

/// The Service's `type`, with headless Services as a separate case.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ServiceKind {
    ClusterIp,
    Headless,
    NodePort,
    LoadBalancer,
    ExternalName(Box<str>),
}

/// An internal or external traffic policy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TrafficPolicy {
    Cluster,
    /// Route only to endpoints on this node.
    Local,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Port {
    /// Empty for an unnamed port.
    pub name: Box<str>,
    pub protocol: Protocol,
    pub number: u16,
    /// The `targetPort`, if it is a number other than `number`.
    pub target: Option<u16>,
    /// The `targetPort`, if it is a name.
    pub target_name: Option<Box<str>>,
    pub node_port: Option<u16>,
    /// Whether `appProtocol` is cleartext HTTP/2.
    pub is_h2c: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Protocol {
    Tcp,
    Udp,
    Sctp,
}

impl Protocol {
    /// Parses the API's name. The default is TCP.
    pub fn parse(name: Option<&str>) -> Option<Protocol> {
        match name {
            None | Some("TCP") => Some(Protocol::Tcp),
            Some("UDP") => Some(Protocol::Udp),
            Some("SCTP") => Some(Protocol::Sctp),
            Some(_) => None,
        }
    }

    /// Looks up an IP protocol number.
    pub fn from_number(number: u8) -> Option<Protocol> {
        match number {
            6 => Some(Protocol::Tcp),
            17 => Some(Protocol::Udp),
            132 => Some(Protocol::Sctp),
            _ => None,
        }
    }

    /// The kernel's name for it.
    pub fn name(self) -> &'static str {
        match self {
            Protocol::Tcp => "tcp",
            Protocol::Udp => "udp",
            Protocol::Sctp => "sctp",
        }
    }
}

impl fmt::Display for Protocol {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl Service {
    /// Returns how many endpoints of each port a node's rules may hold.
    pub fn max_endpoints(&self) -> usize {
        let share = |copies: usize, addresses: usize| (copies / (addresses * self.ports.len()).max(1)).max(1);
        // The node port counts as one address.
        let in_spec = self.cluster_ips.len() + self.external_ips.len() + 1;
        let limit = share(MAX_ENDPOINT_COPIES, in_spec + self.load_balancer_ips.len());
        if self.affinity_seconds.is_some() { limit.min(share(MAX_AFFINITY_COPIES, in_spec)) } else { limit }
    }
}

impl From<full::Service> for Service {
    fn from(full: full::Service) -> Service {
        let empty = ServiceSpec::default();
        let spec = full.spec.as_ref().unwrap_or(&empty);
        let (kind, external_traffic) =
            (ServiceKind::of(spec), TrafficPolicy::of(spec.external_traffic_policy.as_deref()));
        let has_health_check = kind == ServiceKind::LoadBalancer && external_traffic == TrafficPolicy::Local;
        // `clusterIP`, unless `clusterIPs` already lists it.
        let primary_ip =
            spec.cluster_ip.iter().filter(|ip| !spec.cluster_ips.iter().flatten().any(|other| other == *ip));
        let ingress = full.status.as_ref().and_then(|status| status.load_balancer.as_ref()?.ingress.as_ref());
        let ingress = ingress.into_iter().flatten().filter(|it| it.ip_mode.as_deref() != Some("Proxy"));
        let ranges = SourceRanges::of(&full);
        // A Service that would need too many routing rules gets no external or load balancer addresses.
        let is_within_limit = !load_balancer::exceeds_rule_limit(&full, &ranges);
        let ingress = ingress.filter(|_| is_within_limit && !ranges.admit_no_client());
        let grant = Grant::of(&full).map(Box::new);
        let mut external_ips = addresses(spec.external_ips.iter().flatten().filter(|_| is_within_limit)).into_vec();
        external_ips.retain(|ip| grant.as_ref().is_none_or(|grant| grant.external_ips.contains(ip)));
        Service {
            identity: ObjectIdentity::of(&full),
            kind,
            cluster_ips: primary_ip.chain(spec.cluster_ips.iter().flatten()).filter_map(|ip| ip.parse().ok()).collect(),
            ports: spec.ports.iter().flatten().filter_map(Port::of).collect(),
            external_ips: external_ips.into(),
            grant,
            load_balancer_ips: addresses(ingress.filter_map(|it| it.ip.as_ref())),
            pool_ips: load_balancer::pool_ips(&full).into_iter().collect(),
            source_ranges: ranges.valid.iter().copied().filter(|_| is_within_limit).collect(),
            admits_no_client: ranges.admit_no_client() || !is_within_limit && !ranges.valid.is_empty(),
            has_built_in_load_balancer: load_balancer::is_managed(&full),
            internal_traffic: TrafficPolicy::of(spec.internal_traffic_policy.as_deref()),
            external_traffic,
            health_check_node_port: spec.health_check_node_port.filter(|_| has_health_check).and_then(port_number),
            affinity_seconds: session_affinity_seconds(spec),
            has_traffic_distribution: spec.traffic_distribution.is_some(),
            publishes_not_ready_addresses: spec.publish_not_ready_addresses == Some(true),
            has_other_proxy: object::label(&full, SERVICE_PROXY_NAME_LABEL).is_some(),
            ingress_annotations: IngressAnnotations::of(&full.metadata).map(Box::new),
            scheme: object::annotation(&full, SCHEME_ANNOTATION).map(Box::from),
            gateway: gateway::owner_uid(&full).map(Box::from),
        }
    }
}

impl Cached for Service {
    type ApiType = full::Service;

    fn compact(full: full::Service) -> Service {
        full.into()
    }

    fn identity(&self) -> IdentityRef<'_> {
        self.identity.as_identity_ref()
    }
}

impl ServiceKind {
    fn of(spec: &ServiceSpec) -> ServiceKind {
        match spec.type_.as_deref() {
            Some("ExternalName") => ServiceKind::ExternalName(spec.external_name.as_deref().unwrap_or_default().into()),
            _ if spec.cluster_ip.as_deref() == Some("None") => ServiceKind::Headless,
            Some("NodePort") => ServiceKind::NodePort,
            Some("LoadBalancer") => ServiceKind::LoadBalancer,
            _ => ServiceKind::ClusterIp,
        }
    }
}

impl TrafficPolicy {
    fn of(policy: Option<&str>) -> TrafficPolicy {
        if policy == Some("Local") { TrafficPolicy::Local } else { TrafficPolicy::Cluster }
    }
}

impl Port {
    fn of(port: &ServicePort) -> Option<Port> {
        Some(Port {
            name: port.name.as_deref().unwrap_or_default().into(),
            protocol: Protocol::parse(port.protocol.as_deref())?,
            number: port_number(port.port)?,
            target: match port.target_port {
                Some(IntOrString::Int(target)) if target != port.port => port_number(target),
                _ => None,
            },
            target_name: match &port.target_port {
                Some(IntOrString::String(name)) => Some(name.as_str().into()),
                _ => None,
            },
            node_port: port.node_port.and_then(port_number),
            is_h2c: port.app_protocol.as_deref() == Some("kubernetes.io/h2c"),
        })
    }
}

pub(crate) fn port_number(port: i32) -> Option<u16> {
    u16::try_from(port).ok().filter(|port| *port > 0)
}

fn addresses<'a>(texts: impl Iterator<Item = &'a String>) -> Box<[IpAddr]> {
    texts.filter_map(|text| text.parse().ok()).collect::<BTreeSet<_>>().into_iter().collect()
}

fn session_affinity_seconds(spec: &ServiceSpec) -> Option<u32> {
    let seconds = spec.session_affinity_config.as_ref().and_then(|config| config.client_ip.as_ref()?.timeout_seconds);
    let seconds = seconds.and_then(|seconds| u32::try_from(seconds).ok()).unwrap_or(DEFAULT_AFFINITY_SECONDS);
    (spec.session_affinity.as_deref() == Some("ClientIP")).then_some(seconds)
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, from_value, json};

    use super::*;

    fn service(spec: &Value) -> Service {
        from_value(json!({"spec": spec})).expect("a service")
    }

    #[test]
    fn parses_service_types_and_cluster_ips() {
        let rows: [(Value, ServiceKind, &[&str]); 5] = [
            (json!({}), ServiceKind::ClusterIp, &[]),
            (json!({"clusterIP": "None", "clusterIPs": ["None"]}), ServiceKind::Headless, &[]),
            (json!({"type": "NodePort", "clusterIP": "10.0.0.1"}), ServiceKind::NodePort, &["10.0.0.1"]),
            (
                json!({"clusterIP": "fd00::1", "clusterIPs": ["fd00::1", "10.0.0.1"]}),
                ServiceKind::ClusterIp,
                &["fd00::1", "10.0.0.1"],
            ),
            (json!({"type": "ExternalName", "externalName": "a.b"}), ServiceKind::ExternalName("a.b".into()), &[]),
        ];
        for (spec, kind, ips) in rows {
            let service = service(&spec);
            assert_eq!(service.kind, kind, "{spec}");
            assert_eq!(service.cluster_ips.iter().map(IpAddr::to_string).collect::<Vec<_>>(), ips, "{spec}");
        }
    }

    #[test]
    fn drops_invalid_ports() {
        let ports = json!([{"port": 0}, {"port": 70_000}, {"port": 1, "protocol": "IP"}, {"port": 80, "nodePort": 0}]);
        let valid_port = Port {
            name: "".into(),
            protocol: Protocol::Tcp,
            number: 80,
            target: None,
            target_name: None,
            node_port: None,
            is_h2c: false,
        };
        assert_eq!(*service(&json!({"ports": ports})).ports, [valid_port]);
    }
}
