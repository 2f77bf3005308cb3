//! A pod in the source that mounts one claim read-only, and runs `tar` on it.

use std::{
    io::Read,
    time::{Duration, Instant},
};

use api::{
    json::{items, str_field},
    meta, pod,
};
use reporting::{Cause, Context, Reporter, Result, bail};
use reqwest::Method;
use serde_json::{Value, json};
use tokio::time::sleep;
use utils::spawn_blocking;

use super::{
    exec::{self, Output},
    plan::VolumeCopy,
    workloads::READER_LABEL,
};
use crate::cluster::{Cluster, reference};

/// Has GNU tar. That of BusyBox lacks extended attributes and ACLs.
pub const DEFAULT_IMAGE: &str = "docker.io/library/debian:13-slim";

const CONTAINER: &str = "reader";
const MOUNT_PATH: &str = "/volume";
/// Ends the pod of an import that was killed and never repeated.
const LIFETIME_SECONDS: u64 = 7 * 24 * 3600;
/// Longer than the six minutes after which Kubernetes detaches a disk from its previous node by force.
const START_TIMEOUT: Duration = Duration::from_secs(8 * 60);
const POLL_INTERVAL: Duration = Duration::from_millis(250);
const FATAL_WAITING_REASONS: [&str; 6] = [
    "ErrImagePull",
    "ImagePullBackOff",
    "ErrImageNeverPull",
    "InvalidImageName",
    "CreateContainerConfigError",
    "CreateContainerError",
];
const MAX_TEXT_BYTES: u64 = 4096;

pub struct ReaderPod<'a> {
    cluster: &'a Cluster,
    pod: Value,
}

/// Runs a pod without a claim, so that a missing image or right is found before any workload is stopped.
pub async fn try_in(cluster: &Cluster, namespace: &str, image: &str, reporter: &Reporter) -> Result<()> {
    let pod = ReaderPod::start(cluster, namespace, None, image, reporter).await?;
    let tried = async {
        pod.run(&["tar", "-cf", "/dev/null", "/dev/null"]).await.context("--volumes-image must have tar")?;
        pod.run(&["du", "-sk", "/dev/null"]).await.context("--volumes-image must have du")?;
        pod.has_gnu_tar().await
    };
    let has_gnu_tar = tried.await;
    pod.remove().await?;
    if !has_gnu_tar? {
        reporter
            .warning(format!("{image} has no GNU tar, so {namespace} is copied without ACLs and extended attributes"));
    }
    Ok(())
}

/// Deletes the reader pods that an interrupted import has left. `namespace` may be empty for all.
pub async fn remove_all(cluster: &Cluster, namespace: &str) -> Result<()> {
    let pods = cluster.list(cluster.resource(&reference("Pod", "", ""))?, namespace).await?;
    for pod in pods.into_iter().filter(|pod| meta::label(pod, READER_LABEL).is_some()) {
        ReaderPod { cluster, pod }.remove().await?;
    }
    Ok(())
}

impl<'a> ReaderPod<'a> {
    pub async fn start(
        cluster: &'a Cluster,
        namespace: &str,
        copy: Option<&VolumeCopy>,
        image: &str,
        reporter: &Reporter,
    ) -> Result<ReaderPod<'a>> {
        let name = format!("minik8s-import-{:08x}", fastrand::u32(..));
        let _progress = reporter.progress(&format!("starting pod {namespace}/{name} in the source"), 0);
        let reader = ReaderPod { cluster, pod: manifest(namespace, &name, copy, image) };
        cluster.create(&reader.pod).await.context(
            "the source refuses the reader pod, which needs room in its quota and the Pod Security level baseline",
        )?;
        if let Err(error) = reader.wait_until_running().await {
            reader.remove().await?;
            return Err(error.context(format!("pod {namespace}/{name} does not start in the source")));
        }
        Ok(reader)
    }

    pub async fn used_bytes(&self) -> Result<u64> {
        let text = self.run(&["du", "-sk", MOUNT_PATH]).await?;
        let kibibytes = text.split_whitespace().next().and_then(|number| number.parse::<u64>().ok());
        Ok(kibibytes.context("du has printed no size")?.saturating_mul(1024))
    }

    /// Returns the volume as a tar archive.
    pub async fn archive(&self) -> Result<Output> {
        let mut command = vec!["tar", "-cf", "-", "-C", MOUNT_PATH];
        if self.has_gnu_tar().await? {
            command.extend(["--format=posix", "--numeric-owner", "--xattrs", "--xattrs-include=*", "-b", "128"]);
        }
        command.push(".");
        exec::start(&self.cluster.admin, &self.pod, CONTAINER, &command).await
    }

    pub async fn remove(&self) -> Result<()> {
        let path = format!("/api/v1/namespaces/{}/pods/{}", meta::namespace(&self.pod), meta::name(&self.pod));
        let action = format!("delete the reader pod {}", meta::name(&self.pod));
        match self.cluster.admin.fetch(Method::DELETE, &path, &action).await {
            Err(error) if error.status() != Some(reqwest::StatusCode::NOT_FOUND) => Err(error),
            _ => Ok(()),
        }
    }

    async fn has_gnu_tar(&self) -> Result<bool> {
        match self.run(&["tar", "--version"]).await {
            Ok(version) => Ok(version.contains("GNU tar")),
            Err(error) if matches!(error.kind(), Cause::Io(it) if it.kind() == exec::COMMAND_FAILED) => Ok(false),
            Err(error) => Err(error),
        }
    }

    async fn run(&self, command: &[&str]) -> Result<String> {
        let output = exec::start(&self.cluster.admin, &self.pod, CONTAINER, command).await?;
        Ok(spawn_blocking(move || std::io::read_to_string(output.take(MAX_TEXT_BYTES))).await??)
    }

    async fn wait_until_running(&self) -> Result<()> {
        let deadline = Instant::now() + START_TIMEOUT;
        loop {
            let pod = self.cluster.get(&self.pod).await?.context("it was deleted")?;
            let status = &pod["status"];
            let state = items(status, "containerStatuses").iter().find(|it| it["name"] == CONTAINER);
            let state = state.map_or(&Value::Null, |it| &it["state"]);
            if state["running"].is_object() {
                return Ok(());
            }
            if FATAL_WAITING_REASONS.contains(&str_field(&state["waiting"], "reason")) {
                let message = str_field(&state["waiting"], "message");
                bail!(
                    "{message}; with --volumes-image, name an image that the source can pull, or has under a tag other than latest"
                );
            }
            if pod::is_terminal_phase(pod::phase(&pod)) {
                let message = state["terminated"]["message"].as_str().unwrap_or(str_field(status, "message"));
                bail!("it has ended ({message}); --volumes-image must have sleep, du and tar");
            }
            if Instant::now() >= deadline {
                bail!("it is still {}: see its events with `kubectl get events`", pod::phase(&pod));
            }
            sleep(POLL_INTERVAL).await;
        }
    }
}

/// It has no `fsGroup`, with which the kubelet would change the volume's files.
fn manifest(namespace: &str, name: &str, copy: Option<&VolumeCopy>, image: &str) -> Value {
    let mut container = json!({
        "name": CONTAINER,
        "image": image,
        "command": ["sleep", LIFETIME_SECONDS.to_string()],
        // In another locale, tar would recode the names of files.
        "env": [{"name": "LC_ALL", "value": "C"}],
        // A ResourceQuota may require all four.
        "resources": {"requests": {"cpu": "10m", "memory": "32Mi"}, "limits": {"cpu": "1", "memory": "512Mi"}},
        "securityContext": {
            "runAsUser": 0,
            "allowPrivilegeEscalation": false,
            "capabilities": {"drop": ["ALL"], "add": ["DAC_OVERRIDE"]},
        },
    });
    let mut volumes = Vec::new();
    if let Some(claim) = copy.map(|copy| &copy.claim.name) {
        container["volumeMounts"] = json!([{"name": "volume", "mountPath": MOUNT_PATH, "readOnly": true}]);
        volumes.push(json!({"name": "volume", "persistentVolumeClaim": {"claimName": claim, "readOnly": true}}));
    }
    let mut pod = reference("Pod", namespace, name);
    meta::set_label(&mut pod, READER_LABEL, "true");
    pod["spec"] = json!({
        "containers": [container],
        "volumes": volumes,
        "nodeName": copy.and_then(|copy| copy.reader_node.as_ref()),
        "restartPolicy": "Never",
        "terminationGracePeriodSeconds": 1,
        "automountServiceAccountToken": false,
        "enableServiceLinks": false,
        "nodeSelector": {api::well_known::OS_LABEL: "linux"},
        "tolerations": [{"operator": "Exists", "effect": "NoSchedule"}],
    });
    pod
}
