//! Tests of joining, removing and replacing servers, with one fault at a time.

use std::{process::Output, time::Duration};

use anyhow::{Result, ensure};
use e2e::wait::{seconds, wait};

use super::{
    disk::DiskFailure,
    history::{Name, Outcome, Request, Revision, Value},
    kube::{self, perform},
    servers::Servers,
};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

fn send(servers: &Servers, index: usize, request: Request) -> Result<Outcome> {
    let (client, address) = (servers.client.clone(), servers.all[index].host.address.clone());
    servers.runtime.run(async move { perform(&client, &address, &request, REQUEST_TIMEOUT).await })
}

/// Runs a test, and prints the tail of each log if it fails.
fn with_servers(mut servers: Servers, test: impl FnOnce(&mut Servers) -> Result<()>) -> Result<()> {
    test(&mut servers).inspect_err(|_| servers.dump())
}

fn create_namespace(servers: &Servers) -> Result<()> {
    let (client, address) = (servers.client.clone(), servers.all[0].host.address.clone());
    servers.runtime.run(async move { kube::create_namespace(&client, &address).await })?
}

/// Creates an object through a server, retrying until it succeeds.
fn write(servers: &Servers, index: usize, name: Name, value: Value) -> Result<Revision> {
    wait(&format!("write through s{index}"), seconds(20), || {
        match send(servers, index, Request::Create { name, value })? {
            Outcome::Wrote(item) => Ok(Some(item.revision)),
            // An earlier attempt timed out but took effect.
            Outcome::AlreadyExists => match send(servers, index, Request::Get { name })? {
                Outcome::Got(Some(item)) => Ok((item.value == value).then_some(item.revision)),
                other => Err(anyhow::anyhow!("{other:?}")),
            },
            other => Err(anyhow::anyhow!("{other:?}")),
        }
    })
}

/// Checks that each of these servers returns the written objects immediately.
fn ensure_readable(servers: &Servers, indexes: &[usize], written: &[(Name, Value, Revision)]) -> Result<()> {
    for &index in indexes {
        for (name, value, revision) in written {
            match send(servers, index, Request::Get { name: *name })? {
                Outcome::Got(Some(item)) if (item.value, item.revision) == (*value, *revision) => {}
                other => anyhow::bail!("s{index} has the wrong state for k{name}, written at {revision}: {other:?}"),
            }
        }
    }
    Ok(())
}

#[test]
fn three_servers_form_one_cluster() -> Result<()> {
    with_servers(Servers::start("three", 3)?, |servers| {
        create_namespace(servers)?;
        let mut written = Vec::new();
        for index in 0..3 {
            let (name, value) = (index as Name, 100 + index as Value);
            written.push((name, value, write(servers, index, name, value)?));
            ensure_readable(servers, &[0, 1, 2], &written)?;
        }
        ensure!(written.is_sorted_by_key(|(.., revision)| *revision), "{written:?}");

        // Every server reports the leader's view of which members are reachable.
        let reachable = |servers: &Servers, index: usize, dead: usize| {
            let (client, address) = (servers.client.clone(), servers.all[index].host.address.clone());
            let reachable = servers.runtime.run(async move { kube::reachable_members(&client, &address).await })??;
            let dead = &servers.all[dead].host.address;
            Ok((reachable.len() == 2 && !reachable.contains(dead)).then_some(()))
        };
        let leader = servers.leader()?;
        let (dead, survivor) = (servers.others(leader)[0], servers.others(leader)[1]);
        servers.all[dead].kill()?;
        for index in [leader, survivor] {
            wait(&format!("s{index} reporting the dead server"), seconds(10), || reachable(servers, index, dead))?;
        }
        servers.spawn(dead)?;
        servers.wait_members(3)?;

        let leader = servers.leader()?;
        let others = servers.others(leader);
        servers.all[leader].kill()?;
        for (&index, name) in others.iter().zip(10..) {
            written.push((name, 200, write(servers, index, name, 200)?));
            ensure_readable(servers, &others, &written)?;
        }
        servers.spawn(leader)?;
        servers.wait_members(3)?;
        ensure_readable(servers, &[0, 1, 2], &written)?;
        written.push((20, 300, write(servers, leader, 20, 300)?));
        ensure_readable(servers, &[0, 1, 2], &written)?;

        // Each server can stop gracefully, and the cluster keeps a leader.
        for index in 0..3 {
            servers.all[index].terminate()?;
            servers.all[index].wait_stopped()?;
            // Recovery is refused while the other servers have a leader.
            wait("another leader", seconds(20), || Ok((servers.leader()? != index).then_some(())))?;
            ensure_refused("a recovery", &servers.all[index].recover()?, &["has a leader"])?;
            servers.spawn(index)?;
            servers.wait_members(3)?;
        }
        ensure_readable(servers, &[0, 1, 2], &written)?;
        servers.all.iter_mut().try_for_each(|server| server.check_log())
    })
}

/// How many times to send a request that depends on a write just made through another server.
const ITERATIONS: Value = 100;

/// A lagging server never rejects a request based on stale state.
#[test]
fn followers_never_reject_on_stale_state() -> Result<()> {
    with_servers(Servers::start("refusals", 3)?, |servers| {
        create_namespace(servers)?;
        let leader = servers.leader()?;
        let other = servers.others(leader)[0];
        let assert_writes = |index, request: Request| match send(servers, index, request.clone())? {
            Outcome::Wrote(_) | Outcome::Deleted(_) => Ok(()),
            unexpected => {
                Err(anyhow::anyhow!("s{index} responded to {request:?} with {unexpected:?}; s{leader} is the leader"))
            }
        };
        for value in (0..ITERATIONS).map(|iteration| iteration * 4) {
            assert_writes(leader, Request::Create { name: 0, value })?;
            assert_writes(other, Request::Update { name: 0, value: value + 1, precondition: None })?;
            assert_writes(leader, Request::Delete { name: 0, precondition: None })?;
            assert_writes(other, Request::Create { name: 0, value: value + 2 })?;
            assert_writes(leader, Request::Update { name: 0, value: value + 3, precondition: None })?;
            assert_writes(other, Request::Delete { name: 0, precondition: None })?;
        }
        Ok(())
    })
}

#[test]
fn server_with_empty_disk_rejoins() -> Result<()> {
    with_servers(Servers::start("empty", 3)?, |servers| {
        create_namespace(servers)?;
        let mut written = vec![(0, 100, write(servers, 0, 0, 100)?)];
        // The server that bootstrapped the cluster can be replaced like any other, and repeatedly.
        for (index, name) in [(0, 1), (2, 2), (0, 3)] {
            servers.all[index].kill()?;
            servers.all[index].disk.replace()?;
            let other = servers.others(index)[0];
            written.push((name, 200, write(servers, other, name, 200)?));
            servers.spawn(index)?;
            servers.wait_members(3)?;
            ensure_readable(servers, &[0, 1, 2], &written)?;
            // The replacement is now a durable voter that no longer depends on the server that it was copied from.
            servers.all[index].kill()?;
            servers.spawn(index)?;
            servers.wait_members(3)?;
            ensure_readable(servers, &[index], &written)?;
        }
        servers.all.iter_mut().try_for_each(|server| server.check_log())
    })
}

/// Checks that a command exited with code 1 and one error line, which contains at least one of `parts`.
fn ensure_refused(description: &str, output: &Output, parts: &[&str]) -> Result<()> {
    let error = String::from_utf8_lossy(&output.stderr);
    let error_lines: Vec<&str> = error.lines().filter(|line| line.starts_with("minik8s: ")).collect();
    ensure!(output.status.code() == Some(1) && error_lines.len() == 1, "{description}: {} {error}", output.status);
    let is_mentioned = parts.iter().any(|part| error_lines[0].contains(part));
    ensure!(is_mentioned, "{description}: none of {parts:?} in {}", error_lines[0]);
    Ok(())
}

#[test]
fn removed_server_and_wrong_token_are_rejected() -> Result<()> {
    with_servers(Servers::start_first("refused", 2)?, |servers| {
        let url = format!("https://{}:6443", servers.all[0].host.address);
        let token = servers.token().to_owned();
        let agent_token = servers.all[0].read("token")?;
        // A token starts with `m8s1.<SHA-256 of the CA certificate>`, and ends with a secret.
        let (head, secret) = token.rsplit_once('.').unwrap_or_default();
        for (description, bad_token) in [
            ("a secret that is not the cluster's", format!("{head}.00000000000000000000000000000000")),
            ("the token of agents", agent_token.trim().to_owned()),
            ("the CA of another cluster", format!("m8s1.{}.{secret}", "0".repeat(64))),
            ("no token at all", "nonsense".to_owned()),
        ] {
            let output = servers.all[1].run(&["--join", &url, "--token", &bad_token])?;
            ensure_refused(description, &output, &["--token", "--join"])?;
        }
        for (flag, value) in [("--cluster-cidr", "10.9.0.0/16"), ("--load-balancer-pool", "192.0.2.7")] {
            let output = servers.all[1].run(&["--join", &url, "--token", &token, flag, value])?;
            ensure_refused("address flags that differ from the cluster's", &output, &[flag])?;
        }
        // The failed joins left no member, and no files that block a later join.
        servers.wait_members(1)?;
        servers.join(1)?;

        let address = servers.all[1].host.address.clone();
        // A server that removes itself exits.
        let output = servers.all[1].command("remove")?.arg(&address).output()?;
        ensure!(output.status.success(), "remove: {}", String::from_utf8_lossy(&output.stderr));
        let description = "exit of the removed server";
        let status = wait(description, seconds(20), || servers.all[1].exit_status())?;
        let last_line = servers.all[1].last_log_line();
        ensure!(
            status.code() == Some(1) && last_line.contains("removed") && last_line.contains("server reset"),
            "{status}: {last_line}"
        );
        servers.wait_members(1)?;
        // A restart does not readmit it. With an empty disk it joins as a new member.
        let output = servers.all[1].run(&["--join", &url, "--token", &token])?;
        ensure_refused(description, &output, &["removed"])?;
        servers.all[1].disk.replace()?;
        servers.join(1)
    })
}

#[test]
fn wrong_advertise_address_is_reported() -> Result<()> {
    with_servers(Servers::start_first("advertise", 3)?, |servers| {
        let first = servers.all[0].host.address.clone();
        let (url, token) = (format!("https://{first}:6443"), servers.token().to_owned());
        let join = ["--join", &url, "--token", &token];
        for bad_address in [&first[..], "127.0.0.1"] {
            let output = servers.all[1].run(&[&join[..], &["--advertise-address", bad_address]].concat())?;
            ensure_refused(bad_address, &output, &["--advertise-address"])?;
        }
        servers.wait_members(1)?;

        // With an unreachable address both sides log an error, and a restart with the right address fixes it.
        servers.all[1].start(&[&join[..], &["--advertise-address", "10.77.0.99"]].concat())?;
        for (index, message) in [(1, "no peer has contacted this server"), (0, "another server cannot be reached")] {
            wait(&format!("log message from s{index}"), seconds(30), || {
                Ok(servers.all[index].log_contains(message)?.then_some(()))
            })?;
        }
        servers.all[1].kill()?;
        servers.spawn(1)?;
        servers.wait_members(2)?;

        // A joining server cannot take the address of a live member.
        let second = servers.all[1].host.address.clone();
        servers.all[2].start(&[&join[..], &["--advertise-address", &second]].concat())?;
        wait("a refusal", seconds(10), || Ok(servers.all[2].log_contains("which is running")?.then_some(())))?;
        servers.all[2].kill()?;
        servers.wait_members(2)
    })
}

#[test]
fn full_disk_refuses_writes_until_space_returns() -> Result<()> {
    with_servers(Servers::start("full", 1)?, |servers| {
        create_namespace(servers)?;
        let written = [(0, 100, write(servers, 0, 0, 100)?)];
        servers.all[0].disk.fill()?;
        let mut values = 1..;
        wait("refusal by a server whose disk is full", seconds(20), || {
            // Write bulk data, because small writes would still fit into the preallocated space of the current WAL
            // segment.
            let (client, address) = (servers.client.clone(), servers.all[0].host.address.clone());
            let value = values.next().unwrap_or_default();
            let outcome = servers.runtime.run(async move { kube::write_bulk(&client, &address, value).await })?;
            Ok((outcome.is_err() && servers.all[0].log_contains("the disk is full")?).then_some(()))
        })?;
        ensure_readable(servers, &[0], &written)?;
        servers.all[0].disk.free_space()?;
        write(servers, 0, 1, 101)?;
        servers.all[0].check_log()
    })
}

#[test]
fn disk_failure_stops_the_server_and_names_the_file() -> Result<()> {
    for failure in [DiskFailure::Blocks, DiskFailure::FileSystem] {
        with_servers(Servers::start("broken", 1)?, |servers| {
            create_namespace(servers)?;
            servers.all[0].disk.fail(failure)?;
            let outcome = send(servers, 0, Request::Create { name: 1, value: 100 })?;
            ensure!(outcome == Outcome::Unknown, "{failure:?}: a write to a broken disk was answered with {outcome:?}");
            let status = wait("exit of the server with the failed disk", seconds(20), || servers.all[0].exit_status())?;
            servers.all[0].ensure_disk_exit(status)?;
            servers.all[0].check_log()
        })?;
    }
    Ok(())
}
