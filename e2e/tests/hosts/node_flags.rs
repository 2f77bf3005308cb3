//! The kubelet's flags take effect on a node's pods and images.

use std::fs;

use anyhow::{Result, ensure};
use e2e::{Cluster, cluster::condition, host::stdout_of, wait::seconds};
use serde_json::json;

#[test]
fn pid_limit_resolv_conf_and_credential_provider_apply() -> Result<()> {
    const API_VERSION: &str = "credentialprovider.kubelet.k8s.io/v1";
    let mut cluster = Cluster::start("flags", &[])?;
    let [resolv_conf, providers, request] = ["resolv.conf", "providers.json", "request"].map(|it| cluster.path(it));
    fs::write(&resolv_conf, "nameserver 10.77.0.11\nsearch flags.test\n")?;
    let response = json!({"apiVersion": API_VERSION, "kind": "CredentialProviderResponse", "cacheKeyType": "Image",
        "auth": {"docker.io": {"username": "u", "password": "p"}}});
    let provider = json!({"name": "sh", "apiVersion": API_VERSION, "matchImages": ["docker.io"],
        "defaultCacheDuration": "0s", "args": ["-c", format!("cat >{}; echo '{response}'", request.display())]});
    let config = json!({"apiVersion": "kubelet.config.k8s.io/v1", "kind": "CredentialProviderConfig",
        "providers": [provider]});
    fs::write(&providers, config.to_string())?;
    let worker = format!(
        "a --pod-max-pids=20 --resolv-conf={} --image-credential-provider-config={} \
         --image-credential-provider-bin-dir=/bin",
        resolv_conf.display(),
        providers.display()
    );
    let host = cluster.network.host("flags", "a", "10.77.0.11")?;
    cluster.join(&worker, host)?;

    let script = "cat /etc/resolv.conf; for i in $(seq 30); do sleep 60 & done";
    cluster.kubectl(&["run", "p", "--image=busybox", "--restart=Never", "--command", "--", "sh", "-c", script])?;
    cluster.wait("failure of the pod", seconds(120), || {
        Ok((cluster.get("pod p")?[0]["status"]["phase"] == "Failed").then_some(()))
    })?;
    let log = cluster.kubectl(&["logs", "p"])?;
    ensure!(log.contains(" flags.test") && log.contains("fork"), "{log}");
    let request = fs::read_to_string(request)?;
    ensure!(request.contains(r#""image":"docker.io/library/busybox""#), "{request}");
    Ok(())
}

#[test]
fn disk_pressure_removes_unused_images_below_the_gc_threshold() -> Result<()> {
    let mut cluster = Cluster::start("imagegc", &["a --image-gc-high-threshold=99 --minimum-image-ttl-duration=0s"])?;
    let has_image = |cluster: &Cluster| -> Result<bool> {
        let mut command = cluster.workers[0].host.command(&cluster.binary.display().to_string());
        let output = command.args(["image", "ls", "--data-dir"]).arg(cluster.path("a")).output()?;
        Ok(stdout_of(output, "image ls")?.contains("busybox"))
    };
    cluster.kubectl(&["run", "p", "--image=busybox", "--restart=Never", "--command", "--", "true"])?;
    cluster.wait("success of the pod", seconds(120), || {
        Ok((cluster.get("pod p")?[0]["status"]["phase"] == "Succeeded").then_some(()))
    })?;
    cluster.kubectl(&["delete", "pod", "p"])?;
    cluster.stop_agent(0)?;
    ensure!(has_image(&cluster)?);

    cluster.workers[0].flags.push("--eviction-hard=imagefs.available<1Ei".to_owned());
    cluster.start_agent(0)?;
    cluster.wait("DiskPressure and removal of the image", seconds(60), || {
        Ok((condition(&cluster.get("node a")?[0], "DiskPressure") == "True" && !has_image(&cluster)?).then_some(()))
    })
}
