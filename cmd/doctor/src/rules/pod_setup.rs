//! The kubelet cannot set up a pod's volumes, devices or sandbox.

use crate::{
    diagnosis::{Diagnosis, Problem},
    index::Index,
    text,
    views::View,
};

/// The first attempt may fail while an attachment or the network is not ready.
const SETUP_SECONDS: i64 = 3;

pub fn check<'a>(index: &Index<'a>, diagnosis: &mut Diagnosis<'a>) {
    for pod in index.pods.iter().filter(|pod| index.age(pod.metadata.creation_timestamp) >= SETUP_SECONDS) {
        let Some(event) = index.setup_failure(pod).filter(|_| !diagnosis.is_explained(pod.id())) else { continue };
        let cause = match (event.reason.as_str(), text::between(&event.message, "for volume \"", '"')) {
            _ if index.is_outdated(pod, &event.message) => continue,
            ("FailedCreatePodSandBox", _) => "The node cannot create the pod's sandbox".to_owned(),
            ("FailedPrepareDynamicResources", _) => "The node cannot prepare the pod's devices".to_owned(),
            (_, Some(volume)) => format!("Volume {volume:?} cannot be mounted"),
            (_, None) => "A volume cannot be mounted".to_owned(),
        };
        let mut problem =
            Problem::of_pod(index, pod, cause).evidence(&event.message).evidence(&pod.spec.memory_unit_hint());
        // Unrelated volumes often have the same name.
        if event.reason == "FailedMount" {
            problem = problem.distinguished_by(&event.message);
        }
        diagnosis.report(problem);
    }
}
