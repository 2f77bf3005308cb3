//! Taint-based eviction: evicts pods from a node with a `NoExecute` taint, immediately or when their toleration
//! expires.

use std::time::Duration;

use api::scheduling::taint::tolerates;
use client::{DeleteOptions, object};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Taint, Toleration};
use serde_json::json;
use shared::views::pod::Pod;

use crate::framework::{
    plan::{EventNote, ObjectRef, Plan, Step, Subresource, Write, reference},
    pod_util::{self, remaining},
};

/// The reasons and message that identify an evicting controller.
pub struct Evictor {
    /// The `DisruptionTarget` condition's reason.
    reason: &'static str,
    message: &'static str,
    event_reason: &'static str,
}

/// For node taints.
const NODE_EVICTOR: Evictor = Evictor {
    reason: "DeletionByTaintManager",
    message: "Taint manager: deleting due to NoExecute taint",
    event_reason: "TaintManagerEviction",
};
/// For device taints.
pub const DEVICE_EVICTOR: Evictor = Evictor {
    reason: "DeletionByDeviceTaintManager",
    message: "Device Taint manager: deleting due to NoExecute taint",
    event_reason: "DeviceTaintManagerEviction",
};

pub struct Input<'a> {
    pub pod: &'a Pod,
    /// The node's `NoExecute` taints, each with its start time.
    pub taints: &'a [(&'a Taint, Timestamp)],
    pub now: Timestamp,
}

/// The times from which tolerations of taints count.
pub struct TaintTimes {
    /// When this controller started. Tolerations count from this time at the earliest, because a node could not clear a
    /// taint while no server was running.
    started: Timestamp,
    /// When taints without `timeAdded`, as `kubectl taint` creates them, were first seen on each node.
    undated: Vec<(String, Taint, Timestamp)>,
}

impl TaintTimes {
    pub fn new(started: Timestamp) -> TaintTimes {
        TaintTimes { started, undated: Vec::new() }
    }

    /// Returns since when a node has had a taint, but no earlier than the start of this controller.
    pub fn since(&mut self, node: &str, taint: &Taint, now: Timestamp) -> Timestamp {
        if let Some(added) = &taint.time_added {
            return added.0.max(self.started);
        }
        match self.undated.iter().find(|(node_name, seen_taint, _)| node_name == node && seen_taint == taint) {
            Some((_, _, since)) => *since,
            None => {
                self.undated.push((node.to_owned(), taint.clone(), now));
                now
            }
        }
    }

    /// Forgets taints that the node no longer has.
    pub fn retain(&mut self, node: &str, taints: &[Taint]) {
        self.undated.retain(|(node_name, seen_taint, _)| node_name != node || taints.contains(seen_taint));
    }
}

/// How long a pod may stay under a set of taints.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Tolerated {
    Forever,
    /// Until the first toleration expires.
    Until(Timestamp),
    /// Some taint is not tolerated at all.
    Never,
}

pub fn plan(input: &Input<'_>) -> Plan {
    let pod = input.pod;
    if object::is_deleting(pod) || pod_util::is_finished(pod) {
        return Plan::nothing();
    }
    let tolerations = pod.spec.as_ref().and_then(|s| s.tolerations.as_deref()).unwrap_or_default();
    // A pod scheduled onto an already tainted node gets its full toleration time.
    let scheduled_at = pod_util::scheduled_at(pod).unwrap_or(Timestamp::MIN);
    match tolerated_until(input.taints, tolerations, scheduled_at) {
        Tolerated::Forever => Plan::nothing(),
        Tolerated::Never => evict(pod, &NODE_EVICTOR, input.now),
        Tolerated::Until(end) => match remaining(input.now, time_until(end, input.now), input.now) {
            Some(delay) => Plan::nothing().requeue_after(Some(delay)),
            None => evict(pod, &NODE_EVICTOR, input.now),
        },
    }
}

fn time_until(end: Timestamp, now: Timestamp) -> Duration {
    Duration::try_from(end.duration_since(now)).unwrap_or(Duration::ZERO)
}

/// Returns the shortest toleration that any taint allows a pod scheduled at `scheduled_at`.
fn tolerated_until(taints: &[(&Taint, Timestamp)], tolerations: &[Toleration], scheduled_at: Timestamp) -> Tolerated {
    let mut end: Option<Timestamp> = None;
    for (taint, since) in taints {
        // The first matching toleration applies.
        let Some(toleration) = tolerations.iter().find(|t| tolerates(t, taint)) else { return Tolerated::Never };
        let Some(seconds) = toleration.toleration_seconds else { continue };
        let until = scheduled_at
            .max(*since)
            .checked_add(jiff::SignedDuration::from_secs(seconds.max(0)))
            .unwrap_or(Timestamp::MAX);
        end = Some(end.map_or(until, |e| e.min(until)));
    }
    end.map_or(Tolerated::Forever, Tolerated::Until)
}

/// Returns whether this evictor is deleting the pod.
pub fn is_evicted(pod: &Pod, evictor: &Evictor) -> bool {
    let conditions = pod.status.as_ref().and_then(|s| s.conditions.as_deref()).unwrap_or_default();
    object::is_deleting(pod) && conditions.iter().any(|c| c.reason.as_deref() == Some(evictor.reason))
}

/// Sets `DisruptionTarget` and deletes the pod.
pub fn evict(pod: &Pod, evictor: &Evictor, now: Timestamp) -> Plan {
    let conditions = pod_util::with_disruption_target(pod, evictor.reason, evictor.message, now);
    let meta = &pod.metadata;
    let patch = json!({
        "metadata": { "uid": meta.uid, "resourceVersion": meta.resource_version },
        "status": { "conditions": conditions },
    });
    let name = format!("{}/{}", object::namespace(pod), object::name(pod));
    let event = EventNote::normal(evictor.event_reason, format!("Marking for deletion Pod {name}"));
    let delete = Write::delete(ObjectRef::of(pod), DeleteOptions::uid(object::uid(pod))).with_events(
        reference(pod),
        Some(event),
        None,
    );
    Plan::nothing()
        .then(Step::parallel(vec![Write::merge(ObjectRef::of(pod), Subresource::Status, patch)]))
        .then(Step::parallel(vec![delete]))
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::core::v1::PodCondition;

    use super::*;
    use crate::{
        node::{NOT_READY_TAINT, UNREACHABLE_TAINT},
        testing::{at, running, time},
    };

    fn taint(key: &str) -> Taint {
        Taint { key: key.into(), effect: "NoExecute".into(), ..Taint::default() }
    }

    fn exists(key: &str, seconds: Option<i64>) -> Toleration {
        Toleration {
            key: Some(key.into()),
            operator: Some("Exists".into()),
            effect: Some("NoExecute".into()),
            toleration_seconds: seconds,
            value: None,
        }
    }

    #[test]
    fn evicts_when_toleration_expires() {
        let default_tolerations = [exists(NOT_READY_TAINT, Some(300)), exists(UNREACHABLE_TAINT, Some(300))];
        // A taint is its key and the second at which it was added. Plans run at second 1000.
        let unreachable = (UNREACHABLE_TAINT, 900);
        // An expectation is the number of plan steps (2 for an eviction) and the requeue delay.
        let wait = |s| (0, Some(Duration::from_secs(s)));
        let cases = [
            ("not tolerated", &[unreachable][..], vec![], (2, None)),
            ("no taint", &[], vec![], (0, None)),
            ("tolerated for a while", &[unreachable], default_tolerations.to_vec(), wait(200)),
            ("tolerated long enough", &[(UNREACHABLE_TAINT, 700)], default_tolerations.to_vec(), (2, None)),
            ("tolerated for ever", &[unreachable], vec![exists(UNREACHABLE_TAINT, None)], (0, None)),
            ("another is tolerated", &[unreachable], vec![exists(NOT_READY_TAINT, None)], (2, None)),
            ("the shortest counts", &[unreachable, (NOT_READY_TAINT, 800)], default_tolerations.to_vec(), wait(100)),
            ("negative tolerationSeconds", &[unreachable], vec![exists(UNREACHABLE_TAINT, Some(-1))], (2, None)),
            (
                "the first matching toleration wins",
                &[unreachable],
                vec![exists(UNREACHABLE_TAINT, None), exists(UNREACHABLE_TAINT, Some(5))],
                (0, None),
            ),
        ];
        let reconcile = |pod: &Pod, taints: &[(&str, i64)]| {
            let taints: Vec<(Taint, Timestamp)> = taints.iter().map(|(key, since)| (taint(key), at(*since))).collect();
            let taints: Vec<(&Taint, Timestamp)> = taints.iter().map(|(taint, since)| (taint, *since)).collect();
            let plan = plan(&Input { pod, taints: &taints, now: at(1000) });
            (plan.steps.len(), plan.after)
        };
        for (case, taints, tolerations, expected) in cases {
            let mut pod = running("a", "n", Some(1));
            pod.spec.as_mut().expect("a spec").tolerations = Some(tolerations.into());
            assert_eq!(reconcile(&pod, taints), expected, "{case}");
        }
        let mut late_pod = running("a", "n", Some(1));
        late_pod.spec.as_mut().expect("a spec").tolerations = Some(default_tolerations.to_vec().into());
        late_pod.metadata.creation_timestamp = Some(time(950));
        assert_eq!(
            reconcile(&late_pod, &[(UNREACHABLE_TAINT, 1)]),
            wait(250),
            "tolerations count from the pod's creation"
        );
        late_pod.status.get_or_insert_default().conditions = Some(
            [PodCondition {
                type_: "PodScheduled".to_owned(),
                status: "True".to_owned(),
                last_transition_time: Some(time(990)),
                ..PodCondition::default()
            }]
            .into(),
        );
        assert_eq!(
            reconcile(&late_pod, &[(UNREACHABLE_TAINT, 1)]),
            wait(290),
            "the scheduling time overrides the creation time"
        );
    }

    #[test]
    fn taints_without_a_time_count_from_when_they_are_seen() {
        let mut taint_times = TaintTimes::new(at(0));
        let (dated, plain) = (Taint { time_added: Some(time(5)), ..taint("a") }, taint("a"));
        let mut since = |node: &str, taint: &Taint, now: i64| taint_times.since(node, taint, at(now));
        assert_eq!((since("n", &dated, 10), since("n", &plain, 10), since("n", &plain, 20)), (at(5), at(10), at(10)));
        assert_eq!(
            (since("m", &plain, 30), since("n", &taint("b"), 30)),
            (at(30), at(30)),
            "times are tracked per node and taint"
        );
        taint_times.retain("n", &[taint("b")]);
        let mut since = |node: &str, key: &str| taint_times.since(node, &taint(key), at(40));
        assert_eq!((since("n", "a"), since("n", "b"), since("m", "a")), (at(40), at(30), at(30)));
    }

    #[test]
    fn ignores_terminating_and_finished_pods() {
        let taint = taint(UNREACHABLE_TAINT);
        let mut terminating = running("a", "n", Some(1));
        terminating.metadata.deletion_timestamp = Some(time(1));
        let mut done = running("a", "n", None);
        done.status.as_mut().expect("a status").phase = Some("Succeeded".into());
        for pod in [terminating, done] {
            let plan = plan(&Input { pod: &pod, taints: &[(&taint, at(1))], now: at(1000) });
            assert_eq!(plan, Plan::nothing());
        }
    }

    #[test]
    fn tolerations_count_from_the_controller_start_at_the_earliest() {
        let mut taint_times = TaintTimes::new(at(100));
        let mut since = |added| taint_times.since("n", &Taint { time_added: Some(time(added)), ..taint("a") }, at(200));
        assert_eq!([since(5), since(150)], [at(100), at(150)]);
    }
}
