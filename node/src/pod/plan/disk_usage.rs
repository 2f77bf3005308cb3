//! Schedules the measurements of a pod's disk usage.

use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::Pod;

use super::{Action, Plan};
use crate::pod::{ephemeral_storage, state::PodState};

/// The interval between measurements, as in the kubelet.
const INTERVAL: SignedDuration = SignedDuration::from_secs(10);
/// The interval is also at least this multiple of the measuring time, so a pod with many files costs at most 5% of a
/// core.
const PAUSE_FACTOR: i32 = 20;

/// Measures a pod while its containers run, if it has a limit or the node has disk pressure. That includes a
/// terminating pod, since its grace period may be long.
pub(super) fn schedule(pod: &Pod, state: &PodState, now: Timestamp, plan: &mut Plan) {
    let is_monitored = (state.disk_pressure || ephemeral_storage::has_limits(pod)) && is_running(state);
    match (is_monitored, state.measure_at) {
        (false, None) => {}
        (false, Some(_)) => plan.actions.push(Action::ScheduleMeasurement(None)),
        // Eviction waits for this measurement.
        (true, None) if state.disk_pressure => plan.actions.push(Action::ScheduleMeasurement(Some(now))),
        (true, None) => plan.actions.push(Action::ScheduleMeasurement(Some(now + INTERVAL))),
        (true, Some(_)) if state.measuring => {}
        (true, Some(at)) if at > now => plan.wake_at(at),
        (true, Some(_)) => plan.actions.push(Action::MeasureDiskUsage),
    }
}

/// Whether eviction for disk pressure must wait for a measurement of the pod.
pub fn is_pending(state: &PodState) -> bool {
    state.measuring || (!state.measured && is_running(state))
}

fn is_running(state: &PodState) -> bool {
    state.terminal.is_none() && state.containers.values().any(|view| view.running())
}

/// Returns the pause after a measurement that took `elapsed`.
pub fn pause_after(elapsed: Duration) -> SignedDuration {
    SignedDuration::try_from(elapsed).unwrap_or(SignedDuration::ZERO).saturating_mul(PAUSE_FACTOR).max(INTERVAL)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::pod::state::{ContainerRunState, DesiredState, Phase, TerminalStatus};

    #[test]
    fn measures_running_pods_with_a_limit_or_under_disk_pressure() {
        let at = |second| Timestamp::from_second(second).expect("a time");
        let spec = json!({"containers": [], "volumes": [{"name": "v", "emptyDir": {"sizeLimit": "1Mi"}}]});
        let limited: Pod = serde_json::from_value(json!({"spec": spec})).expect("a pod");
        let unlimited = Pod::default();
        let running = |measure_at: Option<i64>| {
            let mut state = PodState { measure_at: measure_at.map(at), ..PodState::default() };
            state.view_mut("c").run_state = ContainerRunState::Running { id: "id".to_owned(), started_at: at(0) };
            state
        };
        let due = || running(Some(100));
        let act = |action| Plan { actions: vec![action], ..Plan::default() };
        let reschedule = |second: Option<i64>| act(Action::ScheduleMeasurement(second.map(at)));
        let terminal = Some(TerminalStatus { phase: Phase::Failed, reason: None, message: None, is_disruption: false });
        let desired = DesiredState::Stop { since: at(0), grace_seconds: 600 };
        for (case, pod, state, expected) in [
            ("no limit", &unlimited, running(None), Plan::default()),
            ("not started", &limited, PodState::default(), Plan::default()),
            ("started", &limited, running(None), reschedule(Some(110))),
            ("disk pressure", &unlimited, PodState { disk_pressure: true, ..running(None) }, reschedule(Some(100))),
            ("disk pressure ended", &unlimited, due(), reschedule(None)),
            ("not due", &limited, running(Some(105)), Plan { wake_time: Some(at(105)), ..Plan::default() }),
            ("due", &limited, due(), act(Action::MeasureDiskUsage)),
            ("in progress", &limited, PodState { measuring: true, ..due() }, Plan::default()),
            ("terminating", &limited, PodState { desired, ..due() }, act(Action::MeasureDiskUsage)),
            ("terminal", &limited, PodState { terminal, ..due() }, reschedule(None)),
        ] {
            let mut plan = Plan::default();
            schedule(pod, &state, at(100), &mut plan);
            assert_eq!(plan, expected, "{case}");
        }
    }

    #[test]
    fn running_pod_is_pending_until_measured() {
        let mut state = PodState::default();
        assert!(!is_pending(&state));
        let started_at = Timestamp::UNIX_EPOCH;
        state.view_mut("c").run_state = ContainerRunState::Running { id: "id".to_owned(), started_at };
        assert!(is_pending(&state));
        state.measured = true;
        assert!(!is_pending(&state));
    }

    #[test]
    fn slow_measurements_are_repeated_less_often() {
        for (millis, seconds) in [(0, 10), (500, 10), (3000, 60)] {
            assert_eq!(pause_after(Duration::from_millis(millis)).as_secs(), seconds, "{millis}");
        }
    }
}
