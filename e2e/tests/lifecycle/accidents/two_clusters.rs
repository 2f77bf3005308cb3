//! A lost server returns after its cluster was restored at another address.

use anyhow::Result;
use e2e::{Cluster, host::Running};

use crate::volume_move::fixture::{DEADLINE, run};

#[test]
fn restored_cluster_is_read_only_while_the_replaced_one_runs() -> Result<()> {
    let mut cluster = Cluster::start("two-writable", &[])?;
    let dir = cluster.path("new").display().to_string();
    run(&cluster, &format!("snapshot save {dir}.snapshot"))?;
    cluster.kill_server()?;
    let token_file = cluster.path("m/server-token").display().to_string();
    run(&cluster, &format!("snapshot restore {dir}.snapshot --data-dir {dir} --token-file {token_file}"))?;
    let host = cluster.network.host("two-writable", "new", "10.77.0.50")?;
    let flags = ["server", "--data-dir", &dir, "--advertise-address", &host.address];
    let _restored = Running(cluster.spawn(&host, "new", &flags)?);
    let server = format!("--server=https://{}:6443", host.address);
    let write = |cluster: &Cluster| cluster.kubectl(&[&server, "create", "configmap", &fastrand::u64(..).to_string()]);
    cluster.wait("a write", DEADLINE, || write(&cluster).map(Some))?;

    cluster.start_server()?;
    cluster
        .wait("a refusal", DEADLINE, || Ok(write(&cluster).err().filter(|it| it.to_string().contains("read-only"))))?;
    cluster.kubectl(&["create", "configmap", "original"])?;
    cluster.kill_server()?;
    cluster.wait("a write", DEADLINE, || write(&cluster).map(Some)).map(drop)
}
