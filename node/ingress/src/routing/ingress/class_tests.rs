//! Tests that classes and entry points stay apart, and the redirect of hosts with an ACME certificate.

use std::net::SocketAddr;

use http::Request;
use serde_json::{Value, from_value, json};

use super::*;
use crate::routing::path_forms::NormalPath;

const ENTRY_POINTS: &str = "traefik.ingress.kubernetes.io/router.entrypoints";
const LAN: &str = "192.168.0.9";
const INTERNET: &str = "198.51.100.9";

/// Each Ingress of the host a.org is its class, its path, its Service and its annotations.
fn table(classes: Value, ingresses: &[(&str, &str, &str, Value)]) -> RouteTable {
    let class = |(name, annotations): (&String, &Value)| {
        let metadata = json!({"name": name, "annotations": annotations});
        from_value(json!({"metadata": metadata, "spec": {"controller": "minik8s.io/ingress"}})).expect("a class")
    };
    let ingress = |(class, path, service, annotations): &(&str, &str, &str, Value)| {
        let backend = json!({"service": {"name": service, "port": {"number": 80}}});
        let paths = json!([{"path": path, "pathType": "Prefix", "backend": backend}]);
        let ingress = json!({"metadata": {"namespace": "n", "name": service, "annotations": annotations},
            "spec": {"ingressClassName": class, "tls": [{"hosts": ["a.org"]}],
                "rules": [{"host": "a.org", "http": {"paths": paths}}]}});
        from_value(ingress).expect("an Ingress")
    };
    let classes = Vec::from_iter(classes.as_object().expect("classes").iter().map(class));
    let ingresses = Vec::from_iter(ingresses.iter().map(ingress));
    let environment = Environment::new(&classes, Arc::default());
    let mut table = RouteTable::default();
    add(&mut table, &ingresses, &classes, &environment, &mut Patterns::default());
    table.sorted()
}

/// The Service that gets a request, or the status of the proxy's own response.
fn outcome(table: &RouteTable, client: &str, local: &str, path: &str) -> String {
    let local: SocketAddr = local.parse().expect("an address");
    let Some(routes) = table.routes_at(local.port()) else { return "closed".to_owned() };
    let (mut request, ()) = Request::get(path).body(()).expect("a request").into_parts();
    let path = NormalPath::new(&mut request.uri).expect("a path");
    let inbound = table.inbound(local, client.parse().expect("an address"));
    match routes.listener("a.org").expect("a listener").route("a.org", inbound, &mut request, &path) {
        Err(error) => error.status().as_str().to_owned(),
        Ok(route)
            if route.rule.filters.is_unsupported || route.rule.edits.iter().any(|it| it.edits.restricts_access()) =>
        {
            "500".to_owned()
        }
        Ok(route) if route.rule.redirects_to_https && !routes.is_secure() => "308".to_owned(),
        Ok(route) => route.rule.backends[0].to.as_ref().expect("a target").service.name.clone(),
    }
}

#[test]
fn internal_class_is_served_only_where_its_annotation_says() {
    for (listen, client, local, expected) in [
        (None, LAN, "10.0.0.1:80", ["blog", "404"]),
        (Some("default"), INTERNET, "10.0.0.1:80", ["blog", "admin"]),
        (Some("source-ranges=192.168.0.0/16"), INTERNET, "10.0.0.1:443", ["blog", "404"]),
        (Some("source-ranges=192.168.0.0/16"), LAN, "10.0.0.1:443", ["wiki", "admin"]),
        (Some("addresses=10.0.0.2"), LAN, "10.0.0.1:80", ["blog", "404"]),
        (Some("addresses=10.0.0.2"), LAN, "10.0.0.2:80", ["wiki", "admin"]),
        (Some("http=8080 https=8443"), LAN, "10.0.0.1:80", ["blog", "404"]),
        (Some("http=8080 https=8443"), LAN, "10.0.0.1:8443", ["wiki", "admin"]),
        (Some("https=8443"), LAN, "10.0.0.1:8080", ["closed", "closed"]),
        (Some("http=8080 source-ranges=192.168.0.0/16"), INTERNET, "10.0.0.1:8080", ["404", "404"]),
    ] {
        let internal = listen.map_or(json!({}), |listen| json!({"minik8s.io/listen": listen}));
        let ingresses = [("external", "/", "blog"), ("internal", "/", "wiki"), ("internal", "/admin", "admin")]
            .map(|(class, path, service)| (class, path, service, json!({})));
        let table = table(json!({"external": {}, "internal": internal}), &ingresses);
        assert_eq!(["/", "/admin"].map(|path| outcome(&table, client, local, path)), expected, "{listen:?} {local}");
    }
}

#[test]
fn deleted_class_gives_its_paths_to_no_other_route() {
    let ingresses = [("minik8s", "/", "blog", json!({})), ("internal", "/admin", "admin", json!({}))];
    let beside_another = table(json!({}), &ingresses);
    assert_eq!(["/", "/admin"].map(|path| outcome(&beside_another, LAN, "10.0.0.1:80", path)), ["blog", "404"]);
    assert!(table(json!({}), &ingresses[1..]).ports.is_empty());
}

#[test]
fn refused_ingress_closes_no_route_of_a_separate_class() {
    let classes = json!({"external": {}, "internal": {"minik8s.io/listen": "source-ranges=192.168.0.0/16"}});
    let snippet = json!({"nginx.ingress.kubernetes.io/server-snippet": "access_by_lua_file a.lua;"});
    let table = table(classes, &[("external", "/", "blog", snippet), ("internal", "/", "wiki", json!({}))]);
    assert_eq!([INTERNET, LAN].map(|client| outcome(&table, client, "10.0.0.1:80", "/")), ["500", "wiki"]);
}

#[test]
fn entry_points_have_the_restrictions_of_their_class_too() {
    let classes = json!({"traefik": {"minik8s.io/listen": "addresses=10.0.0.1",
        "entrypoint.minik8s.io/web2": "http=8080", "entrypoint.minik8s.io/lan": "source-ranges=192.168.0.0/16"}});
    for (names, client, local, expected) in [
        ("web2", INTERNET, "10.0.0.1:8080", "app"),
        ("web2", INTERNET, "10.0.0.2:8080", "404"),
        ("web2", INTERNET, "10.0.0.1:80", "404"),
        ("web2,websecure", INTERNET, "10.0.0.1:443", "app"),
        ("lan", LAN, "10.0.0.1:443", "app"),
        ("lan", INTERNET, "10.0.0.1:443", "404"),
        ("unknown", INTERNET, "10.0.0.1:80", "500"),
    ] {
        let table = table(classes.clone(), &[("traefik", "/", "app", json!({ENTRY_POINTS: names}))]);
        assert_eq!(outcome(&table, client, local, "/"), expected, "{names} from {client} at {local}");
    }
}

#[test]
fn entry_point_opens_no_path_of_another_ingress() {
    let classes = json!({"traefik": {"entrypoint.minik8s.io/web2": "http=8080",
        "entrypoint.minik8s.io/websecure": "source-ranges=192.168.0.0/16"}});
    let both = json!({ENTRY_POINTS: "web,web2"});
    let ingresses = [
        ("traefik", "/", "app", both.clone()),
        ("traefik", "/admin", "admin", json!({})),
        ("traefik", "/metrics", "metrics", json!({ENTRY_POINTS: "https"})),
        ("minik8s", "/login", "a-older", json!({})),
        ("traefik", "/login", "b-newer", both),
    ];
    let table = table(classes, &ingresses);
    for (client, port, path, expected) in [
        (LAN, 8080, "/admin", "404"),
        (LAN, 443, "/admin", "admin"),
        (INTERNET, 443, "/admin", "404"),
        (INTERNET, 443, "/metrics", "404"),
        (INTERNET, 80, "/login", "a-older"),
    ] {
        assert_eq!(outcome(&table, client, &format!("10.0.0.1:{port}"), path), expected, "{client} {port} {path}");
    }
}

#[test]
fn use_regex_widens_no_path_of_a_separate_class() {
    let regex = json!({"nginx.ingress.kubernetes.io/use-regex": "true"});
    let ingresses = [("external", "/public", "blog", json!({})), ("internal", "/admin", "admin", regex)];
    let table = table(json!({"external": {}, "internal": {}}), &ingresses);
    assert_eq!(["/public", "/publicity"].map(|path| outcome(&table, INTERNET, "10.0.0.1:80", path)), ["blog", "404"]);
}

#[test]
fn host_with_acme_certificate_redirects_to_https() {
    let ingresses = [
        ("minik8s", "/", "shop", json!({"minik8s.io/acme": "true"})),
        ("minik8s", "/api", "api", json!({})),
        ("minik8s", "/plain", "plain", json!({"nginx.ingress.kubernetes.io/ssl-redirect": "false"})),
    ];
    for (is_enabled, expected) in [("true", ["308", "308", "plain"]), ("false", ["shop", "api", "plain"])] {
        let table = table(json!({"minik8s": {acme::ENABLED_ANNOTATION: is_enabled}}), &ingresses);
        assert_eq!(["/", "/api", "/plain"].map(|path| outcome(&table, LAN, "10.0.0.1:80", path)), expected);
    }
}
