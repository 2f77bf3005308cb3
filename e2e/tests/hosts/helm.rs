//! Helm installs, upgrades, rolls back and uninstalls a chart with a hook and a CRD.

use anyhow::{Result, ensure};
use e2e::{Cluster, host::stdout_of, tools};

const CHART: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/hosts/chart");

#[test]
fn helm_installs_upgrades_rolls_back_and_uninstalls() -> Result<()> {
    let program = tools::find("helm")?;
    let cluster = Cluster::start("helm", &[])?;
    let helm = |args: &[&str]| {
        let mut command = cluster.client_host.command(&program);
        command.env("KUBECONFIG", cluster.kubeconfig()).env("HOME", cluster.dir.path()).args(args);
        stdout_of(command.output()?, &format!("helm {}", args.join(" ")))
    };
    // Three numbers: the chart's `replicas` value in its custom resource (a Till) and in its Deployment, and the
    // release revision at which its hook last ran.
    let state = || {
        let drawers = cluster.kubectl(&["get", "till", "one", "-o", "jsonpath={.spec.drawers}"])?;
        let replicas = cluster.kubectl(&["get", "deployment", "one", "-o", "jsonpath={.spec.replicas}"])?;
        let hook = cluster.kubectl(&["get", "configmap", "one-before", "-o", "jsonpath={.data.revision}"])?;
        anyhow::Ok([drawers, replicas, hook].join(" "))
    };
    helm(&["install", "one", CHART])?;
    ensure!(state()? == "1 1 1", "{}", state()?);
    helm(&["upgrade", "one", CHART, "--set", "replicas=3"])?;
    ensure!(state()? == "3 3 2", "{}", state()?);
    helm(&["rollback", "one", "1"])?;
    ensure!(state()?.starts_with("1 1"), "{}", state()?);
    let history = helm(&["history", "one"])?;
    ensure!(history.contains("Rollback to 1"), "{history}");
    helm(&["uninstall", "one"])?;
    let leftovers = cluster.kubectl(&["get", "deployments,tills", "-o", "name"])?;
    ensure!(leftovers.trim().is_empty(), "{leftovers}");
    Ok(())
}
