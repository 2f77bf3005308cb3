use api::net::gateway::Objects;
use ingress_config::hosts::{HostOwners, OWNERS_ANNOTATION};
use k8s_openapi::api::{
    core::v1::{Namespace, Node},
    discovery::v1::EndpointSlice,
};
use serde_json::from_value;
use shared::port_grant::Port;

use super::*;
use crate::{framework::plan::Action, loadbalancer::pool::Pool, testing::at};

fn objects(manifests: &Value) -> Objects {
    let key_of = |object: &Value| (meta::namespace(object).to_owned(), meta::name(object).to_owned());
    let list = |manifests: &Value| {
        items(manifests, "all").iter().map(|object| (key_of(object), Arc::new(object.clone()))).collect()
    };
    let kinds = manifests.as_object().expect("kinds").iter();
    kinds.map(|(plural, manifests)| (plural.clone(), list(&json!({"all": manifests})))).collect()
}

/// `created` is the last two digits of the creation year, which orders Gateways by age.
fn gateway(name: &str, created: u32, listeners: Value) -> Value {
    json!({"metadata": {"name": name, "namespace": "n", "uid": format!("{name}-1"), "generation": 2,
            "creationTimestamp": format!("20{created}-01-01T00:00:00Z")},
        "spec": {"gatewayClassName": CLASS, "listeners": listeners}})
}

fn class() -> Value {
    json!({"metadata": {"name": CLASS}, "spec": {"controllerName": CONTROLLER}})
}

/// A Gateway's Service as it is after creation.
fn service(uid: &str, kind: &str, ip: &str, ports: Value) -> (String, (Arc<Service>, Vec<Arc<EndpointSlice>>)) {
    let service = json!({"metadata": {"name": uid, "namespace": "n", "uid": uid, "labels": {
            "gateway.networking.k8s.io/gateway-name": uid.trim_end_matches("-1")}},
        "spec": {"type": kind, "clusterIP": ip, "clusterIPs": [ip], "ipFamilies": ["IPv4"], "ports": ports}});
    (uid.to_owned(), (Arc::new(from_value(service).expect("a service")), Vec::new()))
}

type GatewayService = (String, (Arc<Service>, Vec<Arc<EndpointSlice>>));

/// Reconciles once, in a cluster with one node and a Service `web`.
fn reconcile(manifests: &Value, services: &[GatewayService], valid_refs: &[CertificateRef]) -> Plan {
    reconcile_with_ips(&["10.0.0.1".to_owned()], manifests, services, valid_refs)
}

/// Like `reconcile`, with a node for each of these addresses.
fn reconcile_with_ips(
    ips: &[String],
    manifests: &Value,
    services: &[GatewayService],
    valid_refs: &[CertificateRef],
) -> Plan {
    let (objects, valid_refs) = (objects(manifests), valid_refs.iter().cloned().collect());
    let node = |ip: &String| {
        let annotations = json!({ingress_config::PORTS_TAKEN_ANNOTATION: "22"});
        let node = json!({"metadata": {"name": ip, "uid": ip, "annotations": annotations}, "status": {
            "conditions": [{"type": "Ready", "status": "True"}], "addresses": [{"type": "InternalIP", "address": ip}]}});
        Arc::new(from_value(node).expect("a node"))
    };
    let nodes: Vec<Arc<Node>> = ips.iter().map(node).collect();
    let namespaces: [Arc<Namespace>; 0] = [];
    let reserved_ports = BTreeSet::from([Port::tcp(6443)]);
    let services = services.iter().cloned().collect();
    let web = Arc::new(from_value(json!({"metadata": {}, "spec": {"ports": [{"port": 80}]}})).expect("a service"));
    let class = json!({"metadata": {"name": "minik8s", "annotations": {OWNERS_ANNOTATION: r#"{"x": ["x.test"]}"#}}});
    let ingress = json!({"metadata": {"namespace": "n"}, "spec": {"rules": [{"host": "ingress.n.example"}]}});
    let (classes, ingresses) = ([from_value(class).expect("a class")], [from_value(ingress).expect("an Ingress")]);
    let owners = HostOwners::recorded(&classes).with_ingresses(&ingresses, &classes);
    let input = Input {
        invalid_routes: &BTreeSet::new(),
        graph: GatewayGraph { objects: &objects, namespaces: &namespaces },
        cluster: AddressInput {
            nodes: &nodes,
            pool: &Pool::default(),
            reserved_ports: &reserved_ports,
            host_ports: &Default::default(),
            sharing_namespaces: &BTreeSet::new(),
            services: &services,
            owners: &owners,
        },
        valid_certificates: &valid_refs,
        service: &|_, name| (name == "web").then(|| Arc::clone(&web)),
        now: at(0),
    };
    plan(&input)
}

/// Returns the status that a plan writes for an object.
fn status_of(plan: &Plan, name: &str) -> Value {
    let mut statuses = plan.writes().filter_map(|write| match &write.action {
        Action::Merge { target, subresource: Subresource::Status, patch } if target.name == name => {
            Some(patch["status"].clone())
        }
        _ => None,
    });
    statuses.next().unwrap_or_default()
}

/// Formats true conditions as `Accepted` and false ones as `!Accepted:Reason`.
fn summarize(conditions: &Value) -> String {
    let format_condition = |condition: &Value| match str_field(condition, "status") {
        "True" => str_field(condition, "type").to_owned(),
        _ => format!("!{}:{}", str_field(condition, "type"), str_field(condition, "reason")),
    };
    conditions.as_array().into_iter().flatten().map(format_condition).collect::<Vec<_>>().join(" ")
}

#[test]
fn sets_route_and_listener_conditions() {
    let http = json!({"name": "http", "port": 80, "protocol": "HTTP"});
    let tls = json!({"name": "https", "port": 443, "protocol": "HTTPS", "tls": {"certificateRefs": [{"name": "s"}]},
        "allowedRoutes": {"kinds": [{"kind": "HTTPRoute"}, {"kind": "Other"}]}});
    let route = |name: &str, parent: Value, backend: Value| {
        let mut parent_ref = json!({"name": "g"});
        parent_ref.as_object_mut().expect("a parent").extend(parent.as_object().expect("parentRef fields").clone());
        let spec =
            json!({"parentRefs": [parent_ref, {"name": "foreign-gateway"}], "rules": [{"backendRefs": [backend]}]});
        json!({"metadata": {"name": name, "namespace": "n"}, "spec": spec})
    };
    let manifests = json!({"gatewayclasses": [class()], "gateways": [gateway("g", 30, json!([http, tls]))], "httproutes": [
        route("valid", json!({}), json!({"name": "web", "port": 80})),
        route("no-parent", json!({"sectionName": "x"}), json!({"name": "web", "port": 81})),
        route("cross-namespace", json!({"port": 80}), json!({"name": "web", "port": 80, "namespace": "m"})),
        route("invalid-kind", json!({"port": 80}), json!({"name": "web", "kind": "Bucket"})),
    ]});
    let secret = ("Secret", "n".to_owned(), "s".to_owned());
    for (valid_refs, programmed) in [(vec![secret], "Programmed"), (vec![], "!Programmed:Invalid")] {
        let plan = reconcile(&manifests, &[], &valid_refs);
        for (name, expected) in [
            ("valid", "Accepted ResolvedRefs"),
            ("no-parent", "!Accepted:NoMatchingParent !ResolvedRefs:BackendNotFound"),
            ("cross-namespace", "Accepted !ResolvedRefs:RefNotPermitted"),
            ("invalid-kind", "Accepted !ResolvedRefs:InvalidKind"),
        ] {
            let status = status_of(&plan, name);
            assert_eq!(summarize(&status["parents"][0]["conditions"]), expected, "{name}");
            assert_eq!(items(&status, "parents").len(), 1, "only this controller's parents are reported");
        }
        let listeners = &status_of(&plan, "g")["listeners"];
        let listener_status =
            |index: usize| (listeners[index]["attachedRoutes"].as_u64(), summarize(&listeners[index]["conditions"]));
        assert_eq!(listener_status(0), (Some(3), "Accepted !Conflicted:NoConflicts Programmed ResolvedRefs".into()));
        let expected = format!("Accepted !Conflicted:NoConflicts {programmed} !ResolvedRefs:InvalidRouteKinds");
        assert_eq!(listener_status(1), (Some(1), expected));
        assert_eq!(listeners[1]["supportedKinds"], json!([{"group": GROUP, "kind": "HTTPRoute"}]));
    }
    assert_eq!(certificate_refs(GatewayGraph { objects: &objects(&manifests), namespaces: &[] }).len(), 1);
}

#[test]
fn status_fits_crd_limits() {
    let manifests = json!({"gatewayclasses": [class()],
        "gateways": [gateway("g", 30, json!([{"name": "http", "port": 80, "protocol": "HTTP"}]))]});
    let services = [service("g-1", "ClusterIP", "10.96.0.7", json!([{"name": "port-80", "port": 80}]))];
    let ips: Vec<String> = (1..=20).map(|n| format!("10.0.0.{n}")).collect();
    let plan = reconcile_with_ips(&ips, &manifests, &services, &[]);
    assert_eq!(items(&status_of(&plan, "g"), "addresses").len(), 16, "a longer list would invalidate the whole status");
    assert!(FEATURES.is_sorted() && FEATURES.len() <= 64, "{FEATURES:?}");
}

#[test]
fn status_is_idempotent_and_keeps_foreign_entries() {
    let foreign = json!({"controllerName": "x/y", "parentRef": {"name": "z"}, "conditions": []});
    let mut manifests = json!({"gatewayclasses": [class()],
        "gateways": [gateway("g", 30, json!([{"name": "http", "port": 80, "protocol": "HTTP"}]))],
        "httproutes": [{"metadata": {"name": "r", "namespace": "n"}, "spec": {"parentRefs": [{"name": "g"}]},
            "status": {"parents": [foreign]}}]});
    let services = [service("g-1", "ClusterIP", "10.96.0.7", json!([{"name": "port-80", "port": 80}]))];
    let plan = reconcile(&manifests, &services, &[]);
    assert_eq!(summarize(&status_of(&plan, "g")["conditions"]), "Accepted Programmed ResolvedRefs");
    assert_eq!(status_of(&plan, "g")["addresses"], json!([{"type": "IPAddress", "value": "10.0.0.1"}]));
    for (plural, name) in [("gatewayclasses", CLASS), ("gateways", "g"), ("httproutes", "r")] {
        crate::testing::merge(&mut manifests[plural][0]["status"], &status_of(&plan, name));
    }
    assert_eq!(manifests["httproutes"][0]["status"]["parents"][0], foreign);
    let again = reconcile(&manifests, &services, &[]);
    let statuses = again.writes().filter(|write| match &write.action {
        Action::Merge { target, subresource: Subresource::Status, .. } => target.resource.plural != "services",
        _ => false,
    });
    assert_eq!(statuses.count(), 0, "{again:?}");
}

#[test]
fn gateways_share_addresses_until_hostnames_conflict() {
    // `late` overlaps the hostname of the older `first`, and `reserved` wants the API server's port.
    let listener = |port: u16, host: &str| json!([{"name": "l", "port": port, "protocol": "HTTP", "hostname": host}]);
    let manifests = json!({"gatewayclasses": [class()], "gateways": [
        gateway("late", 33, listener(80, "a.org")), gateway("first", 30, listener(80, "*.org")),
        gateway("other", 31, listener(80, "a.com")), gateway("reserved", 32, listener(6443, "")),
    ]});
    let created = reconcile(&manifests, &[], &[]);
    let created = created.writes().filter_map(|write| match &write.action {
        Action::Create { object, .. } => Some((meta::name(object), str_field(&object["spec"], "type"))),
        _ => None,
    });
    let expected = [("first", "ClusterIP"), ("other", "ClusterIP"), ("reserved", "NodePort"), ("late", "NodePort")];
    let expected = expected.map(|(name, kind)| (format!("gateway-{name}"), kind));
    assert!(created.eq(expected.iter().map(|(name, kind)| (&**name, *kind))));

    let ports = |port: i32, node_port: Option<i32>| json!([{"name": "web", "port": port, "nodePort": node_port}]);
    let services = [
        service("first-1", "ClusterIP", "10.96.0.1", ports(80, None)),
        service("late-1", "NodePort", "10.96.0.2", ports(80, Some(30001))),
        service("gone-1", "ClusterIP", "10.96.0.3", ports(80, None)),
    ];
    let plan = reconcile(&manifests, &services, &[]);
    for (name, address) in [("first", "10.0.0.1"), ("late", "10.96.0.2")] {
        assert_eq!(status_of(&plan, name)["addresses"][0]["value"], address);
    }
    let mut slices = BTreeMap::new();
    let mut deleted = Vec::new();
    for write in plan.writes() {
        match &write.action {
            Action::Create { resource, object } if resource.kind == "EndpointSlice" => {
                let endpoint = (&object["endpoints"][0]["addresses"][0], &object["ports"][0]["port"]);
                slices.insert(object["metadata"]["generateName"].as_str(), endpoint);
            }
            Action::Delete { target, .. } => deleted.push(&*target.name),
            _ => {}
        }
    }
    let (node, dedicated_port) = (json!("10.0.0.1"), json!(30001));
    assert_eq!(
        slices,
        BTreeMap::from([(Some("first-1-"), (&node, &json!(80))), (Some("late-1-"), (&node, &dedicated_port))])
    );
    assert_eq!(deleted, ["gone-1"]);

    let plan = reconcile(&manifests, &[service("late-1", "ClusterIP", "10.96.0.2", ports(80, None))], &[]);
    assert_eq!(
        status_of(&plan, "late")["addresses"][0]["value"],
        "10.0.0.1",
        "a Gateway already on the node addresses keeps them"
    );
}

#[test]
fn policy_status_lists_ancestors() {
    // A policy targets the Service of the same name, without trailing digits. `odd` has a CA reference of an
    // unsupported kind, and no route uses `idle`.
    let policy = |name: &str, ca_kind: &str| {
        json!({"metadata": {"name": name, "namespace": "n"}, "spec": {
        "targetRefs": [{"group": "", "kind": "Service", "name": name.trim_end_matches(char::is_numeric)}],
        "validation": {"caCertificateRefs": [{"group": "", "kind": ca_kind, "name": "ca"}]}}})
    };
    let backends = json!([{"name": "web", "port": 80}, {"name": "odd", "port": 80}]);
    let manifests = json!({"gatewayclasses": [class()],
        "gateways": [gateway("g", 30, json!([{"name": "http", "port": 80, "protocol": "HTTP"}]))],
        "httproutes": [{"metadata": {"name": "r", "namespace": "n"},
            "spec": {"parentRefs": [{"name": "g"}], "rules": [{"backendRefs": backends}]}}],
        "backendtlspolicies": [policy("web1", "ConfigMap"), policy("web2", "ConfigMap"), policy("odd", "Bucket"),
            policy("idle", "ConfigMap")]});
    let ca = ("ConfigMap", "n".to_owned(), "ca".to_owned());
    for (is_ca_valid, name, expected) in [
        (true, "web1", "Accepted ResolvedRefs"),
        (true, "web2", "!Accepted:Conflicted ResolvedRefs"),
        (false, "web1", "!Accepted:NoValidCACertificate !ResolvedRefs:InvalidCACertificateRef"),
        (true, "odd", "!Accepted:NoValidCACertificate !ResolvedRefs:InvalidKind"),
        (true, "idle", ""),
    ] {
        let valid_refs = is_ca_valid.then(|| ca.clone());
        let status = status_of(&reconcile(&manifests, &[], valid_refs.as_slice()), name);
        assert_eq!(summarize(&status["ancestors"][0]["conditions"]), expected, "{name}");
        assert!(expected.is_empty() || status["ancestors"][0]["ancestorRef"]["name"] == "g");
    }
}

#[test]
fn host_of_another_namespace_is_not_served_on_the_node_addresses() {
    let services = [service("g-1", "ClusterIP", "10.96.0.9", json!([{"port": 80}]))];
    let route = json!({"metadata": {"name": "r", "namespace": "n"},
        "spec": {"parentRefs": [{"name": "g"}], "hostnames": ["x.test"]}});
    for (host, address, events) in [("", "10.0.0.1", 1_usize), ("own.test", "10.0.0.1", 0), ("*.test", "10.96.0.9", 1)]
    {
        let listeners = json!([{"name": "http", "port": 80, "protocol": "HTTP", "hostname": host}]);
        let manifests =
            json!({"gatewayclasses": [class()], "gateways": [gateway("g", 30, listeners)], "httproutes": [route]});
        let plan = reconcile(&manifests, &services, &[]);
        assert_eq!(status_of(&plan, "g")["addresses"][0]["value"], address, "{host}");
        assert_eq!(plan.events.len(), events, "{host}");
    }
}

#[test]
fn tcp_and_udp_routes_need_a_listener_and_a_port_of_their_protocol() {
    let listeners = ["TCP", "UDP"].map(|protocol| json!({"name": protocol, "port": 53, "protocol": protocol}));
    for (plural, section, expected) in [
        ("tcproutes", "TCP", "Accepted ResolvedRefs"),
        ("tcproutes", "UDP", "!Accepted:NotAllowedByListeners ResolvedRefs"),
        ("udproutes", "UDP", "Accepted !ResolvedRefs:BackendNotFound"),
    ] {
        let manifests = json!({"gatewayclasses": [class()], "gateways": [gateway("g", 30, json!(listeners))],
            plural: [{"metadata": {"name": "r", "namespace": "n"}, "spec": {
                "parentRefs": [{"name": "g", "sectionName": section}],
                "rules": [{"backendRefs": [{"name": "web", "port": 80}]}]}}]});
        let status = status_of(&reconcile(&manifests, &[], &[]), "r");
        assert_eq!(summarize(&status["parents"][0]["conditions"]), expected, "{plural} {section}");
    }
}

#[test]
fn listener_set_displaces_no_listener_and_moves_no_gateway() {
    let listener = |name: &str, port: u16, protocol: &str, host: &str| {
        json!({"name": name, "port": port,
            "protocol": protocol, "hostname": host})
    };
    let mut parent = gateway("g", 30, json!([listener("l", 80, "HTTP", "g.test")]));
    parent["spec"]["allowedListeners"] = json!({"namespaces": {"from": "All"}});
    let other = gateway("other", 31, json!([listener("l", 2200, "TCP", "")]));
    let services = [
        service("g-1", "ClusterIP", "10.96.0.1", json!([{"port": 80}])),
        service("other-1", "ClusterIP", "10.96.0.2", json!([{"port": 2200}])),
    ];
    let route = json!({"metadata": {"name": "r", "namespace": "team"},
        "spec": {"parentRefs": [{"kind": "ListenerSet", "name": "s", "sectionName": "l"}]}});
    for (port, protocol, host, expected) in [
        (80, "HTTP", "new.test", "Accepted"),
        (2200, "UDP", "", "Accepted"),
        (22, "HTTP", "", "Accepted"),
        (80, "HTTP", "g.test", "HostnameConflict"),
        (80, "TCP", "", "ProtocolConflict"),
        (80, "HTTP", "x.test", "PortUnavailable"),
        (443, "TCP", "", "PortUnavailable"),
        (2200, "TCP", "", "PortUnavailable"),
        (6443, "TCP", "", "PortUnavailable"),
    ] {
        let set = |name: &str, parent: &str| {
            json!({"metadata": {"name": name, "namespace": "team"}, "spec": {
                "parentRef": {"name": parent, "namespace": "n"},
                "listeners": [listener("l", 80, "HTTP", "team.test"), listener("second", port, protocol, host)]}})
        };
        let manifests = json!({"gatewayclasses": [class()], "gateways": [parent, other], "httproutes": [route],
            "listenersets": [set("s", "g"), set("twin", "g"), set("unwanted", "other")]});
        let plan = reconcile(&manifests, &services, &[]);
        for (name, conditions) in [
            ("s", "Accepted Programmed"),
            ("twin", "!Accepted:ListenersNotValid !Programmed:ListenersNotValid"),
            ("unwanted", "!Accepted:NotAllowed !Programmed:NotAllowed"),
        ] {
            assert_eq!(summarize(&status_of(&plan, name)["conditions"]), conditions, "{port} {protocol} {host}");
        }
        let listeners = &status_of(&plan, "s")["listeners"];
        assert_eq!(listeners[0]["attachedRoutes"], 1);
        assert_eq!(listeners[1]["conditions"][0]["reason"], expected, "{port} {protocol} {host}");
        for (name, sets) in [("g", 1), ("other", 0)] {
            let status = status_of(&plan, name);
            assert_eq!(status["addresses"][0]["value"], "10.0.0.1", "{name}: {port} {protocol} {host}");
            assert_eq!(status["attachedListenerSets"], sets);
            assert_eq!(status["listeners"][0]["attachedRoutes"], 0);
        }
    }
}

#[test]
fn reports_references_of_client_certificates() {
    let valid_refs = ["Secret", "ConfigMap"].map(|kind| (kind, "n".to_owned(), "valid".to_owned()));
    let https =
        json!({"name": "l", "port": 8443, "protocol": "HTTPS", "tls": {"certificateRefs": [{"name": "valid"}]}});
    for (reference, of_listener, of_gateway) in [
        (json!({"name": "valid"}), "ResolvedRefs", "ResolvedRefs"),
        (json!({"name": "missing"}), "InvalidCACertificateRef", "InvalidClientCertificateRef"),
        (json!({"name": "valid", "kind": "Service"}), "InvalidCACertificateKind", "InvalidClientCertificateRef"),
        (json!({"name": "valid", "namespace": "m"}), "RefNotPermitted", "RefNotPermitted"),
    ] {
        let mut gateway = gateway("g", 30, json!([https]));
        let validation = json!({"mode": "AllowInsecureFallback", "caCertificateRefs": [reference]});
        gateway["spec"]["tls"] = json!({"backend": {"clientCertificateRef": reference},
            "frontend": {"default": {}, "perPort": [{"port": 8443, "tls": {"validation": validation}}]}});
        let manifests = json!({"gatewayclasses": [class()], "gateways": [gateway]});
        let status = status_of(&reconcile(&manifests, &[], &valid_refs), "g");
        let listener = &status["listeners"][0]["conditions"];
        assert_eq!(listener[0]["reason"] == "NoValidCACertificate", of_listener != "ResolvedRefs", "{reference}");
        assert_eq!(listener[3]["reason"], of_listener);
        assert_eq!(status["conditions"][2]["reason"], of_gateway);
        assert_eq!(status["conditions"][3]["type"], "InsecureFrontendValidationMode");
    }
}

#[test]
fn tcp_listener_on_the_port_of_sshd_leaves_the_gateway_its_address() {
    let listeners = json!([{"name": "ssh", "port": 22, "protocol": "TCP"}, {"port": 80, "protocol": "HTTP"}]);
    let manifests = json!({"gatewayclasses": [class()], "gateways": [gateway("g", 30, listeners)]});
    let services = [service("g-1", "ClusterIP", "10.96.0.1", json!([{"port": 22}, {"port": 80}]))];
    let status = status_of(&reconcile(&manifests, &services, &[]), "g");
    assert_eq!(status["addresses"][0]["value"], "10.0.0.1");
    assert!(summarize(&status["listeners"][0]["conditions"]).contains("!Programmed:PortUnavailable"), "{status}");
}

#[test]
fn client_validation_needs_a_hostname_to_share_port_443() {
    let services = [service("g-1", "ClusterIP", "10.96.0.1", json!([{"port": 443}]))];
    for (host, address) in [("", "10.96.0.1"), ("own.test", "10.0.0.1")] {
        let mut gateway = gateway("g", 30, json!([{"port": 443, "protocol": "HTTPS", "hostname": host}]));
        gateway["spec"]["tls"] = json!({"frontend": {"default": {"validation": {}}}});
        let plan = reconcile(&json!({"gatewayclasses": [class()], "gateways": [gateway]}), &services, &[]);
        assert_eq!(status_of(&plan, "g")["addresses"][0]["value"], address, "{host}");
    }
}

#[test]
fn route_of_another_namespace_gets_an_event_for_the_host_of_an_ingress() {
    for (hostname, route_hosts, is_reported, accepted) in [
        ("ingress.n.example", json!([]), true, "!Accepted:HostConflict"),
        ("*.n.example", json!(["ingress.n.example"]), true, "!Accepted:HostConflict"),
        ("*.n.example", json!(["ingress.n.example", "other.n.example"]), true, "Accepted"),
        ("*.n.example", json!([]), false, "Accepted"),
        ("other.n.example", json!(["ingress.n.example", "other.n.example"]), false, "Accepted"),
    ] {
        let listeners = json!([{"name": "http", "port": 80, "protocol": "HTTP", "hostname": hostname,
            "allowedRoutes": {"namespaces": {"from": "All"}}}]);
        let route = json!({"metadata": {"name": "r", "namespace": "guest"},
            "spec": {"parentRefs": [{"name": "g", "namespace": "n"}], "hostnames": route_hosts}});
        let manifests =
            json!({"gatewayclasses": [class()], "gateways": [gateway("g", 30, listeners)], "httproutes": [route]});
        let plan = reconcile(&manifests, &[service("g-1", "ClusterIP", "10.96.0.5", json!([{"port": 80}]))], &[]);
        assert_eq!(format!("{:?}", plan.events).contains(CONFLICT_REASON), is_reported, "{hostname} {route_hosts}");
        let conditions = summarize(&status_of(&plan, "r")["parents"][0]["conditions"]);
        assert_eq!(conditions, format!("{accepted} ResolvedRefs"), "{hostname} {route_hosts}");
        assert_eq!(status_of(&plan, "g")["listeners"][0]["attachedRoutes"], u8::from(accepted == "Accepted"));
    }
}
