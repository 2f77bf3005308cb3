//! The kubelet kills a container because its liveness or startup probe fails.

use crate::{
    diagnosis::{Diagnosis, Problem},
    explain::{Phrase, ProbeFailure, Symptom},
    index::{Index, PodContainer},
    views::{View, event::Event, pod::StateDetails},
};

/// Exit codes after SIGTERM or SIGKILL. A probe also fails when a container crashes for a reason of its own.
const KILLED: [i32; 3] = [0, 137, 143];
/// The default termination grace period, in which a container that is being killed still runs.
const GRACE_SECONDS: i64 = 30;
/// A pod's events are rate-limited, so their count may never reach a high threshold.
const MAX_RECORDED_FAILURES: i64 = 10;

pub fn check<'a>(index: &Index<'a>, diagnosis: &mut Diagnosis<'a>) {
    for container in index.containers() {
        let PodContainer { pod, spec, status, .. } = container;
        for (kind, probe) in [("Liveness", &spec.liveness_probe), ("Startup", &spec.startup_probe)] {
            let Some((probe, event)) = probe.as_deref().zip(container.probe_failure(index, kind)) else { continue };
            // Each distinct output of the probe is an event of its own.
            let (events, last) = (|| container.probe_failures(index, kind), event.last_seen());
            let first = events().map(|event| event.metadata.creation_timestamp).min().unwrap_or(last);
            let count: i64 = events().map(|event| event.count).sum();
            let has_passed = kind == "Startup" && status.started;
            if count < probe.failure_threshold.min(MAX_RECORDED_FAILURES)
                || has_passed
                || diagnosis.is_explained(pod.id())
            {
                continue;
            }
            let cycle = probe.initial_delay_seconds + probe.period_seconds * probe.failure_threshold;
            let ran_long_enough =
                |exit: &StateDetails| exit.finished_at.0 - exit.started_at.0 >= cycle - probe.period_seconds - 1;
            let was_killed = container.last_exit().filter(|exit| {
                let is_current = container.failure(index).is_some() || index.age(last) <= cycle + GRACE_SECONDS;
                is_current && ran_long_enough(exit) && KILLED.contains(&exit.exit_code)
            });
            let were_consecutive = count >= probe.failure_threshold && last.0 - first.0 <= count * probe.period_seconds;
            let is_being_killed = status.state.running.as_ref().is_some_and(|run| run.started_at <= first)
                && were_consecutive
                && index.age(last) <= GRACE_SECONDS;
            if was_killed.is_some() || is_being_killed {
                let event = usual_failure(event, events());
                let cause = format!("The {container} is killed because its {} probe fails", kind.to_lowercase());
                let problem = Problem::of_pod(index, pod, cause)
                    .evidence(&event.message)
                    .evidence(&container.describe_probe(probe));
                let history = was_killed.map(|exit| container.history(index, exit)).unwrap_or_default();
                let field = if kind == "Startup" { "startupProbe" } else { "livenessProbe" };
                let symptom = Symptom::Probe(ProbeFailure { field, probe, message: &event.message });
                let problem = problem.evidence(&history).pod_field(&container.field(field));
                diagnosis.report(problem.explain(container, symptom).next_edit());
            }
        }
    }
}

/// Each run's first probe may come before the program listens, and the rate limit may drop the rest. So a refusal gives
/// way to a more frequent failure, unless that had ended before the refusals began.
fn usual_failure<'a>(latest: &'a Event, events: impl Iterator<Item = &'a Event>) -> &'a Event {
    let is_refused = |event: &Event| Phrase::Refused.is_in(&event.message);
    if !is_refused(latest) {
        return latest;
    }
    events
        .filter(|it| !is_refused(it) && it.count > latest.count && it.last_seen() >= latest.metadata.creation_timestamp)
        .max_by_key(|it| it.count)
        .unwrap_or(latest)
}
