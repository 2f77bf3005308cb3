//! Wildcard certificates through Knot, from a Pebble that requires an external account binding.

use std::fs;

use anyhow::{Result, ensure};
use e2e::{Cluster, objects::web_server, wait::seconds};
use serde_json::json;

use super::{
    knot::{self, Knot},
    pebble::{Options, Pebble},
    site, wait_for_message, wait_for_new_serial,
};

/// Half of it is left at renewal, of which the node may take 20 seconds to load the new certificate.
const LIFETIME: u64 = 80;
const WRONG_SECRET: &str = "bm90IHRoZSByaWdodCBUU0lHIGtleQ==";
/// The foreign record has the TTL of a challenge, because an update sets that of all the name's TXT records.
const RECORDS: &str = "
_acme-challenge.home 60 TXT foreign
_acme-challenge.alias CNAME delegated
*.dynamic CNAME router.invalid.
";

#[test]
fn issues_and_renews_wildcard_through_name_server() -> Result<()> {
    let mut cluster = Cluster::start("acme-dns", &["a"])?;
    let node = cluster.workers[0].host.address.clone();
    let knot = Knot::start(&mut cluster, "lab.test", &format!("{RECORDS}public A {node}\n"))?;
    let foreign = knot.records("TXT")?;
    configure(&mut cluster)?;
    let options = Options { lifetime: LIFETIME, nameserver: Some(knot::ADDRESS), requires_binding: true };
    let pebble = Pebble::attach_with(&mut cluster, options)?;
    cluster.create(&web_server("a"))?;
    cluster.pods_ready("app=web", 1, seconds(120))?;

    // The last host has no solver, so the order has both types of challenges.
    let hosts = ["home.lab.test", "*.home.lab.test", "alias.lab.test", "*.dynamic.lab.test", "public.lab.test"];
    cluster.create(&[site("web", &hosts)])?;
    let urls = hosts.map(|host| pebble.https_url(&host.replace('*', "any"), &node));
    let first = wait_for_new_serial(&cluster, &urls, "")?;
    wait_for_new_serial(&cluster, &urls, &first)?;
    cluster.kubectl(&["delete", "ingress", "web"])?;
    wait_for_records(&cluster, &knot, &foreign)?;

    explains_refusals_without_credentials(&cluster)?;

    cluster.create(&[site("slow", &["slow.lab.test"])])?;
    cluster.wait("the challenge", seconds(60), || Ok((knot.records("TXT")? != foreign).then_some(())))?;
    cluster.kubectl(&["delete", "ingress", "slow"])?;
    cluster.kill_server()?;
    ensure!(knot.records("TXT")? != foreign, "the order did not wait for propagation");
    cluster.start_server()?;
    wait_for_records(&cluster, &knot, &foreign)?;
    ensure!(pebble.accounts()? == 1, "{}", pebble.log()?);
    Ok(())
}

fn configure(cluster: &mut Cluster) -> Result<()> {
    let solver = |labels: &[&str], secret: &str, check_port: u16| {
        let domains =
            labels.iter().map(|label| json!({"name": format!("{label}.lab.test"), "namespaces": ["default"]}));
        json!({"domains": Vec::from_iter(domains),
            "rfc2136": {"nameserver": knot::ADDRESS, "tsigKeyName": knot::KEY_NAME, "tsigSecret": secret},
            "checkNameservers": [format!("{}:{check_port}", knot::ADDRESS)], "recursiveNameservers": [knot::ADDRESS]})
    };
    let solvers = [
        solver(&["home", "alias", "dynamic"], knot::SECRET, 53),
        solver(&["wrong"], WRONG_SECRET, 53),
        // Knot does not listen on this port, so the order keeps waiting.
        solver(&["slow"], knot::SECRET, 54),
    ];
    let path = cluster.path("acme-dns.yaml");
    fs::write(&path, json!({"solvers": solvers, "propagationTimeoutSeconds": 600}).to_string())?;
    cluster.server_flags.push(format!("--acme-dns-config={}", path.display()).leak());
    Ok(())
}

fn explains_refusals_without_credentials(cluster: &Cluster) -> Result<()> {
    cluster.kubectl(&["create", "namespace", "tenant"])?;
    let mut tenant = site("tenant", &["nas.home.lab.test"]);
    tenant["metadata"]["namespace"] = json!("tenant");
    cluster.create(&[tenant, site("wrong", &["wrong.lab.test"])])?;
    wait_for_message(cluster, "tenant", "CertificateRefused", "does not name namespace tenant")?;
    wait_for_message(cluster, "wrong", "CertificateFailed", "check tsigSecret")?;
    let shown =
        json!(cluster.get("events,configmaps -A")?).to_string() + &fs::read_to_string(cluster.path("server.log"))?;
    ensure!(!shown.contains(knot::SECRET) && !shown.contains(WRONG_SECRET));
    Ok(())
}

fn wait_for_records(cluster: &Cluster, knot: &Knot, expected: &[String]) -> Result<()> {
    cluster.wait("only the foreign TXT record", seconds(60), || {
        let records = knot.records("TXT")?;
        ensure!(records.len() == 1 && records == expected, "{records:?}");
        Ok(Some(()))
    })
}
