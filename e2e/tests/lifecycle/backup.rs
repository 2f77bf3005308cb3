//! `minik8s backup create` and `restore`, with volumes on real nodes.

mod capture;
mod disaster;
mod external;
mod incremental;
mod lost_node;
mod running_cluster;

use std::{fs, path::PathBuf, process::Command};

use anyhow::{Result, ensure};
use e2e::{Cluster, host::stdout_of, wait::seconds};
use serde_json::{Value, json};

/// Runs `minik8s backup` on the server's host.
pub struct Backups {
    flags: String,
}

impl Backups {
    fn new(cluster: &Cluster, repository: &str) -> Result<Backups> {
        fs::write(cluster.path("passphrase"), "a passphrase for tests\n")?;
        let dir = cluster.dir.path().display();
        Ok(Backups { flags: format!("--repository {repository} --passphrase-file {dir}/passphrase") })
    }

    pub fn in_directory(cluster: &Cluster) -> Result<Backups> {
        Backups::new(cluster, &cluster.path("repository").to_string_lossy())
    }

    fn command(&self, cluster: &Cluster, args: &str) -> Command {
        let mut command = cluster.server_host.command(&cluster.binary.to_string_lossy());
        command.arg("backup").args(args.split(' ')).args(self.flags.split(' '));
        command.env("MINIK8S_DATA_DIR", cluster.path("m"));
        command
    }

    pub fn run(&self, cluster: &Cluster, args: &str) -> Result<String> {
        stdout_of(self.command(cluster, args).output()?, args).inspect(|output| eprint!("{output}"))
    }

    pub fn fails(&self, cluster: &Cluster, args: &str, expected: &str) -> Result<()> {
        let output = self.command(cluster, args).output()?;
        let error = String::from_utf8_lossy(&output.stderr);
        eprint!("{error}");
        ensure!(!output.status.success() && error.contains(expected), "{args}: expected {expected:?}: {output:?}");
        Ok(())
    }
}

/// A StatefulSet that runs a script, with each of `volumes` mounted at `/NAME`.
pub fn stateful_set(name: &str, volumes: &[&str], script: &str) -> Value {
    let claim = json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "2Gi"}}});
    let claims: Vec<_> = volumes.iter().map(|name| json!({"metadata": {"name": name}, "spec": claim})).collect();
    let mounts: Vec<_> = volumes.iter().map(|name| json!({"name": name, "mountPath": format!("/{name}")})).collect();
    let container = json!({"name": "c", "image": "busybox", "command": ["sh", "-ec", script], "volumeMounts": mounts});
    let pod = json!({"terminationGracePeriodSeconds": 1, "containers": [container]});
    json!({"apiVersion": "apps/v1", "kind": "StatefulSet", "metadata": {"name": name}, "spec": {
        "selector": {"matchLabels": {"app": name}},
        "template": {"metadata": {"labels": {"app": name}}, "spec": pod},
        "volumeClaimTemplates": claims,
    }})
}

/// Runs a script in a pod, as soon as that succeeds. `pod` may include flags.
pub fn exec(cluster: &Cluster, pod: &str, script: &str) -> Result<String> {
    let args: Vec<&str> = ["exec"].into_iter().chain(pod.split(' ')).chain(["--", "sh", "-ec", script]).collect();
    cluster.wait(script, seconds(180), || Ok(Some(cluster.kubectl(&args)?.trim().to_owned())))
}

/// Returns the directory of a claim on the node `a`. `claim` may include flags.
fn volume_dir(cluster: &Cluster, claim: &str) -> Result<PathBuf> {
    let claims = cluster.get(&format!("pvc {claim}"))?;
    Ok(cluster.path("a/agent/storage").join(claims[0]["spec"]["volumeName"].as_str().unwrap_or_default()))
}
