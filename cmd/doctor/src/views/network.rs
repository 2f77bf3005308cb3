//! Services, Ingresses, the Gateway API and NetworkPolicies.

use std::net::IpAddr;

use api::{
    meta::selector::Selector,
    net::{cidr::Cidr, ingress_class::LEGACY_CLASS_ANNOTATION},
};
use k8s_openapi::{
    api::{core::v1 as core_v1, networking::v1 as networking},
    apimachinery::pkg::apis::meta::v1 as meta_v1,
    jiff::Timestamp,
};
use serde::Deserialize;
use shared::port_grant::{self, Grant};

use super::{Conditions, LabelSelector, Labels, Meta, Object, Port, Reference, Status, View, WithJson};

pub type Service = Object<ServiceSpec, AddressStatus>;
pub type Ingress = Object<IngressSpec, AddressStatus>;
/// An IngressClass or GatewayClass.
pub type Class = Object<ClassSpec>;
pub type Gateway = Object<WithJson<GatewaySpec>, GatewayStatus>;
/// A Gateway API route of any kind.
pub type Route = Object<WithJson<RouteSpec>, GatewayStatus>;
pub type NetworkPolicy = Object<PolicySpec>;

impl Ingress {
    pub fn class(&self) -> Option<&str> {
        self.spec
            .ingress_class_name
            .as_ref()
            .or(self.metadata.annotations.get(LEGACY_CLASS_ANNOTATION))
            .map(String::as_str)
    }

    /// Whether `spec.tls` has a certificate for one of the Ingress's hosts.
    pub fn has_tls_for(&self, host: &str) -> bool {
        let covers = |name: &String| api::net::gateway::hostnames_intersect(name, host);
        self.spec.tls.iter().any(|tls| tls.hosts.is_empty() || tls.hosts.iter().any(covers))
    }

    /// Returns the API type with the fields that decide which hosts the Ingress routes.
    pub fn with_hosts_only(&self) -> networking::Ingress {
        let rule = |rule: &IngressRule| networking::IngressRule { host: rule.host.clone(), http: None };
        let spec = networking::IngressSpec {
            rules: Some(self.spec.rules.iter().map(rule).collect()),
            default_backend: self.spec.default_backend.service.as_ref().map(|_| networking::IngressBackend::default()),
            ..Default::default()
        };
        let mut ingress = networking::Ingress { spec: Some(spec), ..Default::default() };
        ingress.metadata.namespace = Some(self.metadata.namespace.clone());
        ingress.metadata.annotations = Some(self.metadata.annotations.clone());
        ingress
    }

    /// Adds the name, the class and the paths, without their backends.
    pub fn with_paths(&self) -> networking::Ingress {
        let path = |path: &IngressPath| networking::HTTPIngressPath {
            path: Some(path.path.clone()),
            path_type: path.path_type.clone(),
            backend: networking::IngressBackend::default(),
        };
        let mut ingress = self.with_hosts_only();
        ingress.metadata.name = Some(self.name().to_owned());
        let spec = ingress.spec.get_or_insert_default();
        spec.ingress_class_name.clone_from(&self.spec.ingress_class_name);
        for (typed, rule) in spec.rules.iter_mut().flatten().zip(&self.spec.rules) {
            typed.http = Some(networking::HTTPIngressRuleValue { paths: rule.http.paths.iter().map(path).collect() });
        }
        ingress
    }
}

impl Class {
    pub fn to_ingress_class(&self) -> networking::IngressClass {
        let spec = networking::IngressClassSpec { controller: Some(self.spec.controller.clone()), parameters: None };
        let mut class = networking::IngressClass { spec: Some(spec), ..networking::IngressClass::default() };
        class.metadata.name = Some(self.name().to_owned());
        class.metadata.annotations = Some(self.metadata.annotations.clone());
        let created = k8s_openapi::jiff::Timestamp::from_second(self.metadata.creation_timestamp.0);
        class.metadata.creation_timestamp = created.ok().map(k8s_openapi::apimachinery::pkg::apis::meta::v1::Time);
        class
    }
}

impl Service {
    pub fn is_headless(&self) -> bool {
        self.spec.cluster_ip == "None"
    }

    /// The path of a field of one of its ports.
    pub fn port_field(&self, port: &ServicePort, field: &str) -> String {
        // Only a sole port may lack a name.
        format!("spec.ports[{}].{field}", if port.name.is_empty() { "0" } else { &port.name })
    }

    pub fn selects_pods(&self) -> bool {
        !self.spec.selector.is_empty() && self.spec.r#type != "ExternalName"
    }

    /// Whether the Service selects a pod of its namespace that has these labels.
    pub fn selects(&self, labels: &Labels) -> bool {
        self.selects_pods() && Selector::from_map(&self.spec.selector).matches(Some(labels))
    }

    /// Whether the built-in load balancer serves the Service at the nodes' addresses.
    pub fn uses_node_addresses(&self) -> bool {
        self.spec.r#type == "LoadBalancer"
            && self.spec.load_balancer_class.is_none()
            && !self.status.load_balancer.ingress.is_empty()
            && self.status.conditions.if_true(shared::load_balancer::FROM_POOL_CONDITION).is_none()
            && self.status.conditions.if_true(shared::load_balancer::YIELDED_CONDITION).is_none()
            && self.controller().is_none_or(|owner| owner.kind != "Gateway")
    }

    /// Returns what the Service was granted, if a port or address was refused.
    pub fn partial_grant(&self) -> Option<Grant> {
        let view = self.status.conditions.if_false(port_grant::CONDITION)?;
        let condition = meta_v1::Condition {
            type_: view.r#type.clone(),
            status: view.status.clone(),
            reason: view.reason.clone(),
            message: view.message.clone(),
            last_transition_time: meta_v1::Time(Timestamp::UNIX_EPOCH),
            observed_generation: None,
        };
        let status = core_v1::ServiceStatus { conditions: Some(vec![condition]), ..Default::default() };
        Grant::of(&core_v1::Service { status: Some(status), ..Default::default() })
    }

    pub fn port(&self, wanted: &Port) -> Option<&ServicePort> {
        self.spec.ports.iter().find(|port| match wanted {
            Port::Number(number) => port.port == *number,
            Port::Name(name) => port.name == *name,
        })
    }
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ServiceSpec {
    pub r#type: String,
    #[serde(rename = "clusterIP")]
    pub cluster_ip: String,
    #[serde(rename = "externalIPs")]
    pub external_ips: Vec<String>,
    pub selector: Labels,
    pub ports: Vec<ServicePort>,
    #[serde(rename = "loadBalancerIP")]
    pub load_balancer_ip: String,
    pub load_balancer_class: Option<String>,
    pub load_balancer_source_ranges: Vec<String>,
    pub external_name: String,
    pub internal_traffic_policy: String,
    pub external_traffic_policy: String,
    pub publish_not_ready_addresses: bool,
    pub health_check_node_port: Option<u16>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ServicePort {
    pub name: String,
    pub port: u16,
    pub protocol: String,
    pub app_protocol: String,
    pub node_port: u16,
    target_port: Option<Port>,
}

impl ServicePort {
    pub fn target(&self) -> Port {
        self.target_port.clone().unwrap_or(Port::Number(self.port))
    }
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct EndpointSlice {
    pub metadata: Meta,
    pub endpoints: Option<Vec<SliceEndpoint>>,
    pub ports: Option<Vec<EndpointPort>>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub struct SliceEndpoint {
    pub addresses: Vec<String>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct EndpointPort {
    pub name: Option<String>,
    pub port: Option<u16>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct AddressStatus {
    pub load_balancer: LoadBalancer,
    pub conditions: Conditions,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct LoadBalancer {
    pub ingress: Vec<LoadBalancerIngress>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub struct LoadBalancerIngress {
    pub ip: String,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct IngressSpec {
    pub ingress_class_name: Option<String>,
    pub tls: Vec<IngressTls>,
    default_backend: IngressBackend,
    rules: Vec<IngressRule>,
}

impl IngressSpec {
    /// Returns Service names with ports.
    pub fn backends(&self) -> impl Iterator<Item = (&str, Port)> {
        self.paths().filter_map(|path| path.backend).chain(self.default_backend.target())
    }

    pub fn has_default_backend(&self) -> bool {
        self.default_backend.service.is_some()
    }

    pub fn paths(&self) -> impl Iterator<Item = HostPath<'_>> {
        self.rules.iter().enumerate().flat_map(|(rule_position, rule)| {
            rule.http.paths.iter().enumerate().map(move |(position, path)| HostPath {
                host: rule.host.as_deref().unwrap_or_default(),
                path: &path.path,
                is_exact: path.path_type == "Exact",
                backend: path.backend.target(),
                rule_position,
                position,
            })
        })
    }
}

/// A path of an Ingress, with the host of its rule.
pub struct HostPath<'a> {
    pub host: &'a str,
    pub path: &'a str,
    pub is_exact: bool,
    pub backend: Option<(&'a str, Port)>,
    rule_position: usize,
    position: usize,
}

impl HostPath<'_> {
    pub fn service(&self) -> &str {
        self.backend.as_ref().map_or("", |(name, _)| name)
    }

    pub fn field(&self, name: &str) -> String {
        format!("spec.rules[{}].http.paths[{}].{name}", self.rule_position, self.position)
    }
}

impl IngressBackend {
    fn target(&self) -> Option<(&str, Port)> {
        let ServiceBackend { name, port } = self.service.as_ref()?;
        Some((name, if port.name.is_empty() { Port::Number(port.number) } else { Port::Name(port.name.clone()) }))
    }
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct IngressTls {
    pub hosts: Vec<String>,
    pub secret_name: String,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct IngressRule {
    host: Option<String>,
    http: IngressPaths,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct IngressPaths {
    paths: Vec<IngressPath>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct IngressPath {
    path: String,
    path_type: String,
    backend: IngressBackend,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct IngressBackend {
    service: Option<ServiceBackend>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct ServiceBackend {
    name: String,
    port: BackendPort,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct BackendPort {
    name: String,
    number: u16,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ClassSpec {
    #[serde(alias = "controllerName")]
    pub controller: String,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct GatewaySpec {
    pub gateway_class_name: String,
    pub listeners: Vec<GatewayListener>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct GatewayListener {
    pub name: String,
    pub hostname: String,
    pub port: u16,
    pub tls: GatewayTls,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct GatewayTls {
    pub certificate_refs: Vec<Reference>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct GatewayStatus {
    pub conditions: Conditions,
    /// A Gateway's listeners, or a route's parents.
    #[serde(alias = "listeners", alias = "parents")]
    pub entries: Vec<Status>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct RouteSpec {
    pub parent_refs: Vec<Reference>,
    pub rules: Vec<RouteRule>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct RouteRule {
    pub backend_refs: Vec<Reference>,
    pub matches: Vec<serde_json::Value>,
    pub filters: Vec<serde_json::Value>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub struct CiliumConfig {
    pub metadata: Meta,
    pub data: CiliumSettings,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub struct CiliumSettings {
    pub kube_proxy_replacement: String,
    pub enable_policy: String,
    pub enable_k8s_networkpolicy: String,
}

/// A Secret of type `kubernetes.io/tls`, without its private key.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct TlsSecret {
    pub metadata: Meta,
    pub data: TlsData,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct TlsData {
    /// PEM in base64.
    #[serde(rename = "tls.crt")]
    pub certificate: Option<String>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct PolicySpec {
    pub pod_selector: LabelSelector,
    pub policy_types: Vec<String>,
    pub ingress: Vec<PolicyRule>,
    pub egress: Vec<PolicyRule>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct PolicyRule {
    #[serde(alias = "from", alias = "to")]
    pub peers: Vec<PolicyPeer>,
    pub ports: Vec<PolicyPort>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct PolicyPeer {
    pub pod_selector: Option<LabelSelector>,
    pub namespace_selector: Option<LabelSelector>,
    pub ip_block: Option<IpBlock>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct IpBlock {
    pub cidr: String,
    pub except: Vec<String>,
}

impl IpBlock {
    pub fn contains(&self, ip: IpAddr) -> bool {
        let has_ip = |text: &String| text.parse::<Cidr>().is_ok_and(|cidr| cidr.contains(ip));
        has_ip(&self.cidr) && !self.except.iter().any(has_ip)
    }
}

impl std::fmt::Display for PolicyPeer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        if let Some(block) = &self.ip_block {
            let except = if block.except.is_empty() { "" } else { " except " };
            return write!(f, "ipBlock {}{except}{}", block.cidr, block.except.join(" "));
        }
        let selectors = [("namespaceSelector", &self.namespace_selector), ("podSelector", &self.pod_selector)];
        let parts = selectors.iter().filter_map(|(field, it)| Some(format!("{field} {{{}}}", it.as_ref()?.0)));
        f.write_str(&Vec::from_iter(parts).join(" with "))
    }
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct PolicyPort {
    pub protocol: String,
    pub port: Option<Port>,
    pub end_port: Option<u16>,
}
