//! Replays recorded Kubernetes responses against our API server.

use anyhow::Result;
use e2e::{
    Cluster,
    host::{Running, example, stdout_of},
    wait::{seconds, wait},
};

#[test]
fn responses_match_recorded_kubernetes_responses() -> Result<()> {
    let cluster = Cluster::start("replay", &[])?;
    let socket = cluster.path("proxy");
    let mut command = cluster.kubectl_command();
    let _proxy = Running(command.arg("proxy").arg("--unix-socket").arg(&socket).spawn()?);
    wait("socket", seconds(10), || Ok(socket.exists().then_some(())))?;
    let mut command = std::process::Command::new(example("differential")?);
    let recording = concat!(env!("CARGO_MANIFEST_DIR"), "/testdata/answers.json.gz");
    stdout_of(command.arg("--ours").arg(&socket).args(["--replay", recording]).output()?, "differential --replay")
        .map(drop)
}
