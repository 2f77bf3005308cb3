//! Moves a cluster into etcd and back, and checks what the commands refuse on the way.

use anyhow::{Result, ensure};
use e2e::{Cluster, host::stdout_of, servers::Server, wait::seconds};
use serde_json::Value;

use super::etcd::Etcd;

#[test]
fn cluster_moves_to_etcd_and_back_with_its_pods() -> Result<()> {
    let mut cluster = Cluster::start_with_server_flags("etcd-move", &["etcd-node"], &["--encrypt=secrets"])?;
    let etcd = Etcd::start(&mut cluster.network, "etcd-move", 1)?;
    let flags = etcd.server_flags().join(" ");
    cluster.kubectl(&["create", "secret", "generic", "kept", "--from-literal=key=abc"])?;
    cluster.kubectl(&["create", "deployment", "web", "--image=nginx"])?;
    let container = |pod: &Value| pod["status"]["containerStatuses"][0]["containerID"].clone();
    let original = container(&cluster.pods_ready("app=web", 1, seconds(120))?[0]);
    let check = |cluster: &Cluster, replicas: usize| {
        cluster.kubectl(&["scale", "deployment/web", &format!("--replicas={replicas}")])?;
        let pods = cluster.pods_ready("app=web", replicas, seconds(120))?;
        ensure!(pods.iter().any(|pod| container(pod) == original), "the first pod was restarted");
        ensure!(cluster.get("secret kept")?[0]["data"]["key"] == "YWJj");
        Ok(())
    };

    minik8s(&cluster, "snapshot save --data-dir m embedded.snapshot")?;
    cluster.stop_server()?;
    refuses(&cluster, &format!("server --data-dir m {flags}"), "in the embedded store")?;
    minik8s(&cluster, "snapshot restore --data-dir m --in-place embedded.snapshot")?;
    cluster.server_flags.extend(etcd.server_flags());
    cluster.start_server()?;
    check(&cluster, 2)?;
    check_new_servers(&mut cluster, &etcd)?;
    check_status(&cluster, &etcd)?;

    minik8s(&cluster, "snapshot save --data-dir m external.snapshot")?;
    cluster.stop_server()?;
    refuses(&cluster, "server --data-dir m", "start it with --datastore-endpoint")?;
    refuses(&cluster, "server recover --data-dir m --force", "external etcd")?;
    refuses(&cluster, &format!("server --data-dir m {flags} --datastore-prefix /typo"), "does not have")?;
    minik8s(&cluster, "snapshot restore --data-dir m --in-place external.snapshot")?;
    refuses(&cluster, &format!("server --data-dir m {flags}"), "unused --datastore-prefix")?;
    cluster.server_flags.truncate(1);
    cluster.start_server()?;
    check(&cluster, 3)?;
    Server::join(&mut cluster, "s2", "10.77.0.102").map(drop)
}

fn check_new_servers(cluster: &mut Cluster, etcd: &Etcd) -> Result<()> {
    let flags = etcd.server_flags();
    let (all, join) = (flags.join(" "), "--join https://10.77.0.1:6443 --token-file m/server-token");
    for (flags, expected) in [
        (all.clone(), "--join and --token"),
        (join.to_owned(), "this cluster is in an external etcd"),
        (format!("{join} {all} --datastore-prefix /typo"), "does not have the cluster of --join"),
        (format!("{all} --etcd-listen https://127.0.0.1:2379"), "--etcd-listen"),
        (flags[..2].join(" "), "cannot connect to etcd"),
        (format!("{} {} --datastore-cafile m/tls/ca.crt", flags[0], flags[2..].join(" ")), "invalid peer certificate"),
        (format!("{} --datastore-keyfile m/tls/ca.key", flags[..3].join(" ")), "--datastore-keyfile"),
    ] {
        refuses(cluster, &format!("server --data-dir new --bind 10.77.0.1:7443 {flags}"), expected)?;
        ensure!(!cluster.path("new").exists(), "{flags}: the data directory was left behind");
    }
    let second = Server::join(cluster, "s1", "10.77.0.101")?;
    let status = minik8s(cluster, "status --data-dir m")?;
    ensure!(status.contains(&etcd.url(0)) && status.contains(&second.url()) && !status.contains("voting"), "{status}");
    minik8s(cluster, "remove --data-dir m 10.77.0.101")?;
    cluster.wait("exit of the removed server", seconds(60), || Ok(second.get_raw(cluster, "/livez").err().map(drop)))
}

/// A backup, the client certificate and an alarm show in the status, the doctor's report and the metrics.
fn check_status(cluster: &Cluster, etcd: &Etcd) -> Result<()> {
    std::fs::write(cluster.path("passphrase"), "correct horse battery staple")?;
    minik8s(cluster, "backup create --data-dir m --repository backups --passphrase-file passphrase")?;
    let wait_for_alarm = |value: u8| {
        let sample = format!("minik8s_datastore_alarm{{alarm=\"NOSPACE\"}} {value}");
        cluster.wait(&sample, seconds(60), || {
            Ok(cluster.kubectl(&["get", "--raw", "/metrics"])?.contains(&sample).then_some(()))
        })
    };
    etcd.set_space_alarm("ACTIVATE")?;
    wait_for_alarm(1)?;
    let status = minik8s(cluster, "status --data-dir m")?;
    println!("{status}");
    for expected in ["alarm NOSPACE", "/backups)", "datastore-client in ", "node in ", "Last scheduled snapshot on"] {
        ensure!(status.contains(expected), "the status lacks {expected:?}");
    }
    refuses(cluster, "doctor --kubeconfig m/kubeconfig.yaml", "[datastore]")?;
    etcd.set_space_alarm("DEACTIVATE")?;
    wait_for_alarm(0)
}

/// Runs a command on the first server's host, in the cluster's directory.
fn minik8s(cluster: &Cluster, line: &str) -> Result<String> {
    let mut command = cluster.server_host.command("timeout");
    command.arg("90").arg(cluster.binary.canonicalize()?).args(line.split(' ')).current_dir(cluster.dir.path());
    stdout_of(command.output()?, "minik8s")
}

fn refuses(cluster: &Cluster, line: &str, expected: &str) -> Result<()> {
    let result = minik8s(cluster, line).map_err(|error| error.to_string());
    ensure!(result.as_ref().is_err_and(|error| error.contains(expected)), "{line}: {result:?}");
    Ok(())
}
