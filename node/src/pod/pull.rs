//! Pulls a pod's images and records the events.

mod fallback;

use std::{path::Path, pin::pin, sync::Arc, time::Duration};

use client::{events::EventNote, object};
use host::mounts;
use image::{Access, Image, ImageError, Progress, PullPolicy, PullSecret, Reference, combine_errors};
use k8s_openapi::api::core::v1::Pod;
use runtime::ImageMount;
use tokio::sync::watch;
use utils::with_causes;

use crate::{
    context::Context,
    pod::{
        references::{self, PullSecrets},
        state::ImageStep,
    },
    volumes::{self, VolumeError},
};

/// Backoff bounds for the progress events of a slow pull.
const PROGRESS_INTERVAL_MIN: Duration = Duration::from_secs(10);
const PROGRESS_INTERVAL_MAX: Duration = Duration::from_secs(160);

/// How long a pod that has an image to fall back on waits for the registry after a reboot. Without a network, resolving
/// the registry's name alone can take a minute, and this pod may be the name server.
const FALLBACK_TIMEOUT: Duration = Duration::from_secs(5);

/// An image to pull for a pod.
#[derive(Clone, Copy)]
pub struct ImageRequest<'a> {
    /// None for a volume.
    container: Option<&'a str>,
    image: &'a str,
    policy: PullPolicy,
    /// The `imageID` that this name was last resolved to for the container.
    pub last_image_id: Option<&'a str>,
    /// Whether the container restarts on a running node. It then waits for a slow registry, or else it would never get
    /// a new image.
    pub is_recheck: bool,
}

impl<'a> ImageRequest<'a> {
    pub fn new(container: Option<&'a str>, image: Option<&'a str>, policy: Option<&str>) -> ImageRequest<'a> {
        let image = image.unwrap_or_default();
        let policy = match policy {
            Some("Always") => PullPolicy::Always,
            Some("Never") => PullPolicy::Never,
            Some(_) => PullPolicy::IfNotPresent,
            None if image.ends_with(":latest") => PullPolicy::Always,
            None => PullPolicy::IfNotPresent,
        };
        ImageRequest { container, image, policy, last_image_id: None, is_recheck: false }
    }
}

/// Returns the image from the store if the policy and the pod's credentials allow it, and pulls it otherwise.
async fn image(context: &Context, pod: &Pod, request: ImageRequest<'_>) -> Result<Image, ImageError> {
    let ImageRequest { container, image, policy, last_image_id, .. } = request;
    let event = |note| context.events.pod(pod, container, note);
    if policy != PullPolicy::Always
        && let Err(error) = context.runtime.fetch_imported(image).await
    {
        event(EventNote::warning("FailedToFetchImportedImage", error.to_string()));
    }
    let found = if policy == PullPolicy::Always { None } else { context.runtime.image(image) };
    let needs_no_credentials = found
        .as_ref()
        .is_some_and(|found| found.access == Access::Public || last_image_id == Some(found.repo_digest().as_str()));
    let PullSecrets { secrets, missing, has_unread } =
        if needs_no_credentials || found.is_none() && policy == PullPolicy::Never {
            Default::default()
        } else {
            references::pull_secrets(&context.client, pod, image).await
        };
    if let Some(found) = found.filter(|found| needs_no_credentials || found.access.allows(&secrets)) {
        let message = format!("Container image {image:?} already present on machine and can be accessed by the pod");
        event(EventNote::normal("Pulled", message));
        return Ok(found);
    }
    if policy == PullPolicy::Never {
        if let Some(last) = fallback::last_image(context, request) {
            return Ok(last);
        }
        let error = ImageError::NeverPull(image.to_owned());
        event(EventNote::warning("ErrImageNeverPull", error.to_string()));
        return Err(error);
    }
    if policy == PullPolicy::Always
        && let Ok(Some(saved)) = context.runtime.saved_image_if_offline(image).await
        && saved.access.allows(&secrets)
    {
        let message = format!("Saved container image {image:?} is used, because its registry is unreachable");
        event(EventNote::normal("Pulled", message));
        return Ok(saved);
    }
    // An image that is present also gets here if the pod lacks the secret that pulled it. Pulling again lets the
    // registry decide whether this pod may use it.
    event(EventNote::normal("Pulling", format!("Pulling image {image:?}")));
    if !missing.is_empty() {
        let message = format!(
            "Unable to retrieve some image pull secrets ({}); attempting to pull the image may not succeed.",
            missing.join(", ")
        );
        event(EventNote::warning("FailedToRetrieveImagePullSecret", message));
    }
    // Without the pod's credentials, a denial says nothing about its access.
    let is_denial_final = policy == PullPolicy::Always && !has_unread;
    pull_or_fall_back(context, pod, request, &secrets, is_denial_final).await
}

/// Pulls an image. If that fails, or no download begins in time, returns the pod's [`fallback`] if it has one.
async fn pull_or_fall_back(
    context: &Context,
    pod: &Pod,
    request: ImageRequest<'_>,
    secrets: &[PullSecret],
    is_denial_final: bool,
) -> Result<Image, ImageError> {
    let ImageRequest { container, image, .. } = request;
    let fall_back = |found: Image| {
        let message =
            format!("Container image {image:?} already present on machine is used, because the pull has failed");
        context.events.pod(pod, container, EventNote::normal("Pulled", message));
        found
    };
    let mut pulling = pin!(pull(context, pod, request, secrets.to_vec()));
    let result = match tokio::time::timeout(FALLBACK_TIMEOUT, &mut pulling).await {
        Ok(result) => result,
        Err(_) if request.is_recheck => pulling.await,
        Err(_) => {
            let is_downloading = context.runtime.pull_progress(image).is_some_and(|progress| progress.total > 0);
            if !is_downloading && let Some(found) = fallback::without_registry(context, pod, request, secrets).await {
                let waited = format_duration(FALLBACK_TIMEOUT);
                let message = format!("Failed to pull image {image:?}: no download has begun after {waited}");
                context.events.pod(pod, container, EventNote::warning("Failed", message));
                return Ok(fall_back(found));
            }
            pulling.await
        }
    };
    let Err(error) = result else { return result };
    let found = match error {
        ImageError::Pull { .. } => fallback::without_registry(context, pod, request, secrets).await,
        // AlwaysPullImages relies on this.
        ImageError::Unauthorized { .. } if is_denial_final => None,
        _ => fallback::last_image(context, request),
    };
    found.map(fall_back).ok_or(error)
}

/// Pulls with the pod's and the node's credentials, and records the outcome.
async fn pull(
    context: &Context,
    pod: &Pod,
    request: ImageRequest<'_>,
    mut secrets: Vec<PullSecret>,
) -> Result<Image, ImageError> {
    let ImageRequest { container, image, .. } = request;
    let event = |note| context.events.pod(pod, container, note);
    let started = tokio::time::Instant::now();
    // As in the kubelet, the pod's credentials come before the node's.
    if let Ok(reference) = Reference::parse(image) {
        let (provided, failures) = context.credential_providers.credentials(&reference).await;
        secrets.extend(provided);
        for failure in failures {
            let message = format!("Unable to retrieve credentials for image {image:?}: {failure}");
            event(EventNote::warning("FailedToRetrieveImagePullSecret", message));
        }
    }
    let result = try_secrets(secrets, |secret| pull_with_progress(context, pod, request, secret)).await;
    match &result {
        Ok(found) => {
            let took = format_duration(started.elapsed());
            let message = format!(
                "Successfully pulled image {image:?} in {took} ({took} including waiting). Image size: {} bytes.",
                found.size
            );
            event(EventNote::normal("Pulled", message));
        }
        Err(error) => {
            let message = format!("Failed to pull image {image:?}: {}", error.detail());
            event(EventNote::warning("Failed", message));
        }
    }
    result
}

/// Returns a container's image, rejecting OCI artifacts.
pub async fn runnable(context: &Context, pod: &Pod, request: ImageRequest<'_>) -> Result<Image, ImageError> {
    let found = image(context, pod, request).await?;
    if !found.config.artifact {
        return Ok(found);
    }
    let message = "it is an OCI artifact, not a container image, and can only be mounted as a volume".to_owned();
    let error = ImageError::Pull { image: request.image.to_owned(), message };
    context.events.pod(pod, request.container, EventNote::warning("Failed", format!("Error: {error}")));
    Err(error)
}

/// Returns the record that a container's image was resolved to. After a restart of the agent, `look_up` finds it by the
/// manifest's digest in the container's status, which fixes the layers even if the store has not verified the image ID.
pub fn present_image(step: &ImageStep, look_up: impl Fn(&str) -> Option<Image>) -> Option<Arc<Image>> {
    let ImageStep::Present { id, record, reference } = step else { return None };
    record.clone().or_else(|| {
        let by_manifest = reference.split_once('@').and_then(|(_, digest)| look_up(digest));
        // The status may predate the container.
        by_manifest.filter(|image| image.id == *id).or_else(|| look_up(id)).map(Arc::new)
    })
}

/// Tries each secret in turn while access is denied.
async fn try_secrets<T, F>(secrets: Vec<PullSecret>, attempt: impl Fn(Option<PullSecret>) -> F) -> Result<T, ImageError>
where
    F: Future<Output = Result<T, ImageError>>,
{
    let (mut secrets, mut errors) = (secrets.into_iter(), Vec::new());
    loop {
        let error = match attempt(secrets.next()).await {
            Ok(found) => return Ok(found),
            Err(error) => error,
        };
        let is_last = secrets.as_slice().is_empty() || !error.other_credentials_may_succeed();
        errors.push(error);
        if is_last {
            return Err(combine_errors(errors));
        }
    }
}

/// Pulls with periodic progress events.
async fn pull_with_progress(
    context: &Context,
    pod: &Pod,
    request: ImageRequest<'_>,
    secret: Option<PullSecret>,
) -> Result<Image, ImageError> {
    let ImageRequest { container, image, policy, .. } = request;
    let started = tokio::time::Instant::now();
    let pull = context.runtime.pull(object::namespace(pod), image, secret, policy);
    let mut pulling = std::pin::pin!(context.metrics.operations.time("pull_image", pull));
    let mut interval = PROGRESS_INTERVAL_MIN;
    loop {
        match tokio::time::timeout(interval, &mut pulling).await {
            Ok(result) => return result,
            Err(_) => {
                let message = progress_message(image, started.elapsed(), context.runtime.pull_progress(image));
                context.events.pod(pod, container, EventNote::normal("Pulling", message));
                interval = (interval * 2).min(PROGRESS_INTERVAL_MAX);
            }
        }
    }
}

/// Pulls and mounts image volumes that are not mounted yet. Aborts if the pod is terminating.
pub async fn volumes(
    context: &Context,
    pod: &Pod,
    dir: &Path,
    mut terminating: watch::Receiver<bool>,
) -> Result<(), VolumeError> {
    let pod_uid = pod.metadata.uid.as_deref().unwrap_or_default();
    for volume in pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten()) {
        let Some(source) = &volume.image else { continue };
        let failed = |reason: String| VolumeError::set_up(&volume.name, reason);
        let mount_dir = volumes::volume_dir(dir, &volume.name)?;
        if mounts::is_mounted(&mount_dir) {
            continue;
        }
        let request = ImageRequest::new(None, source.reference.as_deref(), source.pull_policy.as_deref());
        let image = tokio::select! {
            image = image(context, pod, request) => image.map_err(|error| failed(with_causes(&error)))?,
            _ = terminating.wait_for(|terminating| *terminating) => return Err(failed("the pod is terminating".to_owned())),
        };
        let pod_name = format!("{}/{}", object::namespace(pod), object::name(pod));
        let mount =
            ImageMount { pod_uid, pod_name: &pod_name, volume: &volume.name, image: &image, target: &mount_dir };
        context.runtime.mount_image(mount).await.map_err(|error| failed(with_causes(&error)))?;
    }
    Ok(())
}

/// Formats whole milliseconds like Go: `850ms`, `1.204s`, `2m3.5s`.
fn format_duration(time: Duration) -> String {
    api::meta::time::format_duration(i64::try_from(time.as_millis() * 1_000_000).unwrap_or(i64::MAX))
}

/// Returns the progress event of a slow pull. A pull has no progress until it gets one of its namespace's slots.
fn progress_message(image: &str, time: Duration, progress: Option<Progress>) -> String {
    let elapsed = format_duration(Duration::from_secs(time.as_secs()));
    match progress {
        Some(Progress { done, total }) if total > 0 => {
            // A manifest can give a stored layer any size.
            let percent = u128::from(done) * 100 / u128::from(total);
            format!("Pulling image {image:?}: {done} of {total} bytes ({percent}%) after {elapsed}")
        }
        Some(_) => format!("Pulling image {image:?}: waiting for the registry's response for {elapsed}"),
        None => {
            format!("Pulling image {image:?}: queued on the node for {elapsed}, behind other pulls of this namespace")
        }
    }
}

#[cfg(test)]
mod tests {
    use image::Auth;

    use super::*;

    #[tokio::test]
    async fn tries_next_secret_when_denied() {
        let denied = Err(ImageError::HttpStatus { image: "x".to_owned(), message: "not found".to_owned() });
        let unreachable = Err(ImageError::Pull { image: "x".to_owned(), message: "cannot be reached".to_owned() });
        for (secrets, results, attempts) in [
            (0, vec![denied.clone()], 1),
            (2, vec![Ok(())], 1),
            (3, vec![denied.clone(), Ok(())], 2),
            (3, vec![unreachable.clone()], 1),
            (2, vec![denied.clone(), denied], 2),
        ] {
            let secret = |n: u32| PullSecret { uid: Some(n.to_string()), auth: Auth::Bearer(n.to_string()) };
            let secrets: Vec<PullSecret> = (0..secrets).map(secret).collect();
            let seen = std::cell::RefCell::new(Vec::new());
            let result = try_secrets(secrets.clone(), |secret| {
                seen.borrow_mut().push(secret);
                std::future::ready(results[seen.borrow().len() - 1].clone())
            });
            assert_eq!(&result.await, results.last().expect("a result"));
            let seen = seen.into_inner();
            assert_eq!((seen.len(), seen.first()), (attempts, Some(&secrets.first().cloned())));
        }
    }

    #[tokio::test]
    async fn rejected_secret_is_not_hidden_by_a_later_failure() {
        let secrets = ["a", "b"].map(|token| PullSecret { uid: None, auth: Auth::Bearer(token.to_owned()) });
        let result = try_secrets(secrets.to_vec(), |secret| {
            let image = "x".to_owned();
            std::future::ready(Err::<(), _>(if secret.as_ref() == secrets.first() {
                ImageError::Unauthorized { image, message: "denied".to_owned() }
            } else {
                ImageError::Pull { image, message: "timed out".to_owned() }
            }))
        });
        assert_eq!(result.await.unwrap_err().to_string(), "pull image \"x\": denied; timed out");
    }

    #[test]
    fn formats_progress_events() {
        for (millis, expected) in
            [(0, "0s"), (850, "850ms"), (1200, "1.2s"), (3000, "3s"), (59_999, "59.999s"), (123_500, "2m3.5s")]
        {
            assert_eq!(format_duration(Duration::from_millis(millis)), expected);
        }
        let progress = |done, total| Some(Progress { done, total });
        for (progress, expected) in [
            (progress(30, 40), "Pulling image \"x\": 30 of 40 bytes (75%) after 1m10s"),
            (progress(0, 0), "Pulling image \"x\": waiting for the registry's response for 1m10s"),
            (None, "Pulling image \"x\": queued on the node for 1m10s, behind other pulls of this namespace"),
        ] {
            assert_eq!(progress_message("x", Duration::from_millis(70_400), progress), expected);
        }
    }

    #[test]
    fn container_is_created_from_the_resolved_record() {
        let image = |id: &str, digest: &str| Image { id: id.to_owned(), digest: digest.to_owned(), ..Image::default() };
        let stored = [image("id", "first"), image("id", "second"), image("other", "earlier")];
        let look_up = |name: &str| stored.iter().find(|image| image.id == name || image.digest == name).cloned();
        for (record, reference, expected) in [
            (Some(image("id", "resolved")), "x@second", "resolved"),
            (None, "x@second", "second"),
            (None, "x@earlier", "first"),
            (None, "id", "first"),
        ] {
            let step = ImageStep::Present {
                id: "id".to_owned(),
                record: record.map(Arc::new),
                reference: reference.to_owned(),
            };
            assert_eq!(present_image(&step, look_up).expect("an image").digest, expected, "{reference}");
        }
    }
}
