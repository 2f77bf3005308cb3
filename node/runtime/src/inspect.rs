//! Asks a pod's shim for its containers without opening the runtime, so it is safe beside a running agent.

use std::{path::Path, time::Duration};

use super::{ContainerId, RunState, shim_client};
use crate::protocol::{Request, ShimResponse};

/// A shim answers in milliseconds unless it is creating a container or is stuck.
const STATUS_TIMEOUT: Duration = Duration::from_secs(5);

/// What a pod's shim reports.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ShimView {
    /// The pod has no sandbox, so none of its containers runs.
    NoSandbox,
    /// The shim is dead or stuck. Its containers may still run.
    Unresponsive,
    Containers(Vec<LiveContainer>),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LiveContainer {
    pub id: ContainerId,
    pub pid: Option<i32>,
    pub state: RunState,
}

/// `uid` must be a single path component. Touches no disk.
pub async fn ask_shim(run_dir: &Path, uid: &str) -> ShimView {
    let dir = run_dir.join("pods").join(uid);
    let call = shim_client::call_once(&dir, uid, "ask for the status of pod", uid, &Request::Status);
    let Ok(Ok(ShimResponse::Status { containers })) = tokio::time::timeout(STATUS_TIMEOUT, call).await else {
        return if dir.exists() { ShimView::Unresponsive } else { ShimView::NoSandbox };
    };
    let containers = containers.into_iter().filter_map(|reported| {
        let (name, attempt) = reported.container.rsplit_once('-')?;
        let id = ContainerId { pod_uid: uid.to_owned(), name: name.to_owned(), attempt: attempt.parse().ok()? };
        Some(LiveContainer { id, pid: reported.pid, state: reported.state })
    });
    ShimView::Containers(containers.collect())
}
