//! A FUSE mount that stands for a hard NFS mount, whose server a test can stop.

use std::{fs, path::PathBuf, process::Command};

use anyhow::Result;
use e2e::{
    Cluster,
    host::{Running, sh},
    wait,
};
use serde_json::{Value, json};

use crate::volume_move::fixture::{DEADLINE, Journal};

/// Dropping it fails all calls that wait for it. The cluster unmounts it.
pub struct Share {
    dir: PathBuf,
    server: Running,
}

impl Share {
    pub fn mount(dir: PathBuf) -> Result<Share> {
        let export = dir.with_extension("export");
        fs::create_dir_all(export.join("media"))?;
        fs::create_dir(&dir)?;
        let options = ["-f", "-o", "attr_timeout=0,entry_timeout=0"];
        let server = Running(Command::new("bindfs").args(options).arg(export).arg(&dir).spawn()?);
        wait("the share", DEADLINE, || Ok(dir.join("media").exists().then_some(())))?;
        Ok(Share { dir, server })
    }

    pub fn hang(&self) -> Result<()> {
        sh(&format!("kill -STOP {}", self.server.0.id()))
    }

    /// A pod with the label `app=share`.
    pub fn pod(&self, name: &str, node: &str) -> Value {
        let mounts = json!([{"name": "v", "mountPath": "/v"}]);
        json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name, "labels": {"app": "share"}}, "spec": {
            "nodeName": node, "terminationGracePeriodSeconds": 1,
            "containers": [{"name": "c", "image": "busybox", "args": ["sleep", "9999"], "volumeMounts": mounts}],
            "volumes": [{"name": "v", "hostPath": {"path": self.dir.join("media")}}],
        }})
    }
}

#[test]
fn hung_share_affects_only_its_pods_which_can_be_deleted() -> Result<()> {
    let mut cluster = Cluster::start("hung-share", &["a"])?;
    let share = Share::mount(cluster.path("nas"))?;
    cluster.create(&["p1", "p2", "p3"].map(|name| share.pod(name, "a")))?;
    cluster.pods_ready("app=share", 3, DEADLINE)?;
    cluster.kill_agent(0)?;
    share.hang()?;
    cluster.start_agent(0)?;
    cluster.create(&[share.pod("late", "a")])?;
    Journal::create(&cluster, "db", "a")?;
    cluster.wait_for_events("late", "FailedMount")?;
    cluster.kubectl(&["delete", "pods", "-l", "app=share", "--wait=false"])?;
    cluster.wait("deletion", DEADLINE, || Ok(cluster.get("pods -l app=share")?.is_empty().then_some(())))
}
