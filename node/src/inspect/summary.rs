//! Combines a pod's checkpoint with what its shim reports. The shim wins, since the checkpoint is only as new as the
//! agent's last write. Pure.

use api::well_known::DEFAULT_CONTAINER_ANNOTATION;
use client::object;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{ContainerStatus, Pod};
use runtime::{
    RunState,
    inspect::{LiveContainer, ShimView},
};
use serde::Serialize;

use crate::pod::containers::{PodContainer, Role, pod_containers};

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct PodSummary {
    pub namespace: String,
    pub name: String,
    pub uid: String,
    pub created_at: Option<Timestamp>,
    pub ips: Vec<String>,
    /// In starting order.
    pub containers: Vec<ContainerSummary>,
    #[serde(skip)]
    pub default_container: String,
}

/// The latest run of a container.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct ContainerSummary {
    pub name: String,
    /// The `containerID` of its status, without the scheme.
    pub id: Option<String>,
    pub image: Option<String>,
    pub state: State,
    /// As in the pod's status, such as `CrashLoopBackOff` or `OOMKilled`.
    pub reason: Option<String>,
    pub message: Option<String>,
    pub exit_code: Option<i32>,
    pub restart_count: u32,
    pub started_at: Option<Timestamp>,
    /// Of its first process, on the host.
    pub pid: Option<i32>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub enum State {
    /// Not started yet, or waiting to restart.
    Waiting,
    Running,
    Terminated,
    #[default]
    Unknown,
}

pub fn of(pod: &Pod, shim: &ShimView) -> PodSummary {
    let containers = pod_containers(pod);
    let annotated = object::annotation(pod, DEFAULT_CONTAINER_ANNOTATION);
    let default = containers.iter().find(|container| Some(container.name()) == annotated);
    let default = default.or_else(|| containers.iter().find(|container| container.role == Role::Main));
    PodSummary {
        namespace: object::namespace(pod).to_owned(),
        name: object::name(pod).to_owned(),
        uid: object::uid(pod).to_owned(),
        created_at: pod.metadata.creation_timestamp.as_ref().map(|time| time.0),
        ips: pod.status.iter().flat_map(|status| status.pod_ips.iter().flatten()).map(|it| it.ip.clone()).collect(),
        default_container: default.map(|container| container.name().to_owned()).unwrap_or_default(),
        containers: containers.iter().map(|container| of_container(pod, *container, shim)).collect(),
    }
}

fn of_container(pod: &Pod, container: PodContainer<'_>, shim: &ShimView) -> ContainerSummary {
    let lists = pod.status.iter().flat_map(|status| {
        [&status.init_container_statuses, &status.container_statuses, &status.ephemeral_container_statuses]
    });
    let saved = lists.flatten().flatten().find(|status| status.name == container.name()).map(from_status);
    let live = match shim {
        ShimView::Containers(all) => {
            all.iter().filter(|it| it.id.name == container.name()).max_by_key(|it| it.id.attempt)
        }
        ShimView::NoSandbox | ShimView::Unresponsive => None,
    };
    let summary = match (live.map(from_shim), saved) {
        // Only the agent knows that an exited container waits to restart, and why.
        (Some(live), Some(saved))
            if live.state == State::Terminated
                && saved.state != State::Running
                && saved.exit_code.is_some()
                && saved.restart_count >= live.restart_count =>
        {
            saved
        }
        (Some(live), _) => live,
        (None, Some(saved)) if saved.state == State::Running => {
            let state = if *shim == ShimView::Unresponsive { State::Unknown } else { State::Terminated };
            ContainerSummary { state, reason: Some("ContainerStatusUnknown".to_owned()), ..saved }
        }
        (None, saved) => saved.unwrap_or_default(),
    };
    ContainerSummary { name: container.name().to_owned(), image: container.spec.image.clone(), ..summary }
}

fn from_shim(live: &LiveContainer) -> ContainerSummary {
    let base =
        ContainerSummary { id: Some(live.id.hex()), restart_count: live.id.attempt, ..ContainerSummary::default() };
    match &live.state {
        RunState::Created => {
            ContainerSummary { state: State::Waiting, reason: Some("ContainerCreating".to_owned()), ..base }
        }
        RunState::Running { started_at } => {
            ContainerSummary { state: State::Running, started_at: Some(*started_at), pid: live.pid, ..base }
        }
        RunState::Exited(exit) => {
            let reason = match exit.code {
                0 => "Completed",
                _ if exit.oom_killed => "OOMKilled",
                _ => "Error",
            };
            let (reason, exit_code) = (Some(reason.to_owned()), Some(exit.code));
            ContainerSummary { state: State::Terminated, reason, exit_code, started_at: exit.started_at, ..base }
        }
    }
}

fn from_status(status: &ContainerStatus) -> ContainerSummary {
    let base = ContainerSummary {
        id: status.container_id.as_ref().and_then(|id| id.split_once("://")).map(|(_, id)| id.to_owned()),
        restart_count: status.restart_count.unsigned_abs(),
        ..ContainerSummary::default()
    };
    let current = status.state.clone().unwrap_or_default();
    if let Some(running) = current.running {
        return ContainerSummary { state: State::Running, started_at: running.started_at.map(|time| time.0), ..base };
    }
    let exit = current.terminated.or_else(|| status.last_state.clone()?.terminated);
    let (exit_code, started_at) = exit.as_ref().map(|exit| (exit.exit_code, exit.started_at.clone())).unzip();
    let (state, reason, message) = match (current.waiting, exit) {
        (Some(waiting), _) => (State::Waiting, waiting.reason, waiting.message),
        (None, Some(exit)) => (State::Terminated, exit.reason, exit.message),
        (None, None) => (State::Unknown, None, None),
    };
    // A container that failed to start has the epoch as its start time.
    let started_at = started_at.flatten().map(|time| time.0).filter(|time| *time != Timestamp::UNIX_EPOCH);
    ContainerSummary { state, reason, message, exit_code, started_at, ..base }
}

#[cfg(test)]
mod tests {
    use runtime::{ContainerId, Exit};
    use serde_json::json;

    use super::*;

    #[test]
    fn shim_overrides_a_stale_checkpoint() {
        let at = Timestamp::UNIX_EPOCH;
        let live = |attempt, state| {
            let id = ContainerId { pod_uid: "u".to_owned(), name: "c".to_owned(), attempt };
            ShimView::Containers(vec![LiveContainer { id, pid: None, state }])
        };
        let oom =
            RunState::Exited(Exit { code: 137, signal: None, oom_killed: true, started_at: None, finished_at: at });
        let running = json!({"name": "c", "restartCount": 1, "state": {"running": {}}});
        let back_off = json!({"name": "c", "restartCount": 1, "state": {"waiting": {"reason": "CrashLoopBackOff"}},
            "lastState": {"terminated": {"exitCode": 137}}});
        let pulling = json!({"name": "c", "state": {"waiting": {"reason": "ErrImagePull"}}});
        let done = json!({"name": "c", "state": {"terminated": {"exitCode": 0, "reason": "Completed"}}});
        for (status, shim, expected) in [
            (&running, live(1, oom.clone()), (State::Terminated, "OOMKilled", Some(137), 1)),
            (&running, ShimView::NoSandbox, (State::Terminated, "ContainerStatusUnknown", None, 1)),
            (&running, ShimView::Unresponsive, (State::Unknown, "ContainerStatusUnknown", None, 1)),
            (&back_off, live(1, oom.clone()), (State::Waiting, "CrashLoopBackOff", Some(137), 1)),
            (&back_off, live(2, RunState::Running { started_at: at }), (State::Running, "", None, 2)),
            (&back_off, live(2, oom.clone()), (State::Terminated, "OOMKilled", Some(137), 2)),
            (&pulling, live(0, oom), (State::Terminated, "OOMKilled", Some(137), 0)),
            (&pulling, ShimView::Containers(Vec::new()), (State::Waiting, "ErrImagePull", None, 0)),
            (&done, ShimView::NoSandbox, (State::Terminated, "Completed", Some(0), 0)),
        ] {
            let spec = json!({"initContainers": [{"name": "init"}], "containers": [{"name": "c"}]});
            let pod = serde_json::from_value(json!({"spec": spec, "status": {"containerStatuses": [status]}}));
            let summary = of(&pod.expect("a pod"), &shim);
            let found = &summary.containers[1];
            let reason = found.reason.as_deref().unwrap_or_default();
            assert_eq!((found.state, reason, found.exit_code, found.restart_count), expected, "{status} {shim:?}");
            assert_eq!(summary.default_container, "c");
        }
    }
}
