//! Ingress conformance, following the features of the upstream suite: paths, hosts with TLS, the default backend,
//! classes and load balancing.
//! <https://github.com/kubernetes-sigs/ingress-controller-conformance>

use std::{collections::BTreeSet, fs};

use anyhow::{Result, ensure};
use e2e::{Cluster, wait::seconds};
use serde_json::{Value, json};

/// Each Service targets one port of both pods, counting from 8000. `rest` is the default backend.
const SERVICES: [&str; 7] = ["exact", "foo", "aaa", "aaa-bbb", "wild", "named", "rest"];

/// Host, path, path type and Service.
const RULES: [(&str, &str, &str, &str); 10] = [
    ("exact", "/foo", "Exact", "exact"),
    ("prefix", "/foo", "Prefix", "foo"),
    ("prefix", "/aaa/bbb", "Prefix", "aaa-bbb"),
    ("prefix", "/aaa", "Prefix", "aaa"),
    ("mixed", "/foo", "Prefix", "foo"),
    ("mixed", "/foo", "Exact", "exact"),
    ("slash", "/aaa/bbb/", "Prefix", "aaa-bbb"),
    ("slash", "/foo/", "Exact", "exact"),
    ("*.foo.com", "/", "Prefix", "wild"),
    ("foo.bar.com", "/", "Prefix", "named"),
];

/// Request URLs, each with the Service that must respond, if any.
const CASES: [(&str, Option<&str>); 22] = [
    ("http://exact/foo", Some("exact")),
    ("http://exact/foo/", None),
    ("http://exact/FOO", None),
    ("http://exact/bar", None),
    ("http://prefix/foo", Some("foo")),
    ("http://prefix/foo/", Some("foo")),
    ("http://prefix/FOO", None),
    ("http://prefix/aaa/bbb", Some("aaa-bbb")),
    ("http://prefix/aaa/bbb/ccc", Some("aaa-bbb")),
    ("http://prefix/aaa/ccc", Some("aaa")),
    ("http://prefix/aaaccc", None),
    ("http://mixed/foo", Some("exact")),
    ("http://slash/aaa/bbb", Some("aaa-bbb")),
    ("http://slash/aaa/bbb/", Some("aaa-bbb")),
    ("http://slash/foo", None),
    ("https://foo.bar.com/", Some("named")),
    ("http://subdomain.bar.com/", None),
    ("http://bar.foo.com/", Some("wild")),
    ("http://bar.foo.com/a?b=c", Some("wild")),
    ("http://baz.bar.foo.com/", None),
    ("http://foo.com/", None),
    ("http://other-class/", None),
];

/// A backend on port 9 that upgrades to a protocol in which it sends a greeting and then echoes.
/// Its Service and host are named `switch`, for "101 Switching Protocols".
const UPGRADE_BACKEND: &str = r"while read -r line && [ ${#line} -gt 1 ]; do :; done
    printf 'HTTP/1.1 101 Go\r\nconnection: upgrade\r\nupgrade: echo\r\n\r\nhello\n'; cat";

#[test]
fn ingress_routing_is_conformant() -> Result<()> {
    let cluster = Cluster::start("ingresses", &["a"])?;
    deploy(&cluster)?;
    let (node, ca) = (&cluster.workers[0].host.address, cluster.path("tls.crt"));
    let curl = |args: &str| {
        cluster.client_host.sh(&format!("curl -sSi -m 10 --cacert {} --connect-to ::{node}: {args}", ca.display()))
    };
    cluster.wait("responses from both pods", seconds(60), || {
        let responses = curl("'https://foo.bar.com/[1-8]'")?;
        let pods: BTreeSet<&str> = responses.split_whitespace().filter(|word| word.starts_with("web-")).collect();
        Ok((pods.len() == 2).then_some(()))
    })?;
    for (url, service) in CASES {
        let target = url.split_once("//").unwrap_or_default().1;
        let expected = service.map_or(" 404 ".to_owned(), |service| format!("{service} GET {target} HTTP/1.1 curl/"));
        let response = cluster.wait("endpoints", seconds(20), || served(curl(&format!("'{url}'"))?))?;
        ensure!(response.contains(&expected), "{url} is not answered with {expected:?}:\n{response}");
    }
    let status_ip =
        |name: &str| cluster.kubectl(&["get", "ingress", name, "-o=jsonpath={.status.loadBalancer.ingress[*].ip}"]);
    cluster.wait("address of the ingress", seconds(20), || Ok((status_ip("rules")? == *node).then_some(())))?;
    ensure!(status_ip("other-class")?.is_empty(), "an Ingress of another class got an address");

    // The `switch` backend responds with 101 even to a request that asks for no upgrade.
    let unrequested = cluster.wait("endpoints", seconds(20), || served(curl("http://switch/")?))?;
    ensure!(unrequested.starts_with("HTTP/1.1 502"), "an unrequested upgrade was passed on: {unrequested}");
    let script = format!(
        r#"exec 3<>/dev/tcp/{node}/80; printf "GET / HTTP/1.1\r\nhost: switch\r\nconnection: upgrade\r\nupgrade: echo\r\n\r\n" >&3
           while read -r line <&3 && [ "$line" != hello ]; do echo $line; done; echo again >&3; head -1 <&3"#
    );
    let received = cluster.client_host.sh(&format!("timeout 20 bash -c '{script}'"))?;
    ensure!(received.starts_with("HTTP/1.1 101 Go") && received.ends_with("\nagain\n"), "{received}");

    cluster.apply(&ingress("rest", json!({"defaultBackend": backend("rest")})).to_string())?;
    cluster.wait("default backend", seconds(20), || Ok(curl("http://any/")?.contains(" 200 ").then_some(())))?;
    for (method, target) in [("GET", "my-host/sub-path"), ("POST", "some-host/"), ("PUT", "a/b"), ("DELETE", "a/b")] {
        let response = curl(&format!("-X {method} http://{target}"))?;
        let expected =
            ["Content-Length: ", "Content-Type: ", "Date: ", "Server: ", &format!("rest {method} {target} ")];
        ensure!(expected.iter().all(|part| response.contains(part)), "{method} {target}:\n{response}");
    }
    Ok(())
}

#[test]
fn ingress_follows_the_host_ports_of_other_nodes_and_its_class() -> Result<()> {
    let cluster = Cluster::start("ingress-host-ports", &["a", "b"])?;
    let (a, b) = (&cluster.workers[0].host.address, &cluster.workers[1].host.address);
    let pod = |namespace: &str, host_port: u16| {
        let ports = json!([{"containerPort": 80, "hostPort": host_port}]);
        let command = ["sh", "-c", "mkdir -p /tmp/www; echo ok >/tmp/www/index.html; exec httpd -f -h /tmp/www"];
        json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "web", "namespace": namespace},
            "spec": {"nodeName": "b",
                "containers": [{"name": "c", "image": "busybox:latest", "command": command, "ports": ports}]}})
    };
    let alias = |name: &str, port: u16| {
        json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": name},
            "spec": {"type": "ExternalName", "externalName": b, "ports": [{"port": 80, "targetPort": port}]}})
    };
    let rules = ["own", "foreign"].map(|name| rule((name, "/", "Prefix", name)));
    cluster.create(&[
        json!({"apiVersion": "networking.k8s.io/v1", "kind": "IngressClass", "metadata": {"name": "public"},
            "spec": {"controller": "minik8s.io/ingress"}}),
        pod("kube-public", 9001),
        pod("default", 9002),
        alias("foreign", 9001),
        alias("own", 9002),
        ingress("aliases", json!({"ingressClassName": "public", "rules": rules})),
    ])?;
    let wait_for = |url: &str, node: &str, expected: &str| {
        let curl = format!("curl -s -m 5 -o /dev/null -w '%{{http_code}}' --connect-to ::{node}: {url}");
        cluster.wait(&format!("{expected} for {url} at {node}"), seconds(60), || {
            Ok((cluster.client_host.sh(&curl)? == expected).then_some(()))
        })
    };
    wait_for("http://pod:9001/", b, "200")?;
    for node in [a, b] {
        wait_for("http://own/", node, "200")?;
        wait_for("http://foreign/", node, "503")?;
    }

    let addresses = || cluster.kubectl(&["get", "ingress/aliases", "-o=jsonpath={.status.loadBalancer.ingress[*].ip}"]);
    cluster.wait("the addresses", seconds(20), || Ok(addresses()?.contains(a).then_some(())))?;
    cluster.kubectl(&["delete", "ingressclass/public"])?;
    cluster.wait("the removal of the addresses", seconds(20), || Ok(addresses()?.is_empty().then_some(())))
}

/// Accepts a response, unless it shows that the node has not synced the endpoints yet.
fn served(response: String) -> Result<Option<String>> {
    ensure!(!response.contains(" 500 ") && !response.contains(" 503 "), "{response}");
    Ok(Some(response))
}

fn deploy(cluster: &Cluster) -> Result<()> {
    let pair = rcgen::generate_simple_self_signed(["foo.bar.com".to_owned()])?;
    fs::write(cluster.path("tls.crt"), pair.cert.pem())?;
    let mut objects =
        vec![json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "tls"}, "type": "kubernetes.io/tls",
        "stringData": {"tls.crt": pair.cert.pem(), "tls.key": pair.signing_key.serialize_pem()}})];
    let echo = "$request_method $http_host$request_uri $server_protocol $http_user_agent $hostname\\n";
    let servers =
        (8000..).zip(SERVICES).map(|(port, name)| format!("server {{ listen {port}; return 200 '{name} {echo}'; }}"));
    let conf = format!("daemon off; user root; pid /tmp/pid; events {{}} http {{ {} }}", String::from_iter(servers));
    let run = r#"nc -ll -p 9 -e sh -c "$SWITCH" & printf %s "$CONF" >/tmp/conf; exec nginx -c /tmp/conf"#;
    objects.extend(["web-0", "web-1"].map(|name| {
        json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name, "labels": {"app": "web"}},
            "spec": {"containers": [{"name": "c", "image": "nginx:latest", "command": ["sh", "-c", run],
                "env": [{"name": "CONF", "value": conf}, {"name": "SWITCH", "value": UPGRADE_BACKEND}],
                "readinessProbe": {"tcpSocket": {"port": 8000}, "periodSeconds": 1}}]}})
    }));
    objects.extend((8000..).zip(SERVICES).chain([(9, "switch")]).map(|(port, name)| {
        json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": name},
            "spec": {"selector": {"app": "web"}, "ports": [{"port": 80, "targetPort": port}]}})
    }));
    let rules: Vec<Value> = RULES.into_iter().chain([("switch", "/", "Prefix", "switch")]).map(rule).collect();
    objects.push(ingress(
        "other-class",
        json!({"ingressClassName": "other", "rules": [rule(("other-class", "/", "Prefix", "rest"))]}),
    ));
    objects.push(ingress("rules", json!({"tls": [{"hosts": ["foo.bar.com"], "secretName": "tls"}], "rules": rules})));
    cluster.create(&objects)?;
    cluster.pods_ready("app=web", 2, seconds(60)).map(drop)
}

fn ingress(name: &str, spec: Value) -> Value {
    json!({"apiVersion": "networking.k8s.io/v1", "kind": "Ingress", "metadata": {"name": name}, "spec": spec})
}

fn rule((host, path, kind, service): (&str, &str, &str, &str)) -> Value {
    json!({"host": host, "http": {"paths": [{"path": path, "pathType": kind, "backend": backend(service)}]}})
}

fn backend(service: &str) -> Value {
    json!({"service": {"name": service, "port": {"number": 80}}})
}
