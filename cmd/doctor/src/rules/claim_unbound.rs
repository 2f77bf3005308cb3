//! A claim gets no volume, or has lost it.

mod volumes;

use api::{components::Component, well_known::STORAGE_PROVISIONER_ANNOTATION};

use crate::{
    diagnosis::{Diagnosis, Problem, STARTING},
    index::Index,
    text,
    views::{View, event::Event, pod::Pod, storage::Claim},
};

const FAILURES: &[&str] = &["ProvisioningFailed", "FailedBinding", "VolumeMismatch", "ClaimLost", "ClaimMisbound"];
const BINDING_SECONDS: i64 = 2;
const PROVISIONING_SECONDS: i64 = 10;

pub fn check<'a>(index: &Index<'a>, diagnosis: &mut Diagnosis<'a>) {
    for claim in index.cluster.claims.live().filter(|claim| claim.status.phase != "Bound") {
        if diagnosis.is_explained(claim.id()) {
            continue;
        }
        let (spec, created) = (&claim.spec, claim.metadata.creation_timestamp);
        let event = index.last_warning(claim, FAILURES);
        let first_use = index.pods_of(claim.id()).map(|pod| pod.metadata.creation_timestamp).min().unwrap_or_default();
        let provisioner = claim.metadata.annotations.get(STORAGE_PROVISIONER_ANNOTATION);
        let lacks_volume = |pod: &Pod| {
            pod.status
                .conditions
                .if_false("PodScheduled")
                .is_some_and(|it| it.message.contains("persistent volumes to bind"))
        };
        let cause = if claim.status.phase == "Lost" {
            format!("The claim has lost its PersistentVolume {:?}", spec.volume_name)
        } else if index.age(created) < BINDING_SECONDS {
            continue;
        } else if !spec.volume_name.is_empty() {
            let state = if index.cluster.volumes.is_missing("", &spec.volume_name) {
                "does not exist"
            } else {
                "cannot be bound to it"
            };
            format!("The claim is Pending: PersistentVolume {:?} {state}", spec.volume_name)
        } else if spec.storage_class_name.is_empty() {
            "The claim is Pending: it has no StorageClass, and no PersistentVolume matches it".to_owned()
        } else if event.is_some_and(|event| !is_outdated(index, claim, event))
            || index.cluster.storage_classes.is_missing("", &spec.storage_class_name)
            || index.pods_of(claim.id()).any(lacks_volume)
        {
            format!("The claim is Pending: StorageClass {:?} cannot provide a volume for it", spec.storage_class_name)
        } else if let Some(provisioner) = provisioner {
            if index.age(created.max(first_use)) < PROVISIONING_SECONDS {
                diagnosis.skip("claims", claim.id(), STARTING);
                continue;
            }
            let is_in_tree = provisioner.starts_with("kubernetes.io/");
            let advice =
                if is_in_tree { "minik8s has no in-tree ones, so use a CSI driver" } else { "check that it runs" };
            format!("The claim is Pending: the provisioner {provisioner:?} has not created a volume; {advice}")
        } else if let Some(problem) = bypassed_scheduler(index, claim) {
            diagnosis.report(problem);
            continue;
        } else {
            continue;
        };
        if let Some(problem) = volumes::explain(index, claim).filter(|_| claim.status.phase != "Lost") {
            diagnosis.report(problem.affects(index.active_pods_of(claim.id())));
            continue;
        }
        let mut problem =
            Problem::new(claim.id(), cause).evidence(event.map_or("", |event| &event.message)).evidence(&format!(
                "It was created {} ago, with access modes {}",
                index.elapsed(created),
                text::list(spec.access_modes.iter())
            ));
        if spec.volume_name.is_empty() && spec.storage_class_name.is_empty() {
            problem = problem.evidence(&index.disabled_evidence(Component::LocalStorage));
        }
        if spec.volume_name.is_empty() {
            problem = problem.field("spec.storageClassName");
        } else {
            problem = problem.field("spec.volumeName");
            if index.cluster.volumes.is_missing("", &spec.volume_name) {
                problem = problem.evidence(&index.cluster.volumes.near_miss("", &spec.volume_name));
            }
        }
        diagnosis.report(problem.shared().affects(index.active_pods_of(claim.id())));
    }
}

/// Only the scheduler selects the node for a `WaitForFirstConsumer` claim.
fn bypassed_scheduler<'a>(index: &Index<'a>, claim: &'a Claim) -> Option<Problem<'a>> {
    let pod = index
        .pods_of(claim.id())
        .find(|pod| pod.is_creating() && index.age(pod.metadata.creation_timestamp) >= PROVISIONING_SECONDS)?;
    let cause = format!(
        "Claim {:?} waits for the scheduler (WaitForFirstConsumer), which the pod's nodeName bypasses",
        claim.name()
    );
    let problem = Problem::of_pod(index, pod, cause).evidence("Use a nodeSelector on kubernetes.io/hostname instead");
    Some(problem.pod_field("nodeName").affects([claim.id()]).next_edit())
}

/// Whether the event is about a class that has been created since.
fn is_outdated(index: &Index<'_>, claim: &Claim, event: &Event) -> bool {
    event.message.starts_with("storageclass.")
        && index.cluster.storage_classes.get("", &claim.spec.storage_class_name).is_some()
}
