use api::net::gateway;
use bytes::Bytes;
use client::{Transport, transport::ResponseFuture};
use ingress_config::{BackendProtocol, host_ports};
use k8s_openapi::api::core::v1::Node;
use serde_json::{Value, from_value, json};
use shared::node_addresses::ANNOTATION;
use shared::{agent_ports::PROGRAM_PORTS_ANNOTATION, views::endpoint_slice::SELECTOR_MANAGER};

use super::*;
use crate::{
    proxy::ProxyState,
    routing::{
        last_known::from_lists,
        table::{self, RouteTable},
    },
    upstream::{external_name::ExternalNames, nodes::Nodes},
};

struct Unreachable;

impl Transport for Unreachable {
    fn send(&self, _: http::Request<Bytes>) -> ResponseFuture {
        Box::pin(std::future::pending())
    }
}

fn service(namespace: &str, name: &str, spec: Value) -> Service {
    from_value(json!({"metadata": {"namespace": namespace, "name": name}, "spec": spec})).expect("a Service")
}

fn slice(namespace: &str, name: &str, manager: &str, ip: &str, port: u16) -> Value {
    let labels = json!({"kubernetes.io/service-name": name, network_policy::MANAGED_BY: manager});
    json!({"metadata": {"namespace": namespace, "name": name, "labels": labels}, "addressType": "IPv4",
        "ports": [{"port": port}], "endpoints": [{"addresses": [ip]}]})
}

/// This node is 192.0.2.1, 172.17.0.1 and 10.244.0.1. The other is 192.0.2.2, 198.51.100.2 and 10.244.1.1.
/// A third, 192.0.2.3, has more host ports than it can list.
fn nodes(client: &Client) -> Nodes {
    let listed = "TCP/9003 * bank 10.244.1.2:8080,TCP/9004 * guest,TCP/9005 198.51.100.2 bank,TCP/9005 192.0.2.9 bank";
    let annotations = json!({ANNOTATION: "198.51.100.2/24", host_ports::ANNOTATION: listed});
    let other = json!({"metadata": {"name": "b", "annotations": annotations},
        "spec": {"podCIDR": "10.244.1.0/24"},
        "status": {"addresses": [{"type": "InternalIP", "address": "192.0.2.2"}]}});
    let annotations = json!({host_ports::ANNOTATION: "TCP/9004 * guest,...", PROGRAM_PORTS_ANNOTATION: "TCP/22"});
    let crowded = json!({"metadata": {"name": "c", "annotations": annotations},
        "status": {"addresses": [{"type": "InternalIP", "address": "192.0.2.3"}]}});
    client.cache::<Node>().preload([other, crowded].map(|node| from_value(node).expect("a Node")).into());
    let pod = |namespace: &str, ip: &str, host_port: u16| {
        let ports = json!([{"containerPort": 8080, "hostPort": host_port}]);
        let pod = json!({"metadata": {"namespace": namespace, "name": "p"},
            "spec": {"containers": [{"name": "c", "ports": ports}]}, "status": {"podIPs": [{"ip": ip}]}});
        from_value(pod).expect("a Pod")
    };
    let nodes = Nodes::new(client, "a", vec![[192, 0, 2, 1].into()]);
    nodes.restore(vec![pod("bank", "10.244.1.2", 9001), pod("guest", "10.244.0.7", 9002)]);
    let all = [[172, 17, 0, 1], [10, 244, 0, 1]].map(IpAddr::from).into();
    nodes.set_local(&LocalAddresses { all, ..LocalAddresses::default() });
    nodes
}

/// In the namespace `guest`, the Services `alias` and `manual` both lead to this address.
fn resolver(ip: &str, port: u16) -> (BackendResolver, RouteTable) {
    utils::tls::install_provider();
    let client = Client::new(Unreachable);
    let mut resolver = ProxyState::new(&client).backends;
    resolver.references.cluster_cidrs = vec!["10.244.0.0/16".parse().expect("a CIDR")];
    resolver.external_names = ExternalNames::new([10, 96, 0, 10].into(), String::new(), nodes(&client));
    let ports = json!([{"port": 8080}]);
    resolver.services.preload(vec![
        service(
            "bank",
            "db",
            json!({"type": "NodePort", "clusterIP": "10.96.1.1", "ports": [{"port": 8080, "nodePort": 8080}]}),
        ),
        service(
            "guest",
            "web",
            json!({"clusterIP": "10.96.2.1", "externalIPs": ["10.96.1.1", "10.244.1.2"], "ports": ports}),
        ),
        service("guest", "manual", json!({"clusterIP": "10.96.2.2", "ports": ports})),
        service("guest", "chain", json!({"clusterIP": "10.96.2.3", "ports": ports})),
        service("guest", "cycle", json!({"clusterIP": "10.96.2.4", "ports": ports})),
        service(
            "guest",
            "alias",
            json!({"type": "ExternalName", "externalName": ip, "ports": [{"port": 8080, "targetPort": port}]}),
        ),
        service("guest", "forged", json!({"clusterIP": "10.96.2.5", "ports": ports})),
        service("guest", "to-manual", json!({"type": "ExternalName", "externalName": "10.96.2.2"})),
    ]);
    let mut forged = slice("guest", "forged", SELECTOR_MANAGER, ip, port);
    forged["metadata"]["deletionTimestamp"] = "2026-01-01T00:00:00Z".into();
    let slices = [
        slice("bank", "db", SELECTOR_MANAGER, "10.244.1.2", 8080),
        slice("bank", "claim", "user", "10.244.1.3", 8080),
        slice("guest", "web", SELECTOR_MANAGER, "10.244.1.3", 8080),
        slice("guest", "manual", "user", ip, port),
        slice("guest", "chain", "user", "10.96.2.2", 8080),
        slice("guest", "cycle", "user", "10.96.2.4", 8080),
        forged,
    ];
    resolver.slices.preload(slices.map(|slice| from_value(slice).expect("a slice")).into());
    let mut table = RouteTable::default();
    table.listener(80, "", 80, gateway::Protocol::Http);
    resolver.set_table(&table);
    (resolver, table)
}

fn grant(from: &str, service: &str) -> Arc<Objects> {
    let spec = json!({"from": [{"group": "", "kind": "Service", "namespace": from}],
        "to": [{"group": "", "kind": "Service", "name": service}]});
    let grant = json!({"metadata": {"namespace": "bank", "name": "grant"}, "spec": spec});
    Arc::new(from_lists([("referencegrants".to_owned(), vec![Arc::new(grant)])].into()))
}

async fn refusal((resolver, table): &(BackendResolver, RouteTable), name: &str) -> Option<ProxyError> {
    let to = Target::new(Key::new("guest", name), table::Port::Number(8080), BackendProtocol::default());
    resolver.resolve(table, &to, None).await.err()
}

#[tokio::test]
async fn backend_in_another_namespace_needs_a_reference_grant() {
    // Whether the address is open to `guest` without and with a grant for `bank/db`.
    let (always, with_grant, never) = ([true, true], [false, true], [false, false]);
    for (ip, port, is_open) in [
        ("10.96.1.1", 8080, with_grant),
        ("10.244.1.2", 8080, with_grant),
        ("::ffff:10.244.1.2", 8080, with_grant),
        ("10.244.1.2", 9090, never),
        // Node ports.
        ("192.0.2.1", 8080, with_grant),
        ("172.17.0.1", 8080, with_grant),
        ("10.244.0.1", 8080, with_grant),
        ("198.51.100.2", 8080, with_grant),
        ("10.244.1.1", 8080, with_grant),
        // Host ports.
        ("192.0.2.1", 9001, with_grant),
        ("172.17.0.1", 9001, with_grant),
        ("10.244.0.1", 9001, with_grant),
        ("10.244.1.1", 9001, never),
        ("192.0.2.1", 9002, always),
        ("192.0.2.9", 9001, always),
        ("192.0.2.1", 9090, always),
        // Host ports of other nodes.
        ("192.0.2.2", 9003, with_grant),
        ("198.51.100.2", 9003, with_grant),
        ("10.244.1.1", 9003, with_grant),
        ("192.0.2.2", 9004, always),
        ("198.51.100.2", 9005, never),
        ("192.0.2.2", 9005, always),
        ("192.0.2.9", 9005, always),
        ("192.0.2.3", 9003, never),
        ("192.0.2.3", 9004, always),
        ("192.0.2.3", 22, always),
        // Other addresses.
        ("10.96.2.1", 8080, always),
        ("10.96.2.4", 8080, always),
        ("10.244.1.3", 9090, always),
        ("192.0.2.9", 8080, always),
    ] {
        let cluster = resolver(ip, port);
        for (from, service, is_granted) in [("other", "db", false), ("guest", "db", true), ("guest", "other", false)] {
            cluster.0.set_grants(grant(from, service));
            let expected = (!is_open[usize::from(is_granted)]).then_some(ProxyError::BackendNotGranted);
            for name in ["alias", "manual", "to-manual", "chain", "forged"] {
                let found = refusal(&cluster, name).await;
                assert_eq!(found, expected, "{name} to {ip}:{port}, {service} granted to {from}");
            }
        }
    }
    let unknown_pod = resolver("10.244.9.9", 8080);
    assert_eq!(refusal(&unknown_pod, "alias").await, Some(ProxyError::BackendNotGranted));
    assert_eq!(refusal(&unknown_pod, "manual").await, None);
}

#[tokio::test]
async fn auth_server_behind_a_network_policy_needs_a_reference_grant() {
    let (resolver, _) = resolver("192.0.2.9", 8080);
    let policy = json!({"metadata": {"namespace": "bank", "name": "p"}, "spec": {"policyTypes": ["Ingress"]}});
    resolver.references.policies.preload(vec![from_value(policy).expect("a policy")]);
    resolver.set_grants(grant("friend", "db"));
    for (from, to, expected) in
        [("guest", "bank", false), ("friend", "bank", true), ("bank", "bank", true), ("guest", "open", true)]
    {
        assert_eq!(resolver.references.check_auth_server(from, &Key::new(to, "db")).is_ok(), expected, "{from} {to}");
    }
}
