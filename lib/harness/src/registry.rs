//! Debian's docker-registry.

use std::{fs, path::Path, process::Command};

use anyhow::{Context, Result};
use serde_json::{Value, json};

use crate::{
    host::{Host, Running},
    wait::{seconds, wait},
};

/// The directory with a registry's images, below the one that it is started with.
pub const STORAGE_DIR: &str = "registry";

/// A registry on port 5000 of a test host. It stops when dropped.
pub struct Registry {
    _process: Running,
    host: Host,
}

impl Registry {
    pub fn start(host: Host, dir: &Path) -> Result<Registry> {
        let process = serve(Some(&host), dir, "registry", json!({"http": {"addr": "0.0.0.0:5000"}}))?;
        Ok(Registry { _process: process, host })
    }

    pub fn host(&self) -> &Host {
        &self.host
    }

    /// The URL to configure as a mirror.
    pub fn url(&self) -> String {
        format!("http://{}:5000", self.host.address)
    }

    /// Pushes an image of an OCI layout under a repository name and tag.
    pub fn push(&self, layout: &Path, image: &str, reference: &str) -> Result<()> {
        let line = format!(
            "skopeo --insecure-policy copy -q --dest-tls-verify=false oci:{}:{image} docker://127.0.0.1:5000/{reference}",
            layout.display()
        );
        self.host.sh(&line).map(drop)
    }
}

/// Starts a registry on a test host, or on this machine's loopback address, and waits until it responds. `config` has
/// the section `http`, and any others that the test needs. The output is in `dir/NAME.log`.
pub fn serve(host: Option<&Host>, dir: &Path, name: &str, mut config: Value) -> Result<Running> {
    let command = |program: &str| host.map_or_else(|| Command::new(program), |host| host.command(program));
    config["version"] = json!(0.1);
    config["log"] = json!({"level": "error"});
    config["storage"] = json!({"filesystem": {"rootdirectory": dir.join(STORAGE_DIR)}});
    let config_file = dir.join(format!("{name}.yml"));
    fs::write(&config_file, config.to_string())?;
    let log = fs::File::create(dir.join(format!("{name}.log")))?;
    let spawned = command("docker-registry").arg("serve").arg(config_file).stdout(log.try_clone()?).stderr(log).spawn();
    let process = Running(spawned.context("start docker-registry")?);

    let scheme = if config["http"]["tls"].is_null() { "http" } else { "https" };
    let url = format!("{scheme}://{}/v2/", config["http"]["addr"].as_str().context("http.addr is missing")?);
    wait("registry", seconds(20), || {
        let response = command("curl").args(["--insecure", "--noproxy", "*", "--max-time", "5", &url]).output()?;
        Ok(response.status.success().then_some(()))
    })?;
    Ok(process)
}
