//! Asks the containers of a stopped agent to exit, for `minik8s stop`.

use std::{io, thread, time::Duration};

use futures_util::future::join_all;
use host::{mounts, util::pod_object};
use k8s_openapi::api::core::v1::Pod;
use runtime::{ContainerState, RunState, Runtime};
use shared::storage::claim_of;
use tokio::{
    sync::oneshot,
    time::{sleep, timeout},
};

use super::{
    actions::uid,
    checkpoint,
    containers::{PodContainer, Role, pod_containers},
    inputs::Inputs,
    plan::termination::grace_period,
    spec::stop_signal,
};
use crate::backend::ContainerRuntime as _;

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Enough for a slow disk. A share that hangs must not keep the other pods running.
const SYNC_TIMEOUT: Duration = Duration::from_secs(60);

/// Returns once each pod has exited or used up its grace period. Storage drivers stop last, since other pods write
/// through them. Runs on the main thread.
pub async fn terminate_all(runtime: &Runtime) -> io::Result<()> {
    let pods = checkpoint::load_all(&runtime.paths().pods())?.into_iter().filter_map(|(_, pod)| pod);
    let (drivers, others): (Vec<Pod>, Vec<Pod>) = pods.partition(provides_mounts);
    let (clients, others) = others.into_iter().partition(|pod| uses_remote_storage(runtime, pod));
    for pods in [clients, others, drivers] {
        join_all(pods.iter().map(|pod| timeout(grace_period(pod).unsigned_abs(), terminate_pod(runtime, pod)))).await;
        // Not on the runtime's pool, whose threads the process would wait for.
        let (done, synced) = oneshot::channel();
        thread::spawn(move || {
            rustix::fs::sync();
            done.send(())
        });
        if timeout(SYNC_TIMEOUT, synced).await.is_err() {
            tracing::warn!("a file system does not respond, and may lose its latest writes");
        }
    }
    Ok(())
}

/// Whether a volume is mounted from elsewhere, and so possibly from another pod.
fn uses_remote_storage(runtime: &Runtime, pod: &Pod) -> bool {
    let Some(inputs) = runtime.sandbox_dir(uid(pod)).and_then(|dir| Inputs::load(&dir)) else { return false };
    let volumes = pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten());
    let mut candidates = volumes.filter(|it| it.csi.is_some() || it.nfs.is_some() || claim_of(pod, it).is_some());
    candidates.any(|volume| inputs.volume_path(&volume.name).is_some_and(mounts::is_mounted))
}

fn provides_mounts(pod: &Pod) -> bool {
    let containers = pod.spec.iter().flat_map(pod_object::containers);
    let mut mounts = containers.flat_map(|container| container.volume_mounts.iter().flatten());
    mounts.any(|mount| mount.mount_propagation.as_deref() == Some("Bidirectional"))
}

async fn terminate_pod(runtime: &Runtime, pod: &Pod) {
    let (sidecars, others): (Vec<_>, Vec<_>) = pod_containers(pod).into_iter().partition(|it| it.role == Role::Sidecar);
    join_all(others.into_iter().map(|container| terminate(runtime, pod, container))).await;
    for sidecar in sidecars.into_iter().rev() {
        terminate(runtime, pod, sidecar).await;
    }
}

async fn terminate(runtime: &Runtime, pod: &Pod, container: PodContainer<'_>) {
    let Some(ContainerState { id, image, .. }) = find_running(runtime, pod, container.name()).await else { return };
    let hook = container.spec.lifecycle.as_ref().and_then(|it| it.pre_stop.as_ref()?.exec.as_ref()?.command.as_ref());
    if let Some(command) = hook
        && let Err(error) = runtime.exec_sync(&id, command, grace_period(pod).unsigned_abs()).await
    {
        tracing::warn!(container = %id, %error, "failed to run the preStop hook");
    }
    let image_signal = runtime.images().get(&image).map(|image| image.config.stop_signal).filter(|it| !it.is_empty());
    if let Err(error) = runtime.signal(&id, stop_signal(container.spec, image_signal.as_deref())).await {
        tracing::warn!(container = %id, %error, "failed to signal container");
    }
    while find_running(runtime, pod, container.name()).await.is_some() {
        sleep(POLL_INTERVAL).await;
    }
}

async fn find_running(runtime: &Runtime, pod: &Pod, name: &str) -> Option<ContainerState> {
    let containers = runtime.status(uid(pod)).await.ok()?;
    containers.into_iter().find(|it| it.id.name == name && matches!(it.state, RunState::Running { .. }))
}
