//! Decides when a pod starts terminating, and with which grace period.

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::Pod;

use crate::pod::state::{DesiredState, PodState};

/// The default of `terminationGracePeriodSeconds`.
const DEFAULT_GRACE_SECONDS: i64 = 30;
/// The grace period after a force deletion. Short, since a replacement may already be running.
const FORCED_GRACE_SECONDS: i64 = 2;
/// A century. The API accepts any number, and larger ones would overflow timestamps.
const MAX_GRACE_SECONDS: i64 = 100 * 365 * 24 * 3600;

/// Returns whether the pod should run. Termination is final: a later request can only shorten the grace period, which
/// counts from the first.
pub fn desired(pod: &Pod, state: &PodState, now: Timestamp) -> DesiredState {
    let spec_grace = grace_period(pod).as_secs();
    let deletion_grace = pod.metadata.deletion_grace_period_seconds.unwrap_or(spec_grace);
    let requests = [
        pod.metadata.deletion_timestamp.is_some().then_some(deletion_grace),
        state.is_gone.then_some(deletion_grace.min(FORCED_GRACE_SECONDS)),
        state.node_shutdown.then_some(spec_grace),
    ];
    let Some(requested) = requests.into_iter().flatten().min() else { return state.desired.clone() };
    match state.desired {
        DesiredState::Run => DesiredState::Stop { since: now, grace_seconds: requested },
        DesiredState::Stop { since, grace_seconds } => {
            DesiredState::Stop { since, grace_seconds: grace_seconds.min(requested) }
        }
    }
}

/// The grace period in the pod's spec.
pub fn grace_period(pod: &Pod) -> SignedDuration {
    let seconds = pod.spec.as_ref().and_then(|spec| spec.termination_grace_period_seconds);
    grace_duration(seconds.unwrap_or(DEFAULT_GRACE_SECONDS))
}

pub(super) fn grace_duration(seconds: i64) -> SignedDuration {
    SignedDuration::from_secs(seconds.clamp(0, MAX_GRACE_SECONDS))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn shortest_requested_grace_period_wins() {
        let at = |second| Timestamp::from_second(second).expect("a time");
        let stop = |since, grace_seconds| DesiredState::Stop { since: at(since), grace_seconds };
        let running = PodState::default;
        let gone = || PodState { is_gone: true, ..running() };
        let shutdown = || PodState { node_shutdown: true, ..running() };
        let terminating = |state| PodState { desired: stop(90, 20), ..state };
        // Now is second 100, and the spec's grace period is 45 seconds. `stop` takes (since, grace seconds).
        for (case, deletion_grace, state, expected) in [
            ("running", None, running(), DesiredState::Run),
            ("deleted", Some(60), running(), stop(100, 60)),
            ("force-deleted", None, gone(), stop(100, 2)),
            ("force-deleted without grace", Some(0), gone(), stop(100, 0)),
            ("node shutdown", None, shutdown(), stop(100, 45)),
            ("node shutdown after a long deletion", Some(60), shutdown(), stop(100, 45)),
            ("node shutdown after a short deletion", Some(5), shutdown(), stop(100, 5)),
            ("second deletion shortens", Some(5), terminating(running()), stop(90, 5)),
            ("second deletion does not extend", Some(60), terminating(running()), stop(90, 20)),
            ("force-deleted while terminating", Some(20), terminating(gone()), stop(90, 2)),
            ("deletion undone by a snapshot restore", None, terminating(running()), stop(90, 20)),
        ] {
            let timestamp = deletion_grace.map(|_: i64| "2026-01-01T00:00:00Z");
            let metadata = json!({"deletionTimestamp": timestamp, "deletionGracePeriodSeconds": deletion_grace});
            let spec = json!({"containers": [], "terminationGracePeriodSeconds": 45});
            let pod = serde_json::from_value(json!({"metadata": metadata, "spec": spec})).expect("a pod");
            assert_eq!(desired(&pod, &state, at(100)), expected, "{case}");
        }
    }
}
