//! Golden tests of the output of every kubectl subcommand that works with objects.

use std::path::Path;

use anyhow::{Context, Result};
use e2e::{Cluster, host::stdout_of, tools};

#[test]
fn kubectl_output_matches_golden_files() -> Result<()> {
    compare_output("gd", "kubectl")
}

#[test]
fn old_kubectl_output_matches_golden_files() -> Result<()> {
    compare_output("ge", "kubectl.1.20")
}

fn compare_output(test: &str, kubectl: &str) -> Result<()> {
    // The output was recorded from Kubernetes, which has no Helm CRDs.
    let cluster = Cluster::start_with_server_flags(test, &[], &["--controllers=*,-helm"])?;
    let e2e = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut command = cluster.client_host.command("bash");
    command.arg(e2e.join("differential/api/kubectl.sh")).arg(cluster.kubeconfig()).arg(e2e.join("testdata/kubectl"));
    command.env("KUBECTL", tools::find(kubectl)?);
    stdout_of(command.output().context("start kubectl.sh")?, "kubectl.sh").map(drop)
}
