//! Holds back the worker of a pod that has crashed the node's process.

use std::{sync::Arc, time::Duration};

use client::{Key, events::EventNote, object};
use host::util::crashes::{CrashLog, PodScope};
use tokio::{
    sync::watch,
    time::{sleep, timeout},
};

use super::worker::DesiredPod;
use crate::context::Context;

/// Waits until the pod's worker may start, and returns its scope. A deletion ends the wait, and has a back-off of its
/// own in case it crashes too.
pub async fn wait(crashes: Arc<CrashLog>, context: Arc<Context>, mut desired: watch::Receiver<DesiredPod>) -> PodScope {
    let pod = Arc::clone(&desired.borrow().pod);
    let uid = object::uid(&*pod);
    let Some(delay) = crashes.backoff(uid) else { return crashes.scope(uid) };
    let report = |delay: Duration| {
        let message = format!(
            "The node's process has crashed repeatedly while it worked on this pod, and leaves the pod alone for {} \
             minutes. Delete the pod, and report the crash with the node's log",
            delay.as_secs() / 60
        );
        tracing::error!(pod = %Key::of(&*pod), "{message}");
        context.events.pod(&pod, None, EventNote::warning("NodeCrashBackOff", message));
    };
    report(delay);
    let deleted = desired.wait_for(|it| it.is_gone || it.pod.metadata.deletion_timestamp.is_some());
    if timeout(delay, deleted).await.is_err() {
        return crashes.scope(uid);
    }
    let deletion = format!("{uid} deletion");
    if let Some(delay) = crashes.backoff(&deletion) {
        report(delay);
        sleep(delay).await;
    }
    crashes.scope(&deletion)
}
