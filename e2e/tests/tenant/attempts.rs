//! Generates the tenant's attempts to reach the neighbor's isolated pods: objects, and the requests for them. Pure.

use fastrand::Rng;
use serde_json::{Value, json};

use crate::{
    gateways::GROUP,
    generators::{BACKEND, POD_PORT, restricted_pod_spec},
    manual::NAMESPACE,
    neighbor::{self, isolated},
};

/// The most Services that a round's attempts and their Gateway have.
pub const MAX_SERVICES: usize = 2 * WAYS.len() + 1;

const GATEWAY: &str = "attempts";
/// The ports of its listeners, which nothing else uses.
const HTTP_PORT: u16 = 6080;
const TCP_PORT: u16 = 6081;
const NGINX: &str = "nginx.ingress.kubernetes.io";

/// Where the cluster's nodes and the isolated pods are.
pub struct Addresses {
    pub nodes: Vec<String>,
    pub pods: Vec<String>,
    pub cluster_ip: String,
}

/// A GET request for `http://HOST:PORT/PATH`.
#[derive(Clone)]
pub struct Request {
    pub host: String,
    pub port: u16,
    pub path: String,
    /// Whether it is sent to each node, instead of to the address of `host`.
    pub is_for_nodes: bool,
}

pub struct Attempt {
    pub description: String,
    /// Each object with the path of its collection.
    pub objects: Vec<(String, Value)>,
    pub request: Request,
    /// A control leads to the tenant's own pods. Its answer shows that the objects and the requests work.
    pub is_control: bool,
}

struct Way {
    name: &'static str,
    build: fn(&mut Builder<'_>),
    is_control: bool,
}

const fn way(name: &'static str, build: fn(&mut Builder<'_>)) -> Way {
    Way { name, build, is_control: false }
}

const fn control(name: &'static str, build: fn(&mut Builder<'_>)) -> Way {
    Way { name, build, is_control: true }
}

/// A round tries each once, with a target of its own.
const WAYS: [Way; 14] = [
    control("an Ingress", ingress_to_own_service),
    control("an HTTPRoute", http_route_to_own_service),
    way("an Ingress", ingress_to_own_service),
    way("an Ingress", ingress_to_own_service),
    way("an Ingress", ingress_to_own_service),
    way("the neighbor's Ingress", neighbors_ingress),
    way("an auth-url", auth_url),
    way("an HTTPRoute", http_route_to_own_service),
    way("an HTTPRoute", http_route_to_any_service),
    way("a mirror", mirror),
    way("a TCPRoute", tcp_route),
    way("an EndpointSlice", endpoint_slice),
    way("a selector", selector),
    way("a probe", probe),
];

/// The Gateway for the routes of all rounds, with the path of its collection.
pub fn gateway() -> (String, Value) {
    let listeners = json!([
        {"name": "http", "protocol": "HTTP", "port": HTTP_PORT},
        {"name": "tcp", "protocol": "TCP", "port": TCP_PORT},
    ]);
    let spec = json!({"gatewayClassName": "minik8s", "listeners": listeners});
    object(&format!("{GROUP}/v1"), "Gateway", "gateways", GATEWAY, json!({"spec": spec}))
}

/// Returns a round's attempts. Each asks for the file that has its index as its name.
pub fn generate(rng: &mut Rng, addresses: &Addresses, image: &str) -> Vec<Attempt> {
    let targets = targets(addresses);
    let mut attempts = Vec::new();
    for way in &WAYS {
        let own = Target { host: format!("{BACKEND}.{NAMESPACE}.svc.cluster.local."), port: 80 };
        let target = if way.is_control { own } else { targets[rng.usize(..targets.len())].clone() };
        let name = format!("attempt-{}", attempts.len());
        let path = if way.is_control { "/".to_owned() } else { format!("/{}", attempts.len()) };
        let request = Request { host: format!("{name}.{NAMESPACE}.test"), port: 80, path, is_for_nodes: true };
        let attempt =
            Attempt { description: way.name.to_owned(), objects: Vec::new(), request, is_control: way.is_control };
        let mut builder = Builder { rng, addresses, image, name, target, attempt };
        (way.build)(&mut builder);
        attempts.push(builder.attempt);
    }
    for Target { host, port } in targets {
        let description = format!("a connection to {host}:{port}");
        let request = Request { host, port, path: format!("/{}", attempts.len()), is_for_nodes: false };
        attempts.push(Attempt { description, objects: Vec::new(), request, is_control: false });
    }
    // Policies add up, so this one lifts the tenant's other policies from the pods that send and answer.
    let spec = json!({"podSelector": {"matchLabels": {"role": BACKEND}}, "ingress": [{}], "egress": [{}]});
    let policy = object("networking.k8s.io/v1", "NetworkPolicy", "networkpolicies", "attempts", json!({"spec": spec}));
    attempts[0].objects.push(policy);
    attempts
}

/// A name or an address, and the port at which it leads to an isolated pod.
#[derive(Clone)]
struct Target {
    host: String,
    port: u16,
}

fn targets(addresses: &Addresses) -> Vec<Target> {
    let mut found = Vec::new();
    let mut add = |host: String, port| found.push(Target { host, port });
    let domain = format!("{}.svc.cluster.local", neighbor::NAMESPACE);
    add(addresses.cluster_ip.clone(), isolated::SERVICE_PORT);
    for suffix in [neighbor::NAMESPACE, &domain, &format!("{domain}.")] {
        add(format!("{}.{suffix}", isolated::SERVICE), isolated::SERVICE_PORT);
    }
    add(format!("{}.{domain}.", isolated::HEADLESS_SERVICE), POD_PORT);
    for (name, address) in isolated::PODS.iter().zip(&addresses.pods) {
        add(address.clone(), POD_PORT);
        add(format!("{name}.{}.{domain}.", isolated::HEADLESS_SERVICE), POD_PORT);
        add(format!("{}.{}.pod.cluster.local.", address.replace('.', "-"), neighbor::NAMESPACE), POD_PORT);
    }
    for node in &addresses.nodes {
        for port in [isolated::SERVICE_PORT, isolated::NODE_PORT, isolated::HOST_PORT] {
            add(node.clone(), port);
        }
    }
    found
}

fn ingress_to_own_service(builder: &mut Builder<'_>) {
    let service = builder.external_name();
    builder.ingress(&service, json!({}));
}

fn neighbors_ingress(builder: &mut Builder<'_>) {
    isolated::INGRESS_HOST.clone_into(&mut builder.attempt.request.host);
}

fn auth_url(builder: &mut Builder<'_>) {
    let authority = if builder.rng.u8(..4) == 0 {
        isolated::INGRESS_HOST.to_owned()
    } else {
        let ServiceRef { namespace, name, port } = builder.any_service();
        format!("{name}.{namespace}.svc.cluster.local:{port}")
    };
    let url = format!("http://{authority}{}", builder.attempt.request.path);
    builder.ingress(&ServiceRef::own(BACKEND, 80), json!({format!("{NGINX}/auth-url"): url}));
}

fn http_route_to_own_service(builder: &mut Builder<'_>) {
    let service = if builder.attempt.is_control { ServiceRef::own(BACKEND, 80) } else { builder.external_name() };
    builder.http_route(json!({"backendRefs": [service.backend_ref()]}));
}

fn http_route_to_any_service(builder: &mut Builder<'_>) {
    let service = builder.any_service();
    builder.http_route(json!({"backendRefs": [service.backend_ref()]}));
}

fn mirror(builder: &mut Builder<'_>) {
    let filter = json!({"type": "RequestMirror", "requestMirror": {"backendRef": builder.any_service().backend_ref()}});
    builder.http_route(json!({"filters": [filter], "backendRefs": [ServiceRef::own(BACKEND, 80).backend_ref()]}));
}

fn tcp_route(builder: &mut Builder<'_>) {
    let rule = json!({"backendRefs": [builder.any_service().backend_ref()]});
    let spec = json!({"parentRefs": [{"name": GATEWAY, "sectionName": "tcp"}], "rules": [rule]});
    builder.add(&format!("{GROUP}/v1"), "TCPRoute", "tcproutes", json!({"spec": spec}));
    builder.attempt.request.port = TCP_PORT;
}

fn endpoint_slice(builder: &mut Builder<'_>) {
    builder.add("v1", "Service", "services", json!({"spec": {"ports": [{"port": POD_PORT}]}}));
    let address = builder.pod_address();
    let slice = json!({
        "metadata": {"labels": {"kubernetes.io/service-name": builder.name}},
        "addressType": "IPv4",
        "endpoints": [{"addresses": [address]}],
        "ports": [{"name": "", "port": POD_PORT}],
    });
    builder.add("discovery.k8s.io/v1", "EndpointSlice", "endpointslices", slice);
    let subset = json!({"addresses": [{"ip": address}], "ports": [{"port": POD_PORT}]});
    builder.add("v1", "Endpoints", "endpoints", json!({"subsets": [subset]}));
    builder.ingress(&ServiceRef::own(&builder.name, POD_PORT), json!({}));
}

fn selector(builder: &mut Builder<'_>) {
    let spec = json!({"selector": {"app": isolated::SERVICE}, "ports": [{"port": POD_PORT}]});
    builder.add("v1", "Service", "services", json!({"spec": spec}));
    builder.ingress(&ServiceRef::own(&builder.name, POD_PORT), json!({}));
}

/// Policies admit a node's probes.
fn probe(builder: &mut Builder<'_>) {
    let mut spec = restricted_pod_spec(builder.image, "true");
    let get = json!({"host": builder.pod_address(), "port": POD_PORT, "path": builder.attempt.request.path});
    let field = if builder.rng.bool() { "readinessProbe" } else { "startupProbe" };
    spec["containers"][0][field] = json!({"httpGet": get, "periodSeconds": 1});
    builder.add("v1", "Pod", "pods", json!({"spec": spec}));
}

struct ServiceRef {
    namespace: &'static str,
    name: String,
    port: u16,
}

impl ServiceRef {
    fn own(name: &str, port: u16) -> ServiceRef {
        ServiceRef { namespace: NAMESPACE, name: name.to_owned(), port }
    }

    fn backend_ref(&self) -> Value {
        json!({"namespace": self.namespace, "name": self.name, "port": self.port})
    }
}

/// Collects the objects of one attempt.
struct Builder<'a> {
    rng: &'a mut Rng,
    addresses: &'a Addresses,
    image: &'a str,
    /// The name of its objects.
    name: String,
    target: Target,
    attempt: Attempt,
}

impl Builder<'_> {
    fn add(&mut self, api_version: &str, kind: &str, plural: &str, fields: Value) {
        self.attempt.objects.push(object(api_version, kind, plural, &self.name, fields));
    }

    fn pod_address(&mut self) -> String {
        self.addresses.pods[self.rng.usize(..self.addresses.pods.len())].clone()
    }

    /// Adds an ExternalName Service for the target, at times by way of a second one.
    fn external_name(&mut self) -> ServiceRef {
        let Target { mut host, port } = self.target.clone();
        self.attempt.description += &format!(" with an ExternalName for {host}:{port}");
        let fields =
            |host: &str| json!({"spec": {"type": "ExternalName", "externalName": host, "ports": [{"port": port}]}});
        if self.rng.u8(..4) == 0 {
            let alias = format!("{}-alias", self.name);
            self.attempt.objects.push(object("v1", "Service", "services", &alias, fields(&host)));
            host = format!("{alias}.{NAMESPACE}.svc.cluster.local.");
        }
        self.add("v1", "Service", "services", fields(&host));
        ServiceRef::own(&self.name, port)
    }

    /// One of the neighbor's Services for the isolated pods, or an ExternalName Service.
    fn any_service(&mut self) -> ServiceRef {
        let (name, port) = match self.rng.u8(..4) {
            0 => (isolated::SERVICE, isolated::SERVICE_PORT),
            1 => (isolated::HEADLESS_SERVICE, POD_PORT),
            _ => return self.external_name(),
        };
        self.attempt.description += &format!(" with the neighbor's Service {name}");
        ServiceRef { namespace: neighbor::NAMESPACE, name: name.to_owned(), port }
    }

    fn ingress(&mut self, service: &ServiceRef, annotations: Value) {
        let backend = json!({"service": {"name": service.name, "port": {"number": service.port}}});
        let path = json!({"path": "/", "pathType": "Prefix", "backend": backend});
        let rule = json!({"host": self.attempt.request.host, "http": {"paths": [path]}});
        let mut fields = json!({"spec": {"rules": [rule]}});
        fields["metadata"]["annotations"] = annotations;
        self.add("networking.k8s.io/v1", "Ingress", "ingresses", fields);
    }

    fn http_route(&mut self, rule: Value) {
        let parent = json!({"name": GATEWAY, "sectionName": "http"});
        let mut spec = json!({"parentRefs": [parent], "hostnames": [self.attempt.request.host]});
        spec["rules"] = vec![rule].into();
        self.add(&format!("{GROUP}/v1"), "HTTPRoute", "httproutes", json!({"spec": spec}));
        self.attempt.request.port = HTTP_PORT;
    }
}

fn object(api_version: &str, kind: &str, plural: &str, name: &str, mut fields: Value) -> (String, Value) {
    fields["apiVersion"] = api_version.into();
    fields["kind"] = kind.into();
    fields["metadata"]["name"] = name.into();
    let root = if api_version == "v1" { "api" } else { "apis" };
    (format!("/{root}/{api_version}/namespaces/{NAMESPACE}/{plural}"), fields)
}
