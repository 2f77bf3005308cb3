//! A cluster of one `server --node` on a host of its own, with a pod that mounts a claim.

use std::{
    fs,
    path::PathBuf,
    process::{Command, Output},
};

use anyhow::{Context, Result, ensure};
use e2e::{
    Cluster,
    host::{Host, Running, binary, sh, stdout_of},
    wait::{seconds, wait},
};

const WORKLOAD: &str = "
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: data}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 10Mi}}}
---
apiVersion: v1
kind: Pod
metadata: {name: writer}
spec:
  terminationGracePeriodSeconds: 1
  containers:
  - {name: main, image: busybox, command: [sleep, '3600'], volumeMounts: [{name: data, mountPath: /data}]}
  volumes: [{name: data, persistentVolumeClaim: {claimName: data}}]
";

/// Uses `cluster` for its registry, network and directory only.
pub struct SingleNode<'a> {
    cluster: &'a Cluster,
    host: Host,
    pub data_dir: PathBuf,
    /// `None` while the server is stopped.
    server: Option<Running>,
}

impl<'a> SingleNode<'a> {
    /// Starts the server, and waits for the pod `writer`, which has the claim `data` at `/data`.
    pub fn start(cluster: &'a Cluster, host: Host, data_dir: PathBuf) -> Result<SingleNode<'a>> {
        let mut node = SingleNode { cluster, host, data_dir, server: None };
        node.start_server()?;
        let manifest = cluster.path("workload.yaml");
        fs::write(&manifest, WORKLOAD)?;
        node.kubectl(&["apply", "-f", &manifest.display().to_string()])?;
        node.kubectl(&["wait", "--for=condition=Ready", "pod/writer", "--timeout=90s"])?;
        Ok(node)
    }

    pub fn start_server(&mut self) -> Result<()> {
        let log = fs::File::create(self.cluster.path("single.log"))?;
        let mut command = self.command(&["server", "--node", "--node-name", &self.cluster.test])?;
        command.arg("--run-dir").arg(self.cluster.path("single-run"));
        command.arg("--registries").arg(self.cluster.path("registries.yaml"));
        self.server = Some(Running(command.stdout(log.try_clone()?).stderr(log).spawn()?));
        wait("Ready node", seconds(90), || Ok(self.log().contains(" is Ready").then_some(())))
    }

    pub fn stop_server(&mut self) -> Result<()> {
        let mut server = self.server.take().context("the server is not running")?;
        sh(&format!("kill -TERM {}", server.0.id()))?;
        let status = wait("exit after SIGTERM", seconds(60), || Ok(server.0.try_wait()?))?;
        ensure!(status.success(), "{status} after SIGTERM");
        Ok(())
    }

    /// The output of the server since its last start.
    pub fn log(&self) -> String {
        fs::read_to_string(self.cluster.path("single.log")).unwrap_or_default()
    }

    pub fn kubectl(&self, args: &[&str]) -> Result<String> {
        let mut command = self.host.command("kubectl");
        command.arg("--kubeconfig").arg(self.data_dir.join("kubeconfig.yaml")).env("HOME", self.cluster.dir.path());
        stdout_of(command.args(args).output()?, &args.join(" "))
    }

    /// Runs minik8s with this server's data directory.
    pub fn minik8s(&self, args: &[&str]) -> Result<Output> {
        Ok(self.command(args)?.output()?)
    }

    fn command(&self, args: &[&str]) -> Result<Command> {
        let mut command = self.host.command(binary()?.to_str().context("a path in UTF-8")?);
        command.args(args).arg("--data-dir").arg(&self.data_dir).env_remove("KUBECONFIG");
        Ok(command)
    }
}

impl Drop for SingleNode<'_> {
    fn drop(&mut self) {
        // The test harness shows this only for a failed test.
        eprintln!("---- {}: server log\n{}", self.cluster.test, self.log());
        self.server = None;
        let _ = self.minik8s(&["uninstall", "--yes", "--force"]);
    }
}
