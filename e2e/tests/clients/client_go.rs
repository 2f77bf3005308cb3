//! Controllers written with controller-runtime and client-go, with leader election.

use std::{path::Path, process::Command};

use anyhow::{Context, Result, ensure};
use e2e::{Cluster, host::stdout_of, tools};

const CLIENT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/scenarios/clients/client-go");

#[test]
fn client_go_controllers_work_with_leader_election() -> Result<()> {
    let built = Path::new(env!("CARGO_TARGET_TMPDIR")).join("client-go");
    let built = built.to_str().context("a path in UTF-8")?;
    // The flags are those of the other Go builds, which share the compiled packages with this one.
    let mut build = Command::new(tools::find("go")?);
    build.args(["build", "-ldflags=-s -w", "-o", built]).env("CGO_ENABLED", "0");
    stdout_of(build.current_dir(CLIENT).output().context("run go")?, "go build")?;
    let cluster = Cluster::start("go", &[])?;
    let mut command = cluster.client_host.command(built);
    let output = stdout_of(command.env("KUBECONFIG", cluster.kubeconfig()).output()?, "client-go test program")?;
    // One line per stage: the first leader created a Deployment, a conflicting apply was refused, and the second leader
    // recreated the deleted Deployment.
    ensure!(output == "opened\nrefused\nopened again\n", "{output}");
    Ok(())
}
