//! Annotations that restrict access to an Ingress (guards) are enforced or fail closed.

use http::Request;
use serde_json::{Value, from_value, json};

use super::{tests::add, *};

const MIDDLEWARES: &str = "traefik.ingress.kubernetes.io/router.middlewares";
const ENTRY_POINTS: &str = "traefik.ingress.kubernetes.io/router.entrypoints";
const IGNORE: &str = "ingress.minik8s.io/ignore-annotations";

fn path(path: &str, path_type: &str, service: &str) -> Value {
    json!({"path": path, "pathType": path_type, "backend": {"service": {"name": service, "port": {"number": 80}}}})
}

/// Builds the table for Ingresses of the host `a.org`, given as annotations and paths, the oldest first.
fn table(ingresses: &[(Value, Vec<Value>)]) -> RouteTable {
    let ingress = |(index, (annotations, paths)): (usize, &(Value, Vec<Value>))| {
        let ingress = json!({"metadata": {"name": format!("i{index}"), "annotations": annotations},
            "spec": {"rules": [{"host": "a.org", "http": {"paths": paths}}]}});
        Arc::new(from_value(ingress).expect("an ingress"))
    };
    let mut table = RouteTable::default();
    add(&mut table, &ingresses.iter().enumerate().map(ingress).collect::<Vec<_>>(), &[]);
    table.sorted()
}

/// An unguarded Ingress for `/`, and a newer one for `/admin` with these annotations.
fn table_with_admin_route(annotations: Value) -> RouteTable {
    table(&[(json!({}), vec![path("/", "Prefix", "open")]), (annotations, vec![path("/admin", "Prefix", "admin")])])
}

/// The Service that gets a request on ports 80 and 443, or the status code of the proxy's own response.
fn outcomes(table: &RouteTable, path: &str) -> [String; 2] {
    let (request, ()) = Request::get(path).body(()).expect("a request").into_parts();
    [80, 443].map(|port| match table.ports[&port].find(None, "a.org", &request) {
        Err(error) => error.status().as_str().to_owned(),
        Ok((_, route)) if route.rule.filters.is_unsupported => "500".to_owned(),
        Ok((_, route)) if route.rule.redirects_to_https && port == 80 => "308".to_owned(),
        Ok((_, route)) => route.rule.backends[0].to.as_ref().expect("a target").service.name.clone(),
    })
}

#[test]
fn unsupported_guard_fails_closed_unless_ignored_by_name() {
    for (name, value) in [
        (MIDDLEWARES, "default-login@kubernetescrd"),
        (ENTRY_POINTS, "internal"),
        ("traefik.ingress.kubernetes.io/router.tls", "yes please"),
        ("traefik.ingress.kubernetes.io/router.tls.options", "default-mtls@kubernetescrd"),
        ("traefik.ingress.kubernetes.io/whitelist-source-range", "10.0.0.0/8"),
        ("hub.traefik.io/access-control-policy", "staff"),
        ("nginx.ingress.kubernetes.io/configuration-snippet", "auth_basic staff;"),
        ("nginx.ingress.kubernetes.io/server-snippet", "auth_basic staff;"),
        ("nginx.ingress.kubernetes.io/enable-modsecurity", "true"),
        ("nginx.ingress.kubernetes.io/auth-type", "basic"),
        ("nginx.ingress.kubernetes.io/auth-tls-verify-client", "on"),
        ("nginx.ingress.kubernetes.io/whitelist-source-ranges", "10.0.0.0/8"),
        ("ingress.kubernetes.io/auth-type", "basic"),
        ("nginx.org/basic-auth-secret", "users"),
        ("nginx.com/jwt-key", "key"),
        ("haproxy.org/allow-list", "none"),
        ("haproxy.org/client-ca", "default/ca"),
        ("haproxy-ingress.github.io/config-backend", "http-request deny"),
        ("haproxy.router.openshift.io/ip_whitelist", "10.0.0.0/8"),
        ("konghq.com/plugins", "key-auth"),
        ("konghq.com/headers.x-key", "secret"),
        ("k8s.apisix.apache.org/blocklist-source-range", "10.0.0.0/8"),
        ("alb.ingress.kubernetes.io/inbound-cidrs", "10.0.0.0/8"),
        ("alb.ingress.kubernetes.io/scheme", "internal"),
        ("ingress.pomerium.io/allowed_domains", "[a.org]"),
        ("zalando.org/skipper-filter", "basicAuth()"),
        ("nginx.ingress.kubernetes.io/limit-rpm", "2r/m"),
        ("haproxy.org/invented-later", "true"),
    ] {
        let closed = table_with_admin_route(json!({name: value}));
        assert_eq!(outcomes(&closed, "/admin/x"), ["500"; 2], "{name}");
        assert_eq!(outcomes(&closed, "//admin"), ["500"; 2], "{name}");
        assert_eq!(outcomes(&closed, "/other"), ["open"; 2], "{name}");
        let ignored = table_with_admin_route(json!({name: value, IGNORE: format!("other, {name}")}));
        assert_eq!(outcomes(&ignored, "/admin"), ["admin"; 2], "{name}");
        let other_ignored = table_with_admin_route(json!({name: value, IGNORE: "true"}));
        assert_eq!(outcomes(&other_ignored, "/admin"), ["500"; 2], "{name}");
    }
}

#[test]
fn annotations_that_restrict_nothing_are_served() {
    for (name, value) in [
        (MIDDLEWARES, ""),
        ("traefik.ingress.kubernetes.io/router.priority", "100"),
        ("traefik.ingress.kubernetes.io/router.tls", "false"),
        ("nginx.ingress.kubernetes.io/enable-modsecurity", "false"),
        ("nginx.ingress.kubernetes.io/auth-realm", "Staff"),
        ("nginx.ingress.kubernetes.io/limit-whitelist", "10.0.0.0/8"),
        ("nginx.ingress.kubernetes.io/cors-allow-headers", "Authorization"),
        ("alb.ingress.kubernetes.io/auth-type", "none"),
        ("alb.ingress.kubernetes.io/scheme", "internet-facing"),
        ("konghq.com/strip-path", "true"),
        ("cert-manager.io/private-key-rotation-policy", "Always"),
        ("gethomepage.dev/widget.auth", "x"),
    ] {
        assert_eq!(outcomes(&table_with_admin_route(json!({name: value})), "/admin"), ["admin"; 2], "{name}");
    }
}

#[test]
fn excluded_port_does_not_fall_through() {
    for (name, value, expected) in [
        (ENTRY_POINTS, "websecure", ["404", "admin"]),
        (ENTRY_POINTS, "internal, websecure", ["404", "admin"]),
        (ENTRY_POINTS, "web", ["admin", "404"]),
        (ENTRY_POINTS, "web,websecure", ["admin", "admin"]),
        ("traefik.ingress.kubernetes.io/router.tls", "true", ["404", "admin"]),
        ("kubernetes.io/ingress.allow-http", "false", ["404", "admin"]),
        ("konghq.com/protocols", "https", ["404", "admin"]),
        ("nginx.ingress.kubernetes.io/force-ssl-redirect", "yes", ["308", "admin"]),
        ("ingress.kubernetes.io/force-ssl-redirect", "true", ["308", "admin"]),
        ("traefik.ingress.kubernetes.io/router.entryPoints", "websecure", ["404", "admin"]),
    ] {
        assert_eq!(outcomes(&table_with_admin_route(json!({name: value})), "/admin"), expected, "{name}: {value}");
    }
    let one_per_port = table(&[
        (json!({ENTRY_POINTS: "web", MIDDLEWARES: "redirect@file"}), vec![path("/", "Prefix", "plain")]),
        (json!({ENTRY_POINTS: "websecure"}), vec![path("/", "Prefix", "secure")]),
    ]);
    assert_eq!(outcomes(&one_per_port, "/"), ["500", "secure"]);
}

#[test]
fn refused_path_does_not_fall_through() {
    let bucket = json!({"path": "/admin", "pathType": "Prefix", "backend": {"resource": {"kind": "B", "name": "b"}}});
    for (guarded, request) in [
        (path("/", "Prefix", "admin"), "/"),
        (path("/admin", "ImplementationSpecific", "admin"), "/administrator"),
        (path("/admin/*", "ImplementationSpecific", "admin"), "/admin/users"),
        (bucket, "/admin"),
    ] {
        let open = (json!({}), vec![path("/", "Prefix", "open")]);
        let table = table(&[open, (json!({"nginx.ingress.kubernetes.io/auth-type": "basic"}), vec![guarded])]);
        assert_eq!(outcomes(&table, request), ["500"; 2], "{request}");
    }
}

#[test]
fn backend_that_is_no_service_does_not_fall_through() {
    let bucket = json!({"path": "/admin", "pathType": "Prefix", "backend": {"resource": {"kind": "B", "name": "b"}}});
    let table = table(&[(json!({}), vec![path("/", "Prefix", "open"), bucket])]);
    assert_eq!(outcomes(&table, "/admin"), ["500"; 2]);
}

#[test]
fn path_fails_closed_only_if_priorities_give_its_requests_to_a_shorter_one() {
    const PRIORITY: &str = "traefik.ingress.kubernetes.io/router.priority";
    for (text, priority, expected) in [("/admin", "1000", "admin"), ("/admin", "10", "500"), ("/", "10", "root")] {
        let root = (json!({PRIORITY: "100"}), vec![path("/", "Prefix", "root")]);
        let table = table(&[(json!({PRIORITY: priority}), vec![path(text, "Prefix", "admin")]), root]);
        assert_eq!(outcomes(&table, "/admin"), [expected; 2], "{text} {priority}");
    }
}

#[test]
fn undecodable_path_does_not_fall_through() {
    let guarded = (json!({MIDDLEWARES: "login@file"}), vec![path("/café", "Prefix", "admin")]);
    let table = table(&[(json!({}), vec![path("/", "Prefix", "open")]), guarded]);
    assert_eq!(outcomes(&table, "/caf%C3%A9/%ff"), ["500"; 2]);
    assert_eq!(outcomes(&table, &format!("/caf%C3%A9/{}", "|".repeat(30_000))), ["414"; 2]);
}

#[test]
fn conflicting_allowlists_fail_closed() {
    let annotations = json!({"nginx.ingress.kubernetes.io/whitelist-source-range": "0.0.0.0/0",
        "nginx.ingress.kubernetes.io/allowlist-source-range": "10.0.0.0/8"});
    assert_eq!(outcomes(&table_with_admin_route(annotations), "/admin"), ["500"; 2]);
}

/// The limit falls back to 1 MiB, the default of ingress-nginx.
#[test]
fn invalid_body_size_is_still_a_limit() {
    let table = table_with_admin_route(json!({"nginx.ingress.kubernetes.io/proxy-body-size": "8MB"}));
    let (request, ()) = Request::get("/admin").body(()).expect("a request").into_parts();
    let (_, route) = table.ports[&80].find(None, "a.org", &request).expect("a route");
    assert_eq!(route.rule.limits.body_size, Some(1 << 20));
}

/// An Ingress is refused if the size of its annotations times the number of its paths is too large.
#[test]
fn annotations_times_paths_is_bounded() {
    let paths: Vec<Value> = (0..200).map(|n| path(&format!("/{n}"), "Prefix", &format!("s{n}"))).collect();
    let annotations = json!({"nginx.ingress.kubernetes.io/denylist-source-range": "10.0.0.0/8,".repeat(10_000)});
    assert_eq!(outcomes(&table(&[(annotations, paths)]), "/7"), ["500"; 2]);
}

/// The first pattern exceeds the compilation budget, so the requests that it may match fail.
#[test]
fn compiled_patterns_are_bounded() {
    let annotations = json!({"nginx.ingress.kubernetes.io/use-regex": "true"});
    let paths = [r"/a\pL{1,100}", "/0/[^/]{1,64}$"].map(|pattern| path(pattern, "ImplementationSpecific", "web"));
    let table = table(&[(annotations, paths.into())]);
    assert_eq!([outcomes(&table, "/ab"), outcomes(&table, "/0/a")], [["500"; 2], ["web"; 2]]);
}

#[test]
fn path_adds_no_cookie_attributes() {
    let annotations = json!({"nginx.ingress.kubernetes.io/affinity": "cookie"});
    let table = table(&[(annotations, vec![path("/a;Domain=org", "Exact", "web")])]);
    let (request, ()) = Request::get("/a;Domain=org").body(()).expect("a request").into_parts();
    let (_, route) = table.ports[&80].find(None, "a.org", &request).expect("a route");
    let cookie = route.rule.backends[0].to.as_ref().and_then(|to| to.cookie.as_ref()).expect("a cookie");
    assert_eq!(cookie.path, None);
}

#[test]
fn guard_applies_to_characters_that_requests_must_escape() {
    let allowlist = "nginx.ingress.kubernetes.io/allowlist-source-range";
    for (annotations, expected) in [
        (json!({allowlist: "10.0.0.0/8"}), "admin"),
        (json!({allowlist: "10.0.0.0/8", "nginx.ingress.kubernetes.io/use-regex": "true"}), "admin"),
        (json!({MIDDLEWARES: "login"}), "500"),
    ] {
        let guarded = (annotations, vec![path("/a <b>`", "ImplementationSpecific", "admin")]);
        let table = table(&[(json!({}), vec![path("/", "Prefix", "open")]), guarded]);
        for request in ["/a%20%3Cb%3E%60", "/%61%20%3cb%3e%60/c"] {
            assert_eq!(outcomes(&table, request), [expected; 2], "{request}");
        }
    }
}
