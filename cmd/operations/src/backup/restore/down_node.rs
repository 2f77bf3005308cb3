//! Confirms that a node is down, before a backup takes the place of its volumes.
//!
//! A node that runs has newer data than the backup, even if the server cannot reach it. Its Ready condition may be as
//! old as the backup, and its clock may be wrong, so only an unchanged Lease shows that it is down.

use std::time::{Duration, Instant};

use api::json::str_field;
use reporting::{Reporter, Result, bail, ensure};
use reqwest::{Method, StatusCode};

use crate::cluster::{Cluster, reference};

/// The duration of a node's Lease, in which a running node renews it at least four times.
const LEASE_DURATION: Duration = Duration::from_secs(40);

pub struct DownNode<'a> {
    cluster: &'a Cluster,
    name: &'a str,
    renew_time: Option<String>,
    observed_at: Instant,
}

impl<'a> DownNode<'a> {
    pub async fn observe(cluster: &'a Cluster, name: &'a str) -> Result<DownNode<'a>> {
        let renew_time = renew_time(cluster, name).await?;
        Ok(DownNode { cluster, name, renew_time, observed_at: Instant::now() })
    }

    /// Fails if the node has renewed its Lease since it was observed. Waits until it has had the time for that.
    pub async fn confirm(&self, reporter: &Reporter) -> Result<()> {
        let name = self.name;
        let remaining = LEASE_DURATION.saturating_sub(self.observed_at.elapsed());
        if remaining.as_secs() > 0 {
            reporter.info(format!("waiting {:.0} s to confirm that node {name} is down", remaining.as_secs_f64()));
        }
        tokio::time::sleep(remaining).await;
        let latest = renew_time(self.cluster, name).await?;
        ensure!(
            latest.is_none() || latest == self.renew_time,
            "node {name} is running, since it renews its Lease: {}",
            drain_advice(name)
        );
        Ok(())
    }
}

pub async fn check_unreachable(cluster: &Cluster, node: &str) -> Result<()> {
    let path = format!("/api/v1/nodes/{node}/proxy/healthz");
    let Err(error) = cluster.admin.fetch(Method::GET, &path, &format!("check that node {node} is down")).await else {
        bail!("node {node} is running, and cannot be replaced: {}", drain_advice(node));
    };
    match error.status() {
        Some(StatusCode::SERVICE_UNAVAILABLE | StatusCode::NOT_FOUND) => Ok(()),
        _ => Err(error),
    }
}

fn drain_advice(node: &str) -> String {
    format!("move its current data with `minik8s drain {node}`, or shut it down first to use the backup's")
}

async fn renew_time(cluster: &Cluster, node: &str) -> Result<Option<String>> {
    let mut lease = reference("Lease", "kube-node-lease", node);
    lease["apiVersion"] = "coordination.k8s.io/v1".into();
    Ok(cluster.get(&lease).await?.map(|it| str_field(&it["spec"], "renewTime").to_owned()))
}
