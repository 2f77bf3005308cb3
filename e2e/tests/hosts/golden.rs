//! Golden tests of the output of every kubectl subcommand that works with objects.

use std::{
    collections::BTreeMap,
    path::Path,
    process::{Child, Command, Stdio},
};

use anyhow::{Context, Result};
use e2e::{Cluster, host::stdout_of, tools};
use serde_json::Value;

#[test]
fn kubectl_output_matches_golden_files() -> Result<()> {
    let kubectls = kubectls()?;
    // The output was recorded from Kubernetes, which has no Helm CRDs.
    let cluster = Cluster::start_with_server_flags("gd", &[], &["--controllers=*,-helm"])?;
    let second = if kubectls.len() > 1 { Some(cluster.start_second("ge", &[])?) } else { None };
    let clusters = [Some(&cluster), second.as_ref()].into_iter().flatten();
    let runs =
        clusters.zip(&kubectls).map(|(cluster, kubectl)| spawn_script(cluster, kubectl)).collect::<Result<Vec<_>>>()?;
    let outputs: Vec<_> = runs.into_iter().map(Child::wait_with_output).collect();
    outputs.into_iter().try_for_each(|run| {
        print!("{}", stdout_of(run?, "kubectl.sh")?);
        Ok(())
    })
}

/// Returns the oldest and the newest installed kubectl whose output is recorded in `testdata/kubectl`.
fn kubectls() -> Result<Vec<String>> {
    // Some installations keep several versions beside the default one.
    let list = "command -v kubectl; find $(dirname $(realpath $(command -v kubectl))) -maxdepth 1 -name 'kubectl.1.*'";
    let installed = stdout_of(Command::new("sh").args(["-c", list]).output()?, list)?;
    let mut recorded = BTreeMap::new();
    for kubectl in installed.lines().map(str::to_owned).chain([tools::find("kubectl.1.20")?]) {
        let version =
            stdout_of(Command::new(&kubectl).args(["version", "--client", "-o", "json"]).output()?, &kubectl)?;
        let version: Value = serde_json::from_str(&version)?;
        let minor = version["clientVersion"]["minor"].as_str().unwrap_or_default().trim_end_matches('+');
        if Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("testdata/kubectl/1.{minor}.txt")).exists() {
            recorded.insert(minor.parse::<u32>()?, kubectl);
        }
    }
    let (_, oldest) = recorded.pop_first().context("no installed kubectl has recorded output")?;
    Ok([oldest].into_iter().chain(recorded.pop_last().map(|(_, newest)| newest)).collect())
}

fn spawn_script(cluster: &Cluster, kubectl: &str) -> Result<Child> {
    let manifest_dir = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut command = cluster.client_host.command("bash");
    command
        .arg(manifest_dir.join("differential/kubectl.sh"))
        .arg(cluster.kubeconfig())
        .arg(manifest_dir.join("testdata/kubectl"));
    command.env("KUBECTL", kubectl).stdout(Stdio::piped()).stderr(Stdio::piped());
    command.spawn().context("start kubectl.sh")
}
