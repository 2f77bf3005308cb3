//! The official Python client, installed from PyPI.

use std::{
    path::{Path, PathBuf},
    process::Command,
};

use anyhow::{Context, Result, ensure};
use e2e::{Cluster, host::stdout_of};

/// The release that matches the served Kubernetes version.
const PACKAGE: &str = "kubernetes==37.0.3";

#[test]
fn python_client_works() -> Result<()> {
    let python = environment().context("install the Python client")?;
    let cluster = Cluster::start("py", &[])?;
    let mut command = cluster.client_host.command(python.to_str().context("a path in UTF-8")?);
    command.arg(Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/hosts/client.py")).arg(cluster.kubeconfig());
    let output = stdout_of(command.output()?, "client.py")?;
    // client.py prints one such line for each of its four parts.
    ensure!(output.matches(" ok\n").count() == 4, "{output}");
    Ok(())
}

/// Returns the Python of a virtualenv with the client. It is cached in cargo's target directory.
fn environment() -> Result<PathBuf> {
    let dir = Path::new(env!("CARGO_TARGET_TMPDIR")).join(PACKAGE);
    let (python, complete_marker) = (dir.join("bin/python"), dir.join("whole"));
    if !complete_marker.exists() {
        stdout_of(Command::new("/usr/bin/python3").args(["-m", "venv"]).arg(&dir).output()?, "python3 -m venv")?;
        stdout_of(Command::new(&python).args(["-m", "pip", "install", "--quiet", PACKAGE]).output()?, "pip install")?;
        std::fs::write(complete_marker, "")?;
    }
    Ok(python)
}
