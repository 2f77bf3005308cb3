//! Problems of the servers, down to none running.

use std::{fs, process::Stdio, time::SystemTime};

use anyhow::{Context, Result, ensure};
use e2e::{Cluster, host::Running, wait::seconds};
use serde_json::Value;

use super::{TIMEOUT, report, rules, wait_for_report};

#[test]
fn explains_old_snapshots_lost_quorum_and_a_stopped_server() -> Result<()> {
    let mut cluster = Cluster::start("doctorha", &[])?;
    fs::create_dir_all(cluster.path("m/snapshots"))?;
    let snapshot = cluster.path("m/snapshots/00000000000000000001-20260101T000000Z.snapshot");
    fs::File::create(&snapshot)?.set_modified(SystemTime::now() - seconds(3 * 24 * 3600))?;
    assert_eq!(rules(&report(&cluster, &[])?), ["snapshot-old"]);
    fs::remove_file(snapshot)?;

    let (second, third) = (join_server(&mut cluster, 2)?, join_server(&mut cluster, 3)?);
    expect(&cluster, &[], "")?;
    drop(third);
    expect(&cluster, &["server-unreachable"], "2 of 3 voting servers are reachable")?;
    drop(second);
    expect(&cluster, &["quorum-lost"], "https://10.77.0.2:6443")?;
    assert_eq!(rules(&report(&cluster, &["deploy/web", "--bundle", "support.tar.gz"])?), ["quorum-lost"]);
    assert!(cluster.path("support.tar.gz").exists());
    cluster.kill_server()?;
    expect(&cluster, &["server-unreachable"], "No server is running")
}

fn expect(cluster: &Cluster, expected: &[&str], part: &str) -> Result<()> {
    wait_for_report(cluster, &[], |report| {
        ensure!(rules(report) == expected && report.to_string().contains(part), "{report:#}");
        Ok(())
    })
}

fn join_server(cluster: &mut Cluster, number: usize) -> Result<Running> {
    let name = format!("s{number}");
    let host = cluster.network.host(&cluster.test, &name, &format!("10.77.0.{number}"))?;
    let token = fs::read_to_string(cluster.path("m/server-token"))?;
    let mut command = host.command(cluster.binary.to_str().context("a path in UTF-8")?);
    command.args(["server", "--join", "https://10.77.0.1:6443", "--token", token.trim()]);
    command.args(["--advertise-address", &host.address, "--data-dir"]).arg(cluster.path(&name));
    let server = Running(command.stdout(Stdio::null()).stderr(Stdio::null()).spawn()?);
    cluster.wait("a new voter", TIMEOUT, || {
        let status: Value = serde_json::from_str(&cluster.kubectl(&["get", "--raw", "/minik8s/v1/status"])?)?;
        let voters = status["members"].as_array().into_iter().flatten().filter(|member| member["voter"] == true);
        Ok((voters.count() == number).then_some(()))
    })?;
    Ok(server)
}
