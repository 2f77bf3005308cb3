//! Two servers on three etcd members lose no acknowledged write while members and servers fail.

use std::{
    collections::BTreeSet,
    fs::{self, File},
    sync::{Arc, Mutex},
    time::{Duration, Instant},
};

use anyhow::{Result, ensure};
use e2e::{Cluster, host::sh, servers::Server, wait::seconds};
use nix::sched::{CloneFlags, setns};
use reqwest::{Certificate, Client, Identity, StatusCode};
use serde_json::{Value, json};
use tokio::runtime::{Builder, Runtime};

use super::etcd::Etcd;

const SERVERS: [&str; 2] = ["https://10.77.0.1:6443", "https://10.77.0.101:6443"];
const CONFIG_MAPS: &str = "/api/v1/namespaces/default/configmaps";
const WRITERS: usize = 4;
const WRITE_INTERVAL: Duration = Duration::from_millis(20);
/// The writes that a server must acknowledge after each fault.
const WRITES_PER_STEP: usize = 30;

#[test]
fn no_acknowledged_write_is_lost() -> Result<()> {
    let mut cluster = Cluster::start("etcd-faults", &[])?;
    let mut etcd = Etcd::start(&mut cluster.network, "etcd-faults", 3)?;
    cluster.stop_server()?;
    fs::remove_dir_all(cluster.path("m"))?;
    cluster.server_flags = etcd.server_flags();
    cluster.start_server()?;
    cluster.get("clusterrolebinding cluster-admin")?;
    let mut second = Server::join(&mut cluster, "s1", "10.77.0.101")?;
    let load = Load::start(&cluster)?;
    load.wait_for_writes(&cluster, "no fault", &[0, 1])?;

    // One of them is etcd's leader, and each becomes the servers' endpoint in turn.
    for member in 0..3 {
        etcd.kill(member);
        load.wait_for_writes(&cluster, "etcd member killed", &[0, 1])?;
        etcd.start_member(member)?;
        etcd.wait_healthy()?;
        etcd.compact()?;
    }
    etcd.signal(0, "STOP")?;
    load.wait_for_writes(&cluster, "etcd member frozen", &[0, 1])?;
    (0..3).for_each(|member| etcd.kill(member));
    (0..3).try_for_each(|member| etcd.start_member(member))?;
    load.wait_for_writes(&cluster, "all etcd members killed", &[0, 1])?;
    etcd.wait_healthy()?;

    cluster.network.set_link("s1", "down")?;
    wait_for_controllers(&cluster, 0, "partitioned")?;
    etcd.compact()?;
    cluster.network.set_link("s1", "up")?;
    load.wait_for_writes(&cluster, "compaction during a partition", &[0, 1])?;

    sh(&format!("kill -STOP {}", cluster.server_pid()?))?;
    wait_for_controllers(&cluster, 1, "frozen")?;
    sh(&format!("kill -CONT {}", cluster.server_pid()?))?;
    load.wait_for_writes(&cluster, "leader frozen", &[0, 1])?;

    second.kill();
    load.wait_for_writes(&cluster, "second server killed", &[0])?;
    wait_for_controllers(&cluster, 0, "second-killed")?;
    second.start(&cluster)?;
    cluster.kill_server()?;
    load.wait_for_writes(&cluster, "first server killed", &[1])?;
    wait_for_controllers(&cluster, 1, "first-killed")?;
    cluster.start_server()?;
    load.wait_for_writes(&cluster, "all repaired", &[0, 1])?;
    load.verify(&cluster)
}

/// Waits until this server leads alone, and its controllers act on a new Deployment.
fn wait_for_controllers(cluster: &Cluster, server: usize, name: &str) -> Result<()> {
    let kubectl = |args: &[&str]| cluster.kubectl(&[&["--server", SERVERS[server]], args].concat());
    cluster.wait("sole running server", seconds(90), || {
        let status: Value = serde_json::from_str(&kubectl(&["get", "--raw", "/minik8s/v1/status"])?)?;
        let is_alone = status["members"].as_array().into_iter().flatten().any(|member| member["reachable"] == false);
        Ok((is_alone && status["leader"] == status["id"]).then_some(()))
    })?;
    kubectl(&["create", "deployment", name, "--image=nginx"])?;
    cluster.wait("pod of the Deployment", seconds(90), || {
        Ok((kubectl(&["get", "pods", "-oname", &format!("-lapp={name}")])?.lines().count() == 1).then_some(()))
    })
}

#[derive(Default)]
struct History {
    /// The names of the ConfigMaps that each server has acknowledged.
    acknowledged: [Vec<String>; 2],
    violations: Vec<String>,
}

struct Load {
    runtime: Runtime,
    history: Arc<Mutex<History>>,
}

impl Load {
    fn start(cluster: &Cluster) -> Result<Load> {
        utils::tls::install_provider();
        let netns = File::open(format!("/var/run/netns/{}", cluster.client_host.netns))?;
        let enter = move || setns(&netns, CloneFlags::CLONE_NEWNET).expect("enter the client's network namespace");
        let runtime = Builder::new_multi_thread().worker_threads(1).on_thread_start(enter).enable_all().build()?;
        let client = Client::builder()
            .tls_certs_only([Certificate::from_pem(&fs::read(cluster.path("m/tls/ca.crt"))?)?])
            .identity(Identity::from_pem(&fs::read(cluster.client_certificate()?)?)?)
            .http1_only()
            .no_proxy()
            .timeout(seconds(15))
            .build()?;
        let history = Arc::new(Mutex::new(History::default()));
        for writer in 0..WRITERS {
            runtime.spawn(write_until_stopped(client.clone(), writer, history.clone()));
        }
        Ok(Load { runtime, history })
    }

    fn wait_for_writes(&self, cluster: &Cluster, step: &str, servers: &[usize]) -> Result<()> {
        let counts = || self.history.lock().expect("the history").acknowledged.each_ref().map(Vec::len);
        let (before, started) = (counts(), Instant::now());
        cluster.wait(&format!("writes after: {step}"), seconds(120), || {
            Ok(servers.iter().all(|&server| counts()[server] >= before[server] + WRITES_PER_STEP).then_some(()))
        })?;
        println!("{step}: {WRITES_PER_STEP} more writes per server after {:.1?}", started.elapsed());
        Ok(())
    }

    fn verify(self, cluster: &Cluster) -> Result<()> {
        drop(self.runtime);
        let history = self.history.lock().expect("the history");
        ensure!(history.violations.is_empty(), "{:?}", history.violations);
        let acknowledged = history.acknowledged.concat();
        for server in SERVERS {
            let items = cluster.get(&format!("configmaps --server {server}"))?;
            let stored: BTreeSet<_> = items.iter().filter_map(|item| item["data"]["name"].as_str()).collect();
            let lost: Vec<_> = acknowledged.iter().filter(|name| !stored.contains(name.as_str())).collect();
            ensure!(lost.is_empty(), "{server} has lost {lost:?}");
        }
        println!("both servers have all {} acknowledged writes", acknowledged.len());
        Ok(())
    }
}

/// Creates ConfigMaps through one server, and reads each back through the other.
async fn write_until_stopped(client: Client, writer: usize, history: Arc<Mutex<History>>) {
    let (server, lock) = (writer % 2, || history.lock().expect("the history"));
    for number in 0..u64::MAX {
        let name = format!("w{writer}-{number}");
        let body = json!({"metadata": {"name": name}, "data": {"name": name}});
        let created = client.post(format!("{}{CONFIG_MAPS}", SERVERS[server])).json(&body).send().await;
        match created.map(|response| response.status()) {
            Ok(StatusCode::CREATED) => {
                lock().acknowledged[server].push(name.clone());
                let read = client.get(format!("{}{CONFIG_MAPS}/{name}", SERVERS[1 - server])).send().await;
                if read.is_ok_and(|response| response.status() == StatusCode::NOT_FOUND) {
                    lock().violations.push(format!("stale read of {name}"));
                }
            }
            Ok(StatusCode::CONFLICT) => lock().violations.push(format!("{name} was sent to etcd twice")),
            Ok(_) | Err(_) => {}
        }
        tokio::time::sleep(WRITE_INTERVAL).await;
    }
}
