//! Further servers of a test cluster.

use std::fs;

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use crate::{
    Cluster,
    host::{Host, Running},
    wait::seconds,
};

/// A server beside the cluster's first one. It is killed when dropped.
pub struct Server {
    /// Names the server's host, data directory and log.
    pub name: String,
    pub host: Host,
    process: Option<Running>,
}

impl Server {
    /// Starts a server on a new host, and waits until it is a voter.
    pub fn join(cluster: &mut Cluster, name: &str, address: &str) -> Result<Server> {
        let host = cluster.network.host(&cluster.test, name, address)?;
        let mut server = Server { name: name.to_owned(), host, process: None };
        server.start(cluster)?;
        cluster.wait(&format!("voter {name}"), seconds(60), || {
            let status: Value = serde_json::from_str(&server.get_raw(cluster, "/minik8s/v1/status")?)?;
            let members = status["members"].as_array().context("the status has no members")?;
            ensure!(members.iter().any(|member| member["url"] == server.url() && member["voter"] == true), "{status}");
            Ok(Some(()))
        })?;
        Ok(server)
    }

    /// Starts the process with the cluster's binary and server flags, and waits until it is ready.
    pub fn start(&mut self, cluster: &Cluster) -> Result<()> {
        let token = fs::read_to_string(cluster.path("m/server-token")).context("read the server token")?;
        let first = format!("https://{}:6443", cluster.server_host.address);
        let data = cluster.path(&self.name).display().to_string();
        let mut args = vec!["server", "--join", &first, "--token", token.trim(), "--data-dir", &data];
        args.extend(["--advertise-address", &self.host.address]);
        args.extend_from_slice(&cluster.server_flags);
        self.process = Some(Running(cluster.spawn(&self.host, &self.name, &args)?));
        cluster
            .wait(&format!("ready server {}", self.name), seconds(60), || {
                Ok((self.get_raw(cluster, "/readyz")? == "ok").then_some(()))
            })
            .with_context(|| fs::read_to_string(cluster.path(&format!("{}.log", self.name))).unwrap_or_default())
    }

    /// Kills the server with SIGKILL.
    pub fn kill(&mut self) {
        self.process = None;
    }

    pub fn url(&self) -> String {
        format!("https://{}:6443", self.host.address)
    }

    /// Requests a path from this server, as the admin.
    pub fn get_raw(&self, cluster: &Cluster, path: &str) -> Result<String> {
        cluster.kubectl(&["--server", &self.url(), "--request-timeout=5s", "get", "--raw", path])
    }
}
