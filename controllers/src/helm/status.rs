//! The status of a HelmChart, and the events for its changes.

use api::{conditions, json::items};
use client::object;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use serde_json::{Value, json};

use super::{HelmChart, Input, access, job};
use crate::framework::plan::{EventNote, Step, Write, reference};

pub enum State {
    Running,
    Deployed,
    /// A reason and a message.
    Failed(&'static str, String),
}

/// Claims the release in the target namespace.
pub fn claim(chart: &HelmChart) -> Step {
    let mut status = chart.status.clone();
    status["releaseNamespace"] = chart.target_namespace().into();
    Step::parallel(Write::status(chart, &chart.status, &status).into_iter().collect())
}

pub(super) fn update(input: &Input, state: State) -> Step {
    let chart = &input.chart;
    let old = |type_: &str| items(&chart.status, "conditions").iter().find(|condition| condition["type"] == type_);
    let condition = |type_: &str, is_true: bool, reason: &str, message: &str| -> Value {
        let new = json!({
            "type": type_, "status": conditions::status(is_true), "reason": reason, "message": message,
            "lastTransitionTime": Time(input.now), "observedGeneration": chart.metadata.generation,
        });
        conditions::keep_transition_time(new, old(type_))
    };
    let (ready, failed, note) = match state {
        State::Running => {
            // The error stays visible during retries.
            let is_retry = input.job.as_ref().is_some_and(|job| job::retries(job) > 0);
            let failed = old("Failed").filter(|_| is_retry).cloned();
            let failed = failed.unwrap_or_else(|| condition("Failed", false, "JobRunning", ""));
            match access::no_ready_node(input) {
                Some(message) => {
                    let ready = condition("Ready", false, "NoReadyNode", &message);
                    (ready, failed, Some(EventNote::warning("NoReadyNode", message)))
                }
                None => (condition("Ready", false, "JobRunning", job::progress(input)), failed, None),
            }
        }
        State::Deployed => {
            let message = format!("Deployed the release in namespace {}", chart.target_namespace());
            let ready = condition("Ready", true, "Deployed", &message);
            (ready, condition("Failed", false, "Deployed", ""), Some(EventNote::normal("Deployed", message)))
        }
        State::Failed(reason, message) => {
            // `{}` is the executor's placeholder, and occurs in Go's template errors.
            let note = EventNote::warning(reason, message.replace("{}", "{ }"));
            (condition("Ready", false, reason, &message), condition("Failed", true, reason, &message), Some(note))
        }
    };
    let has_job = input.job.is_some();
    let created = condition("JobCreated", has_job, if has_job { "JobCreated" } else { "NoJob" }, "");
    let mut status = chart.status.clone();
    status["jobName"] = input.job.as_ref().map_or("", object::name).into();
    status["conditions"] = json!([created, failed, ready]);
    let write = Write::status(chart, &chart.status, &status);
    Step::parallel(write.map(|write| write.with_events(reference(chart), note, None)).into_iter().collect())
}
