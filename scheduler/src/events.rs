//! Reports scheduling results as pod conditions and events, asynchronously and one at a time.

use std::{
    collections::{HashMap, VecDeque},
    sync::Arc,
};

use client::{
    Client, Key, Patch,
    events::{EventNote, Recorder},
};
use k8s_openapi::{api::core::v1::ObjectReference, apimachinery::pkg::apis::meta::v1::Time, jiff::Timestamp};
use parking_lot::Mutex;
use serde_json::{Value, json};
use shared::views::pod::Pod;
use tokio::sync::Notify;

use crate::{
    pod_info::{CachedPod, PodInfo},
    profile,
};

/// The maximum backlog of `Scheduled` events. The oldest are dropped, since the binding itself is the record.
const MAX_BOUND_BACKLOG: usize = 10_000;

#[derive(Default)]
struct Pending {
    /// Bound pods with their node names, oldest first.
    bound: VecDeque<(PodInfo, String)>,
    events: Vec<(PodInfo, EventNote)>,
    /// Holds only the latest message per pod, so it is bounded by the number of pending pods.
    unschedulable: HashMap<Key, (PodInfo, String)>,
}

enum Report {
    Unschedulable(PodInfo, String),
    Bound(PodInfo, String),
    Event(PodInfo, EventNote),
}

/// The scheduler's queue of reports.
#[derive(Clone, Default)]
pub(crate) struct Reporter {
    pending: Arc<Mutex<Pending>>,
    arrived: Arc<Notify>,
}

impl Reporter {
    pub(crate) fn bound(&self, pod: PodInfo, node: &str) {
        self.update_pending(|pending| {
            // Withdraw any queued unschedulable report: written now, it would mark a bound pod as unschedulable.
            pending.unschedulable.remove(&pod.key);
            if pending.bound.len() == MAX_BOUND_BACKLOG {
                pending.bound.pop_front();
            }
            pending.bound.push_back((without_object(pod), node.to_owned()));
        });
    }

    pub(crate) fn unschedulable(&self, pod: PodInfo, message: String) {
        self.update_pending(|pending| {
            drop(pending.unschedulable.insert(pod.key.clone(), (without_object(pod), message)))
        });
    }

    pub(crate) fn record(&self, pod: PodInfo, note: EventNote) {
        self.update_pending(|pending| pending.events.push((without_object(pod), note)));
    }

    fn update_pending(&self, change: impl FnOnce(&mut Pending)) {
        change(&mut self.pending.lock());
        self.arrived.notify_one();
    }

    /// Returns the next report. Taking one at a time lets the queued ones be withdrawn.
    fn next(&self) -> Option<Report> {
        let mut pending = self.pending.lock();
        if let Some(key) = pending.unschedulable.keys().next().cloned() {
            let (pod, message) = pending.unschedulable.remove(&key)?;
            return Some(Report::Unschedulable(pod, message));
        }
        if let Some((pod, note)) = pending.events.pop() {
            return Some(Report::Event(pod, note));
        }
        pending.bound.pop_front().map(|(pod, node)| Report::Bound(pod, node))
    }

    /// Writes reports for as long as it is polled.
    pub(crate) async fn write(self, client: Client) {
        let (recorder, recording) = Recorder::new(client.clone(), None);
        tokio::join!(recording, self.drain(&client, &recorder));
    }

    async fn drain(&self, client: &Client, recorder: &Recorder) {
        let record =
            |pod: &PodInfo, note| recorder.record_or_wait(profile::DEFAULT_SCHEDULER_NAME, pod_reference(pod), note);
        loop {
            match self.next() {
                Some(Report::Unschedulable(pod, message)) => {
                    let update = ConditionUpdate {
                        type_: "PodScheduled",
                        status: "False",
                        reason: "Unschedulable",
                        message: &message,
                    };
                    set_condition(client, &pod, &update).await;
                    record(&pod, EventNote::warning("FailedScheduling", message)).await;
                }
                Some(Report::Bound(pod, node)) => {
                    let text = format!("Successfully assigned {} to {node}", pod.key);
                    record(&pod, EventNote::normal("Scheduled", text)).await;
                }
                Some(Report::Event(pod, note)) => record(&pod, note).await,
                None => self.arrived.notified().await,
            }
        }
    }
}

/// Drops the reference to the cached Pod, which would keep an old version of it in memory while the report waits.
fn without_object(pod: PodInfo) -> PodInfo {
    PodInfo { object: CachedPod::default(), ..pod }
}

pub(crate) struct ConditionUpdate<'a> {
    pub type_: &'a str,
    pub status: &'a str,
    pub reason: &'a str,
    pub message: &'a str,
}

pub(crate) async fn set_condition(client: &Client, pod: &PodInfo, update: &ConditionUpdate<'_>) {
    let patch = Patch::Strategic(condition_patch(pod, update, now()));
    if let Err(error) = client.patch_status::<Pod>(&pod.key.namespace, &pod.key.name, &patch).await {
        tracing::debug!(pod = %pod.key, %error, "failed to update pod condition");
    }
}

fn condition_patch(pod: &PodInfo, update: &ConditionUpdate<'_>, now: Timestamp) -> Value {
    let condition = json!({
        "type": update.type_, "status": update.status, "reason": update.reason, "message": update.message,
        "observedGeneration": pod.generation, "lastTransitionTime": Time(now),
    });
    // The UID makes the patch fail on a newer pod with the same name.
    json!({"metadata": {"uid": pod.uid}, "status": {"conditions": [condition]}})
}

fn pod_reference(pod: &PodInfo) -> ObjectReference {
    ObjectReference {
        api_version: Some("v1".to_owned()),
        kind: Some("Pod".to_owned()),
        namespace: Some(pod.key.namespace.clone()),
        name: Some(pod.key.name.clone()),
        uid: Some(pod.uid.clone()),
        ..ObjectReference::default()
    }
}

#[expect(clippy::disallowed_methods, reason = "a report carries the time at which it is written")]
fn now() -> Timestamp {
    Timestamp::now()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn condition_has_observed_generation() {
        let pod = PodInfo { uid: "u".into(), generation: Some(3), ..PodInfo::default() };
        let update = ConditionUpdate {
            type_: "DisruptionTarget",
            status: "True",
            reason: "PreemptionByScheduler",
            message: "why",
        };
        let patch = condition_patch(&pod, &update, Timestamp::UNIX_EPOCH);
        let condition = json!({"type": "DisruptionTarget", "status": "True", "reason": "PreemptionByScheduler",
            "message": "why", "observedGeneration": 3, "lastTransitionTime": "1970-01-01T00:00:00Z"});
        assert_eq!(patch, json!({"metadata": {"uid": "u"}, "status": {"conditions": [condition]}}));
    }

    #[test]
    fn binding_withdraws_unschedulable_report() {
        let reporter = Reporter::default();
        let pod = |name: &str| PodInfo { key: Key::new("d", name), ..PodInfo::default() };
        reporter.unschedulable(pod("a"), "no room".into());
        reporter.unschedulable(pod("b"), "no room".into());
        reporter.bound(pod("a"), "n");
        let reports: Vec<String> = std::iter::from_fn(|| reporter.next())
            .map(|report| match report {
                Report::Unschedulable(pod, message) => format!("{}: {message}", pod.key),
                Report::Bound(pod, node) => format!("{} on {node}", pod.key),
                Report::Event(pod, note) => format!("{}: {}", pod.key, note.message),
            })
            .collect();
        assert_eq!(reports, ["d/b: no room", "d/a on n"]);
    }
}
