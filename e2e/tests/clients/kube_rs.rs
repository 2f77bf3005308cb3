//! A controller written with kube-rs, the Rust client.

use std::{path::Path, process::Command};

use anyhow::{Context, Result, ensure};
use e2e::{Cluster, host::stdout_of};

const CLIENT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/scenarios/clients/kube-rs");

#[test]
fn kube_rs_controller_reconciles() -> Result<()> {
    // Build in a separate directory, which is reused by the next run.
    let dir = Path::new(env!("CARGO_TARGET_TMPDIR")).join("kube-rs");
    let mut command = Command::new(env!("CARGO"));
    command.args(["install", "--locked", "--debug", "--force", "--quiet", "--path", CLIENT, "--root"]).arg(&dir);
    stdout_of(command.arg("--target-dir").arg(dir.join("target")).output()?, "cargo install")?;
    let cluster = Cluster::start("rs", &["w1"])?;
    let mut command = cluster.client_host.command(dir.join("bin/kube-rs").to_str().context("a path in UTF-8")?);
    let output = stdout_of(command.env("KUBECONFIG", cluster.kubeconfig()).output()?, "kube-rs test program")?;
    // One line per stage: the controller created a Deployment, logs and exec worked, it recreated the deleted
    // Deployment, and it cleaned up.
    ensure!(output == "opened\nserved\nopened again\nclosed\n", "{output}");
    Ok(())
}
