//! Certificates by ACME, from a Pebble that validates HTTP-01 challenges through the nodes.

mod dns01;
mod knot;
mod pebble;

use std::time::Instant;

use anyhow::{Context, Result, ensure};
use e2e::{
    Cluster,
    objects::{gateway_crds, ingress, web_server},
    servers::Server,
    traffic::Traffic,
    wait::seconds,
};
use serde_json::{Value, json};

use self::pebble::Pebble;

/// Half of it is left at renewal, of which nodes may take 20 seconds to load the new certificate.
const SHORT_LIFETIME: u64 = 120;
const LONG_LIFETIME: u64 = 90 * 24 * 3600;

#[test]
fn issues_and_renews_across_leader_change_without_failed_request() -> Result<()> {
    let mut cluster = Cluster::start("acme-renew", &["a", "b", "c"])?;
    let pebble = Pebble::attach(&mut cluster, SHORT_LIFETIME)?;
    let others = [Server::join(&mut cluster, "s1", "10.77.0.101")?, Server::join(&mut cluster, "s2", "10.77.0.102")?];
    // Each node has to answer one challenge.
    let hosts = ["a.test", "b.test", "c.test"];
    let mut urls = Vec::new();
    for (host, worker) in hosts.iter().zip(&cluster.workers) {
        pebble.add_host(host, &worker.host.address)?;
        urls.push(pebble.https_url(host, &worker.host.address));
    }
    cluster.create(&web_server("a"))?;
    cluster.pods_ready("app=web", 1, seconds(120))?;
    let started = Instant::now();
    cluster.create(&[site("web", &hosts)])?;
    let first = wait_for_new_serial(&cluster, &urls, "")?;
    println!("all nodes served the certificate after {:?}", started.elapsed());
    let misreported = cluster.get("events -A --field-selector=reason=InvalidCertificate")?;
    ensure!(misreported.is_empty(), "{misreported:?}");

    let traffic = Vec::from_iter(urls.iter().map(|url| Traffic::start(&cluster.client_host, url.clone())));
    let second = wait_for_new_serial(&cluster, &urls, &first)?;
    let _survivors = kill_leader(&mut cluster, others.into())?;
    wait_for_new_serial(&cluster, &urls, &second)?;
    for traffic in traffic {
        let (sent, failed) = traffic.finish()?;
        println!("{failed} of {sent} requests failed");
        ensure!(sent > 0 && failed == 0);
    }
    ensure!((pebble.accounts()?, pebble.orders()?) == (1, 3), "{}", pebble.log()?);
    Ok(())
}

#[test]
fn handles_gateways_restrictions_conflicts_and_failures() -> Result<()> {
    let mut cluster = Cluster::start("acme-cases", &["a"])?;
    reports_missing_flag(&cluster)?;
    let pebble = Pebble::attach(&mut cluster, LONG_LIFETIME)?;
    for host in ["gateway.test", "private.test", "added.test", "own.test"] {
        pebble.add_host(host, &cluster.workers[0].host.address)?;
    }
    cluster.create(&web_server("a"))?;
    cluster.pods_ready("app=web", 1, seconds(120))?;
    serves_gateway_without_http_listener(&cluster, &pebble)?;
    validates_restricted_and_added_hosts(&cluster, &pebble)?;
    refuses_without_ordering(&cluster, &pebble)?;
    keeps_backoff_across_restart(&mut cluster, &pebble)
}

fn reports_missing_flag(cluster: &Cluster) -> Result<()> {
    cluster.create(&[site("early", &["early.test"])])?;
    wait_for_message(cluster, "early", "InvalidCertificate", "--acme-email")?;
    cluster.kubectl(&["delete", "ingress", "early"]).map(drop)
}

fn serves_gateway_without_http_listener(cluster: &Cluster, pebble: &Pebble) -> Result<()> {
    const GATEWAY: &str = "
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: edge, annotations: {minik8s.io/acme: 'true'}}
spec:
  gatewayClassName: minik8s
  listeners: [{name: tls, port: 443, protocol: HTTPS, hostname: gateway.test, tls: {certificateRefs: [name: edge]}}]
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: edge}
spec: {parentRefs: [name: edge], rules: [backendRefs: [{name: web, port: 80}]]}
";
    cluster.apply(&gateway_crds())?;
    cluster.wait("GatewayClass", seconds(60), || Ok(cluster.get("gatewayclasses")?.pop()))?;
    cluster.apply(GATEWAY)?;
    wait_for_status(cluster, pebble, "gateway.test", "200")?;
    cluster.wait("closed port 80", seconds(60), || {
        Ok(cluster.workers[0].host.sh("ss -Hltn sport = :80")?.is_empty().then_some(()))
    })
}

fn validates_restricted_and_added_hosts(cluster: &Cluster, pebble: &Pebble) -> Result<()> {
    cluster.kubectl(&["create", "secret", "generic", "users", "--from-literal=auth=ann:{PLAIN}password"])?;
    let hosts = ["private.test", "added.test"];
    for (index, host) in hosts.iter().enumerate() {
        let mut private = site("private", &hosts[..=index]);
        for (name, value) in [("auth-type", "basic"), ("auth-secret", "users"), ("force-ssl-redirect", "true")] {
            private["metadata"]["annotations"][format!("nginx.ingress.kubernetes.io/{name}")] = json!(value);
        }
        cluster.apply(&private.to_string())?;
        wait_for_status(cluster, pebble, host, "401")?;
    }
    let report = doctor(cluster, "ingress/private")?;
    ensure!(report["findings"] == json!([]), "{report}");
    let warnings = cluster.get("events --field-selector=involvedObject.name=private,type=Warning")?;
    ensure!(warnings.is_empty(), "{warnings:?}");
    Ok(())
}

fn refuses_without_ordering(cluster: &Cluster, pebble: &Pebble) -> Result<()> {
    let orders = pebble.orders()?;
    cluster.kubectl(&["create", "namespace", "tenant"])?;
    cluster.kubectl(&["create", "secret", "generic", "own", "--from-literal=a=b"])?;
    let own_secret = cluster.get("secret own")?;
    let (mut tenant, mut managed) = (site("tenant", &["private.test", "gateway.test"]), site("managed", &["cm.test"]));
    tenant["metadata"]["namespace"] = json!("tenant");
    managed["metadata"]["annotations"]["cert-manager.io/issuer"] = json!("other");
    cluster.create(&[tenant, managed, site("own", &["own.test"]), site("wild", &["*.wild.test"])])?;
    for (name, part) in [
        ("tenant", "Its Ingress"),
        ("tenant", "Its Gateway"),
        ("managed", "cert-manager"),
        ("own", "not managed"),
        ("wild", "wildcard"),
    ] {
        wait_for_message(cluster, name, "CertificateRefused", part)?;
    }
    let mut over_quota = site("quota", &["quota.test"]);
    over_quota["metadata"]["namespace"] = json!("tenant");
    cluster.kubectl(&["create", "quota", "-n", "tenant", "none", "--hard=secrets=0"])?;
    cluster.create(&[over_quota])?;
    wait_for_message(cluster, "quota", "CertificateFailed", "exceeded quota")?;
    let metrics = cluster.kubectl(&["get", "--raw", "/metrics"])?;
    let failed = metrics.lines().find_map(|line| line.strip_prefix("minik8s_acme_orders_total{result=\"failed\"} "));
    ensure!(failed.is_some_and(|count| count != "0"), "{failed:?}");
    ensure!(pebble.orders()? == orders && cluster.get("secret own")? == own_secret);
    cluster.kubectl(&["delete", "secret", "own"])?;
    wait_for_status(cluster, pebble, "own.test", "200")
}

fn keeps_backoff_across_restart(cluster: &mut Cluster, pebble: &Pebble) -> Result<()> {
    let (orders, started) = (pebble.orders()?, Instant::now());
    cluster.create(&[site("late", &["late.test"])])?;
    wait_for_message(cluster, "late", "CertificateFailed", "late.test")?;
    let report = doctor(cluster, "ingress/late")?.to_string();
    ensure!(report.contains("the ACME server reports") && !report.contains("create secret"), "{report}");
    pebble.add_host("late.test", &cluster.workers[0].host.address)?;
    cluster.kill_server()?;
    cluster.start_server()?;
    cluster.kubectl(&["delete", "ingress", "late"])?;
    cluster.create(&[site("renamed", &["late.test"])])?;
    wait_for_status(cluster, pebble, "late.test", "200")?;
    ensure!(started.elapsed() >= seconds(60), "the backoff was lost");
    ensure!((pebble.accounts()?, pebble.orders()?) == (1, orders + 2), "{}", pebble.log()?);
    Ok(())
}

/// An annotated Ingress with a TLS Secret of the same name.
fn site(name: &str, hosts: &[&str]) -> Value {
    let mut site = ingress(name, "/", json!({"minik8s.io/acme": "true"}));
    let rules =
        Vec::from_iter(hosts.iter().map(|host| json!({"host": host, "http": site["spec"]["rules"][0]["http"]})));
    site["spec"] = json!({"rules": rules, "tls": [{"hosts": hosts, "secretName": name}]});
    site
}

/// Returns those of `others` that still run.
fn kill_leader(cluster: &mut Cluster, mut others: Vec<Server>) -> Result<Vec<Server>> {
    let status: Value = serde_json::from_str(&cluster.kubectl(&["get", "--raw", "/minik8s/v1/status"])?)?;
    let leader = status["members"].as_array().into_iter().flatten().find(|member| member["id"] == status["leader"]);
    let leader = leader.with_context(|| format!("no leader in {status}"))?;
    match others.iter().position(|server| leader["url"] == server.url()) {
        Some(index) => others.remove(index).kill(),
        None => cluster.kill_server()?,
    }
    Ok(others)
}

/// Waits until all URLs serve the same trusted certificate, other than `previous`.
fn wait_for_new_serial(cluster: &Cluster, urls: &[String], previous: &str) -> Result<String> {
    let serial = |url: &String| -> Result<String> {
        let output = cluster.client_host.curl(&format!("-w '%{{certs}}' {url}"))?;
        Ok(output.lines().find(|line| line.starts_with("Serial Number")).context("no serial number")?.to_owned())
    };
    cluster.wait("new certificate", seconds(SHORT_LIFETIME), || {
        let first = serial(&urls[0])?;
        let is_everywhere = || urls.iter().all(|url| serial(url).is_ok_and(|other| other == first));
        Ok((first != previous && is_everywhere()).then_some(first))
    })
}

fn wait_for_status(cluster: &Cluster, pebble: &Pebble, host: &str, expected: &str) -> Result<()> {
    let url = pebble.https_url(host, &cluster.workers[0].host.address);
    cluster.wait(&format!("trusted certificate for {host}"), seconds(120), || {
        let status = cluster.client_host.sh(&format!("curl -sS -m 5 -o /dev/null -w '%{{http_code}}' {url}"))?;
        ensure!(status == expected, "status {status}");
        Ok(Some(()))
    })
}

fn wait_for_message(cluster: &Cluster, name: &str, reason: &str, part: &str) -> Result<()> {
    let query = format!("events -A --field-selector=involvedObject.name={name},reason={reason}");
    let event = cluster.wait(&format!("event {reason} on {name} with {part:?}"), seconds(60), || {
        Ok(cluster.get(&query)?.into_iter().find(|event| event["message"].to_string().contains(part)))
    })?;
    println!("{reason}: {}", event["message"]);
    Ok(())
}

fn doctor(cluster: &Cluster, target: &str) -> Result<Value> {
    let mut command = cluster.client_host.command(&cluster.binary.to_string_lossy());
    let output = command.args(["doctor", target, "-o", "json", "--kubeconfig"]).arg(cluster.kubeconfig()).output()?;
    serde_json::from_slice(&output.stdout).with_context(|| format!("{output:?}"))
}
