//! `minik8s upgrade` on three servers and two agents. In every test, no request fails and no pod restarts.

mod fixture;
mod releases;
mod restrictions;

use std::fs;

use anyhow::{Result, ensure};
use e2e::{
    cluster::condition,
    host::{Running, sh},
};
use serde_json::{Value, json};

use self::{
    fixture::{AGENTS, DEADLINE, Fixture, MACHINES, SERVERS},
    releases::{BINARY, NEW, OLD},
};
use crate::upgrade::previous_binary;

#[test]
fn upgrades_from_a_directory() -> Result<()> {
    Fixture::under_load("upgrade-dir", |fixture| {
        restrictions::dry_run_names_blocked_objects(fixture)?;
        fixture.upgrade(NEW)?.succeeds()?;
        fixture.check_installed(&MACHINES, NEW)?;
        fixture.check_phase("Completed")
    })
}

#[test]
fn upgrades_from_a_url_and_rolls_back() -> Result<()> {
    Fixture::under_load_from(&previous_binary()?, "upgrade-url", |fixture| {
        let pids = fixture.pids()?;
        fixture.upgrade("new --dry-run --snapshot dry-run.snapshot")?.succeeds()?;
        ensure!(fs::metadata(fixture.cluster.path("dry-run.snapshot"))?.len() > 0, "the snapshot is empty");
        ensure!(fixture.status()?["upgrade"].is_null(), "the dry run started an upgrade");
        fixture.check_installed(&MACHINES, OLD)?;

        let host = fixture.cluster.registry.host();
        let mut httpd = host.command("busybox");
        let _httpd = Running(httpd.args(["httpd", "-f", "-p", "8000", "-h"]).arg(fixture.cluster.path(NEW)).spawn()?);
        let url = format!("http://{}:8000", host.address);
        fixture.cluster.wait("web server", DEADLINE, || host.curl(&format!("{url}/SHA256SUMS")).map(Some))?;

        let command = fixture.upgrade(&url)?;
        let command = fixture.wait_for_first(command, &AGENTS, NEW)?.command;
        fixture.check_installed(&SERVERS, NEW)?;
        command.succeeds()?;
        fixture.check_installed(&MACHINES, NEW)?;
        fixture.check_phase("Completed")?;
        ensure!(fixture.pids()? == pids, "a service manager would have lost its process");

        let command = fixture.upgrade("--rollback")?;
        let command = fixture.wait_for_first(command, &SERVERS, OLD)?.command;
        fixture.check_installed(&AGENTS, OLD)?;
        command.succeeds()?;
        fixture.check_installed(&MACHINES, OLD)?;

        fixture.upgrade(NEW)?.succeeds()?;
        fixture.check_installed(&MACHINES, NEW)
    })
}

#[test]
fn bad_releases_leave_the_old_binary_running() -> Result<()> {
    Fixture::under_load("upgrade-bad", |fixture| {
        refuses_invalid_releases(fixture)?;
        recovers_from_script(fixture, "exits", "exit 1", "exited before it became healthy")?;
        recovers_from_script(fixture, "hangs", "exec sleep 1000", "did not become healthy within")?;
        continues_after_an_agent_crashes(fixture)
    })
}

#[test]
fn node_that_cannot_run_a_container_fails_its_trial() -> Result<()> {
    Fixture::under_load("upgrade-trial", |fixture| {
        for agent in AGENTS {
            let layer = fixture.cluster.path(agent).join("containers/minik8s-self-test");
            sh(&format!("mount --mkdir -t tmpfs -o ro none {}", layer.display()))?;
        }
        fixture.upgrade("new --timeout 60s")?.fails_with("cannot run a container")?;
        fixture.check_installed(&AGENTS, OLD)
    })
}

#[test]
fn survives_the_loss_of_the_command_the_leader_and_a_node() -> Result<()> {
    Fixture::under_load("upgrade-kill", |fixture| {
        kill_command_midway(fixture)?;
        fixture.upgrade("--rollback")?.succeeds()?;
        fixture.check_installed(&MACHINES, OLD)?;

        fixture.cluster.stop_agent(1)?;
        let cluster = &fixture.cluster;
        cluster.wait("NotReady node", DEADLINE, || {
            Ok((condition(&cluster.get("node b")?[0], "Ready") != "True").then_some(()))
        })?;
        let upgraded = kill_command_midway(fixture)?;
        continue_and_kill_leader(fixture, upgraded)?;
        fixture.check_installed(&SERVERS, NEW)?;
        fixture.check_installed(&["a"], NEW)?;

        fixture.start("b")?;
        fixture.wait_installed("b", NEW)
    })
}

fn refuses_invalid_releases(fixture: &Fixture) -> Result<()> {
    let releases = &fixture.releases;
    releases.generate_key("other")?;
    releases.copy(NEW, "foreign")?;
    releases.sign("foreign", "other")?;
    fixture.upgrade("foreign")?.fails_with("signature")?;

    releases.copy(NEW, "older")?;
    releases.publish("older", "0.0.1")?;
    fixture.upgrade("older")?.fails_with("older than")?;

    releases.copy(NEW, "truncated")?;
    sh(&format!("truncate --size=1M {}", fixture.cluster.path("truncated").join(BINARY).display()))?;
    fixture.upgrade("truncated")?.fails_with("does not match its checksum")?;
    ensure!(fixture.status()?["upgrade"].is_null(), "a refused release started an upgrade");

    fixture.upgrade("foreign --release-key other.pub")?.fails_with("trust")?;
    machines_refuse_a_foreign_signature(fixture)?;
    fixture.check_installed(&MACHINES, OLD)
}

/// Writes the order through the API, so that only the machines' own verification can refuse it.
fn machines_refuse_a_foreign_signature(fixture: &Fixture) -> Result<()> {
    const PATH: &str = "/minik8s/v1/upgrade";
    let cluster = &fixture.cluster;
    let read = || -> Result<Value> { Ok(serde_json::from_str(&cluster.kubectl(&["get", "--raw", PATH])?)?) };
    let machines = |status: &Value| status["machines"].as_array().cloned().unwrap_or_default();
    let file = |name: &str| fs::read_to_string(cluster.path("foreign").join(name));
    let status = read()?;
    let turns = Vec::from_iter(machines(&status).iter().map(|machine| machine["id"].clone()));
    let update = json!({"generation": status["generation"], "upgrade": {
        "id": "foreign", "attempt": 1, "phase": "Upgrading", "timeoutSeconds": 60, "turns": turns,
        "release": {
            "checksums": file("SHA256SUMS")?, "signature": file("SHA256SUMS.minisig")?,
            "manifest": file("release.json")?,
        },
    }});
    cluster.kubectl_with_input(&["replace", "--validate=false", "--raw", PATH], &update.to_string())?;
    cluster.wait("refusal by every machine", DEADLINE, || {
        let status = read()?;
        let has_refused = |machine: &&Value| {
            let report = &machine["report"];
            report["state"] == "Failed" && report["message"].to_string().contains("signature")
        };
        ensure!(machines(&status).iter().filter(has_refused).count() == MACHINES.len(), "{status}");
        Ok(Some(()))
    })?;
    fixture.upgrade("--abort")?.succeeds()
}

/// Upgrades to a correctly signed release whose binary is a shell script. No service manager restarts the machines.
fn recovers_from_script(fixture: &Fixture, release: &str, script: &str, reason: &str) -> Result<()> {
    let starts = fixture.cluster.path(&format!("{release}.starts"));
    fixture.releases.publish_script(
        release,
        &format!("[ $1 != upgrade-check ] || exit 0\necho $1 >>{}\n{script}", starts.display()),
    )?;
    fixture.upgrade(&format!("{release} --timeout 20s"))?.fails_with(reason)?;
    fixture.check_phase("Stopped")?;
    fixture.check_installed(&MACHINES, OLD)?;
    let starts = fs::read_to_string(starts)?;
    ensure!(starts == "server\n", "one server must try the binary once, but it ran as {starts:?}");
    Ok(())
}

fn continues_after_an_agent_crashes(fixture: &Fixture) -> Result<()> {
    let restart = fixture.wait_for_first(fixture.upgrade(NEW)?, &AGENTS, NEW)?;
    sh(&format!("kill -KILL {}", fixture.pid(restart.machine)?))?;
    restart.command.fails_with("exited before it became healthy")?;
    fixture.check_installed(&SERVERS, NEW)?;
    fixture.check_installed(&AGENTS, OLD)?;
    fixture.upgrade("--continue")?.succeeds()?;
    fixture.check_installed(&MACHINES, NEW)
}

/// Kills the command while the first server restarts. Returns that server, which completes its turn alone.
fn kill_command_midway(fixture: &Fixture) -> Result<&'static str> {
    let restart = fixture.wait_for_first(fixture.upgrade(NEW)?, &SERVERS, NEW)?;
    drop(restart.command);
    fixture.wait_installed(restart.machine, NEW)?;
    fixture.check_installed(&servers_except(restart.machine), OLD)?;
    fixture.check_phase("Upgrading")?;
    Ok(restart.machine)
}

/// Kills the leader while the second server restarts, and starts it again once the others have a quorum.
fn continue_and_kill_leader(fixture: &mut Fixture, upgraded: &str) -> Result<()> {
    let leader = fixture.leader()?;
    let restart = fixture.wait_for_first(fixture.upgrade("--continue")?, &servers_except(upgraded), NEW)?;
    ensure!(restart.machine != leader, "the leader restarted before a follower");
    sh(&format!("kill -KILL {}", fixture.pid(leader)?))?;
    fixture.wait_installed(restart.machine, NEW)?;
    fixture.check_installed(&["a"], OLD)?;
    fixture.start(leader)?;
    restart.command.succeeds()
}

fn servers_except(name: &str) -> Vec<&'static str> {
    SERVERS.into_iter().filter(|server| *server != name).collect()
}
