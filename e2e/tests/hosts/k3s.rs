//! A server that is configured as a k3s server would be.

use std::{fs, os::unix::fs::MetadataExt};

use anyhow::{Result, ensure};
use e2e::{Cluster, wait::seconds};

#[test]
fn k3s_config_writes_a_kubeconfig_and_frees_the_ingress_ports() -> Result<()> {
    let mut cluster = Cluster::start("k3sconf", &["a"])?;
    cluster.kubectl(&["create", "ingress", "web", "--rule=/*=web:80"])?;
    let wait_for_port = |cluster: &Cluster, is_open: bool| {
        cluster.wait(&format!("port 80 open: {is_open}"), seconds(60), || {
            let listeners = cluster.workers[0].host.sh("ss -Hltn sport = :80")?;
            Ok((listeners.trim().is_empty() != is_open).then_some(()))
        })
    };
    wait_for_port(&cluster, true)?;

    let (config, copy) = (cluster.path("config.yaml"), cluster.path("new/k3s.yaml"));
    let keys = "disable: [traefik, servicelb]\ndisable-agent: true\nwrite-kubeconfig-group: 1234\n";
    fs::write(&config, format!("{keys}write-kubeconfig: {}\n", copy.display()))?;
    cluster.stop_server()?;
    cluster.server_flags = vec!["-c", config.display().to_string().leak()];
    cluster.start_server()?;
    wait_for_port(&cluster, false)?;
    let metadata = cluster.wait("the kubeconfig", seconds(10), || Ok(fs::metadata(&copy).ok()))?;
    ensure!((metadata.mode() & 0o777, metadata.gid()) == (0o640, 1234), "{metadata:?}");
    ensure!(fs::read(&copy)? == fs::read(cluster.kubeconfig())?);

    cluster.stop_server()?;
    cluster.server_flags.clear();
    cluster.start_server()?;
    wait_for_port(&cluster, true)
}
