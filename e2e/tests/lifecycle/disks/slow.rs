//! A disk that is only slow loses no data, and is not taken for a failed one.

use std::{collections::BTreeSet, fs};

use anyhow::{Result, ensure};
use e2e::{Cluster, cluster::condition, host::Running, images, wait::seconds};
use serde_json::json;

use super::small_disk::SmallDisk;
use crate::{
    backup::{Backups, exec},
    volume_move::fixture::{DEADLINE, claim_on, other_node, records, run, storage_dir, writer_set},
};

const SD_CARD_BYTES_PER_SECOND: u32 = 5_000_000;
const SD_CARD_WRITES_PER_SECOND: u32 = 50;
const ROUNDS: usize = 10;

/// It keeps flushing pages, so that direct writes are in flight during each copy.
const MARIADB: &str = "exec mariadbd --user=root --datadir=/data --socket=/tmp/s --skip-grant-tables \
    --innodb-flush-method=O_DIRECT --innodb-log-file-size=8M --innodb-max-dirty-pages-pct=0.01";
const CLIENT: &str = "mariadb -S /tmp/s -Ne";
const SCHEMA: &str =
    "create database if not exists d; create table if not exists d.t (id char(36) primary key, pad text)";

#[test]
fn mariadb_keeps_every_acknowledged_row() -> Result<()> {
    let cluster = &Cluster::start("mariadb", &["a", "b"])?;
    images::push_optional(cluster, "mariadb")?;
    let disk = |node| SmallDisk::with_size(cluster, storage_dir(cluster, node), 1 << 30);
    let disks = [disk("a")?, disk("b")?];
    let acknowledged = cluster.path("acknowledged");
    let database = |name, script: &str| {
        let mut set = writer_set(name, script, &acknowledged);
        set["spec"]["template"]["spec"]["containers"][0]["image"] = json!("mariadb");
        // The freeze waits for a whole batch of pages.
        set["spec"]["template"]["metadata"]["annotations"] = json!({"backup.minik8s.io/timeout-seconds": "300"});
        set
    };
    let under_load = format!(
        r#"(until {CLIENT} '{SCHEMA}'; do sleep 1; done
        while sleep 0.02; do read id </proc/sys/kernel/random/uuid
          {CLIENT} "insert into d.t values ('$id', repeat('$id', 100))" && echo $id >>/acknowledged/journal
        done) & {MARIADB}"#
    );
    cluster.create(&[claim_on("db", "a"), database("db", &under_load)])?;
    let rows = || records(&acknowledged.join("journal")).unwrap_or_default();
    let backups = Backups::in_directory(cluster)?;
    let mut node = "a";
    for _ in 0..ROUNDS {
        let wanted = rows().len() + 20;
        cluster.wait("new rows", DEADLINE, || Ok((rows().len() >= wanted).then_some(())))?;
        // A page of 16 KiB takes a quarter of a second.
        disks.iter().try_for_each(|disk| disk.throttle("*/minik8s/*/*", 64 << 10, 0))?;
        let before_backup = rows();
        backups.run(cluster, "create")?;
        node = other_node(node);
        run(cluster, &format!("volume move db --to {node}"))?;
        disks.iter().try_for_each(SmallDisk::unthrottle)?;
        check_database(cluster, "db-0", &rows())?;

        backups.run(cluster, "restore -n default --claim db --to-claim copy")?;
        cluster.create(&[database("copy", MARIADB)])?;
        check_database(cluster, "copy-0", &before_backup)?;
        cluster.kubectl(&["delete", "statefulset/copy", "pvc/copy"])?;
    }
    println!("acknowledged rows: {}", rows().len());
    Ok(())
}

#[test]
fn servers_on_sd_cards_stay_ready_through_a_large_pull() -> Result<()> {
    const PODS: usize = 30;
    let mut cluster = Cluster::start("sd-cards", &["a", "b", "c"])?;
    images::push_optional(&cluster, "large")?;
    let token = fs::read_to_string(cluster.path("m/server-token"))?;
    let mut servers = Vec::new();
    let mut disks = Vec::new();
    for index in 0..cluster.workers.len() {
        cluster.stop_agent(index)?;
        let worker = &cluster.workers[index];
        disks.push(SmallDisk::with_size(&cluster, cluster.path(&worker.name), 6 << 30)?);
        let command = format!(
            "server --node --node-name {name} --node-ip {ip} --advertise-address {ip} --data-dir {dir}/{name} \
             --run-dir {dir}/{name}-run --registries {dir}/registries.yaml --join https://{first}:6443 --token {token}",
            name = worker.name,
            ip = worker.host.address,
            dir = cluster.dir.path().display(),
            first = cluster.server_host.address,
        );
        servers.push(Running(cluster.spawn(
            &worker.host,
            &worker.name,
            &Vec::from_iter(command.split_whitespace()),
        )?));
        cluster.wait("a new voter", DEADLINE, || {
            let status = cluster.kubectl(&["get", "--raw", "/minik8s/v1/status"])?;
            Ok((status.matches(r#""voter":true"#).count() == index + 2).then_some(()))
        })?;
    }
    // The first server has a fast disk.
    cluster.stop_server()?;
    let remove = format!("remove {} --data-dir {}", cluster.server_host.address, cluster.path("a").display());
    cluster.wait("its removal", DEADLINE, || run(&cluster, &remove).map(Some))?;
    fs::copy(cluster.path("a/kubeconfig.yaml"), cluster.kubeconfig())?;
    cluster.wait_nodes_ready()?;

    disks.iter().try_for_each(|disk| disk.throttle("*", SD_CARD_BYTES_PER_SECOND, SD_CARD_WRITES_PER_SECOND))?;
    cluster.kubectl(&["create", "deployment", "large", "--image=large", &format!("--replicas={PODS}")])?;
    let mut taints = BTreeSet::new();
    let mut pod_names = BTreeSet::new();
    cluster.wait("ready pods", seconds(1200), || {
        for node in cluster.get("nodes")? {
            if condition(&node, "Ready") != "True" || !node["spec"]["taints"].is_null() {
                taints.insert(format!("{}: {}", node["metadata"]["name"], node["spec"]["taints"]));
            }
        }
        let pods = cluster.get("pods")?;
        pod_names.extend(pods.iter().map(|pod| pod["metadata"]["name"].to_string()));
        Ok((pods.iter().filter(|pod| condition(pod, "Ready") == "True").count() == PODS).then_some(()))
    })?;
    ensure!(taints.is_empty(), "nodes were not ready: {taints:?}");
    ensure!(pod_names.len() == PODS, "pods were replaced: {pod_names:?}");
    Ok(())
}

fn check_database(cluster: &Cluster, pod: &str, acknowledged: &BTreeSet<String>) -> Result<()> {
    let rows = exec(cluster, pod, &format!("{CLIENT} 'select id from d.t where pad = repeat(id, 100)'"))?;
    let lost = acknowledged.difference(&rows.lines().map(str::to_owned).collect()).count();
    ensure!(lost == 0, "{pod} lacks {lost} of {} acknowledged rows", acknowledged.len());
    let report = exec(cluster, pod, &format!("{CLIENT} 'check table d.t extended'"))?;
    ensure!(report.ends_with("status\tOK"), "{pod}: {report}");
    Ok(())
}
