//! The AlwaysPullImages admission plugin. Messages match kube-apiserver's.

use api::{
    json::{items, items_mut, object_mut, str_field},
    validation::field::{Errors, Path},
};
use kinds::status::Status;
use serde_json::Value;

use super::{is_pod_write, reject_pod};
use crate::{admission::context::AdmissionContext, registry::change::Change};

const CONTAINER_LISTS: [&str; 3] = ["initContainers", "containers", "ephemeralContainers"];
const ALWAYS: &str = "Always";

/// Sets the pull policy of a pod's containers and image volumes.
pub fn admit(change: &mut Change<'_>) {
    if !has_new_image(change) {
        return;
    }
    let spec = object_mut(&mut change.new, "spec");
    for list in CONTAINER_LISTS {
        for container in items_mut(spec, list).iter_mut().filter(|container| container.is_object()) {
            container["imagePullPolicy"] = ALWAYS.into();
        }
    }
    for volume in items_mut(spec, "volumes").iter_mut().filter(|volume| volume["image"].is_object()) {
        volume["image"]["pullPolicy"] = ALWAYS.into();
    }
}

/// Rejects a pull policy that a later step of admission has changed.
pub fn validate(_: &AdmissionContext<'_>, change: &mut Change<'_>) -> Result<(), Status> {
    if !is_pod_write(change) || !has_new_image(change) {
        return Ok(());
    }
    let spec = &change.new["spec"];
    let root = Path::root("spec");
    let mut errors = Errors::new();
    let mut check = |parent: &Path<'_>, object: &Value, field: &str| {
        if str_field(object, field) != ALWAYS {
            errors.not_supported(&parent.child(field), str_field(object, field), &[ALWAYS]);
        }
    };
    for list in CONTAINER_LISTS {
        for (index, container) in items(spec, list).iter().enumerate() {
            check(&root.child(list).index(index), container, "imagePullPolicy");
        }
    }
    for (index, volume) in items(spec, "volumes").iter().enumerate().filter(|(_, it)| it["image"].is_object()) {
        check(&root.child("volumes").index(index).child("image"), &volume["image"], "pullPolicy");
    }
    errors.causes.first().map_or(Ok(()), |cause| Err(reject_pod(change, &cause.to_string())))
}

/// An update without a new image is left alone, so that pods from before the plugin was enabled can still be updated.
fn has_new_image(change: &Change<'_>) -> bool {
    change.is_new() || images(&change.new).any(|image| images(&change.old).all(|old| old != image))
}

fn images(pod: &Value) -> impl Iterator<Item = &str> {
    let containers = CONTAINER_LISTS.into_iter().flat_map(|list| items(&pod["spec"], list));
    containers.map(|container| str_field(container, "image"))
}
