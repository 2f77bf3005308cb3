//! Workloads across a shutdown without their registry, and the image commands of a first-time user.

use std::{fs, os::unix::fs::PermissionsExt};

use anyhow::{Context, Result, ensure};
use e2e::{Cluster, cluster::condition, images::layout, wait::seconds};
use serde_json::{Value, json};

fn container(name: &str, script: &str) -> Value {
    json!({"name": name, "image": "busybox", "imagePullPolicy": "Always", "command": ["sh", "-c", script]})
}

/// Restarts the agent with an init system which reports that the machine is shutting down.
fn pretend_shutdown(cluster: &mut Cluster) -> Result<()> {
    let bin = cluster.path("bin");
    fs::create_dir(&bin)?;
    let wrapper = format!("export PATH={}:$PATH; exec {} \"$@\"", bin.display(), cluster.binary.display());
    for (name, script) in [("systemctl", "echo stopping"), ("runlevel", "echo 2 0"), ("minik8s", &wrapper)] {
        fs::write(bin.join(name), format!("#!/bin/sh\n{script}\n"))?;
        fs::set_permissions(bin.join(name), fs::Permissions::from_mode(0o755))?;
    }
    cluster.stop_agent(0)?;
    let binary = std::mem::replace(&mut cluster.binary, bin.join("minik8s"));
    cluster.start_agent(0)?;
    cluster.binary = binary;
    Ok(())
}

#[test]
fn pods_and_jobs_continue_after_a_shutdown_without_the_registry() -> Result<()> {
    const SERVE: &str = "trap 'exit 42' TERM; sleep 999 & wait";
    let mut cluster = Cluster::start("edgeimg", &["a"])?;
    pretend_shutdown(&mut cluster)?;
    let mut sidecar = container("sidecar", SERVE);
    sidecar["restartPolicy"] = "Always".into();
    let mut spec = json!({"initContainers": [container("init", "true"), sidecar], "containers": [container("c", SERVE)],
        "volumes": [{"name": "v", "image": {"reference": "nginx", "pullPolicy": "Always"}}]});
    let metadata = json!({"name": "bare", "labels": {"app": "bare"}});
    let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec});
    spec["restartPolicy"] = "Never".into();
    let rule = json!({"action": "Ignore", "onPodConditions": [{"type": "DisruptionTarget"}]});
    let job = json!({"apiVersion": "batch/v1", "kind": "Job", "metadata": {"name": "long"},
        "spec": {"backoffLimit": 0, "podFailurePolicy": {"rules": [rule]}, "template": {"spec": spec}}});
    cluster.create(&[pod, job])?;
    let before = cluster.pods_ready("app=bare", 1, seconds(60))?;
    cluster.pods_ready("job-name=long", 1, seconds(60))?;

    cluster.stop_agent(0)?;
    let failed = cluster.get("pods --field-selector=status.phase=Failed")?.pop().context("no pod has failed")?;
    assert_eq!(condition(&failed, "DisruptionTarget"), "True");
    assert_eq!(failed["status"]["containerStatuses"][0]["state"]["terminated"]["exitCode"], 42);

    cluster.workers[0].host.sh(&format!("ip route add unreachable {}/32", cluster.registry.host().address))?;
    cluster.start_agent(0)?;
    let after = cluster.pods_ready("app=bare", 1, seconds(60))?;
    let status = &after[0]["status"]["containerStatuses"][0];
    assert_eq!(status["imageID"], before[0]["status"]["containerStatuses"][0]["imageID"]);
    assert_eq!(status["restartCount"], 1);
    assert_eq!(status["lastState"]["terminated"]["exitCode"], 42);
    cluster.wait("one Ready pod of the Job", seconds(60), || {
        let running = cluster.get("pods -l job-name=long --field-selector=status.phase=Running")?;
        Ok((running.len() == 1 && condition(&running[0], "Ready") == "True").then_some(()))
    })
}

#[test]
fn image_commands_explain_a_missing_name_and_missing_root() -> Result<()> {
    let cluster = Cluster::start("edgeimp", &["a"])?;
    let home = tempfile::tempdir_in("/tmp")?;
    let home = home.path().display();
    let copy = format!("skopeo --insecure-policy copy -q oci:{}:busybox oci-archive", layout()?.display());
    cluster.server_host.sh(&format!(
        "cd {home} && mkdir .kube && cp {} .kube/config && touch minik8s && {copy}:nameless.tar && \
         {copy}:app.tar:apps.test/app:1 && chown -R nobody .",
        cluster.kubeconfig().display()
    ))?;
    for (host, args, expected, status) in [
        (&cluster.server_host, "ls", "permission denied. Run this as root", 1),
        (&cluster.server_host, "import app.tar --local", "permission denied. Run this as root", 1),
        (&cluster.client_host, "import app.tar", "Run this as root, or set --kubeconfig", 1),
        (&cluster.server_host, "import app.tar", "node a: imported", 0),
        (&cluster.server_host, "import nameless.tar", "the archive names no image", 1),
    ] {
        // In a mount namespace of its own, the default data directory is one that only root can read.
        let output = host.sh(&format!(
            "cd {home} && unshare --mount sh -c 'mount --bind {} minik8s && \
             mount -t tmpfs -o mode=700 none /var/lib && \
             setpriv --reuid=nobody env -i HOME={home} ./minik8s image {args}' 2>&1; echo status $?",
            cluster.binary.display()
        ))?;
        ensure!(output.contains(expected) && output.contains(&format!("status {status}")), "{args}: {output}");
    }
    Ok(())
}
