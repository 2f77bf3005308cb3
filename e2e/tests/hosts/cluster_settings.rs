//! `--cluster-domain` and `--service-node-port-range`.

use anyhow::{Result, ensure};
use e2e::{Cluster, wait::seconds};

const WEB: &str = "
apiVersion: v1
kind: Pod
metadata: {name: web, labels: {app: web}}
spec: {terminationGracePeriodSeconds: 0, containers: [{name: web, image: nginx}]}
---
apiVersion: v1
kind: Pod
metadata: {name: client, labels: {app: client}}
spec: {terminationGracePeriodSeconds: 0, containers: [{name: client, image: busybox, command: [sleep, '600']}]}
---
apiVersion: v1
kind: Service
metadata: {name: web}
spec: {type: NodePort, selector: {app: web}, ports: [{port: 80}]}
";

#[test]
fn custom_cluster_domain_and_node_port_range_apply() -> Result<()> {
    let flags = ["--cluster-domain=Corp.Example.", "--service-node-port-range=8080-8080"];
    let mut cluster = Cluster::start_with_server_flags("settings", &["a"], &flags)?;
    cluster.apply(WEB)?;
    cluster.pods_ready("app", 2, seconds(60))?;
    for url in ["http://web.default.svc.corp.example", "http://web"] {
        cluster.wait(url, seconds(30), || cluster.kubectl(&["exec", "client", "--", "wget", "-qO-", url]).map(Some))?;
    }
    let node_port = format!("http://{}:8080", cluster.workers[0].host.address);
    cluster.wait("the node port", seconds(30), || cluster.client_host.curl(&node_port).map(Some))?;
    let outside = cluster.kubectl(&["create", "service", "nodeport", "other", "--tcp=80", "--node-port=30080"]);
    ensure!(outside.as_ref().is_err_and(|error| format!("{error:#}").contains("8080-8080")), "{outside:?}");

    // The cluster domain is fixed at creation, so a restart with another one is refused.
    cluster.stop_server()?;
    let (binary, data_dir) = (cluster.binary.display(), cluster.path("m"));
    let restart = format!("timeout 60 {binary} server --data-dir {} --advertise-address 10.77.0.1", data_dir.display());
    let restart = cluster.server_host.sh(&format!("{restart} --cluster-domain cluster.local"));
    ensure!(
        restart.as_ref().is_err_and(|error| error.to_string().contains("created with corp.example")),
        "{restart:?}"
    );
    Ok(())
}
