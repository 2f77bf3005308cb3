//! PostgreSQL, installed by Helm, is deleted while a client writes to it.

use std::{
    collections::BTreeSet,
    sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed},
    thread,
};

use anyhow::{Result, ensure};
use e2e::{Cluster, api::text, cluster::remove_node, host::stdout_of, servers::Server, tools, wait::seconds};

use super::{kubectl, listed, run, undelete, wait_for_no_volumes};
use crate::postgres;

const CHART: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/lifecycle/undelete/chart");
const ROWS_BEFORE_DELETION: usize = 20;

/// A client outside the namespace, which learns the address and the password only once.
struct Client {
    address: String,
    password: String,
    acknowledged: BTreeSet<String>,
}

impl Client {
    fn sql(&self, cluster: &Cluster, query: &str) -> Result<String> {
        let mut command = cluster.workers[0].host.command(&format!("{}/psql", postgres::BIN_DIR));
        command.args(["-h", &self.address, "-U", "postgres", "-wqAtc", query]);
        command.env("PGPASSWORD", &self.password).env("PGCONNECT_TIMEOUT", "2");
        stdout_of(command.output()?, query)
    }

    fn write_during(&mut self, cluster: &Cluster, accident: impl FnOnce() -> Result<String>) -> Result<()> {
        let (is_over, count) = (AtomicBool::new(false), AtomicUsize::new(0));
        let (rows, result) = thread::scope(|scope| {
            let writer = scope.spawn(|| {
                let mut rows = Vec::new();
                while !is_over.load(Relaxed) {
                    rows.extend(self.sql(cluster, "insert into orders values (gen_random_uuid()) returning id").ok());
                    count.store(rows.len(), Relaxed);
                }
                rows
            });
            let has_load = || Ok((count.load(Relaxed) >= ROWS_BEFORE_DELETION).then_some(()));
            let result = cluster.wait("rows", seconds(60), has_load).and_then(|()| accident());
            is_over.store(true, Relaxed);
            (writer.join().expect("no panic"), result)
        });
        self.acknowledged.extend(rows.iter().map(|row| row.trim().to_owned()));
        result.map(drop)
    }

    fn check(&self, cluster: &Cluster) -> Result<()> {
        let rows =
            cluster.wait("the database", seconds(120), || self.sql(cluster, "select id from orders").map(Some))?;
        let stored = BTreeSet::from_iter(rows.lines().map(str::to_owned));
        let lost = self.acknowledged.difference(&stored).count();
        ensure!(lost == 0, "{lost} of {} acknowledged rows are lost", self.acknowledged.len());
        let password = password(cluster)?;
        ensure!(password == self.password, "the Secret has another password");
        Ok(())
    }
}

#[test]
fn database_comes_back_with_every_acknowledged_row() -> Result<()> {
    let mut cluster = Cluster::start("undelete-db", &["a"])?;
    postgres::push_image(&cluster)?;
    helm(&cluster, &format!("install db {CHART} --create-namespace"))?;
    let address = text(&cluster.get("-n shop service db")?[0]["spec"]["clusterIP"]).to_owned();
    let mut client = Client { address, password: password(&cluster)?, acknowledged: BTreeSet::new() };
    let create = "create table if not exists orders (id uuid primary key)";
    cluster.wait("the database", seconds(180), || client.sql(&cluster, create).map(Some))?;

    client.write_during(&cluster, || {
        kubectl(&cluster, "delete namespace shop --wait=false")?;
        undelete(&cluster, "namespace shop")
    })?;
    client.check(&cluster)?;

    // The upgrades change fields that Helm must own.
    helm(&cluster, &format!("upgrade db {CHART} --set version=2"))?;
    client.write_during(&cluster, || helm(&cluster, "uninstall db"))?;
    undelete(&cluster, "release db -n shop")?;
    client.check(&cluster)?;
    assert_eq!(listed(&cluster)?, ["Namespace shop 0", "release db 0"]);
    helm(&cluster, &format!("upgrade db {CHART} --set version=3"))?;
    client.check(&cluster)?;

    client.write_during(&cluster, || helm(&cluster, "uninstall db --keep-history"))?;
    undelete(&cluster, "release db -n shop")?;
    assert_eq!(helm(&cluster, "list --deployed --short")?.trim(), "db");
    helm(&cluster, &format!("upgrade db {CHART} --set version=4"))?;
    client.check(&cluster)?;

    client.write_during(&cluster, || kubectl(&cluster, "delete namespace shop"))?;
    reboot(&mut cluster)?;
    undelete(&cluster, "namespace shop")?;
    client.check(&cluster)?;

    let second = Server::join(&mut cluster, "m2", "10.77.0.21")?;
    let _third = Server::join(&mut cluster, "m3", "10.77.0.22")?;
    client.write_during(&cluster, || kubectl(&cluster, "delete namespace shop"))?;
    wait_for_no_volumes(&cluster)?;
    cluster.kill_server()?;
    let mut command = second.host.command(&cluster.binary.to_string_lossy());
    command.env("MINIK8S_DATA_DIR", cluster.path(&second.name));
    stdout_of(run(command, "namespace shop")?, "undelete without the former leader")?;
    cluster.start_server()?;
    client.check(&cluster)
}

fn reboot(cluster: &mut Cluster) -> Result<()> {
    cluster.kill_server()?;
    cluster.kill_agent(0)?;
    remove_node(&cluster.cgroup(0)?, &cluster.path("a"));
    std::fs::remove_dir_all(cluster.path("a-run"))?;
    cluster.start_server()?;
    cluster.start_agent(0)
}

fn password(cluster: &Cluster) -> Result<String> {
    cluster.kubectl(&["-n", "shop", "get", "secret", "db", "-o", "go-template={{.data.password | base64decode}}"])
}

fn helm(cluster: &Cluster, line: &str) -> Result<String> {
    let mut command = cluster.client_host.command(&tools::find("helm")?);
    command.env("KUBECONFIG", cluster.kubeconfig()).env("HOME", cluster.dir.path());
    stdout_of(command.args(["-n", "shop"]).args(line.split(' ')).output()?, &format!("helm {line}"))
}
