//! Checks whether a running pod's sandbox is still usable.

use std::{net::IpAddr, sync::Arc, time::Duration};

use client::events::EventNote;
use k8s_openapi::api::core::v1::Pod;
use netdata::podnet::cni::PodNetworkStatus;
use runtime::SandboxState;
use tokio::time::timeout;
use utils::{spawn_blocking, with_causes};

use super::{
    actions::{Outcome, uid, within_pod_cidrs},
    directories,
};
use crate::{context::Context, volumes::PreparedVolumes};

/// A pod whose share hangs must still be looked after, and be deleted on request.
const FILES_TIMEOUT: Duration = Duration::from_secs(5);

/// What has become of the files of a pod that was found running.
pub enum Files {
    InPlace,
    /// The containers keep them, but the volumes' saved paths are out of date.
    Renamed,
    /// The containers must start again.
    Replaced,
}

/// A file system that does not respond has not been moved, so its files count as in place.
pub async fn files(context: &Context, pod: &Pod, volumes: PreparedVolumes) -> Files {
    let sandbox_dir = context.runtime.sandbox_dir(uid(pod));
    let paths = context.paths.clone();
    let check = move || match sandbox_dir.and_then(|dir| directories::find_replaced(&dir, paths.data_dir())) {
        Some(replaced) => Err(replaced),
        None if volumes.values().all(|volume| volume.path.exists()) => Ok(Files::InPlace),
        None => Ok(Files::Renamed),
    };
    let Ok(Ok(checked)) = timeout(FILES_TIMEOUT, spawn_blocking(check)).await else { return Files::InPlace };
    checked.unwrap_or_else(|replaced| {
        let message = format!(
            "{} was replaced while the pod ran, and lacks what the pod has written since: the pod's sandbox will be \
             re-created",
            replaced.display()
        );
        tracing::warn!(pod = uid(pod), "{message}");
        context.events.pod(pod, None, EventNote::warning("SandboxChanged", message));
        Files::Replaced
    })
}

/// Checks the sandbox. A runtime error does not count as loss; an IP outside the node's pod CIDRs does.
pub async fn sandbox(context: Arc<Context>, pod: Arc<Pod>, ips: Vec<IpAddr>) -> Outcome {
    if has_own_network(&pod) && !within_pod_cidrs(&context, &ips) {
        return recreate(&context, &pod, "The node's pod CIDR changed");
    }
    let alive = match context.runtime.sandboxes().await {
        Ok(sandboxes) => sandboxes.iter().any(|s| s.uid == uid(&pod) && s.state == SandboxState::Ready),
        Err(error) => {
            tracing::warn!(pod = uid(&pod), error = with_causes(&error), "failed to list pod sandboxes");
            true
        }
    };
    Outcome::SandboxChecked { alive }
}

/// Checks that an adopted pod is on the node's current network. A failed CNI CHECK only warns: some plugins fail it for
/// working pods, which every agent restart would then kill.
pub async fn network(context: Arc<Context>, pod: Arc<Pod>) -> Outcome {
    let checked =
        if has_own_network(&pod) { context.network.check(uid(&pod)).await } else { PodNetworkStatus::Connected };
    match checked {
        PodNetworkStatus::Connected => {}
        PodNetworkStatus::Faulty(reason) => context.events.pod(
            &pod,
            None,
            EventNote::warning("NetworkCheckFailed", format!("The pod keeps running, but {reason}")),
        ),
        PodNetworkStatus::NotAttached => return recreate(&context, &pod, "The node's pod network changed"),
    }
    Outcome::SandboxChecked { alive: true }
}

fn has_own_network(pod: &Pod) -> bool {
    pod.spec.as_ref().and_then(|spec| spec.host_network) != Some(true)
}

fn recreate(context: &Context, pod: &Pod, reason: &str) -> Outcome {
    context.events.pod(
        pod,
        None,
        EventNote::normal("SandboxChanged", format!("{reason}: the pod's sandbox will be re-created")),
    );
    Outcome::SandboxChecked { alive: false }
}
