use api::net::gateway;
use bytes::Bytes;
use client::{Transport, transport::ResponseFuture};
use serde_json::{Value, from_value, json};
use shared::{ingress::BackendProtocol, views::endpoint_slice::SELECTOR_MANAGER};

use super::*;
use crate::{
    proxy::ProxyState,
    routing::{
        last_known::from_lists,
        table::{self, RouteTable},
    },
    upstream::external_name::ExternalNames,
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

fn slice(namespace: &str, name: &str, manager: &str, ip: &str) -> EndpointSlice {
    let labels = json!({"kubernetes.io/service-name": name, network_policy::MANAGED_BY: manager});
    let slice = json!({"metadata": {"namespace": namespace, "name": name, "labels": labels}, "addressType": "IPv4",
        "ports": [{"port": 8080}], "endpoints": [{"addresses": [ip]}]});
    from_value(slice).expect("a slice")
}

/// In the namespace `guest`, the Services `alias` and `manual` both lead to `ip`.
fn resolver(ip: &str) -> (BackendResolver, RouteTable) {
    utils::tls::install_provider();
    let client = Client::new(Unreachable);
    let mut resolver = ProxyState::new(&client).backends;
    resolver.references.cluster_cidrs = vec!["10.244.0.0/16".parse().expect("a CIDR")];
    resolver.external_names =
        ExternalNames::new([10, 96, 0, 10].into(), String::new(), vec![[192, 0, 2, 1].into()], client.cache());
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
        service("guest", "alias", json!({"type": "ExternalName", "externalName": ip})),
        service("guest", "to-manual", json!({"type": "ExternalName", "externalName": "10.96.2.2"})),
    ]);
    resolver.slices.preload(vec![
        slice("bank", "db", SELECTOR_MANAGER, "10.244.1.2"),
        slice("bank", "claim", "user", "10.244.1.3"),
        slice("guest", "web", SELECTOR_MANAGER, "10.244.1.3"),
        slice("guest", "manual", "user", ip),
    ]);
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
    for (ip, is_foreign) in [
        ("10.96.1.1", true),
        ("10.244.1.2", true),
        ("::ffff:10.244.1.2", true),
        ("192.0.2.1", true),
        ("10.96.2.1", false),
        ("10.244.1.3", false),
        ("192.0.2.9", false),
    ] {
        let cluster = resolver(ip);
        for (from, service, is_granted) in [("other", "db", false), ("guest", "db", true), ("guest", "other", false)] {
            cluster.0.set_grants(grant(from, service));
            let expected = (is_foreign && !is_granted).then_some(ProxyError::BackendNotGranted);
            for name in ["alias", "manual", "to-manual"] {
                assert_eq!(refusal(&cluster, name).await, expected, "{name} to {ip}, {service} granted to {from}");
            }
        }
    }
    let unknown_pod = resolver("10.244.9.9");
    assert_eq!(refusal(&unknown_pod, "alias").await, Some(ProxyError::BackendNotGranted));
    assert_eq!(refusal(&unknown_pod, "manual").await, None);
}

#[tokio::test]
async fn auth_server_behind_a_network_policy_needs_a_reference_grant() {
    let (resolver, _) = resolver("192.0.2.9");
    let policy = json!({"metadata": {"namespace": "bank", "name": "p"}, "spec": {"policyTypes": ["Ingress"]}});
    resolver.references.policies.preload(vec![from_value(policy).expect("a policy")]);
    resolver.set_grants(grant("friend", "db"));
    for (from, to, expected) in
        [("guest", "bank", false), ("friend", "bank", true), ("bank", "bank", true), ("guest", "open", true)]
    {
        assert_eq!(resolver.references.check_auth_server(from, &Key::new(to, "db")).is_ok(), expected, "{from} {to}");
    }
}
