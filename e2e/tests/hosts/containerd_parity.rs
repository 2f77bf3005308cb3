//! What containerd and runc do unasked. `make node-differential` compares much more with them.

use anyhow::{Result, ensure};
use e2e::{Cluster, wait::seconds};

/// Each pod with the label `test=script` succeeds if the node behaves as they do.
const PODS: &str = include_str!("containerd_parity.yaml");

#[test]
fn pods_run_as_under_containerd() -> Result<()> {
    let cluster = Cluster::start("parity", &["a --seccomp-default=false --allowed-unsafe-sysctls=net.ipv4.conf.*"])?;
    cluster.wait("created pods", seconds(60), || cluster.apply(PODS).map(Some))?;
    cluster.pods_ready("test=exec", 1, seconds(120))?;
    let exec =
        |container: &str, script: &str| cluster.kubectl(&["exec", "exec", "-c", container, "--", "sh", "-c", script]);
    ensure!(exec("a", "(sleep 1; echo late) &")? == "late\n");

    let keyring = |container| exec(container, "grep -o '_ses.[0-9a-f-]*' /proc/keys");
    ensure!(keyring("a")? != keyring("b")?, "two containers share a keyring");
    cluster.wait("the same keyring in the first process", seconds(60), || {
        Ok(cluster.kubectl(&["logs", "exec", "-c", "a"])?.contains(keyring("a")?.trim()).then_some(()))
    })?;
    cluster.wait_for_events("exec", "IgnoredSetting")?;

    let pods = cluster.wait("finished pods", seconds(120), || {
        let pods = cluster.get("pods -l test=script")?;
        let has_finished =
            pods.iter().all(|pod| matches!(pod["status"]["phase"].as_str(), Some("Succeeded" | "Failed")));
        Ok(has_finished.then_some(pods))
    })?;
    for pod in pods {
        let name = pod["metadata"]["name"].as_str().unwrap_or_default();
        ensure!(
            pod["status"]["phase"] == "Succeeded",
            "{name}: {:?}\n{}",
            cluster.kubectl(&["logs", name]),
            pod["status"]
        );
    }
    Ok(())
}
