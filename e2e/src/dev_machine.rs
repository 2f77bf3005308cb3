//! A machine for development clusters.

use std::{
    fs,
    path::PathBuf,
    process::{Command, Stdio},
};

use anyhow::{Result, ensure};
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::{
    host::{Host, Network, Running, binary, stdout_of},
    wait::{seconds, wait},
};

/// A host whose default directories are in a temporary one. Dropping it removes its development clusters.
pub struct Machine {
    /// The binary that commands run, as an absolute path.
    pub binary: PathBuf,
    pub host: Host,
    pub network: Network,
    pub dir: TempDir,
}

impl Machine {
    pub fn new(test: &str) -> Result<Machine> {
        let mut network = Network::new(test)?;
        let dir = tempfile::Builder::new().prefix(&format!("m8s-{test}-")).tempdir()?;
        Ok(Machine { binary: binary()?.canonicalize()?, host: network.host(test, "h", "10.77.0.50")?, network, dir })
    }

    /// Builds a shell command that runs in the temporary directory, where `$M` is minik8s.
    fn command(&self, line: &str) -> Command {
        let mut command = self.host.command("sh");
        command.args(["-ec", line]).current_dir(&self.dir).env("M", &self.binary).env_remove("SUDO_USER");
        for (variable, path) in [
            ("MINIK8S_DATA_DIR", "data"),
            ("MINIK8S_RUN_DIR", "run"),
            ("MINIK8S_IMAGE_CACHE_DIR", "cache"),
            ("KUBECONFIG", "data/kubeconfig.yaml"),
            ("HOME", "home"),
        ] {
            command.env(variable, self.dir.path().join(path));
        }
        command
    }

    pub fn sh(&self, line: &str) -> Result<String> {
        stdout_of(self.command(line).output()?, line)
    }

    pub fn spawn(&self, line: &str) -> Result<Running> {
        Ok(Running(self.command(&format!("exec {line}")).stdout(Stdio::null()).spawn()?))
    }

    pub fn prints(&self, line: &str, expected: &str) -> Result<()> {
        let output = self.sh(line)?;
        ensure!(output.contains(expected), "{line}: expected {expected:?} in {output:?}");
        Ok(())
    }

    pub fn soon_prints(&self, line: &str, expected: &str) -> Result<()> {
        wait("expected output", seconds(60), || self.prints(line, expected).map(Some))
    }

    pub fn fails(&self, line: &str, expected: &str) -> Result<()> {
        self.prints(&format!("! {line} 2>&1"), expected)
    }

    pub fn create(&self, objects: &[Value]) -> Result<()> {
        let list = json!({"apiVersion": "v1", "kind": "List", "items": objects});
        fs::write(self.dir.path().join("objects.json"), list.to_string())?;
        self.sh("kubectl create --validate=false -f objects.json").map(drop)
    }

    pub fn clusters(&self) -> Result<Value> {
        Ok(serde_json::from_str::<Value>(&self.sh("$M dev ls -o json")?)?["clusters"].take())
    }

    /// Captures what a cluster changes outside its data directory.
    pub fn state(&self) -> Result<String> {
        self.sh(r#"nft -s list ruleset; ip -o link | cut -d' ' -f2; ip -4 -o addr; ip -4 route show table all; ss -Hltu
            cat /proc/sys/net/ipv4/ip_forward; find . -maxdepth 1 -name 'run*'
            grep -ls "$PWD" /proc/self/mountinfo /run/minik8s-claims/*.json || true
            pgrep -af "$PWD" || true"#)
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        let _ = self.sh("$M dev rm b || true; $M dev rm");
    }
}
