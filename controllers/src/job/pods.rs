//! Job pods: construction, termination and failure backoff.

use std::{
    collections::{BTreeMap, HashSet},
    sync::Arc,
    time::Duration,
};

use api::{util::job_indexes::Indexes, well_known::JOB_TRACKING_FINALIZER};
use client::object;
use jiff::Timestamp;
use k8s_openapi::{
    api::{
        batch::v1::{Job, JobSpec},
        core::v1::{Container, EnvVar, EnvVarSource, ObjectFieldSelector, Pod as WholePod},
    },
    apimachinery::pkg::apis::meta::v1::ObjectMeta,
};
use shared::views::pod::Pod;
use utils::backoff::exponential;

use super::policy;
use crate::{
    framework::pod_util,
    replicaset::deletion_order::{self, PodsPerNode},
};

/// The annotation and label that hold a pod's completion index.
const COMPLETION_INDEX_KEY: &str = "batch.kubernetes.io/job-completion-index";
const INDEX_ENV: &str = "JOB_COMPLETION_INDEX";
/// How often pods of the same index have failed before this one.
const FAILURE_COUNT_ANNOTATION: &str = "batch.kubernetes.io/job-index-failure-count";

/// The API server truncates `generateName` to this length.
const MAX_GENERATE_NAME_LEN: usize = 58;

/// The delay after a pod failure. It doubles with each consecutive failure.
const INITIAL_BACKOFF: Duration = Duration::from_secs(10);
const MAX_BACKOFF: Duration = Duration::from_secs(600);

pub fn completion_index(pod: &Pod) -> Option<i64> {
    object::annotation(pod, COMPLETION_INDEX_KEY)?.parse::<u32>().ok().map(i64::from)
}

/// How often pods of the same index have failed before this one.
pub fn index_failure_count(pod: &Pod) -> i32 {
    object::annotation(pod, FAILURE_COUNT_ANNOTATION).and_then(|text| text.parse().ok()).unwrap_or(0)
}

/// Returns whether a pod counts as terminated. A terminating pod does, since its final phase may never be seen, unless
/// `podReplacementPolicy` is `Failed`.
pub fn has_ended(spec: &JobSpec, pod: &Pod) -> bool {
    let waits_for_termination =
        spec.pod_replacement_policy.as_deref() == Some("Failed") && !pod_util::node(pod).is_empty();
    pod_util::is_finished(pod) || object::is_deleting(pod) && !waits_for_termination
}

/// Returns when a pod's last container finished, else when its readiness last changed, else when it was created.
fn ended_at(pod: &Pod) -> Option<Timestamp> {
    let finish_times = pod_util::container_statuses(pod)
        .filter_map(|status| status.state.as_ref()?.terminated.as_ref()?.finished_at.as_ref());
    let condition = || pod_util::ready_condition(pod)?.last_transition_time.as_ref().map(|time| time.0);
    finish_times
        .map(|time| time.0)
        .max()
        .or_else(condition)
        .or_else(|| Some(pod.metadata.creation_timestamp.as_ref()?.0))
}

/// A Job's recent pod results. Includes deleted pods, so that deleting one does not reset the backoff.
#[derive(Clone, Debug, Default)]
pub struct PodBackoff {
    last_success: Option<Timestamp>,
    /// By pod UID, at most the last [`MAX_FAILURES`].
    failures: BTreeMap<String, Timestamp>,
}

/// This many failures reach the maximum backoff.
const MAX_FAILURES: usize = 7;

impl PodBackoff {
    pub fn observe(&mut self, pod: &Pod) {
        let Some(ended) = ended_at(pod) else { return };
        match pod_util::phase(pod) {
            "Succeeded" => self.last_success = self.last_success.max(Some(ended)),
            "Failed" => {
                self.failures.insert(object::uid(pod).to_owned(), ended);
            }
            _ => {}
        }
        if self.failures.len() > MAX_FAILURES
            && let Some(first) = self.failures.iter().min_by_key(|(_, ended)| **ended).map(|(uid, _)| uid.clone())
        {
            self.failures.remove(&first);
        }
    }

    pub fn has_failures(&self) -> bool {
        !self.failures.is_empty()
    }

    /// Returns the remaining backoff.
    pub fn remaining_delay(&self, now: Timestamp) -> Option<Duration> {
        let recent = self.failures.values().filter(|ended| self.last_success.is_none_or(|success| **ended > success));
        let doublings = u32::try_from(recent.clone().count()).ok()?.checked_sub(1)?;
        pod_util::remaining(*recent.max()?, exponential(INITIAL_BACKOFF, doublings, MAX_BACKOFF), now)
    }
}

/// Returns the active pods to delete: first those with a finished, invalid or duplicate index, then by deletion order.
pub fn surplus(
    spec: &JobSpec,
    active: &[Arc<Pod>],
    desired: usize,
    completed: &Indexes,
    failed: &Indexes,
    now: Timestamp,
) -> Vec<Arc<Pod>> {
    let (completions, mut seen) = (i64::from(spec.completions.unwrap_or(i32::MAX)), HashSet::new());
    let is_indexed = spec.completion_mode.as_deref() == Some("Indexed");
    let mut is_needed = |pod: &Arc<Pod>| {
        let is_pending_index =
            |index: &i64| *index < completions && !completed.contains(*index) && !failed.contains(*index);
        !is_indexed || completion_index(pod).filter(is_pending_index).is_some_and(|index| seen.insert(index))
    };
    let (needed, mut surplus): (Vec<Arc<Pod>>, Vec<Arc<Pod>>) = active.iter().cloned().partition(|pod| is_needed(pod));
    surplus.extend(deletion_order::to_delete(&needed, needed.len().saturating_sub(desired), &PodsPerNode::new(), now));
    surplus
}

/// Builds a pod. `previous_pods` supplies the failure count of its index.
pub fn new(job: &Job, job_spec: &JobSpec, index: Option<i64>, previous_pods: &[Arc<Pod>]) -> WholePod {
    let template = job_spec.template.clone();
    let template_meta = template.metadata.unwrap_or_default();
    let name = object::name(job);
    let mut metadata = ObjectMeta {
        generate_name: Some(format!("{name}-")),
        namespace: job.metadata.namespace.clone(),
        labels: template_meta.labels,
        annotations: template_meta.annotations,
        finalizers: Some(
            template_meta.finalizers.into_iter().flatten().chain([JOB_TRACKING_FINALIZER.to_owned()]).collect(),
        ),
        owner_references: Some(vec![object::controller_reference(job)]),
        ..ObjectMeta::default()
    };
    let mut spec = template.spec.unwrap_or_default();
    if let Some(index) = index {
        let number = index.to_string();
        let suffix = format!("-{number}-");
        let prefix: String = name.chars().take(MAX_GENERATE_NAME_LEN - suffix.len()).collect();
        metadata.generate_name = Some(prefix + &suffix);
        metadata.labels.get_or_insert_default().insert(COMPLETION_INDEX_KEY.to_owned(), number.clone());
        let annotations = metadata.annotations.get_or_insert_default();
        annotations.insert(COMPLETION_INDEX_KEY.to_owned(), number);
        if job_spec.backoff_limit_per_index.is_some() {
            let failed_with_index = previous_pods
                .iter()
                .filter(|pod| self::completion_index(pod) == Some(index) && pod_util::phase(pod) == "Failed");
            let failure_counts = failed_with_index.map(|pod| {
                index_failure_count(pod).saturating_add(i32::from(policy::failure_action(job_spec, pod).counts()))
            });
            annotations.insert(FAILURE_COUNT_ANNOTATION.to_owned(), failure_counts.max().unwrap_or(0).to_string());
        }
        spec.hostname = Some(format!("{name}-{index}"));
        spec.containers.iter_mut().chain(spec.init_containers.iter_mut().flatten()).for_each(add_index_env);
    }
    WholePod { metadata, spec: Some(spec), status: None }
}

/// Sets `JOB_COMPLETION_INDEX` in a container.
fn add_index_env(container: &mut Container) {
    let environment = container.env.get_or_insert_default();
    if environment.iter().any(|variable| variable.name == INDEX_ENV) {
        return;
    }
    let field =
        ObjectFieldSelector { api_version: None, field_path: format!("metadata.labels['{COMPLETION_INDEX_KEY}']") };
    let source = EnvVarSource { field_ref: Some(field), ..EnvVarSource::default() };
    environment.push(EnvVar { name: INDEX_ENV.to_owned(), value: None, value_from: Some(source) });
}
