use std::sync::Arc;

use serde_json::{Value, json};

use super::*;
use crate::proxy::index::Exists;

fn zone() -> Zone {
    let networks = ["10.96.0.0/16", "10.244.0.0/16", "fd00:1::/56"].map(|network| network.parse().unwrap()).to_vec();
    Zone { domain: "cluster.local".into(), networks, server: "10.96.0.10".parse().unwrap() }
}

/// `headless`, `mixed` and `unready` are headless Services, and `mixed` has a different port number on each pod.
/// `external`, `address` and `loop` are ExternalName Services.
fn index() -> Index {
    let mut index = Index::default();
    for name in ["default", "empty"] {
        index.set_namespace(name, Exists::Yes);
    }
    let mut service = |name: &str, spec: Value| {
        let object = json!({"metadata": {"name": name, "namespace": "default"}, "spec": spec});
        index.set_service(&Key::new("default", name), Some(Arc::new(serde_json::from_value(object).unwrap())));
    };
    let web = json!([{"name": "http", "port": 80}, {"name": "dns", "port": 53, "protocol": "UDP"}]);
    service("web", json!({"clusterIP": "10.96.1.1", "clusterIPs": ["10.96.1.1", "fd00::1"], "ports": web}));
    service("headless", json!({"clusterIP": "None", "ports": [{"name": "http", "port": 80, "targetPort": 8080}]}));
    service("mixed", json!({"clusterIP": "None", "ports": [{"name": "http", "port": 80, "targetPort": "web"}]}));
    service("unready", json!({"clusterIP": "None"}));
    service("external", json!({"type": "ExternalName", "externalName": "example.com"}));
    service("address", json!({"type": "ExternalName", "externalName": "192.0.2.1"}));
    service("loop", json!({"type": "ExternalName", "externalName": "web.default.svc.cluster.local"}));
    let mut serial = 0;
    let mut slice_at = |service: &str, port: u16, endpoints: Value| {
        serial += 1;
        let name = if service == "mixed" { format!("mixed-{serial}") } else { format!("{service}-x") };
        let object = json!({"addressType": "IPv4", "ports": [{"name": "http", "port": port}],
                "endpoints": endpoints, "metadata": {"name": name, "namespace": "default",
                    "labels": {"kubernetes.io/service-name": service}}});
        index.set_slice(None, Some(&Arc::new(serde_json::from_value(object).unwrap())));
    };
    slice_at("mixed", 8081, json!([{"addresses": ["10.244.1.7"], "hostname": "h1"}]));
    slice_at("mixed", 8082, json!([{"addresses": ["10.244.1.8"], "hostname": "h2"}]));
    slice_at("mixed", 8083, json!([{"addresses": ["10.244.1.9"], "conditions": {"ready": false}}]));
    let mut slice = |service: &str, endpoints: Value| slice_at(service, 8080, endpoints);
    slice(
        "headless",
        json!([
            {"addresses": ["10.244.1.2"], "hostname": "db-0", "conditions": {"ready": true}},
            {"addresses": ["10.244.1.3"], "conditions": {}},
            {"addresses": ["10.244.1.4"], "hostname": "db-2", "conditions": {"ready": false}}]),
    );
    slice("unready", json!([{"addresses": ["10.244.1.5"], "conditions": {"ready": false}}]));
    slice("web", json!([{"addresses": ["10.244.1.6"]}]));
    index
}

/// Formats a lookup result: sorted record data, with additionals after `+`. An empty string is NODATA. SRV data reads
/// `<priority> <weight> <port> <target>`.
fn lookup(name: &str, kind: RecordType) -> String {
    lookup_in(&index(), name, kind)
}

fn lookup_in(index: &Index, name: &str, kind: RecordType) -> String {
    let texts = |records: &[Record]| {
        let mut rendered: Vec<String> = records.iter().map(|record| record.data.to_string()).collect();
        rendered.sort();
        rendered.join(", ")
    };
    match zone().resolve(Some(index), &Name::from_str(name).unwrap(), kind) {
        Resolution::Records { answers, additionals } if additionals.is_empty() => texts(&answers),
        Resolution::Records { answers, additionals } => format!("{} + {}", texts(&answers), texts(&additionals)),
        Resolution::NxDomain => "no such name".into(),
        Resolution::OutOfZone => "out of zone".into(),
        Resolution::NotSynced => "not synced".into(),
    }
}

#[test]
fn kube_dns_resolves_to_this_server_unless_it_is_the_users() {
    let built_in = dns_service::built_in(IpAddr::from([10, 96, 0, 53]));
    let mut own = built_in.clone();
    own["metadata"]["labels"] = json!({});
    let name = Name::from_str("kube-dns.kube-system.svc.cluster.local.").unwrap();
    for (service, expected) in [(built_in, "10.96.0.10"), (own, "10.96.0.53")] {
        let mut index = Index::default();
        let key = Key::new("kube-system", "kube-dns");
        index.set_service(&key, Some(Arc::new(serde_json::from_value(service).unwrap())));
        let Resolution::Records { answers, .. } = zone().resolve(Some(&index), &name, RecordType::A) else {
            panic!("no records for {expected}");
        };
        assert_eq!(answers[0].data.to_string(), expected);
    }
}

#[test]
fn resolves_cluster_names() {
    use RecordType::{A, AAAA, CNAME, MX, PTR, SOA, SRV, TXT};
    for (name, kind, expected) in [
        ("web.default.svc.cluster.local.", A, "10.96.1.1"),
        ("WEB.Default.svc.cluster.LOCAL.", A, "10.96.1.1"),
        ("web.default.svc.cluster.local.", AAAA, "fd00::1"),
        ("web.default.svc.cluster.local.", MX, ""),
        ("address.default.svc.cluster.local.", A, "no such name"),
        ("ns.dns.cluster.local.", A, "10.96.0.10"),
        ("dns.cluster.local.", A, ""),
        (
            "_http._tcp.web.default.svc.cluster.local.",
            SRV,
            "0 100 80 web.default.svc.cluster.local. + 10.96.1.1, fd00::1",
        ),
        ("_http._tcp.web.default.svc.cluster.local.", A, ""),
        ("_http._udp.web.default.svc.cluster.local.", SRV, "no such name"),
        ("_tcp.web.default.svc.cluster.local.", A, ""),
        ("_sctp.web.default.svc.cluster.local.", A, "no such name"),
        ("10-244-1-6.web.default.svc.cluster.local.", A, "10.244.1.6"),
        ("10-244-1-7.web.default.svc.cluster.local.", A, "no such name"),
        ("web.empty.svc.cluster.local.", A, "no such name"),
        ("web.default.svc.cluster.local.default.svc.cluster.local.", A, "no such name"),
        ("headless.default.svc.cluster.local.", A, "10.244.1.2, 10.244.1.3"),
        ("headless.default.svc.cluster.local.", AAAA, ""),
        ("db-0.headless.default.svc.cluster.local.", A, "10.244.1.2"),
        ("10-244-1-3.headless.default.svc.cluster.local.", A, "10.244.1.3"),
        ("db-2.headless.default.svc.cluster.local.", A, "no such name"),
        (
            "_http._tcp.headless.default.svc.cluster.local.",
            SRV,
            "0 100 8080 10-244-1-3.headless.default.svc.cluster.local., \
                 0 100 8080 db-0.headless.default.svc.cluster.local. + 10.244.1.2, 10.244.1.3",
        ),
        // Each pod's own number for the port, and none of a pod that is not ready.
        (
            "_http._tcp.mixed.default.svc.cluster.local.",
            SRV,
            "0 100 8081 h1.mixed.default.svc.cluster.local., 0 100 8082 h2.mixed.default.svc.cluster.local. + \
                 10.244.1.7, 10.244.1.8",
        ),
        ("unready.default.svc.cluster.local.", A, "no such name"),
        ("kube-dns.kube-system.svc.cluster.local.", A, "10.96.0.10"),
        ("kube-dns.kube-system.svc.cluster.local.", AAAA, ""),
        ("kube-dns.default.svc.cluster.local.", A, "no such name"),
        ("a.kube-dns.kube-system.svc.cluster.local.", A, "no such name"),
        ("external.default.svc.cluster.local.", A, "example.com."),
        ("external.default.svc.cluster.local.", CNAME, "example.com."),
        ("a.external.default.svc.cluster.local.", A, "no such name"),
        ("10-1-2-3.default.pod.cluster.local.", A, "10.1.2.3"),
        ("10-1-2-3.default.pod.cluster.local.", AAAA, ""),
        ("10-1-2.default.pod.cluster.local.", A, "no such name"),
        ("fd00-1--7.default.pod.cluster.local.", AAAA, "fd00:1::7"),
        (
            "1.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.d.f.ip6.arpa.",
            PTR,
            "web.default.svc.cluster.local.",
        ),
        ("1.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.1.0.0.0.0.0.d.f.ip6.arpa.", PTR, "no such name"),
        ("1.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.2.0.0.0.0.0.d.f.ip6.arpa.", PTR, "out of zone"),
        ("0.0.d.f.ip6.arpa.", PTR, "out of zone"),
        ("10-1-2-3.nowhere.pod.cluster.local.", A, "no such name"),
        ("default.svc.cluster.local.", A, ""),
        ("empty.svc.cluster.local.", A, ""),
        ("nowhere.svc.cluster.local.", A, "no such name"),
        ("svc.cluster.local.", A, ""),
        ("cluster.local.", A, ""),
        ("other.cluster.local.", A, "no such name"),
        ("dns-version.cluster.local.", TXT, "1.1.0"),
        ("notcluster.local.", A, "out of zone"),
        ("example.com.", A, "out of zone"),
        ("1.1.96.10.in-addr.arpa.", PTR, "web.default.svc.cluster.local."),
        ("2.1.244.10.in-addr.arpa.", PTR, "db-0.headless.default.svc.cluster.local."),
        ("6.1.244.10.in-addr.arpa.", PTR, "no such name"),
        ("1.1.96.10.in-addr.arpa.", A, ""),
        ("8.8.8.8.in-addr.arpa.", PTR, "out of zone"),
        ("96.10.in-addr.arpa.", SOA, "out of zone"),
    ] {
        assert_eq!(lookup(name, kind), expected, "{name} {kind}");
    }
}

#[test]
fn no_nxdomain_before_caches_sync() {
    let resolve = |name: &str| zone().resolve(None, &Name::from_str(name).unwrap(), RecordType::A);
    assert_eq!(resolve("web.default.svc.cluster.local."), Resolution::NotSynced);
    assert_eq!(resolve("example.com."), Resolution::OutOfZone);
}

#[test]
fn dot_inside_label_is_not_a_separator() {
    let name = Name::from_labels(["web", "default", "svc.cluster", "local"].map(str::as_bytes)).unwrap();
    assert_eq!(zone().resolve(Some(&index()), &name, RecordType::A), Resolution::OutOfZone);
}

#[test]
fn index_drops_removed_services_and_slices() {
    let mut index = index();
    let ip: IpAddr = "10.244.1.2".parse().unwrap();
    assert_eq!(index.by_endpoint_ip(ip).count(), 1);
    let headless = Key::new("default", "headless");
    let service = index.service(&headless).cloned();
    index.set_service(&headless, None);
    assert_eq!(index.by_endpoint_ip(ip).count(), 0, "without a service, endpoints have no names");
    index.set_service(&headless, service);
    assert_eq!(index.by_endpoint_ip(ip).count(), 1);
    let slice = index.slices(&headless)[0].clone();
    for _ in 0..2 {
        assert_eq!(index.set_slice(Some(&slice), None), std::slice::from_ref(&headless));
        assert_eq!(index.by_endpoint_ip(ip).count(), 0);
    }
    index.set_service(&Key::new("default", "web"), None);
    assert_eq!(index.by_cluster_ip("10.96.1.1".parse().unwrap()), None);
    assert!(index.slices(&Key::new("default", "headless")).is_empty());
}

#[test]
fn srv_answer_is_bounded() {
    let endpoints: Vec<Value> = (0..250).map(|n| json!({"addresses": [format!("10.244.9.{n}")]})).collect();
    let ports: Vec<Value> = (1..=100).map(|port| json!({"name": format!("p{port}"), "port": port})).collect();
    let slice = json!({"addressType": "IPv4", "ports": ports, "endpoints": endpoints,
        "metadata": {"name": "large", "namespace": "default", "labels": {"kubernetes.io/service-name": "headless"}}});
    let mut index = index();
    index.set_slice(None, Some(&Arc::new(serde_json::from_value(slice).unwrap())));
    let name = Name::from_ascii("headless.default.svc.cluster.local.").unwrap();
    let Resolution::Records { answers, .. } = zone().resolve(Some(&index), &name, RecordType::SRV) else { panic!() };
    assert!((1..=MAX_SRV_RECORDS).contains(&answers.len()), "{} records", answers.len());
}

#[test]
fn headless_service_omits_avoided_nodes_but_not_its_last_endpoints() {
    let key = Key::new("n", "db");
    let service = |spec: Value| Some(Arc::new(serde_json::from_value::<Service>(json!({"spec": spec})).unwrap()));
    let mut index = Index::default();
    index.set_service(&key, service(json!({"clusterIP": "None"})));
    for (family, ip, node, port) in [
        ("IPv4", "10.244.1.2", "a", "sql"),
        ("IPv4", "10.244.2.2", "b", "sql"),
        ("IPv4", "10.244.3.2", "c", "admin"),
        ("IPv6", "fd00:1::2", "b", "other"),
    ] {
        let slice = json!({"metadata": {"name": ip, "namespace": "n", "labels": {"kubernetes.io/service-name": "db"}},
            "addressType": family, "ports": [{"name": port, "port": 1}],
            "endpoints": [{"addresses": [ip], "hostname": node, "nodeName": node}]});
        index.set_slice(None, Some(&Arc::new(serde_json::from_value(slice).unwrap())));
    }
    index.avoided = ["b", "c"].into_iter().map(str::to_owned).collect();
    for (name, kind, expected) in [
        ("db", RecordType::A, "10.244.1.2"),
        ("_sql._tcp.db", RecordType::SRV, "0 100 1 a.db.n.svc.cluster.local. + 10.244.1.2"),
        // The last endpoint of a family, of a port, and of a pod's own name.
        ("db", RecordType::AAAA, "fd00:1::2"),
        ("_admin._tcp.db", RecordType::SRV, "0 100 1 c.db.n.svc.cluster.local. + 10.244.3.2"),
        ("b.db", RecordType::A, "10.244.2.2"),
    ] {
        assert_eq!(lookup_in(&index, &format!("{name}.n.svc.cluster.local."), kind), expected, "{name} {kind}");
    }
    index.set_service(&key, service(json!({"clusterIP": "None", "publishNotReadyAddresses": true})));
    assert_eq!(lookup_in(&index, "db.n.svc.cluster.local.", RecordType::A), "10.244.1.2, 10.244.2.2, 10.244.3.2");
}
