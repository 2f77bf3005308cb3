//! A cluster with a host for S3. Commands run on the server's host, in the test's directory.

use std::{fs, path::PathBuf};

use anyhow::{Context, Result, bail, ensure};
use e2e::{Cluster, host::Host, tools, wait::seconds};
use serde_json::{Value, json};

use crate::s3::SECRET_KEY;

const PASSPHRASE: &str = "correct horse battery";

pub struct Fixture {
    pub cluster: Cluster,
    pub s3_host: Host,
}

impl Fixture {
    pub fn start(test: &str, workers: &[&str]) -> Result<Fixture> {
        let mut cluster = Cluster::start(test, workers)?;
        fs::write(cluster.path("passphrase"), PASSPHRASE)?;
        Ok(Fixture { s3_host: cluster.network.host(test, "s3", "10.77.0.90")?, cluster })
    }

    /// Starts the pod `app`, and returns the directory of its volume.
    pub fn volume(&self) -> Result<PathBuf> {
        let metadata = json!({"name": "app", "labels": {"app": "app"}});
        let claim = json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "2Gi"}}});
        let mount = json!({"name": "d", "mountPath": "/d"});
        let pod = json!({
            "containers": [{"name": "app", "image": "busybox", "command": ["sleep", "9999"], "volumeMounts": [mount]}],
            "volumes": [{"name": "d", "persistentVolumeClaim": {"claimName": "app"}}],
        });
        let object = |(kind, spec)| json!({"apiVersion": "v1", "kind": kind, "metadata": metadata, "spec": spec});
        self.cluster.create(&[("PersistentVolumeClaim", claim), ("Pod", pod)].map(object))?;
        self.cluster.pods_ready("app=app", 1, seconds(120))?;
        let volumes = self.cluster.get("pv")?;
        Ok(self.cluster.path("a/agent/storage").join(volumes[0]["metadata"]["name"].as_str().context("a volume")?))
    }

    pub fn sh(&self, line: &str) -> Result<String> {
        self.cluster.server_host.sh(&format!("cd {} || exit; {line}", self.cluster.dir.path().display()))
    }

    /// `variables` are the whole environment, so that no settings of this machine apply.
    pub fn minik8s(&self, variables: &str, arguments: &str) -> Result<String> {
        let binary = self.cluster.binary.display();
        self.sh(&format!("env -i MINIK8S_CONFIG=/dev/null MINIK8S_DATA_DIR=m {variables} {binary} {arguments}"))
    }

    /// `repository` may be followed by flags.
    pub fn backup(&self, action: &str, repository: &str) -> Result<String> {
        self.minik8s("MINIK8S_PASSPHRASE_FILE=passphrase", &format!("backup {action} --repository {repository}"))
    }

    pub fn backups(&self, repository: &str) -> Result<Vec<Value>> {
        let listing: Value = serde_json::from_str(&self.backup("ls -o json", repository)?)?;
        listing["backups"].as_array().cloned().context("a list of backups")
    }

    /// The start of a command line.
    pub fn restic(&self, repository: &str) -> Result<String> {
        let passphrase = self.cluster.path("passphrase");
        Ok(format!("{} --no-cache -p {} -r {repository}", tools::find("restic")?, passphrase.display()))
    }

    pub fn bytes_sent_to_s3(&self) -> Result<u64> {
        let links: Value = serde_json::from_str(&self.s3_host.sh("ip -j -s link show eth0")?)?;
        links[0]["stats64"]["rx"]["bytes"].as_u64().context("the link's counter")
    }
}

/// Checks that a command failed with a message that has no secrets or internals. Returns its output.
pub fn fails_with(result: Result<String>, expected: &str) -> Result<String> {
    let Err(error) = result else { bail!("succeeded, instead of failing with {expected:?}") };
    let text = error.to_string();
    let output = text.split_once(": exit status: 1\n").with_context(|| text.clone())?.1;
    print!("{output}");
    ensure!(output.contains(expected), "no {expected:?} in {text}");
    for unwanted in [SECRET_KEY, PASSPHRASE, "X-Amz", "rustic", "rustls", "panicked"] {
        ensure!(!output.contains(unwanted), "{unwanted:?} in {text}");
    }
    Ok(output.to_owned())
}

pub fn random(seed: u64, length: usize) -> Vec<u8> {
    let mut content = vec![0; length];
    fastrand::Rng::with_seed(seed).fill(&mut content);
    content
}
