//! Access restrictions on Ingresses and Services fail closed. A guard is another ingress controller's annotation that
//! restricts access: a route with one that minik8s does not implement responds with 500.

use anyhow::{Result, ensure};
use e2e::{
    Cluster,
    objects::{ingress, web_server},
    wait::seconds,
};
use serde_json::json;

const MIDDLEWARES: &str = "traefik.ingress.kubernetes.io/router.middlewares";

#[test]
fn ingress_guards_fail_closed_and_large_policies_apply() -> Result<()> {
    let cluster = Cluster::start("guards", &["a"])?;
    cluster.create(&web_server("a"))?;
    cluster.create(&[
        ingress("admin", "/admin", json!({MIDDLEWARES: "default-login@kubernetescrd"})),
        ingress("tls", "/tls", json!({"traefik.ingress.kubernetes.io/router.entrypoints": "websecure"})),
        ingress("open", "/", json!({})),
    ])?;
    let node = &cluster.workers[0].host;
    let status = |url: &str| {
        let curl = "curl -sk -m 10 -o /dev/null -w '%{http_code}'";
        cluster.client_host.sh(&format!("{curl} --connect-to ::{}: {url}", node.address))
    };
    cluster.wait("the open route", seconds(90), || Ok((status("http://web.test/")? == "200").then_some(())))?;
    for (url, expected) in [
        ("http://web.test/admin/", "500"),
        ("https://web.test/admin/", "500"),
        ("http://web.test/tls/", "404"),
        ("https://web.test/tls/", "200"),
    ] {
        let actual = status(url)?;
        ensure!(actual == expected, "{url} returns {actual}, expected {expected}");
    }
    cluster.wait("an event that names the annotation", seconds(30), || {
        let events = cluster.kubectl(&["get", "events", "--field-selector=involvedObject.name=admin"])?;
        Ok(events.contains(MIDDLEWARES).then_some(()))
    })?;
    cluster.kubectl(&["annotate", "ingress/admin", &format!("ingress.minik8s.io/ignore-annotations={MIDDLEWARES}")])?;
    cluster.wait(
        "the route to open",
        seconds(30),
        || Ok((status("http://web.test/admin/")? == "200").then_some(())),
    )?;

    cluster.kubectl(&[
        "create",
        "service",
        "externalname",
        "alias",
        "--external-name=web.default.svc.cluster.local",
    ])?;
    cluster.kubectl(&["create", "ingress", "alias", "--rule=alias.test/*=alias:80"])?;
    cluster
        .wait("the ExternalName backend", seconds(30), || Ok((status("http://alias.test/")? == "200").then_some(())))?;

    cluster.kubectl(&["annotate", "service/web", "konghq.com/plugins=key-auth"])?;
    cluster.wait("the Service's guard to fail closed", seconds(30), || {
        let events = cluster.kubectl(&["get", "events", "--field-selector=involvedObject.name=open"])?;
        Ok((status("http://web.test/")? == "500" && events.contains("konghq.com/plugins")).then_some(()))
    })?;

    // The kernel limits the number of expressions in one nftables rule. A policy with 200 exceptions must still be
    // applied.
    let except: Vec<String> = (0..200).map(|n| format!("198.18.{n}.1/32")).collect();
    cluster.create(&[json!({"apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy", "metadata": {"name": "large"},
        "spec": {"podSelector": {}, "ingress": [{"from": [{"ipBlock": {"cidr": "198.18.0.0/15", "except": except}}]}]}})])?;
    cluster.wait("the policy's rules", seconds(30), || {
        Ok(node.sh("nft list ruleset")?.contains("198.18.199.1").then_some(()))
    })?;
    // It does not admit the ingress, which runs on the pod's own node and has a pooled connection.
    cluster.wait("the policy to block the ingress", seconds(60), || {
        let page =
            cluster.client_host.sh(&format!("curl -s -m 2 -H 'Host: alias.test' {} || echo blocked", node.address))?;
        Ok((page.trim() == "blocked").then_some(()))
    })
}
