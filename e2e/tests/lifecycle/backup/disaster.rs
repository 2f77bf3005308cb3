//! Restores of a whole cluster onto new machines.

use std::fs;

use anyhow::{Result, ensure};
use e2e::{Cluster, host::Host, wait::seconds};
use serde_json::{Value, json};

use super::{Backups, exec, external::bound_volume, stateful_set};
use crate::{
    postgres::{self, sql},
    s3::S3,
};

fn wipe(cluster: &Cluster, host: &Host, name: &str) -> Result<()> {
    let (binary, dir) = (cluster.binary.display(), cluster.path(name));
    host.sh(&format!("{binary} uninstall --yes --data-dir {0} && rm -rf {0}", dir.display())).map(drop)
}

fn replace_server_host(cluster: &mut Cluster) -> Result<()> {
    cluster.kill_server()?;
    wipe(cluster, &cluster.server_host, "m")?;
    cluster.server_host = cluster.network.host(&cluster.test, "m2", "10.77.0.2")?;
    Ok(())
}

#[test]
fn postgres_has_every_committed_row_on_new_machines() -> Result<()> {
    let mut cluster = Cluster::start("backup-pg", &["a role=db", "b"])?;
    postgres::push_image(&cluster)?;
    let s3 = S3::start(&cluster.client_host)?;
    let backups = Backups::new(&cluster, &format!("s3://backups/cluster {}", s3.flags()))?;
    let mut files = stateful_set("files", &["data"], "sleep 9999");
    files["spec"]["template"]["spec"]["nodeSelector"] = json!({"role": "files"});
    cluster.kubectl(&["label", "node", "b", "role=files"])?;
    cluster.kubectl(&["create", "secret", "generic", "encrypted", "--from-literal=key=value"])?;
    cluster.create(&[postgres::stateful_set(), files])?;
    exec(&cluster, "files-0", "echo kept >/data/file")?;
    sql(&cluster, "create table t (id serial primary key, pad text); create extension amcheck")?;
    let write = "insert into t (pad) select repeat('x', 200) from generate_series(1, 20); select pg_sleep(0.01)";
    exec(&cluster, "db-0", &format!("(yes \"{write}; checkpoint;\" | psql) >/dev/null 2>&1 &"))?;
    let wait_for_more = |rows: u64| {
        cluster.wait("more rows", seconds(120), || {
            Ok(Some(sql(&cluster, "select count(*) from t")?.parse::<u64>()?).filter(|count| *count > rows))
        })
    };
    let committed = wait_for_more(1000)?;
    ensure!(backups.run(&cluster, "create")?.contains("frozen for"));
    wait_for_more(wait_for_more(committed)?)?;

    for index in [1, 0] {
        cluster.kill_agent(index)?;
        wipe(&cluster, &cluster.workers[index].host, &cluster.workers[index].name)?;
        cluster.workers.pop();
    }
    replace_server_host(&mut cluster)?;
    ensure!(backups.run(&cluster, "restore")?.contains("--volumes"));
    cluster.start_server()?;
    // One node returns under its old name, and one under another.
    for (worker, host, address) in [("b", "b2", "10.77.0.21"), ("c role=db", "c", "10.77.0.22")] {
        let host = cluster.network.host("backup-pg", host, address)?;
        cluster.join(worker, host)?;
        if worker == "b" {
            cluster.wait("refusal of the backup's token", seconds(90), || {
                Ok(fs::read_to_string(cluster.path("b.log"))?.contains("was restored from a backup").then_some(()))
            })?;
            cluster.kill_agent(0)?;
            let create =
                format!("{} token create --data-dir {}", cluster.binary.display(), cluster.path("m").display());
            // Agents are started with the token in this file.
            fs::write(cluster.path("m/token"), cluster.server_host.sh(&create)?)?;
            cluster.start_agent(0)?;
        }
        let health = format!("/api/v1/nodes/{}/proxy/healthz", &worker[..1]);
        cluster.wait("joined node", seconds(90), || cluster.kubectl(&["get", "--raw", &health]).map(Some))?;
    }
    cluster.wait_for_events("files-0", "FailedMount")?;
    backups.fails(&cluster, "create", "cannot back up claim")?;
    backups.fails(&cluster, "restore --volumes", "--map-node a=NODE")?;
    backups.fails(&cluster, "restore --volumes --map-node b=c", "node b is running")?;
    backups.run(&cluster, "restore --volumes --map-node a=c")?;

    assert_eq!(sql(&cluster, &format!("select count(*) from t where id <= {committed}"))?, committed.to_string());
    sql(&cluster, "select bt_index_check('t_pkey', true)")?;
    eprintln!("{committed} rows before the backup, {} restored", sql(&cluster, "select count(*) from t")?);
    assert_eq!(exec(&cluster, "files-0", "cat /data/file")?, "kept");
    assert_eq!(cluster.get("secret encrypted")?[0]["data"]["key"], "dmFsdWU=");
    backups.run(&cluster, "create").map(drop)
}

#[test]
fn new_pod_of_a_replaced_agent_waits_for_its_host_path() -> Result<()> {
    let mut cluster = Cluster::start("backup-path", &["a role=db"])?;
    let backups = Backups::in_directory(&cluster)?;
    let dir = cluster.path("host-path");
    fs::create_dir(&dir)?;
    fs::write(dir.join("file"), "saved")?;
    cluster.create(&bound_volume("data", "Filesystem", json!({"hostPath": {"path": dir}})))?;
    cluster.kubectl(&["wait", "--for=jsonpath={.status.phase}=Bound", "pvc/data", "pv/data", "--timeout=90s"])?;
    backups.run(&cluster, "create")?;

    cluster.kill_agent(0)?;
    wipe(&cluster, &cluster.workers[0].host, "a")?;
    cluster.workers.pop();
    fs::remove_dir_all(&dir)?;
    replace_server_host(&mut cluster)?;
    backups.run(&cluster, "restore")?;
    cluster.start_server()?;
    let create = format!("{} token create --data-dir {}", cluster.binary.display(), cluster.path("m").display());
    let token = cluster.wait("a token", seconds(60), || cluster.server_host.sh(&create).map(Some))?;
    fs::write(cluster.path("m/token"), token)?;
    let host = cluster.network.host("backup-path", "a2", "10.77.0.21")?;
    cluster.join("a role=db", host)?;

    cluster.create(&[user_of_the_claim()])?;
    cluster.wait_for_events("files-0", "FailedMount")?;
    ensure!(!dir.exists());
    backups.run(&cluster, "restore --volumes")?;
    assert_eq!(exec(&cluster, "files-0", "cat /data/file")?, "saved");
    ensure!(!cluster.get("pv data")?[0]["metadata"]["annotations"].to_string().contains("pending-restore"));
    Ok(())
}

#[test]
fn agent_that_is_replaced_alone_waits_for_its_host_path() -> Result<()> {
    let mut cluster = Cluster::start("backup-agent", &["a role=db"])?;
    let backups = Backups::in_directory(&cluster)?;
    let dir = cluster.path("host-path");
    cluster.create(&bound_volume("data", "Filesystem", json!({"hostPath": {"path": dir}})))?;
    cluster.create(&[user_of_the_claim()])?;
    exec(&cluster, "files-0", "echo saved >/data/file")?;
    backups.run(&cluster, "create")?;

    cluster.kubectl(&["delete", "statefulset/files", "pod/files-0", "--ignore-not-found", "--now"])?;
    cluster.kill_agent(0)?;
    wipe(&cluster, &cluster.workers[0].host, "a")?;
    cluster.workers.pop();
    fs::remove_dir_all(&dir)?;
    cluster.kubectl(&["delete", "node", "a", "--ignore-not-found"])?;
    let host = cluster.network.host("backup-agent", "a2", "10.77.0.21")?;
    cluster.join("a role=db", host)?;

    cluster.create(&[user_of_the_claim()])?;
    cluster.wait_for_events("files-0", "FailedMount")?;
    ensure!(!dir.exists());
    backups.run(&cluster, "restore --volumes")?;
    assert_eq!(exec(&cluster, "files-0", "cat /data/file")?, "saved");
    Ok(())
}

fn user_of_the_claim() -> Value {
    let mut files = stateful_set("files", &[], "touch /data/started; sleep 9999");
    let pod = &mut files["spec"]["template"]["spec"];
    pod["volumes"] = json!([{"name": "data", "persistentVolumeClaim": {"claimName": "data"}}]);
    pod["containers"][0]["volumeMounts"] = json!([{"name": "data", "mountPath": "/data"}]);
    files
}

#[test]
fn single_machine_is_restored_by_one_command() -> Result<()> {
    let mut cluster = Cluster::start("backup-one", &[])?;
    cluster.stop_server()?;
    let dir = cluster.dir.path().display();
    let flags = format!("--node --node-name backup-one --run-dir {dir}/m-run --registries {dir}/registries.yaml");
    cluster.server_flags = flags.leak().split(' ').collect();
    cluster.start_server()?;
    let disk = cluster.path("m/agent/storage").display().to_string();
    let mut lose_and_restore = || {
        let backups = Backups::in_directory(&cluster)?;
        cluster.create(&[stateful_set("files", &["data"], "sleep 9999")])?;
        exec(&cluster, "files-0", "echo kept >/data/file")?;
        backups.run(&cluster, "create")?;
        backups.fails(&cluster, "restore", "already has a server")?;
        replace_server_host(&mut cluster)?;
        // The volume fits, although its disk is beyond the default eviction threshold.
        cluster.server_host.sh(&format!(
            "mkdir -p {disk} && mount -t tmpfs -o size=100M tmpfs {disk} && fallocate -l 96M {disk}/filler"
        ))?;
        backups.run(&cluster, "restore")?;
        cluster.server_host.sh(&format!("rm {disk}/filler"))?;
        cluster.start_server()?;
        exec(&cluster, "files-0", "cat /data/file")
    };
    let content = lose_and_restore();
    // The cluster cleans up only after its agents.
    let _ = cluster.kill_server();
    // `uninstall` would leave the disk mounted.
    let unmounted = cluster.server_host.sh(&format!("umount --lazy {disk}"));
    let wiped = wipe(&cluster, &cluster.server_host, "m");
    assert_eq!(content?, "kept");
    unmounted.and(wiped)
}
