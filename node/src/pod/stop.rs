//! Asks the containers of a stopped agent to exit, for `minik8s stop`.

use std::{io, time::Duration};

use futures_util::future::join_all;
use k8s_openapi::api::core::v1::Pod;
use tokio::time::{sleep, timeout};

use super::{
    actions::uid,
    checkpoint,
    containers::{PodContainer, Role, pod_containers},
    plan::termination::grace_period,
    spec::stop_signal,
};
use crate::{
    runtime::{ContainerState, RunState, Runtime},
    util::pod_object,
};

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Returns once each pod has exited or used up its grace period. Storage drivers stop last, since other pods write
/// through them.
pub async fn terminate_all(runtime: &Runtime) -> io::Result<()> {
    let pods = checkpoint::load_all(&runtime.paths().pods())?.into_iter().filter_map(|(_, pod)| pod);
    let (drivers, others): (Vec<Pod>, Vec<Pod>) = pods.partition(provides_mounts);
    for pods in [others, drivers] {
        join_all(pods.iter().map(|pod| timeout(grace_period(pod).unsigned_abs(), terminate_pod(runtime, pod)))).await;
    }
    Ok(())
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
