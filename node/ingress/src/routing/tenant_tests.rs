//! One namespace's Ingresses and Gateways do not change how another's requests are routed.

use api::net::gateway::{CONTROLLER, Objects, Protocol};
use http::Request;
use ingress_config::hosts::{CATCH_ALL_ANNOTATION, OWNERS_ANNOTATION, SHARED_HOSTS_ANNOTATION};
use serde_json::{Value, from_value, json};

use super::{table::Route, *};

/// Builds an Ingress from `HOST/PATH` and space-separated `name=value` annotations of ingress-nginx.
fn ingress(namespace: &str, url: &str, annotations: &str) -> Value {
    let (host, path) = url.split_at(url.find('/').expect("a path"));
    let pairs = annotations.split(' ').filter_map(|pair| pair.split_once('='));
    let annotations: Value =
        pairs.map(|(name, value)| (format!("nginx.ingress.kubernetes.io/{name}"), value)).collect();
    let paths = json!([{"path": path, "pathType": "Prefix", "backend": backend()}]);
    json!({"metadata": {"namespace": namespace, "name": url, "annotations": annotations},
        "spec": {"rules": [{"host": host, "http": {"paths": paths}}]}})
}

fn backend() -> Value {
    json!({"service": {"name": "web", "port": {"number": 80}}})
}

/// Builds a table from Ingresses, oldest first. The namespace `shop` is the recorded owner of `www.shop.org`.
fn table(ingresses: &[Value], mut annotations: Value, objects: &Objects) -> RouteTable {
    annotations[OWNERS_ANNOTATION] = json!(r#"{"shop": ["www.shop.org"]}"#);
    let dated = |(ingress, year): (&Value, u32)| {
        let mut ingress = ingress.clone();
        ingress["metadata"]["creationTimestamp"] = json!(format!("{year}-01-01T00:00:00Z"));
        from_value(ingress).expect("an Ingress")
    };
    let service = json!({"spec": {"type": "ClusterIP", "ports": [{"port": 80}, {"port": 443}]}});
    let class = |name: &str, annotations: Value| {
        let spec = json!({"controller": api::net::ingress_class::CONTROLLER});
        from_value(json!({"metadata": {"name": name, "annotations": annotations}, "spec": spec})).expect("a class")
    };
    let sources = Sources {
        environment: &Default::default(),
        ingresses: &ingresses.iter().zip(2000..).map(dated).collect::<Vec<_>>(),
        classes: &[class("minik8s", annotations), class("nginx", json!({})), class("traefik", json!({}))],
        graph: GatewayGraph { objects, namespaces: &[] },
        gateway_services: &[(("tenant".to_owned(), "x".to_owned()), from_value(service).expect("a Service"))].into(),
    };
    build(&sources, &mut Patterns::default())
}

/// Builds a Gateway and an HTTPRoute in the namespace `tenant`.
fn gateway_objects(listeners: &Value, route: Value) -> Objects {
    let mut objects = Objects::new();
    for (plural, namespace, spec) in [
        ("gatewayclasses", "", json!({"controllerName": CONTROLLER})),
        ("gateways", "tenant", json!({"gatewayClassName": "x", "listeners": listeners})),
        ("httproutes", "tenant", route),
    ] {
        let object = json!({"metadata": {"namespace": namespace, "name": "x", "uid": "x"}, "spec": spec});
        objects.insert(plural.to_owned(), [((namespace.to_owned(), "x".to_owned()), Arc::new(object))].into());
    }
    objects
}

fn find<'t>(table: &'t RouteTable, port: u16, url: &str) -> Result<&'t Route, String> {
    let (host, path) = url.split_at(url.find('/').expect("a path"));
    let (request, ()) = Request::get(path).body(()).expect("a request").into_parts();
    let found = table.ports[&port].find(None, host, &request);
    found.map(|(_, route)| route).map_err(|error| error.status().as_str().to_owned())
}

/// The namespace that gets a request on both ports, or what the proxy does in its place.
fn outcome(table: &RouteTable, url: &str) -> String {
    let [http, https] = [80, 443].map(|port| match find(table, port, url) {
        Err(status) => status,
        Ok(route) if route.rule.filters.is_unsupported => "500".to_owned(),
        Ok(route) if route.rule.client_policy.is_some() => "certificate".to_owned(),
        Ok(route) => route.rule.meter.namespace().to_owned(),
    });
    assert_eq!(http, https, "{url}");
    http
}

fn assert_shop_is_unaffected(table: &RouteTable, cause: &Value) {
    let urls = ["www.shop.org/app", "WWW.shop.org./x/../app", "www.shop.org/other"];
    assert_eq!(urls.map(|url| outcome(table, url)), ["shop", "shop", "404"], "{cause}");
    let listener = table.ports[&443].listener("www.shop.org").expect("a listener");
    assert!(listener.client_policy("www.shop.org").is_none() && listener.certificate("www.shop.org").is_none());
    assert!(table.ports[&443].is_secure() && !table.ports[&80].is_secure(), "{cause}");
}

#[test]
fn ingress_cannot_take_or_disable_a_host_of_another_namespace() {
    let mut with_default = ingress("tenant", "own.org/", "");
    with_default["spec"]["defaultBackend"] = backend();
    with_default["spec"]["tls"] =
        json!([{"secretName": "s"}, {"hosts": ["*.shop.org", "www.shop.org"], "secretName": "s"}]);
    for tenant in [
        ingress("tenant", "www.shop.org/.*", "use-regex=true"),
        ingress("tenant", "www.shop.org/app", "server-snippet=x"),
        ingress("tenant", "www.shop.org/other", "auth-tls-secret=ca"),
        ingress("tenant", "www.shop.org/", "ssl-passthrough=true server-alias=own.org"),
        ingress("tenant", "www.shop.org/app", "canary=true canary-weight=100"),
        ingress("tenant", "*.shop.org/", ""),
        ingress("tenant", "/", "auth-tls-secret=ca"),
        ingress("tenant", "own.org/", "server-alias=WWW.shop.org,*.shop.org"),
        ingress("tenant", "shop.org/", "from-to-www-redirect=true"),
        with_default,
    ] {
        // The tenant's Ingress may be newer, or older and edited.
        let mut ingresses = [ingress("shop", "www.shop.org/app", ""), tenant.clone()];
        for _ in 0..2 {
            assert_shop_is_unaffected(&table(&ingresses, json!({}), &Objects::new()), &tenant);
            ingresses.reverse();
        }
    }
}

#[test]
fn ingress_makes_patterns_only_of_the_paths_of_a_host_that_it_may_use() {
    for (url, shared, expected) in
        [("www.shop.org/x", "", "404"), ("/x", "", "404"), ("www.shop.org/x", "www.shop.org", "shop")]
    {
        let own = ["www.shop.org/app", "/app"].map(|url| ingress("shop", url, ""));
        let ingresses = [&own[..], &[ingress("tenant", url, "use-regex=true")]].concat();
        let table = table(&ingresses, json!({SHARED_HOSTS_ANNOTATION: shared}), &Objects::new());
        assert_eq!(outcome(&table, "www.shop.org/APP"), expected, "{url} {shared}");
    }
}

#[test]
fn gateway_cannot_take_a_host_of_another_namespace() {
    for (protocol, listener_host, route_hosts, own) in [
        ("HTTP", "www.shop.org", json!([]), "404"),
        ("HTTP", "*.org", json!([]), "404"),
        ("HTTPS", "own.org", json!([]), "404"),
        ("HTTP", "", json!(["www.shop.org", "*.org", "own.org"]), "tenant"),
        ("HTTP", "", json!([]), "tenant"),
    ] {
        let listeners = json!([{"port": 80, "protocol": protocol, "hostname": listener_host}]);
        let route = json!({"parentRefs": [{"name": "x"}], "hostnames": route_hosts, "rules": [{}]});
        let objects = gateway_objects(&listeners, route);
        let table = table(&[ingress("shop", "www.shop.org/app", "")], json!({}), &objects);
        assert_shop_is_unaffected(&table, &listeners);
        let found = find(&table, 80, "own.org/").map(|route| route.rule.meter.namespace().to_owned());
        assert_eq!(found.unwrap_or_else(|status| status), own, "{listeners}");
    }
}

#[test]
fn route_without_a_host_gets_no_ingress_host_of_its_gateways_namespace() {
    let listeners = json!([{"port": 80, "protocol": "HTTP", "allowedRoutes": {"namespaces": {"from": "All"}}}]);
    for (namespace, expected) in [("guest", ["tenant", "404", "guest"]), ("tenant", ["tenant"; 3])] {
        let spec = json!({"parentRefs": [{"namespace": "tenant", "name": "x"}], "rules": [{}]});
        let route = json!({"metadata": {"namespace": namespace, "name": "x"}, "spec": spec});
        let mut objects = gateway_objects(&listeners, Value::Null);
        objects.insert("httproutes".to_owned(), [((namespace.to_owned(), "x".to_owned()), Arc::new(route))].into());
        let table = table(&[ingress("tenant", "own.org/app", "")], json!({}), &objects);
        let found = ["own.org/app", "own.org/other", "other.org/"].map(|url| http_outcome(&table, url));
        assert_eq!(found, expected, "{namespace}");
    }
}

/// Builds a Gateway of the namespace `tenant` with one listener, and a route of this kind in the namespace `guest`.
fn guest_route(mut listener: Value, plural: &str, hostnames: &Value) -> Objects {
    listener["allowedRoutes"] = json!({"namespaces": {"from": "All"}});
    let spec = json!({"parentRefs": [{"namespace": "tenant", "name": "x"}], "hostnames": hostnames, "rules": [{}]});
    let route = json!({"metadata": {"namespace": "guest", "name": "x"}, "spec": spec});
    let mut objects = gateway_objects(&json!([listener]), Value::Null);
    objects.insert(plural.to_owned(), [(("guest".to_owned(), "x".to_owned()), Arc::new(route))].into());
    objects
}

fn http_outcome(table: &RouteTable, url: &str) -> String {
    find(table, 80, url).map_or_else(|status| status, |route| route.rule.meter.namespace().to_owned())
}

#[test]
fn listener_with_a_hostname_passes_on_no_ingress_host() {
    let ingresses = [ingress("tenant", "a.own.org/app", "")];
    for (hostname, route_hosts, shared, expected) in [
        ("a.own.org", json!([]), "", [false, false]),
        ("a.own.org", json!([]), "a.own.org", [true, false]),
        ("b.own.org", json!([]), "", [false, true]),
        ("*.own.org", json!([]), "", [false, true]),
        ("*.own.org", json!(["*.own.org"]), "", [false, true]),
        ("*.own.org", json!(["a.own.org", "b.own.org"]), "", [false, true]),
    ] {
        let build = |listener, plural| {
            table(&ingresses, json!({SHARED_HOSTS_ANNOTATION: shared}), &guest_route(listener, plural, &route_hosts))
        };
        let http = build(json!({"port": 80, "protocol": "HTTP", "hostname": hostname}), "httproutes");
        let tls = json!({"port": 443, "protocol": "TLS", "hostname": hostname, "tls": {"mode": "Passthrough"}});
        let tls = build(tls, "tlsroutes");
        for (host, expected) in ["a.own.org", "b.own.org"].into_iter().zip(expected) {
            let stream = tls.ports[&443].listener(host).and_then(|listener| listener.stream_route(host).1);
            let gets_stream = stream.is_some_and(|rule| rule.meter.namespace() == "guest");
            let gets_request = http_outcome(&http, &format!("{host}/other")) == "guest";
            // A TLS listener cannot share a host.
            let expected = [expected, expected && host != "a.own.org"];
            assert_eq!([gets_request, gets_stream], expected, "{host} at {hostname} with {route_hosts}");
        }
    }
}

/// Builds a route of the Gateway in `tenant` with these path prefixes.
fn route_with_paths(hostnames: &[&str], paths: &[&str]) -> Value {
    let matches = Vec::from_iter(paths.iter().map(|path| json!({"path": {"value": path}})));
    json!({"parentRefs": [{"name": "x"}], "hostnames": hostnames, "rules": [{"matches": matches}]})
}

fn https_listener(hostname: &str) -> Value {
    json!({"name": "tls", "port": 443, "protocol": "HTTPS", "hostname": hostname,
        "tls": {"certificateRefs": [{"name": "gateway"}]}})
}

#[test]
fn listener_with_a_hostname_merges_its_paths_with_those_of_ingresses() {
    let ingresses = [ingress("tenant", "a.own.org/admin", ""), ingress("tenant", "/any", "")];
    let urls = ["/admin", "//admin", "/admin/api", "/any", "/other"].map(|path| format!("a.own.org{path}"));
    for (hostname, route_hosts, paths, expected) in [
        ("a.own.org", &[][..], &["/", "/admin", "/admin/api"][..], "Ingress Ingress route route route"),
        ("a.own.org", &["*.own.org"], &["/"], "Ingress Ingress Ingress route route"),
        ("a.own.org", &["b.org"], &["/"], "Ingress Ingress Ingress Ingress 404"),
        ("*.own.org", &[], &["/", "/admin/api"], "Ingress Ingress Ingress route route"),
        ("*.own.org", &["a.own.org"], &["/", "/admin/api"], "Ingress Ingress route route route"),
        ("*.own.org", &["*.own.org"], &["/"], "Ingress Ingress Ingress 404 404"),
    ] {
        let plain = json!({"name": "web", "port": 80, "protocol": "HTTP", "hostname": hostname});
        let objects = gateway_objects(&json!([plain, https_listener(hostname)]), route_with_paths(route_hosts, paths));
        let table = table(&ingresses, json!({}), &objects);
        for port in [80, 443] {
            let kind = |route: &Route| if route.rule.is_of_route { "route" } else { "Ingress" }.to_owned();
            let found = urls.each_ref().map(|url| find(&table, port, url).map_or_else(|status| status, kind));
            assert_eq!(found.join(" "), expected, "{hostname}:{port} {route_hosts:?}");
        }
        assert!(table.host_conflicts.is_empty());
    }
}

#[test]
fn listener_with_a_hostname_keeps_the_certificates_of_an_ingress() {
    let mut own = ingress("tenant", "a.own.org/admin", "auth-tls-secret=ca");
    own["spec"]["tls"] = json!([{"hosts": ["a.own.org"], "secretName": "own"}]);
    let objects = gateway_objects(&json!([https_listener("*.own.org")]), route_with_paths(&[], &["/"]));
    let table = table(&[own], json!({}), &objects);
    for (host, expected) in [("a.own.org", true), ("b.own.org", false)] {
        let listener = table.ports[&443].listener(host).expect("a listener");
        assert_eq!(
            [listener.client_policy(host).is_some(), listener.ingress_certificate(host).is_some()],
            [expected; 2]
        );
    }
    assert_eq!(outcome(&table, "a.own.org/admin"), "certificate");
    assert!(table.ports[&443].http_listener(Some("other.org"), "a.own.org").is_err());
}

#[test]
fn listener_that_cannot_share_a_host_with_an_ingress_fails_closed() {
    let tls = json!({"port": 443, "protocol": "TLS", "hostname": "*.own.org", "tls": {"mode": "Passthrough"}});
    let https = https_listener("*.own.org");
    for (listener, validates, annotations, expected) in [
        (&tls, false, "", Protocol::Https),
        (&https, false, "ssl-passthrough=true", Protocol::TlsPassthrough),
        (&https, true, "", Protocol::Https),
        (&https, true, "ssl-passthrough=true", Protocol::Https),
    ] {
        let mut objects = gateway_objects(&json!([listener]), route_with_paths(&[], &["/"]));
        for gateway in objects.get_mut("gateways").expect("gateways").values_mut().filter(|_| validates) {
            let validation = json!({"caCertificateRefs": [{"group": "", "kind": "ConfigMap", "name": "ca"}]});
            Arc::make_mut(gateway)["spec"]["tls"] = json!({"frontend": {"default": {"validation": validation}}});
        }
        let table = table(&[ingress("tenant", "a.own.org/", annotations)], json!({}), &objects);
        let found = table.ports[&443].listener("a.own.org").expect("a listener");
        assert_eq!((found.stream_route("a.own.org").0, found.frontend_validation.is_some()), (expected, validates));
        assert!(table.ports[&443].listener("b.own.org").is_some_and(|it| it.gateway_namespace.is_some()));
        assert!(matches!(&table.host_conflicts[..], [(_, message)] if message.contains("a.own.org")), "{listener}");
    }
}

#[test]
fn deleted_class_gives_its_host_to_no_wider_route_of_the_namespace() {
    let mut internal = ingress("tenant", "adm.own.org/", "");
    internal["spec"]["ingressClassName"] = "deleted".into();
    let mut with_default = ingress("tenant", "other.org/", "");
    with_default["spec"]["defaultBackend"] = backend();
    let urls = ["adm.own.org/", "www.own.org/"];
    for (other, expected) in [
        (ingress("tenant", "*.own.org/", ""), ["404", "tenant"]),
        (ingress("tenant", "/", ""), ["404", "tenant"]),
        (with_default, ["404", "tenant"]),
        (ingress("shop", "*.own.org/", ""), ["shop", "shop"]),
    ] {
        let table = table(&[internal.clone(), other.clone()], json!({}), &Objects::new());
        assert_eq!(urls.map(|url| outcome(&table, url)), expected, "{other}");
    }
    for hostname in ["", "*.org"] {
        let listeners = json!([{"port": 80, "protocol": "HTTP", "hostname": hostname}]);
        let objects = gateway_objects(&listeners, route_with_paths(&[], &["/"]));
        let ingresses = [internal.clone()];
        let table = table(&ingresses, json!({}), &objects);
        assert_eq!(urls.map(|url| http_outcome(&table, url)), ["404", "tenant"], "{hostname}");
    }
}

#[test]
fn wildcard_listener_of_a_catch_all_takes_no_host_and_keeps_those_of_its_routes() {
    let listener = json!({"port": 80, "protocol": "HTTP", "hostname": "*.org"});
    let objects = guest_route(listener, "httproutes", &json!(["www.shop.org", "guest.org", "*.org"]));
    let ingresses = [ingress("shop", "www.shop.org/app", ""), ingress("late", "guest.org/", "")];
    let table = table(&ingresses, json!({CATCH_ALL_ANNOTATION: "tenant"}), &objects);
    let urls = ["www.shop.org/app", "www.shop.org/other", "guest.org/", "free.org/"];
    assert_eq!(urls.map(|url| http_outcome(&table, url)), ["shop", "404", "guest", "guest"]);
}

#[test]
fn wildcard_gets_the_other_paths_of_a_host_only_as_in_traefik_and_within_a_namespace() {
    let (catch_all, shared) = (json!({CATCH_ALL_ANNOTATION: "tenant"}), json!({SHARED_HOSTS_ANNOTATION: "*.shop.org"}));
    for (class, namespace, sharing, expected) in [
        ("minik8s", "shop", json!({}), "404"),
        ("nginx", "shop", json!({}), "404"),
        ("traefik", "shop", json!({}), "shop"),
        ("traefik", "tenant", catch_all, "404"),
        ("traefik", "tenant", shared, "404"),
    ] {
        let mut ingresses =
            [ingress("shop", "www.shop.org/app", "server-alias=m.shop.org"), ingress(namespace, "*.shop.org/", "")];
        ingresses[0]["spec"]["ingressClassName"] = class.into();
        let table = table(&ingresses, sharing, &Objects::new());
        let urls = ["www.shop.org/app", "www.shop.org/other", "m.shop.org/other", "free.shop.org/other"];
        assert_eq!(urls.map(|url| outcome(&table, url)), ["shop", expected, expected, namespace], "{class}");
    }
}

#[test]
fn path_of_a_wildcard_does_not_go_on_to_a_route_without_a_host() {
    let ingresses = ["www.shop.org/api", "*.shop.org/admin", "/"].map(|url| ingress("shop", url, ""));
    let table = table(&ingresses, json!({}), &Objects::new());
    assert_eq!(["www.shop.org/admin", "www.shop.org/other"].map(|url| outcome(&table, url)), ["404", "shop"]);
}

#[test]
fn alias_of_a_route_without_a_host_leads_to_no_other_namespace() {
    let ingresses = [ingress("shop", "/", "server-alias=www.shop.org"), ingress("tenant", "/login", "")];
    let table = table(&ingresses, json!({SHARED_HOSTS_ANNOTATION: "_"}), &Objects::new());
    assert_eq!(["www.shop.org/login", "free.org/login"].map(|url| outcome(&table, url)), ["shop", "tenant"]);
}

#[test]
fn certificate_without_a_host_serves_only_hosts_that_nobody_routes() {
    let mut tenant = ingress("tenant", "own.org/", "");
    tenant["spec"]["tls"] = json!([{"secretName": "any"}]);
    let table = table(&[ingress("shop", "www.shop.org/", ""), tenant], json!({}), &Objects::new());
    for (host, expected) in [("unknown.org", true), ("www.shop.org", false)] {
        let listener = table.ports[&443].listener(host).expect("a listener");
        assert_eq!(listener.certificate_if_unrouted(host).is_some(), expected, "{host}");
    }
}

#[test]
fn ingress_does_not_replace_the_certificate_of_a_gateway_for_unrouted_hosts() {
    let listeners = json!([{"port": 443, "protocol": "HTTPS", "tls": {"certificateRefs": [{"name": "gateway"}]}}]);
    let route = json!({"parentRefs": [{"name": "x"}], "hostnames": ["own.org"], "rules": [{}]});
    let objects = gateway_objects(&listeners, route);
    for entry in [json!({"secretName": "any"}), json!({"hosts": ["*.org"], "secretName": "any"})] {
        let mut shop = ingress("shop", "www.shop.org/", "");
        shop["spec"]["tls"] = json!([entry]);
        let table = table(&[shop], json!({}), &objects);
        let listener = table.ports[&443].listener("unknown.org").expect("a listener");
        let expected = ("tenant".to_owned(), "gateway".to_owned());
        assert_eq!(listener.certificate_if_unrouted("unknown.org"), Some(&expected), "{entry}");
    }
}

#[test]
fn newer_ingress_does_not_disable_an_older_route_of_a_shared_host() {
    for (url, annotations, other) in [
        ("www.shop.org/app", "server-snippet=x", "500"),
        ("www.shop.org/other", "auth-tls-secret=ca", "certificate"),
        ("www.shop.org/other", "", "tenant"),
    ] {
        let ingresses = [ingress("shop", "www.shop.org/app", ""), ingress("tenant", url, annotations)];
        let table = table(&ingresses, json!({SHARED_HOSTS_ANNOTATION: "www.shop.org"}), &Objects::new());
        assert_eq!(["www.shop.org/app", "www.shop.org/other"].map(|url| outcome(&table, url)), ["shop", other]);
    }
}

#[test]
fn routes_without_a_host_serve_their_own_namespace_or_all_of_a_catch_all() {
    let ingresses = [
        ingress("errors", "/", ""),
        ingress("shop", "www.shop.org/app", ""),
        ingress("blog", "blog.org/app", ""),
        ingress("blog", "/own", ""),
    ];
    let urls = ["www.shop.org/own", "blog.org/own", "unknown.org/own"];
    for (catch_all, expected) in [("", ["404", "blog", "errors"]), ("errors", ["errors", "blog", "errors"])] {
        let table = table(&ingresses, json!({CATCH_ALL_ANNOTATION: catch_all}), &Objects::new());
        assert_eq!(urls.map(|url| outcome(&table, url)), expected);
    }
}

#[test]
fn aliases_add_no_routes() {
    let aliases: String = (0..63).map(|index| format!("{index}.own.org,")).collect();
    let aliased = ingress("tenant", "own.org/a", &format!("server-alias={aliases}*.any.org"));
    let [without, with] = [ingress("tenant", "own.org/a", ""), aliased]
        .map(|first| table(&[first, ingress("tenant", "own.org/b", "")], json!({}), &Objects::new()));
    assert_eq!(with.meters().count(), without.meters().count());
    let urls = ["7.own.org/b", "x.any.org/b", "y.x.any.org/b"];
    assert_eq!(urls.map(|url| outcome(&with, url)), ["tenant", "tenant", "404"]);
}

#[test]
fn ingress_beyond_a_limit_of_its_namespace_fails_closed() {
    let mut large = ingress("tenant", "own.org/admin", "");
    large["spec"]["tls"] = (0..=5000).map(|index| json!({"secretName": index.to_string()})).collect();
    let ingresses = [ingress("tenant", "own.org/", ""), large, ingress("shop", "www.shop.org/app", "")];
    let table = table(&ingresses, json!({}), &Objects::new());
    let urls = ["own.org/", "own.org/admin", "www.shop.org/app"];
    assert_eq!(urls.map(|url| outcome(&table, url)), ["tenant", "500", "shop"]);
    assert!(table.certificates().is_empty());
    assert!(matches!(&table.over_limit[..], [(_, message)] if message.contains("5000 TLS Secrets")));
}

#[test]
fn refused_ingresses_add_a_bounded_number_of_routes_and_fail_closed() {
    let urls = ["own.org/admin/0", "a.own.org/admin/0", "b.own.org/", "shared.org/admin/0", "shared.org/shop"];
    for (extra_hosts, copies, max_meters, expected) in [
        (0, 1, 30, ["500", "500", "tenant", "500", "shop"]),
        (0, 2, 30, ["500", "500", "tenant", "500", "shop"]),
        (6_000, 1, 10_030, ["500", "500", "500", "500", "shop"]),
    ] {
        let mut large = ingress("tenant", "own.org/admin/0", "denylist-source-range=0.0.0.0/0");
        large["spec"]["tls"] = (0..=5000).map(|index| json!({"secretName": index.to_string()})).collect();
        let path = |index| json!({"path": format!("/admin/{index}"), "pathType": "Prefix", "backend": backend()});
        let paths: Vec<Value> = (0..400).map(path).collect();
        let rules = ["own.org", "a.own.org", "shared.org"].map(|host| json!({"host": host, "http": {"paths": paths}}));
        let extra = (0..extra_hosts).map(|index| json!({"host": format!("{index}.extra.org")}));
        large["spec"]["rules"] = rules.into_iter().chain(extra).collect();
        let open = ["own.org/admin", "*.own.org/", "shared.org/"].map(|url| ingress("tenant", url, ""));
        let mut ingresses = Vec::from(open);
        ingresses.push(ingress("shop", "shared.org/shop", ""));
        ingresses.push(ingress("tenant", "aliased.org/", "server-alias=a.own.org"));
        ingresses.extend(vec![large; copies]);
        let table = table(&ingresses, json!({SHARED_HOSTS_ANNOTATION: "shared.org"}), &Objects::new());
        assert_eq!(urls.map(|url| outcome(&table, url)), expected, "{extra_hosts} {copies}");
        // A route has a meter on each port, and so has its backend.
        assert!(table.meters().count() <= max_meters, "{extra_hosts} {copies}");
        assert_eq!(table.over_limit.len(), copies);
    }
}
