//! Servers that are reverted, copied, moved or removed.

use std::{collections::BTreeMap, fs};

use anyhow::{Context, Result, ensure};
use e2e::{
    Cluster,
    host::{Host, Running, sh, stdout_of},
    servers::Server,
    wait::{seconds, wait},
};
use serde_json::Value;

const REVERTED: &str = "has been reverted to an earlier state";

#[test]
fn reverted_servers_rejoin_as_new_members() -> Result<()> {
    let mut cluster = Cluster::start("revert", &[])?;
    cluster.stop_server()?;
    copy(&cluster, "m", "m-alone")?;
    cluster.start_server()?;
    let mut second = Server::join(&mut cluster, "s2", "10.77.0.2")?;
    let mut third = Server::join(&mut cluster, "s3", "10.77.0.3")?;
    let before = wait_for_voters(&cluster)?;
    third.kill();
    copy(&cluster, "s3", "s3-earlier")?;
    third.start(&cluster)?;

    // A restart puts the second server's commit index on disk. It then misses a write, which the third forgets.
    second.kill();
    second.start(&cluster)?;
    second.kill();
    write(&cluster, "acknowledged")?;
    cluster.kill_server()?;
    third.kill();
    copy(&cluster, "s3-earlier", "s3")?;
    let _second = spawn(&cluster, &second.host, "s2", &second.host.address)?;
    let _third = spawn(&cluster, &third.host, "s3", &third.host.address)?;
    wait("fenced server", seconds(60), || Ok(log(&cluster, "s3")?.contains(REVERTED).then_some(())))?;
    cluster.start_server()?;
    wait_for_new_member(&cluster, &before, &third.url())?;

    // The first server believes that it is the only one, and elects itself.
    cluster.kill_server()?;
    copy(&cluster, "m-alone", "m")?;
    let _first = spawn(&cluster, &cluster.server_host, "m", &cluster.server_host.address)?;
    wait_for_new_member(&cluster, &before, "https://10.77.0.1:6443")?;
    wait("acknowledged write", seconds(30), || cluster.get("configmap acknowledged").map(Some))?;
    for name in ["m", "s3"] {
        sh(&format!("test -d {}/store.before-*/log", cluster.path(name).display()))?;
        ensure!(!log(&cluster, name)?.contains("panicked"), "{}", log(&cluster, name)?);
    }
    Ok(())
}

#[test]
fn copy_stops_and_moved_server_stays_a_member() -> Result<()> {
    let mut cluster = Cluster::start("clone", &[])?;
    let _second = Server::join(&mut cluster, "s2", "10.77.0.2")?;
    let mut third = Server::join(&mut cluster, "s3", "10.77.0.3")?;
    let spare = cluster.network.host(&cluster.test, "s4", "10.77.0.4")?;
    let before = wait_for_voters(&cluster)?;
    third.kill();
    copy(&cluster, "s3", "s4")?;
    third.start(&cluster)?;
    for advertised in [&spare.address, &third.host.address] {
        expect_exit(&cluster, &spare, "s4", advertised, "is a copy of the server at https://10.77.0.3:6443")?;
        third.get_raw(&cluster, "/api/v1/namespaces/default")?;
        ensure!(wait_for_voters(&cluster)? == before, "the copy changed the members");
    }
    third.kill();
    expect_exit(&cluster, &spare, "s4", &spare.address, "is an outdated copy")?;

    copy(&cluster, "s3", "s4")?;
    let _moved = spawn(&cluster, &spare, "s4", &spare.address)?;
    let url = "https://10.77.0.4:6443";
    wait("moved server", seconds(60), || cluster.kubectl(&["--server", url, "get", "--raw", "/readyz"]).map(Some))?;
    expect_exit(&cluster, &third.host, "s3", &third.host.address, &format!("is a copy of the server at {url}"))?;
    ensure!(wait_for_voters(&cluster)?.get(url) == before.get(&third.url()), "the moved server is another member");
    Ok(())
}

#[test]
fn recovered_copy_attracts_no_servers() -> Result<()> {
    let mut cluster = Cluster::start("spare", &[])?;
    let mut second = Server::join(&mut cluster, "s2", "10.77.0.2")?;
    let spare = cluster.network.host(&cluster.test, "s4", "10.77.0.4")?;
    write(&cluster, "acknowledged")?;
    second.kill();
    copy(&cluster, "s2", "s4")?;

    // The copy reports its address, but cannot be reached there, so the address is never recorded.
    spare.sh("nft 'add table inet t; add chain inet t c { type filter hook input priority 0; }; \
              add rule inet t c tcp dport 6443 drop'")?;
    let process = spawn(&cluster, &spare, "s4", &spare.address)?;
    wait("reported address", seconds(60), || Ok(log(&cluster, "server")?.contains("10.77.0.4").then_some(())))?;
    drop(process);
    run(&cluster, &spare, "s4", &["server", "recover", "--force"])?;
    spare.sh("nft delete table inet t")?;
    let _recovered = spawn(&cluster, &spare, "s4", &spare.address)?;
    wait("ignored copy", seconds(60), || Ok(log(&cluster, "server")?.contains("ignoring a restored").then_some(())))?;
    second.start(&cluster)?;
    ensure!(!log(&cluster, "server")?.contains("rejoining"), "{}", log(&cluster, "server")?);
    Ok(())
}

#[test]
fn removal_keeps_quorum_and_reaches_the_removed_server() -> Result<()> {
    let mut cluster = Cluster::start("removal", &[])?;
    let second = Server::join(&mut cluster, "s2", "10.77.0.2")?;
    let mut third = Server::join(&mut cluster, "s3", "10.77.0.3")?;
    let on_first = |args: &[&str]| run(&cluster, &cluster.server_host, "m", args);
    third.kill();
    let refusal = on_first(&["remove", &second.host.address]).err().context("a healthy server was removed")?;
    ensure!(format!("{refusal:#}").contains("would lose quorum"), "{refusal:#}");
    on_first(&["remove", &third.host.address])?;
    copy(&cluster, "s3", "s3-unaware")?;
    expect_exit(&cluster, &third.host, "s3", &third.host.address, "has been removed from its cluster")?;
    on_first(&["certificate", "rotate-ca"])?;
    expect_exit(&cluster, &third.host, "s3-unaware", &third.host.address, "probably missed a CA rotation")
}

/// Replaces the data directory `to` with a copy of `from`.
fn copy(cluster: &Cluster, from: &str, to: &str) -> Result<()> {
    sh(&format!("cd {} && rm -rf {to} && cp -a {from} {to}", cluster.dir.path().display()))
}

/// Starts a server on the data directory `name`, with an empty log. All but the first have `--join`.
fn spawn(cluster: &Cluster, host: &Host, name: &str, advertised: &str) -> Result<Running> {
    fs::write(cluster.path(&format!("{name}.log")), "")?;
    let data = cluster.path(name).display().to_string();
    let token = fs::read_to_string(cluster.path(name).join("server-token"))?;
    let mut args = vec!["server", "--data-dir", &data, "--advertise-address", advertised];
    if name != "m" {
        args.extend(["--join", "https://10.77.0.1:6443", "--token", token.trim()]);
    }
    cluster.spawn(host, name, &args).map(Running)
}

/// Starts a server that must exit with this error, and with advice that keeps its data.
fn expect_exit(cluster: &Cluster, host: &Host, name: &str, advertised: &str, error: &str) -> Result<()> {
    let mut process = spawn(cluster, host, name, advertised)?;
    let status = wait("exit", seconds(60), || Ok(process.0.try_wait()?));
    let log = log(cluster, name)?;
    ensure!(status.is_ok_and(|status| !status.success()), "{name} did not fail: {log}");
    ensure!(log.contains(error) && log.contains("minik8s server reset"), "no {error:?} in {log}");
    Ok(())
}

fn run(cluster: &Cluster, host: &Host, name: &str, args: &[&str]) -> Result<String> {
    let mut command = host.command(cluster.binary.to_str().context("a path in UTF-8")?);
    stdout_of(command.args(args).arg("--data-dir").arg(cluster.path(name)).output()?, &args.join(" "))
}

fn log(cluster: &Cluster, name: &str) -> Result<String> {
    Ok(fs::read_to_string(cluster.path(&format!("{name}.log")))?)
}

fn write(cluster: &Cluster, name: &str) -> Result<()> {
    let manifest = format!("apiVersion: v1\nkind: ConfigMap\nmetadata:\n  name: {name}\n");
    wait("write", seconds(30), || cluster.apply(&manifest).map(|_| Some(())))
}

/// Waits until the cluster has three members, all of them reachable voters. Returns their IDs by URL.
fn wait_for_voters(cluster: &Cluster) -> Result<BTreeMap<String, Value>> {
    cluster.wait("three voters", seconds(60), || {
        let status: Value = serde_json::from_str(&cluster.kubectl(&["get", "--raw", "/minik8s/v1/status"])?)?;
        let members = status["members"].as_array().context("the status has no members")?;
        let is_healthy = |member: &Value| member["voter"] == true && member["reachable"] == true;
        ensure!(status["ready"] == true && members.len() == 3 && members.iter().all(is_healthy), "{status}");
        let entry = |member: &Value| (member["url"].as_str().unwrap_or_default().to_owned(), member["id"].clone());
        Ok(Some(members.iter().map(entry).collect()))
    })
}

fn wait_for_new_member(cluster: &Cluster, before: &BTreeMap<String, Value>, url: &str) -> Result<()> {
    wait(&format!("new member at {url}"), seconds(60), || {
        Ok((wait_for_voters(cluster)?.get(url) != before.get(url)).then_some(()))
    })
}
