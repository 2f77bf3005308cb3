//! PostgreSQL moves under a load of writes. Also the benchmark of a move's downtime.

use std::{
    collections::BTreeSet,
    io::{BufRead, BufReader, Write},
    process::Stdio,
    sync::mpsc::{self, Receiver, Sender},
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, ensure};
use e2e::{
    Cluster,
    host::{Host, Running},
};
use serde_json::{Value, json};

use super::fixture::{DEADLINE, other_node, run, wait_for_cleanup};
use crate::postgres::{self, sql};

/// Seven fit in a page of 8 KiB, so the table has just over 1 GiB.
const ACCOUNTS: u64 = 920_000;
const ROUNDS: usize = 3;
const NODE_PORT: u16 = 30432;
const WRITE_INTERVAL: Duration = Duration::from_millis(10);
const RECONNECT_INTERVAL: Duration = Duration::from_millis(50);
/// Between two measurements.
const SETTLE_COMMITS: usize = 200;

#[test]
fn postgres_keeps_every_acknowledged_row() -> Result<()> {
    let cluster = &Cluster::start("move-pg", &["a role=db", "b role=db"])?;
    create_database(cluster)?;
    let mut client = Client::start(cluster);
    client.wait_for_commits()?;

    let mut restart_downtimes = Vec::new();
    let mut move_downtimes = Vec::new();
    let mut move_durations = Vec::new();
    let node = || cluster.kubectl(&["get", "pod", "db-0", "-o", "jsonpath={.spec.nodeName}"]);
    for _ in 0..ROUNDS {
        cluster.kubectl(&["delete", "pod", "db-0"])?;
        restart_downtimes.push(client.wait_for_commits()?);

        let target = other_node(&node()?);
        let started = Instant::now();
        run(cluster, &format!("volume move data-db-0 --to {target}"))?;
        move_durations.push(started.elapsed());
        move_downtimes.push(client.wait_for_commits()?);
        assert_eq!(node()?, target);
        wait_for_cleanup(cluster)?;
    }

    let rows = sql(cluster, "select id from history")?.lines().map(str::parse).collect::<Result<BTreeSet<u64>, _>>()?;
    let lost = client.commits.iter().filter(|commit| !rows.contains(&commit.id)).count();
    ensure!(lost == 0, "{lost} of {} acknowledged rows are lost", client.commits.len());
    // This also verifies the checksum of every page.
    let totals = sql(cluster, "select count(*), sum(balance) - (select count(*) from history) from accounts")?;
    assert_eq!(totals, format!("{ACCOUNTS}|0"));
    sql(cluster, "select bt_index_check('accounts_pkey', true), bt_index_check('history_pkey', true)")?;

    println!("acknowledged rows: {}, lost: {lost}", client.commits.len());
    report("downtime of a move", move_downtimes);
    report("downtime of a restart", restart_downtimes);
    report("duration of a move", move_durations);
    Ok(())
}

fn create_database(cluster: &Cluster) -> Result<()> {
    postgres::push_image(cluster)?;
    let service = json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": "db"},
        "spec": {"type": "NodePort", "selector": {"app": "db"}, "ports": [{"port": 5432, "nodePort": NODE_PORT}]}});
    cluster.create(&[with_clean_shutdown(postgres::stateful_set()), service])?;
    let schema = format!(
        "create table accounts as
           select id, 0 as balance, repeat(md5(id::text), 32) as pad from generate_series(1, {ACCOUNTS}) id;
         alter table accounts add primary key (id);
         create table history (id bigint primary key);
         create extension amcheck"
    );
    for statement in [schema.as_str(), "vacuum analyze", "checkpoint"] {
        sql(cluster, statement)?;
    }
    let bytes: u64 = sql(cluster, "select pg_relation_size('accounts')")?.parse()?;
    ensure!(bytes >= 1 << 30, "the table has only {bytes} bytes");
    Ok(())
}

/// Sets the official image's stop signal. After SIGTERM, PostgreSQL would wait for its clients to leave.
fn with_clean_shutdown(mut set: Value) -> Value {
    let pod = &mut set["spec"]["template"]["spec"];
    pod["terminationGracePeriodSeconds"] = json!(30);
    pod["os"] = json!({"name": "linux"});
    pod["containers"][0]["lifecycle"] = json!({"stopSignal": "SIGINT"});
    set
}

fn report(name: &str, mut samples: Vec<Duration>) {
    samples.sort();
    println!("{name}: median {:.2?} of {samples:.2?}", samples[samples.len() / 2]);
}

struct Commit {
    id: u64,
    acknowledged_at: Instant,
}

/// Writes from outside the cluster until it is dropped. Each transaction inserts a row, and updates a random account.
struct Client {
    /// `None` stands for a failed write.
    results: Receiver<Option<Commit>>,
    commits: Vec<Commit>,
}

impl Client {
    fn start(cluster: &Cluster) -> Client {
        let (sender, results) = mpsc::channel();
        let host = cluster.client_host.clone();
        let url = format!("postgresql://postgres@{}:{NODE_PORT}", cluster.workers[0].host.address);
        thread::spawn(move || {
            let mut last_id = 0;
            while sender.send(None).is_ok() {
                let _ = write_until_failure(&host, &url, &mut last_id, &sender);
                thread::park_timeout(RECONNECT_INTERVAL);
            }
        });
        Client { results, commits: Vec::new() }
    }

    /// Waits for new commits, and returns the longest time without one since the previous call.
    fn wait_for_commits(&mut self) -> Result<Duration> {
        let first = self.commits.len().saturating_sub(1);
        self.commits.extend(self.results.try_iter().flatten());
        let wanted = self.commits.len() + SETTLE_COMMITS;
        e2e::wait("commits", DEADLINE, || {
            self.commits.extend(self.results.try_iter().flatten());
            Ok((self.commits.len() >= wanted).then_some(()))
        })?;
        let gaps = self.commits[first..].windows(2).map(|pair| pair[1].acknowledged_at - pair[0].acknowledged_at);
        Ok(gaps.max().unwrap_or_default())
    }
}

fn write_until_failure(host: &Host, url: &str, last_id: &mut u64, results: &Sender<Option<Commit>>) -> Result<()> {
    let mut command = host.command(&format!("{}/psql", postgres::BIN_DIR));
    command.args(["-XqAt", "-v", "ON_ERROR_STOP=1", &format!("{url}?connect_timeout=2&tcp_user_timeout=2000")]);
    let mut psql = Running(command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null()).spawn()?);
    let mut input = psql.0.stdin.take().context("psql's input")?;
    let mut output = BufReader::new(psql.0.stdout.take().context("psql's output")?).lines();
    loop {
        *last_id += 1;
        let update = format!("update accounts set balance = balance + 1 where id = {}", fastrand::u64(1..=ACCOUNTS));
        writeln!(input, "with updated as ({update}) insert into history values ({last_id}) returning id;")?;
        let id = output.next().context("psql has exited")??.parse()?;
        results.send(Some(Commit { id, acknowledged_at: Instant::now() }))?;
        thread::park_timeout(WRITE_INTERVAL);
    }
}
