//! Applies spec changes, action outcomes, runtime observations and probe reports to a pod's state. Pure.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use client::events::EventNote;
use image::{Image, ImageError};
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::{Pod, Volume};
use runtime::{ContainerId, ContainerState, RunState};

use super::{
    containers::pod_containers,
    ephemeral_storage::{Usage, limit_eviction},
    plan::disk_usage,
    resize::{self, PodResize},
    restore::exit_from_runtime,
    spec::same_resources,
    start_failure::StartFailure,
    state::{Backoff, ContainerRunState, Exit, Failure, ImageStep, KillRequest, PodState, Step, StopStage},
    status::ERR_IMAGE_PULL,
};
use crate::{
    eviction::Eviction,
    podenv::env::Sources,
    probe::{ProbeKind, Report, state::Verdict},
    volumes::{VolumeError, is_deferred, payload},
};

/// The refresh interval for ConfigMaps, Secrets and tokens in volumes.
pub(super) const REFRESH_INTERVAL: SignedDuration = SignedDuration::from_secs(60);
/// The shortest interval; see [`PodState::refresh_interval`].
const MIN_REFRESH_INTERVAL: SignedDuration = SignedDuration::from_secs(1);
/// The exit code of a container whose command could not be started, as with containerd.
const START_ERROR_EXIT_CODE: i32 = 128;

/// A container's state and termination message.
pub struct ObservedContainer {
    pub state: ContainerState,
    pub message: Option<String>,
}

impl PodState {
    /// Applies a new version of the pod's object.
    pub(super) fn apply_object(&mut self, old: &Pod, new: &Pod) {
        // Downward API volumes show labels, annotations and resources.
        let is_metadata_changed =
            new.metadata.labels != old.metadata.labels || new.metadata.annotations != old.metadata.annotations;
        self.is_refresh_requested |= is_metadata_changed || new.spec != old.spec;
        // Forget containers that are no longer in the spec: a snapshot restore can remove an ephemeral one. It keeps
        // running until the sandbox is removed, and termination does not wait for it.
        let containers = pod_containers(new);
        self.containers.retain(|name, _| containers.iter().any(|container| container.name() == name));
        // A new image or new resources may fix a crash loop, so they end the back-off.
        for (old, new) in pod_containers(old).iter().zip(&containers).map(|(old, new)| (old.spec, new.spec)) {
            if old.image != new.image || !same_resources(old.resources.as_ref(), new.resources.as_ref()) {
                self.view_mut(&new.name).backoff = Backoff::default();
            }
        }
    }

    /// Ends the back-off of a failed resize, because the pod's allocated resources have changed.
    pub(super) fn apply_reallocation(&mut self) {
        if matches!(self.resize, Step::Failed(_)) {
            self.resize = Step::Idle;
        }
    }

    pub(super) fn apply_volumes_ready(&mut self, pod: &Pod, sources: &Sources, now: Timestamp) {
        (self.volumes, self.refreshing, self.refreshed_at) = (Step::Done, false, Some(now));
        self.has_empty_source = has_empty_source(pod, sources);
        if needs_refresh(pod, sources) {
            self.are_sources_polled = !self.has_empty_source && is_covered_by_poll(pod, sources);
            self.refresh_at = (!self.are_sources_polled).then(|| now + self.refresh_interval(now));
        }
    }

    /// Operators such as CloudNativePG write a Secret that their own pod mounts, and fail their startup probe until it
    /// appears. So while a source is absent or empty, the interval is half the age of the youngest container.
    fn refresh_interval(&self, now: Timestamp) -> SignedDuration {
        if !self.has_empty_source {
            return REFRESH_INTERVAL;
        }
        let ages = self.containers.values().filter_map(|view| match &view.run_state {
            // The difference is negative after the clock was set back.
            ContainerRunState::Running { started_at, .. } => Some(now.duration_since(*started_at).abs()),
            ContainerRunState::Absent | ContainerRunState::Exited(_) => None,
        });
        let Some(age) = ages.min() else { return REFRESH_INTERVAL };
        SignedDuration::from_secs(age.as_secs() / 2).clamp(MIN_REFRESH_INTERVAL, REFRESH_INTERVAL)
    }

    /// Records a failure to prepare or refresh volumes, and returns the event to record, if any. A refresh that fails
    /// only because the API server is unreachable gets no event: containers keep their volume contents.
    pub(super) fn apply_volume_error(&mut self, error: &VolumeError, now: Timestamp) -> Option<EventNote> {
        (self.refreshing, self.refreshed_at) = (false, Some(now));
        let is_refresh = self.volumes == Step::Done;
        if is_refresh {
            self.refresh_at = Some(now + REFRESH_INTERVAL);
        } else {
            self.volumes.fail("FailedMount", error.to_string(), now);
            if let VolumeError::AttachLimit(message) = error {
                self.eviction.get_or_insert_with(|| Eviction {
                    reason: "VolumeAttachmentLimitExceeded",
                    message: format!("Pod was rejected: {message}"),
                    grace_seconds: 0,
                    is_disruption: false,
                    signal: None,
                });
            }
        }
        let is_set_up_error = matches!(error, VolumeError::SetUp { .. } | VolumeError::AttachLimit(_));
        (is_set_up_error || !is_refresh).then(|| EventNote::warning("FailedMount", error.to_string()))
    }

    /// Applies the result of a pull, and returns the events to record.
    pub(super) fn apply_image(
        &mut self,
        container: &str,
        result: Result<Image, ImageError>,
        now: Timestamp,
    ) -> Vec<EventNote> {
        let view = self.view_mut(container);
        if matches!(view.recheck, Step::InProgress { .. }) {
            view.recheck = Step::Done;
            // If the repeated pull fails, the image that is present stays in use.
            if result.is_err() {
                return Vec::new();
            }
        }
        let tries = view.image.failure().map_or(0, |failure| failure.tries);
        view.image = match result {
            Ok(image) => ImageStep::Present {
                reference: image.repo_digest(),
                id: image.id.clone(),
                record: Some(Arc::new(image)),
            },
            Err(error) => ImageStep::Failed(Failure::pull(waiting_reason(&error), error.detail(), tries, now)),
        };
        let image = view.image_name.as_deref().unwrap_or_default();
        view.image.failure().map(|failure| pull_failure_events(image, failure)).unwrap_or_default()
    }

    /// Applies the result of starting `id`. Returns false if a later attempt has replaced it.
    pub(super) fn apply_start(&mut self, id: &ContainerId, result: Result<(), StartFailure>, now: Timestamp) -> bool {
        let view = self.view_mut(&id.name);
        if view.attempt != id.attempt {
            return false;
        }
        match result {
            Ok(()) => view.start = Step::Done,
            Err(StartFailure::Config(error)) => view.start.fail("CreateContainerConfigError", error.to_string(), now),
            Err(StartFailure::Create(message)) => view.start.fail("CreateContainerError", message, now),
            Err(StartFailure::StartError(message)) => {
                view.start = Step::Done;
                view.run_state = ContainerRunState::Exited(Exit {
                    id: id.hex(),
                    attempt: id.attempt,
                    code: START_ERROR_EXIT_CODE,
                    signal: None,
                    reason: "StartError".to_owned(),
                    message: Some(message),
                    // It never ran; Kubernetes shows the epoch for that.
                    started_at: Some(Timestamp::UNIX_EPOCH),
                    finished_at: now,
                });
            }
            Err(StartFailure::Hook(message)) => {
                view.start = Step::Done;
                view.kill =
                    Some(KillRequest { message: format!("FailedPostStartHook: {message}"), grace_seconds: None });
            }
            // The image was removed after the pull; pull it again according to policy.
            Err(StartFailure::NoImage) => (view.start, view.image) = (Step::Idle, ImageStep::Unknown),
            Err(StartFailure::NoSandbox) => view.start = Step::Idle,
        }
        if view.run_state == ContainerRunState::Absent && view.start == Step::Done {
            // Assume it runs; the next observation supplies the start time or an exit.
            view.run_state = ContainerRunState::Running { id: id.hex(), started_at: now };
        }
        let next_refresh = now + self.refresh_interval(now);
        self.refresh_at = self.refresh_at.map(|at| at.min(next_refresh));
        true
    }

    pub(super) fn apply_pre_stop_done(&mut self, container: &str, attempt: u32) {
        let view = self.view_mut(container);
        if let Some(stopping) = view.stopping.as_mut().filter(|stopping| stopping.stage == StopStage::PreStop)
            && view.attempt == attempt
        {
            stopping.stage = StopStage::PreStopDone;
        }
    }

    pub(super) fn apply_resize(&mut self, change: PodResize, result: Result<(), String>, now: Timestamp) {
        if let Err(message) = result {
            return self.resize.fail(resize::RESIZE_ERROR_REASON, message, now);
        }
        for resized in change.containers {
            let view = self.view_mut(&resized.container);
            if view.attempt == resized.attempt {
                view.applied_resources = Some(resized.resources);
            }
        }
        (self.cgroup, self.resize) = (Some(change.pod), Step::Idle);
    }

    /// Applies a measurement that took `elapsed`.
    pub(super) fn apply_disk_usage(&mut self, pod: &Pod, usage: &Usage, elapsed: Duration, now: Timestamp) {
        self.measured = true;
        (self.measuring, self.measure_at) = (false, Some(now + disk_usage::pause_after(elapsed)));
        self.eviction = limit_eviction(pod, usage).or(self.eviction.take());
    }

    pub(super) fn apply_observed(&mut self, observed: Vec<ObservedContainer>) {
        for ObservedContainer { state, message } in observed {
            let Some(view) = self.containers.get_mut(&state.id.name) else { continue };
            // Ignore every attempt but the current one, and that one too once its exit is known.
            if state.id.attempt != view.attempt || view.exit().is_some() {
                continue;
            }
            match &state.state {
                RunState::Created => {}
                RunState::Running { started_at } => {
                    view.run_state = ContainerRunState::Running { id: state.id.hex(), started_at: *started_at };
                }
                RunState::Exited(exit) => {
                    view.run_state = ContainerRunState::Exited(exit_from_runtime(&state, exit, message));
                    view.stopping = None;
                    view.kill = None;
                    if !matches!(view.start, Step::InProgress { .. }) {
                        view.start = Step::Done;
                    }
                }
            }
        }
    }

    pub(super) fn apply_probe_report(&mut self, pod: &Pod, report: &Report) {
        let Some(container) = pod_containers(pod).into_iter().find(|it| it.name() == report.container) else { return };
        let view = self.view_mut(&report.container);
        let Some(verdict) = report.verdict.filter(|_| view.attempt == report.attempt && view.running()) else { return };
        let (kind, probe) = match (report.kind, verdict) {
            (ProbeKind::Readiness, _) => {
                view.probes.readiness = Some(verdict == Verdict::Passing);
                return;
            }
            (ProbeKind::Startup, Verdict::Passing) => {
                view.probes.startup = Some(true);
                return;
            }
            (ProbeKind::Liveness, Verdict::Passing) => return,
            (ProbeKind::Startup, Verdict::Failing) => ("startup", &container.spec.startup_probe),
            (ProbeKind::Liveness, Verdict::Failing) => ("liveness", &container.spec.liveness_probe),
        };
        let message = format!("Container {} failed {kind} probe, will be restarted", report.container);
        let grace_seconds = probe.as_ref().and_then(|probe| probe.termination_grace_period_seconds);
        (view.kill, view.probe_failed) = (Some(KillRequest { message, grace_seconds }), true);
    }

    /// Fails every action in progress, because one of them has panicked and it is not known which.
    pub(super) fn apply_panic(&mut self, now: Timestamp) {
        let fail = |step: &mut Step| {
            if matches!(step, Step::InProgress { .. }) {
                step.fail("InternalError", "a pod action panicked".to_owned(), now);
            }
        };
        [&mut self.volumes, &mut self.sandbox, &mut self.teardown, &mut self.resize].into_iter().for_each(fail);
        if std::mem::take(&mut self.refreshing) {
            (self.refreshed_at, self.refresh_at) = (Some(now), Some(now + REFRESH_INTERVAL));
        }
        self.measuring = false;
        for view in self.containers.values_mut() {
            fail(&mut view.start);
            fail(&mut view.recheck);
            if let ImageStep::Pulling { previous_failure: before } = &view.image {
                let tries = before.as_ref().map_or(0, |failure| failure.tries);
                let message = "the pull was aborted by an internal error".to_owned();
                view.image = ImageStep::Failed(Failure::pull(ERR_IMAGE_PULL, message, tries, now));
            }
        }
    }
}

/// Whether a volume has content from the API, or a CSI driver that may need to expand or republish it.
fn needs_refresh(pod: &Pod, sources: &Sources) -> bool {
    let can_change = |volume: &Volume| {
        volume.config_map.is_some()
            || volume.secret.is_some()
            || volume.projected.is_some()
            || volume.downward_api.is_some()
            || volume.csi.is_some()
            || is_deferred(pod, volume)
    };
    pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten()).any(can_change)
        || sources.bound_claims.values().flatten().any(|claim| shared::storage::csi_source(&claim.volume).is_some())
}

/// Whether the volumes change only with the pod, its ConfigMaps and Secrets, and the tokens that it already has.
fn is_covered_by_poll(pod: &Pod, sources: &Sources) -> bool {
    let mut volumes = pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten());
    volumes.all(|volume| volume.csi.is_none() && volume.nfs.is_none())
        && sources.bound_claims.is_empty()
        && sources.bundles.is_empty()
        && sources.certificates.is_empty()
        && payload::references(pod).tokens.iter().all(|key| sources.tokens.contains_key(key))
}

/// Whether a ConfigMap or Secret of the pod's volumes is absent or has no keys.
fn has_empty_source(pod: &Pod, sources: &Sources) -> bool {
    let is_empty_config_map = |name: &String| match sources.config_maps.get(name) {
        Some(Some(map)) => map.data.iter().all(BTreeMap::is_empty) && map.binary_data.iter().all(BTreeMap::is_empty),
        _ => true,
    };
    let is_empty_secret = |name: &String| match sources.secrets.get(name) {
        Some(Some(secret)) => secret.data.iter().all(BTreeMap::is_empty),
        _ => true,
    };
    let referenced = payload::references(pod);
    referenced.config_maps.iter().any(is_empty_config_map) || referenced.secrets.iter().any(is_empty_secret)
}

/// Returns the kubelet's events after a failed pull. Those that only name the waiting reason are not repeated, because
/// they would use up the pod's event rate limit.
fn pull_failure_events(image: &str, failure: &Failure) -> Vec<EventNote> {
    let waiting = |reason: &str| (failure.tries == 1).then(|| EventNote::warning("Failed", format!("Error: {reason}")));
    let mut events = Vec::from_iter(waiting(&failure.reason));
    if failure.reason == ERR_IMAGE_PULL {
        events.push(EventNote::normal("BackOff", format!("Back-off pulling image {image:?}")));
        events.extend(waiting("ImagePullBackOff"));
    }
    events
}

fn waiting_reason(error: &ImageError) -> &'static str {
    match error {
        ImageError::InvalidName { .. } => "InvalidImageName",
        ImageError::NeverPull(_) => "ErrImageNeverPull",
        ImageError::Unauthorized { .. }
        | ImageError::HttpStatus { .. }
        | ImageError::NotTls { .. }
        | ImageError::Pull { .. }
        | ImageError::Corrupt { .. }
        | ImageError::Unpack { .. }
        | ImageError::InUse { .. }
        | ImageError::Store { .. } => ERR_IMAGE_PULL,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    const NOW: Timestamp = Timestamp::UNIX_EPOCH;

    #[test]
    fn failed_refresh_is_an_event_only_if_set_up_failed() {
        for (volumes, error, has_event) in [
            (Step::InProgress { tries: 0 }, VolumeError::Other("connection refused".to_owned()), true),
            (Step::Done, VolumeError::Other("connection refused".to_owned()), false),
            (Step::Done, VolumeError::set_up("v", "secret not found"), true),
        ] {
            let is_refresh = volumes == Step::Done;
            let mut state = PodState { volumes, refreshing: is_refresh, ..PodState::default() };
            assert_eq!(state.apply_volume_error(&error, NOW).is_some(), has_event, "{error}");
            assert_eq!(state.refresh_at, is_refresh.then_some(NOW + REFRESH_INTERVAL));
            assert_eq!((state.volumes == Step::Done, state.refreshing), (is_refresh, false));
        }
    }

    #[test]
    fn refreshes_sooner_after_a_start_while_a_source_is_empty() {
        let volumes = json!([
            {"name": "a", "secret": {"secretName": "s", "optional": true}},
            {"name": "b", "projected": {"sources": [{"configMap": {"name": "m", "optional": true}}]}},
        ]);
        let pod: Pod = serde_json::from_value(json!({"spec": {"containers": [], "volumes": volumes}})).expect("a pod");
        let id = ContainerId { pod_uid: "u".to_owned(), name: "c".to_owned(), attempt: 0 };
        let filled = Some(r#"{"data": {"k": "AA=="}}"#);
        let growing: &[i64] = &[1, 2, 3, 4, 6, 9, 13, 19, 28, 42, 63, 94, 141, 201, 261];
        let polled: &[i64] = &[];
        for (secret_json, map_json, expected) in [
            (None, filled, growing),
            (Some("{}"), filled, growing),
            (filled, None, growing),
            (filled, Some("{}"), growing),
            (filled, filled, polled),
            (filled, Some(r#"{"binaryData": {"k": "AA=="}}"#), polled),
        ] {
            let secret = secret_json.map(|text| Arc::new(serde_json::from_str(text).expect("a Secret")));
            let map = map_json.map(|text| Arc::new(serde_json::from_str(text).expect("a ConfigMap")));
            let mut sources = Sources::default();
            sources.secrets.insert("s".to_owned(), secret);
            sources.config_maps.insert("m".to_owned(), map);
            let mut state = PodState::default();
            state.apply_volumes_ready(&pod, &sources, NOW);
            assert_eq!(state.are_sources_polled, expected == polled);
            assert_eq!(state.refresh_at, (expected != polled).then_some(NOW + REFRESH_INTERVAL), "nothing runs yet");
            state.apply_start(&id, Ok(()), NOW);
            for second in expected {
                let at = state.refresh_at.expect("a scheduled refresh");
                assert_eq!(at.as_second(), *second, "{secret_json:?} {map_json:?}");
                state.apply_volumes_ready(&pod, &sources, at);
            }
        }
    }

    #[test]
    fn start_result_determines_container_state() {
        let id = |attempt| ContainerId { pod_uid: "u".to_owned(), name: "c".to_owned(), attempt };
        let message = || "failed".to_owned();
        for (attempt, result, expected) in [
            (0, Ok(()), "running"),
            (1, Ok(()), "waiting"),
            (0, Err(StartFailure::Hook(message())), "running, to be killed"),
            (0, Err(StartFailure::StartError(message())), "StartError 128"),
            (0, Err(StartFailure::Create(message())), "backing off"),
            (0, Err(StartFailure::NoImage), "waiting"),
            (0, Err(StartFailure::NoSandbox), "waiting"),
        ] {
            let mut state = PodState::default();
            state.view_mut("c").start.begin();
            assert_eq!(state.apply_start(&id(attempt), result, NOW), attempt == 0);
            let view = state.view("c");
            let actual = match &view.run_state {
                ContainerRunState::Running { .. } if view.kill.is_some() => "running, to be killed",
                ContainerRunState::Running { .. } => "running",
                ContainerRunState::Exited(exit) => &format!("{} {}", exit.reason, exit.code),
                ContainerRunState::Absent if matches!(view.start, Step::Failed(_)) => "backing off",
                ContainerRunState::Absent => "waiting",
            };
            assert_eq!(actual, expected);
        }
    }

    #[test]
    fn failed_probe_kills_with_its_own_grace_period() {
        let container = json!({"name": "c", "startupProbe": {}, "livenessProbe": {"terminationGracePeriodSeconds": 3}});
        let pod: Pod = serde_json::from_value(json!({"spec": {"containers": [container]}})).expect("a pod");
        for (kind, verdict, attempt, expected) in [
            (ProbeKind::Liveness, Verdict::Failing, 0, Some(Some(3))),
            (ProbeKind::Startup, Verdict::Failing, 0, Some(None)),
            (ProbeKind::Readiness, Verdict::Failing, 0, None),
            (ProbeKind::Liveness, Verdict::Passing, 0, None),
            (ProbeKind::Liveness, Verdict::Failing, 1, None),
        ] {
            let mut state = PodState::default();
            state.view_mut("c").run_state = ContainerRunState::Running { id: "id".to_owned(), started_at: NOW };
            let report = Report { container: "c".to_owned(), attempt, kind, verdict: Some(verdict), event: None };
            state.apply_probe_report(&pod, &report);
            assert_eq!(state.view("c").kill.map(|kill| kill.grace_seconds), expected, "{report:?}");
        }
    }

    #[test]
    fn panic_fails_only_actions_in_progress() {
        let mut state = PodState { volumes: Step::Done, measuring: true, ..PodState::default() };
        state.sandbox.begin();
        state.view_mut("c").image = ImageStep::Pulling { previous_failure: None };
        state.apply_panic(NOW);
        assert_eq!((&state.volumes, state.sandbox.tries(), state.measuring), (&Step::Done, 1, false));
        assert!(matches!(state.view("c").image, ImageStep::Failed(_)));
    }

    #[test]
    fn failed_pull_records_back_off() {
        let messages = |state: &mut PodState, error: ImageError| -> Vec<String> {
            state.view_mut("c").image_name = Some("x".to_owned());
            state.apply_image("c", Err(error), NOW).into_iter().map(|note| note.message).collect()
        };
        let (mut state, back_off) = (PodState::default(), "Back-off pulling image \"x\"");
        let error = ImageError::Pull { image: "x".to_owned(), message: "timed out".to_owned() };
        assert_eq!(messages(&mut state, error.clone()), ["Error: ErrImagePull", back_off, "Error: ImagePullBackOff"]);
        assert_eq!(messages(&mut state, error), [back_off]);
        let never = ImageError::NeverPull("x".to_owned());
        assert_eq!(messages(&mut PodState::default(), never), ["Error: ErrImageNeverPull"]);
    }
}
