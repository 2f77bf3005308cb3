//! Finds the stored image with which a workload continues if a pull fails, as after a reboot without a network.
//!
//! Invariant: a container gets the image that it had, or one that it could use with `imagePullPolicy: IfNotPresent`.

use client::object;
use host::util::pod_object::container_statuses;
use image::{Image, PullSecret, qualified_name};
use k8s_openapi::api::core::v1::Pod;

use super::ImageRequest;
use crate::{
    context::Context,
    pod::{checkpoint, state::Phase},
};

/// Returns the image that the container had, even if its tag has moved since.
pub fn last_image(context: &Context, request: ImageRequest<'_>) -> Option<Image> {
    let image_id = request.last_image_id?;
    let Some((_, digest)) = image_id.split_once('@') else { return context.runtime.image(image_id) };
    // The record may have lost its name, or have one that another namespace gave it.
    Some(Image { reference: image_id.to_owned(), ..context.runtime.image(digest)? })
}

/// Returns the image to use while the registry is unreachable. A workload that is new on this node gets none.
pub async fn without_registry(
    context: &Context,
    pod: &Pod,
    request: ImageRequest<'_>,
    secrets: &[PullSecret],
) -> Option<Image> {
    if let Some(image) = last_image(context, request) {
        return Some(image);
    }
    let tagged = context.runtime.image(request.image).filter(|image| image.access.allows(secrets))?;
    let has_run = match request.container {
        Some(_) => request.last_image_id.is_some(),
        // A container starts only once all volumes are mounted.
        None => container_statuses(pod).any(|status| status.container_id.is_some()),
    };
    if has_run {
        return Some(tagged);
    }
    let controller = object::controller(pod)?;
    let dir = context.paths.pods();
    let saved = utils::spawn_blocking(move || checkpoint::load_all(&dir)).await.ok()?.ok()?;
    let is_predecessor = |other: &Pod| {
        other.metadata.namespace == pod.metadata.namespace
            && object::controller(other).is_some_and(|owner| owner.uid == controller.uid)
            && has_failed_with(other, request.image)
    };
    saved.iter().filter_map(|(_, other)| other.as_ref()).any(is_predecessor).then_some(tagged)
}

/// Whether a pod has failed after it ran or mounted the image `name`.
fn has_failed_with(pod: &Pod, name: &str) -> bool {
    let mut volumes = pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten());
    let is_volume = volumes.any(|volume| volume.image.as_ref().is_some_and(|it| it.reference.as_deref() == Some(name)));
    let mut started = container_statuses(pod).filter(|status| status.container_id.is_some());
    pod.status.as_ref().is_some_and(|status| status.phase.as_deref() == Some(Phase::Failed.name()))
        && started.any(|status| is_volume || status.image == qualified_name(name))
}
