//! DNS and ingress on a node that starts without a server.

use std::{fs, os::unix::fs::PermissionsExt};

use anyhow::{Context, Result, ensure};
use e2e::{
    Cluster,
    objects::{ingress, web_server},
    wait::seconds,
};
use serde_json::json;

const NETWORK_STATE: &str = "a/network/last-known-state";
const INGRESS_STATE: &str = "a/agent/last-known-ingress";

#[test]
fn agent_serves_last_known_state_until_the_server_returns() -> Result<()> {
    let mut cluster = Cluster::start("lastknown", &["a", "b"])?;
    deploy(&cluster)?;
    let service_ip = cluster.kubectl(&["get", "service", "web", "-o=jsonpath={.spec.clusterIP}"])?;
    let is_served = |cluster: &Cluster| {
        let (address, page) = (resolve(cluster)?, fetch(cluster)?);
        ensure!(address == service_ip && page == "web", "DNS answers {address:?}, the ingress {page:?}");
        cluster.workers[0].host.curl(&format!("http://{service_ip}/")).map(Some)
    };
    cluster.wait("DNS and the ingress", seconds(90), || is_served(&cluster))?;

    cluster.kill_server()?;
    cluster.stop_agent(0)?;
    cluster.start_agent(0)?;
    cluster.wait("DNS and the ingress after a restart", seconds(30), || is_served(&cluster))?;
    let mode = fs::metadata(cluster.path(INGRESS_STATE))?.permissions().mode() & 0o777;
    ensure!(mode == 0o600, "the file with TLS keys has mode {mode:o}");

    // A reboot leaves no proxy, no rules, no routes and no run directory. The node has no pods.
    cluster.kill_agent(0)?;
    cluster.wait("the exit of the ingress proxy", seconds(30), || {
        let pids = cluster.ingress_pids(0)?;
        pids.iter().try_for_each(|pid| e2e::host::sh(&format!("kill {pid}")))?;
        Ok(pids.is_empty().then_some(()))
    })?;
    cluster.workers[0].host.sh("nft flush ruleset && ip route flush root 10.244.0.0/16")?;
    fs::remove_dir_all(cluster.path("a-run/network"))?;
    cluster.start_agent(0)?;
    cluster.wait("DNS and the ingress after a reboot", seconds(30), || is_served(&cluster))?;

    // The objects change while the node cannot see it.
    cluster.network.set_link("a", "down")?;
    cluster.start_server()?;
    cluster.kubectl(&["delete", "service/web", "ingress/web"])?;
    cluster.network.set_link("a", "up")?;
    cluster.wait("the server's state", seconds(60), || {
        let has_tls_secret = fs::read_to_string(cluster.path(INGRESS_STATE))?.contains("web-tls");
        Ok((resolve(&cluster)?.is_empty() && fetch(&cluster).is_err() && !has_tls_secret).then_some(()))
    })?;

    cluster.kill_agent(0)?;
    fs::write(cluster.path(NETWORK_STATE), "damaged")?;
    cluster.start_agent(0)?;
    cluster.wait("a warning, and a new file", seconds(30), || {
        let is_reported = fs::read_to_string(cluster.path("a.log"))?.contains("ignoring the saved state");
        Ok((is_reported && fs::read_to_string(cluster.path(NETWORK_STATE))?.contains("kubernetes")).then_some(()))
    })
}

fn deploy(cluster: &Cluster) -> Result<()> {
    let pair = rcgen::generate_simple_self_signed(["web.test".to_owned()])?;
    fs::write(cluster.path("tls.crt"), pair.cert.pem())?;
    let secret = json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "web-tls"}, "type": "kubernetes.io/tls",
        "stringData": {"tls.crt": pair.cert.pem(), "tls.key": pair.signing_key.serialize_pem()}});
    let mut ingress = ingress("web", "/", json!({}));
    ingress["spec"]["tls"] = json!([{"hosts": ["web.test"], "secretName": "web-tls"}]);
    cluster.create(&web_server("b"))?;
    cluster.create(&[secret, ingress]).map(drop)
}

/// The address that cluster DNS on the first node gives for the Service.
fn resolve(cluster: &Cluster) -> Result<String> {
    let response =
        cluster.workers[0].host.sh("dig +short +time=2 +tries=1 @10.96.0.10 web.default.svc.cluster.local")?;
    Ok(response.trim().to_owned())
}

/// The page that the first node's ingress serves, with its certificate verified.
fn fetch(cluster: &Cluster) -> Result<String> {
    let (node, ca) = (&cluster.workers[0].host.address, cluster.path("tls.crt"));
    let curl = format!("curl -sS -m 10 --cacert {} --connect-to ::{node}: https://web.test/", ca.display());
    Ok(cluster.client_host.sh(&curl).context("call the ingress")?.trim().to_owned())
}
