//! PersistentVolume binding, claim protection and ephemeral volumes. If no volume fits a claim of the local class,
//! provisions a directory on the node selected for its pod. Pure.

pub(crate) mod controller;
mod move_expiry;

use std::{cmp::Reverse, collections::BTreeMap, sync::Arc};

use api::{
    meta::selector::Labels,
    pod::ephemeral_claim_name,
    scheduling::node_affinity,
    util::hollow::HOLLOW_AGENT_LABEL,
    well_known::{
        BETA_STORAGE_PROVISIONER_ANNOTATION, BIND_COMPLETED_ANNOTATION, BOUND_BY_CONTROLLER_ANNOTATION,
        DEFAULT_STORAGE_CLASS_ANNOTATION, DIRECTORY_ANNOTATION, DIRECTORY_PENDING, HOSTNAME_LABEL, LOCAL_PROVISIONER,
        PROVISIONED_BY_ANNOTATION, PV_PROTECTION_FINALIZER, PVC_PROTECTION_FINALIZER as PVC_PROTECTION,
        STORAGE_PROVISIONER_ANNOTATION, VOLUME_NODE_LABEL,
    },
};
use client::{Object, object};
use jiff::Timestamp;
use k8s_openapi::{
    api::{
        core::v1::{
            CSIPersistentVolumeSource, Node, NodeSelector, NodeSelectorRequirement, NodeSelectorTerm, PersistentVolume,
            PersistentVolumeClaim, PersistentVolumeClaimCondition, PersistentVolumeClaimStatus, PersistentVolumeSpec,
            PersistentVolumeStatus, Pod as WholePod, VolumeNodeAffinity,
        },
        storage::v1::StorageClass,
    },
    apimachinery::pkg::{
        api::resource::Quantity,
        apis::meta::v1::{ObjectMeta, Time},
    },
};
use serde_json::json;
use shared::{
    resources,
    storage::{
        SELECTED_NODE_ANNOTATION, capacity_bytes, class, data_source, fits, has_class, is_bound, is_reclaimable,
        local_unsupported_reason, matches_node_affinity, mismatch, storage_bytes, volume_name,
    },
    views::pod::Pod,
};

use crate::framework::{
    plan::{EventNote, ObjectRef, Plan, Step, Subresource, Write, reference, value},
    pod_util,
};

/// The condition that says since when a claim has been without pods.
const UNUSED_CONDITION: &str = "Unused";
/// The annotations by which an external provisioner finds its claims: current and deprecated.
const PROVISIONER_ANNOTATIONS: [&str; 2] = [STORAGE_PROVISIONER_ANNOTATION, BETA_STORAGE_PROVISIONER_ANNOTATION];
const PRE_RESIZE_CAPACITY_ANNOTATION: &str = "volume.alpha.kubernetes.io/pre-resize-capacity";

/// The observed state of one claim.
pub struct ClaimInput<'a> {
    pub claim: &'a PersistentVolumeClaim,
    /// Includes the volume that the claim names or, if it names none, every volume that it could bind.
    pub volumes: &'a [Arc<PersistentVolume>],
    pub class: Option<&'a StorageClass>,
    /// The default StorageClass, if any.
    pub default_class: Option<&'a str>,
    pub nodes: &'a [Arc<Node>],
    /// Pods in its namespace, including all that reference it.
    pub pods: &'a [Arc<Pod>],
    pub now: Timestamp,
}

/// Returns the default StorageClass: the newest one so annotated. The API server sets it on new claims.
pub fn default_class_name(classes: &[Arc<StorageClass>]) -> Option<&str> {
    let defaults =
        classes.iter().filter(|class| object::annotation(&***class, DEFAULT_STORAGE_CLASS_ANNOTATION) == Some("true"));
    let newest =
        defaults.max_by_key(|class| (class.metadata.creation_timestamp.clone(), Reverse(object::name(&***class))));
    newest.map(|class| object::name(&**class))
}

pub fn plan_claim(input: &ClaimInput<'_>) -> Plan {
    let claim = input.claim;
    if object::is_deleting(claim) {
        let is_protected = input.pods.iter().any(|pod| protects(pod, claim));
        return if is_protected { Plan::nothing() } else { remove_finalizer(claim, PVC_PROTECTION) };
    }
    let Some(name) = volume_name(claim) else { return bind_or_provision(input) };
    let volume = input.volumes.iter().find(|volume| object::name(&***volume) == name);
    let Some(volume) = volume else {
        if !is_bound(claim) {
            // A claim that was never bound waits for the volume.
            return Plan::nothing();
        }
        let message = "Bound claim has lost its PersistentVolume. Data on the volume is lost!";
        return write_status(input, "Lost", None)
            .with_event(reference(claim), EventNote::warning("ClaimLost", message));
    };
    let spec = volume.spec.clone().unwrap_or_default();
    match spec
        .claim_ref
        .as_ref()
        .and_then(|claim_reference| claim_reference.uid.as_deref())
        .filter(|uid| !uid.is_empty())
    {
        Some(uid) if uid == object::uid(claim) => {
            let plan = expand(volume, claim).or_else(|| mark_bind_completed(claim));
            plan.unwrap_or_else(|| write_status(input, "Bound", Some(volume)))
        }
        // The claim's volume is now bound to another claim, so mark the claim `Lost`. A volume populator waits for
        // that phase after rebinding the volume.
        Some(_) if has_had_volume(claim) => {
            let message = "Two claims are bound to the same volume, this one is bound incorrectly";
            let lost = write_status(input, "Lost", None);
            if is_bound(claim) {
                lost.with_event(reference(claim), EventNote::warning("ClaimMisbound", message))
            } else {
                lost
            }
        }
        // Another claim has the volume and may release it.
        Some(_) => {
            let message = format!("volume \"{name}\" already bound to a different claim.");
            Plan::nothing().with_event(reference(claim), EventNote::warning("FailedBinding", message))
        }
        None => match mismatch(volume, claim) {
            None => Plan::nothing().then(Step::parallel(vec![bind_volume(volume, claim)])),
            Some(mismatch) => {
                let message = format!("Cannot bind to requested volume \"{name}\": {}", mismatch.message());
                Plan::nothing().with_event(reference(claim), EventNote::warning("VolumeMismatch", message))
            }
        },
    }
}

fn has_had_volume(claim: &PersistentVolumeClaim) -> bool {
    is_bound(claim) || object::annotation(claim, BIND_COMPLETED_ANNOTATION).is_some()
}

/// Expands a local volume by raising its capacity. The node applies the change.
fn expand(volume: &PersistentVolume, claim: &PersistentVolumeClaim) -> Option<Plan> {
    let requested = claim.spec.as_ref()?.resources.as_ref()?.requests.as_ref()?.get("storage")?;
    let is_local = object::annotation(volume, PROVISIONED_BY_ANNOTATION) == Some(LOCAL_PROVISIONER);
    (is_local && resources::parse(requested).units() > capacity_bytes(volume)).then(|| {
        let version = &volume.metadata.resource_version;
        let patch = json!({"metadata": {"resourceVersion": version}, "spec": {"capacity": {"storage": requested}}});
        Plan::nothing().then(Step::parallel(vec![Write::merge(ObjectRef::of(volume), Subresource::Main, patch)]))
    })
}

/// Sets `bind-completed` on a claim that named its volume itself.
fn mark_bind_completed(claim: &PersistentVolumeClaim) -> Option<Plan> {
    if object::annotation(claim, BIND_COMPLETED_ANNOTATION).is_some() {
        return None;
    }
    let version = &claim.metadata.resource_version;
    let patch = json!({"metadata": {"resourceVersion": version, "annotations": {BIND_COMPLETED_ANNOTATION: "yes"}}});
    Some(Plan::nothing().then(Step::parallel(vec![Write::merge(ObjectRef::of(claim), Subresource::Main, patch)])))
}

/// The state of a pod that matters to its claims.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct PodUse {
    is_scheduled: bool,
    is_finished: bool,
    /// Its node is done with it, or it was force-deleted. Only finalizers keep the object.
    is_shut_down: bool,
}

impl PodUse {
    pub fn of(pod: &Pod) -> PodUse {
        PodUse {
            is_scheduled: !pod_util::node(pod).is_empty(),
            is_finished: pod_util::is_finished(pod),
            is_shut_down: object::is_deleting(pod) && pod.metadata.deletion_grace_period_seconds == Some(0),
        }
    }
}

/// Whether a pod keeps a deleted claim Terminating. Any scheduled pod does, finished or not. The claim of an ephemeral
/// volume is released once the pod is shut down, because a foreground deletion of the pod waits for that claim.
fn protects(pod: &Pod, claim: &PersistentVolumeClaim) -> bool {
    let state = PodUse::of(pod);
    state.is_scheduled && (references_claim(pod, claim) || !state.is_shut_down && owns(pod, claim))
}

/// For the condition `Unused`, only pods that have not finished count.
fn is_used(claim: &PersistentVolumeClaim, pods: &[Arc<Pod>]) -> bool {
    pods.iter().any(|pod| !PodUse::of(pod).is_finished && (references_claim(pod, claim) || owns(pod, claim)))
}

fn references_claim(pod: &Pod, claim: &PersistentVolumeClaim) -> bool {
    let volumes = pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten());
    volumes
        .filter_map(|volume| volume.persistent_volume_claim.as_ref())
        .any(|item| item.claim_name == object::name(claim))
}

/// Whether the claim was created for an ephemeral volume of this pod.
fn owns(pod: &Pod, claim: &PersistentVolumeClaim) -> bool {
    object::controller(claim).is_some_and(|owner| owner.uid == object::uid(pod))
        && pod.ephemeral_claims().any(|name| name == object::name(claim))
}

/// Removes a finalizer.
fn remove_finalizer<K: Object>(object: &K, finalizer: &str) -> Plan {
    let Some(finalizers) = object::finalizers_without(object, finalizer) else { return Plan::nothing() };
    let patch = json!({"metadata": {"resourceVersion": object.meta().resource_version, "finalizers": finalizers}});
    Plan::nothing().then(Step::parallel(vec![Write::merge(ObjectRef::of(object), Subresource::Main, patch)]))
}

/// Binds the smallest matching volume, or provisions one.
fn bind_or_provision(input: &ClaimInput<'_>) -> Plan {
    let (claim, no_labels) = (input.claim, Labels::new());
    let waits_for_consumer =
        input.class.is_some_and(|class| class.volume_binding_mode.as_deref() == Some("WaitForFirstConsumer"));
    let selected = object::annotation(claim, SELECTED_NODE_ANNOTATION);
    let node = selected.and_then(|name| input.nodes.iter().find(|node| object::name(&***node) == name));
    // The selected node cannot provide the volume, so let the scheduler choose again.
    let reschedule = || {
        let version = &claim.metadata.resource_version;
        let patch = json!({"metadata": {"resourceVersion": version, "annotations": {SELECTED_NODE_ANNOTATION: null}}});
        Plan::nothing().then(Step::parallel(vec![Write::merge(ObjectRef::of(claim), Subresource::Main, patch)]))
    };
    if selected.is_some() && node.is_none() {
        return reschedule();
    }
    let is_on_selected_node = |volume: &PersistentVolume| {
        node.is_none_or(|node| {
            let labels = node.metadata.labels.as_ref().unwrap_or(&no_labels);
            matches_node_affinity(volume, node_affinity::Node { name: object::name(&**node), labels })
        })
    };
    let is_prebound = |volume: &PersistentVolume| volume.spec.as_ref().is_some_and(|spec| spec.claim_ref.is_some());
    // A pre-bound volume may be on any node: pods follow it.
    let candidates = input
        .volumes
        .iter()
        .filter(|volume| fits(volume, claim) && (is_prebound(volume) || is_on_selected_node(volume)));
    // A pre-bound volume needs no selected node.
    let candidates = candidates.filter(|volume| !waits_for_consumer || node.is_some() || is_prebound(volume));
    if let Some(volume) =
        candidates.min_by_key(|volume| (!is_prebound(volume), capacity_bytes(volume), object::name(&***volume)))
    {
        return Plan::nothing()
            .then(Step::parallel(vec![bind_volume(volume, claim)]))
            .then(bind_claim(claim, object::name(&**volume)));
    }
    if let Some(class) = input.default_class.filter(|_| !has_class(claim)) {
        let version = &claim.metadata.resource_version;
        let patch = json!({"metadata": {"resourceVersion": version}, "spec": {"storageClassName": class}});
        return Plan::nothing().then(Step::parallel(vec![Write::merge(
            ObjectRef::of(claim),
            Subresource::Main,
            patch,
        )]));
    }
    let inform =
        |reason, message: &str| Plan::nothing().with_event(reference(claim), EventNote::normal(reason, message));
    let fail =
        |message: &str| Plan::nothing().with_event(reference(claim), EventNote::warning("ProvisioningFailed", message));
    let is_local = input.class.is_some_and(|class| class.provisioner == LOCAL_PROVISIONER);
    if let Some(cause) = local_unsupported_reason(claim).filter(|_| is_local) {
        return fail(&format!("volumes of this class are directories: {cause}"));
    }
    match (input.class, node) {
        (Some(class), Some(node)) if is_local => match data_source(claim) {
            // A volume populator fills the volume of a temporary claim that it creates, then rebinds it to this claim.
            Some((group, kind)) => inform("Provisioning", &format!("waiting for the populator of {kind}.{group}")),
            None => provision_local(claim, class, node),
        },
        (Some(_), None) if waits_for_consumer || is_local => {
            inform("WaitForFirstConsumer", "waiting for first consumer to be created before binding")
        }
        (Some(class), _) if !class.provisioner.ends_with("/no-provisioner") => {
            let message = format!(
                "Waiting for a volume to be created either by the external provisioner '{}' or manually by the system \
                 administrator. If volume creation is delayed, please verify that the provisioner is running and \
                 correctly registered.",
                class.provisioner
            );
            request_provisioning(claim, &class.provisioner).unwrap_or_else(|| inform("ExternalProvisioning", &message))
        }
        // The class has no provisioner, and no existing volume on the selected node fits.
        (Some(_), Some(_)) => reschedule(),
        _ if class(claim).is_empty() => {
            inform("FailedBinding", "no persistent volumes available for this claim and no storage class is set")
        }
        (None, _) => fail(&format!("storageclass.storage.k8s.io \"{}\" not found", class(claim))),
        (Some(class), _) => fail(&format!(
            "storage class {:?} has no provisioner, and no available volume matches this claim",
            object::name(class)
        )),
    }
}

/// Sets the provisioner annotations if they are missing.
fn request_provisioning(claim: &PersistentVolumeClaim, provisioner: &str) -> Option<Plan> {
    if PROVISIONER_ANNOTATIONS.iter().all(|key| object::annotation(claim, key) == Some(provisioner)) {
        return None;
    }
    let annotations: BTreeMap<&str, &str> = PROVISIONER_ANNOTATIONS.iter().map(|key| (*key, provisioner)).collect();
    let patch = json!({"metadata": {"resourceVersion": claim.metadata.resource_version, "annotations": annotations}});
    Some(Plan::nothing().then(Step::parallel(vec![Write::merge(ObjectRef::of(claim), Subresource::Main, patch)])))
}

/// Sets a volume's `claimRef`.
fn bind_volume(volume: &PersistentVolume, claim: &PersistentVolumeClaim) -> Write {
    let mut patch = json!({
        "metadata": {"resourceVersion": volume.metadata.resource_version},
        "spec": {"claimRef": reference(claim)},
    });
    if volume.spec.as_ref().is_none_or(|spec| spec.claim_ref.is_none()) {
        patch["metadata"]["annotations"] = json!({BOUND_BY_CONTROLLER_ANNOTATION: "yes"});
    }
    Write::merge(ObjectRef::of(volume), Subresource::Main, patch)
}

fn bind_claim(claim: &PersistentVolumeClaim, volume: &str) -> Step {
    let patch = json!({
        "metadata": {"resourceVersion": claim.metadata.resource_version,
            "annotations": {BIND_COMPLETED_ANNOTATION: "yes", BOUND_BY_CONTROLLER_ANNOTATION: "yes"}},
        "spec": {"volumeName": volume},
    });
    Step::parallel(vec![Write::merge(ObjectRef::of(claim), Subresource::Main, patch)])
}

/// Creates a local volume. The node creates the directory when it sees it.
fn provision_local(claim: &PersistentVolumeClaim, class: &StorageClass, node: &Node) -> Plan {
    let (name, requested) = (format!("pvc-{}", object::uid(claim)), claim.spec.clone().unwrap_or_default());
    let host = object::label(node, HOSTNAME_LABEL).unwrap_or(object::name(node)).to_owned();
    let on_this_host =
        NodeSelectorRequirement { key: HOSTNAME_LABEL.to_owned(), operator: "In".to_owned(), values: Some(vec![host]) };
    let term = NodeSelectorTerm { match_expressions: Some(vec![on_this_host]), match_fields: None };
    let metadata = ObjectMeta {
        name: Some(name.clone()),
        labels: Some([(VOLUME_NODE_LABEL.to_owned(), object::name(node).to_owned())].into()),
        annotations: Some(
            [(PROVISIONED_BY_ANNOTATION, LOCAL_PROVISIONER), (DIRECTORY_ANNOTATION, DIRECTORY_PENDING)]
                .map(|(key, value)| (key.to_owned(), value.to_owned()))
                .into(),
        ),
        ..ObjectMeta::default()
    };
    let spec = PersistentVolumeSpec {
        access_modes: requested.access_modes,
        capacity: requested.resources.and_then(|resources| resources.requests),
        claim_ref: Some(reference(claim)),
        csi: Some(CSIPersistentVolumeSource {
            driver: LOCAL_PROVISIONER.to_owned(),
            volume_handle: name.clone(),
            ..CSIPersistentVolumeSource::default()
        }),
        node_affinity: Some(VolumeNodeAffinity { required: Some(NodeSelector { node_selector_terms: vec![term] }) }),
        mount_options: class.mount_options.clone(),
        persistent_volume_reclaim_policy: class.reclaim_policy.clone(),
        storage_class_name: requested.storage_class_name,
        volume_mode: requested.volume_mode,
        ..PersistentVolumeSpec::default()
    };
    let create = Write::create(&PersistentVolume { metadata, spec: Some(spec), status: None }).with_events(
        reference(claim),
        Some(EventNote::normal("ProvisioningSucceeded", format!("Successfully provisioned volume {name}"))),
        Some(EventNote::warning("ProvisioningFailed", "failed to provision volume: {}")),
    );
    Plan::nothing().then(Step::parallel(vec![create])).then(bind_claim(claim, &name))
}

fn write_status(input: &ClaimInput<'_>, phase: &str, volume: Option<&PersistentVolume>) -> Plan {
    let pre_resize_capacity = volume.and_then(pre_resize_capacity);
    let volume = volume.and_then(|volume| volume.spec.as_ref());
    let claim = input.claim;
    let old = claim.status.clone().unwrap_or_default();
    // A bound claim of an external CSI driver keeps its current capacity. The driver's resizer updates it, once the
    // file system has been expanded too.
    let is_driver_managed =
        volume.and_then(|volume| volume.csi.as_ref()).is_some_and(|csi| csi.driver != LOCAL_PROVISIONER);
    let current_capacity = old.capacity.clone().filter(|_| is_driver_managed && is_bound(claim));
    let capacity =
        current_capacity.or(pre_resize_capacity.filter(|_| is_driver_managed)).or_else(|| volume?.capacity.clone());
    // Quotas charge `allocatedResources`, so an administrator who enlarges a static volume must not raise it.
    let is_local = volume.and_then(|volume| volume.csi.as_ref()).is_some_and(|csi| csi.driver == LOCAL_PROVISIONER);
    let has_grown = is_bound(claim) && storage_bytes(capacity.as_ref()) > storage_bytes(old.capacity.as_ref());
    let is_expanded = is_local && has_grown;
    let new = PersistentVolumeClaimStatus {
        phase: Some(phase.to_owned()),
        access_modes: volume.and_then(|volume| volume.access_modes.clone()),
        allocated_resources: if is_expanded { capacity.clone() } else { old.allocated_resources.clone() },
        capacity,
        // After binding, the driver's resizer maintains this field.
        current_volume_attributes_class_name: match volume.filter(|_| !is_bound(claim)) {
            Some(volume) => volume.volume_attributes_class_name.clone(),
            None => old.current_volume_attributes_class_name.clone(),
        },
        conditions: if volume.is_some() { Some(with_unused_condition(input)) } else { old.conditions.clone() },
        ..old.clone()
    };
    let warning = volume.filter(|_| !is_bound(claim)).and_then(|volume| single_node_warning(claim, volume));
    let write = Write::status(claim, &value(&old), &value(&new));
    let write =
        write.map(|write| if warning.is_some() { write.with_events(reference(claim), warning, None) } else { write });
    Plan::nothing().then(Step::parallel(write.into_iter().collect()))
}

/// The size of the file system, which the driver's resizer notes while no node has expanded that.
fn pre_resize_capacity(volume: &PersistentVolume) -> Option<BTreeMap<String, Quantity>> {
    let size = Quantity(object::annotation(volume, PRE_RESIZE_CAPACITY_ANNOTATION)?.to_owned());
    (resources::parse(&size).units() > 0).then(|| [("storage".to_owned(), size)].into())
}

/// Warns if a claim asks for access from many nodes, and its volume is a directory of the local provisioner.
fn single_node_warning(claim: &PersistentVolumeClaim, volume: &PersistentVolumeSpec) -> Option<EventNote> {
    let modes = claim.spec.as_ref()?.access_modes.as_ref()?;
    let mode = modes.iter().find(|mode| matches!(mode.as_str(), "ReadWriteMany" | "ReadOnlyMany"))?;
    let message = format!(
        "The claim requests {mode}, but its volume is a directory on one node, where all its pods must run. \
         To share a volume between nodes, use NFS or a CSI driver"
    );
    (volume.csi.as_ref()?.driver == LOCAL_PROVISIONER).then(|| EventNote::warning("SingleNodeVolume", message))
}

/// Returns the claim's conditions with `Unused` updated.
fn with_unused_condition(input: &ClaimInput<'_>) -> Vec<PersistentVolumeClaimCondition> {
    let (status, reason, message) = match is_used(input.claim, input.pods) {
        true => ("False", "PodUsingPVC", "A pod is currently referencing this PVC"),
        false => ("True", "NoPodsUsingPVC", "No pods are currently referencing this PVC"),
    };
    let mut conditions = input.claim.status.as_ref().and_then(|status| status.conditions.clone()).unwrap_or_default();
    if !conditions.iter().any(|item| item.type_ == UNUSED_CONDITION && item.status == status) {
        conditions.retain(|item| item.type_ != UNUSED_CONDITION);
        conditions.push(PersistentVolumeClaimCondition {
            last_transition_time: Some(Time(input.now)),
            message: Some(message.to_owned()),
            reason: Some(reason.to_owned()),
            status: status.to_owned(),
            type_: UNUSED_CONDITION.to_owned(),
            ..PersistentVolumeClaimCondition::default()
        });
    }
    conditions
}

/// Creates the claims for a pod's generic ephemeral volumes, owned by the pod.
pub fn plan_pod(pod: &WholePod, exists: impl Fn(&str) -> bool) -> Plan {
    let volumes = pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten());
    let missing = volumes.filter_map(|volume| {
        let template = volume.ephemeral.as_ref()?.volume_claim_template.as_ref()?;
        let name = ephemeral_claim_name(object::name(pod), &volume.name);
        let template_meta = template.metadata.clone().unwrap_or_default();
        let metadata = ObjectMeta {
            name: Some(name.clone()),
            namespace: pod.metadata.namespace.clone(),
            labels: template_meta.labels,
            annotations: template_meta.annotations,
            owner_references: Some(vec![object::controller_reference(pod)]),
            ..ObjectMeta::default()
        };
        let claim = PersistentVolumeClaim { metadata, spec: Some(template.spec.clone()), status: None };
        let failed = EventNote::warning("FailedBinding", "ephemeral volume: {}");
        (!exists(&name)).then(|| Write::create(&claim).with_events(reference(pod), None, Some(failed)))
    });
    Plan::nothing().then(Step::parallel(missing.collect()))
}

/// Returns whether the volume's `claimRef` has the claim's UID or none, which rules out another claim with the same
/// name.
pub fn matches_claim_ref(volume: &PersistentVolume, claim: &PersistentVolumeClaim) -> bool {
    let claim_ref_uid = volume.spec.as_ref().and_then(|spec| spec.claim_ref.as_ref()?.uid.as_deref());
    claim_ref_uid.is_none_or(|uid| uid.is_empty() || uid == object::uid(claim))
}

/// The observed state of one volume.
pub struct VolumeInput<'a> {
    pub volume: &'a PersistentVolume,
    /// The claim that it names.
    pub claim: Option<&'a PersistentVolumeClaim>,
    pub nodes: &'a [Arc<Node>],
    pub now: Timestamp,
}

/// Returns the reason and message if a released volume's reclaim policy cannot be applied.
fn reclaim_failure(volume: &PersistentVolume) -> Option<(&'static str, &'static str)> {
    let spec = volume.spec.as_ref()?;
    let is_driver_managed = spec.csi.is_some() || object::annotation(volume, PROVISIONED_BY_ANNOTATION).is_some();
    match spec.persistent_volume_reclaim_policy.as_deref() {
        Some("Recycle") => Some(("VolumeFailedRecycle", "No recycler plugin found for the volume!")),
        Some("Delete") if !is_driver_managed => Some((
            "VolumeFailedDelete",
            "no deleter supports this volume type: remove its data manually, then delete the volume",
        )),
        _ => None,
    }
}

/// Updates a volume's phase. A released local volume is deleted after its node, if it exists, has removed the data.
pub fn plan_volume(input: &VolumeInput<'_>) -> Plan {
    let volume = input.volume;
    let spec = volume.spec.clone().unwrap_or_default();
    let uid =
        spec.claim_ref.as_ref().and_then(|claim_reference| claim_reference.uid.clone()).filter(|uid| !uid.is_empty());
    let phase = match &uid {
        None => "Available",
        Some(uid) if input.claim.is_some_and(|claim| object::uid(claim) == uid) => "Bound",
        Some(_) if reclaim_failure(volume).is_some() => "Failed",
        Some(_) => "Released",
    };
    let old = volume.status.clone().unwrap_or_default();
    if old.phase.as_deref() == Some(phase) {
        let node = object::label(volume, VOLUME_NODE_LABEL);
        // A hollow (simulated) node has no directory to clear.
        let has_directories = |node: &Arc<Node>| object::label(&**node, HOLLOW_AGENT_LABEL).is_none();
        // A reclaimable local volume is left to its node, which removes the directory and then deletes the volume. This
        // controller deletes it only if that node is gone or hollow.
        let node_can_clear = node
            .is_some_and(|name| input.nodes.iter().any(|item| object::name(&**item) == name && has_directories(item)));
        return match (phase, object::is_deleting(volume)) {
            ("Released", _) if is_reclaimable(volume) && node_can_clear => Plan::nothing(),
            ("Available" | "Released" | "Failed", true) => remove_finalizer(volume, PV_PROTECTION_FINALIZER),
            ("Released", false) if is_reclaimable(volume) && node.is_some() => {
                let options = client::DeleteOptions::unchanged(&volume.metadata);
                Plan::nothing().then(Step::parallel(vec![Write::delete(ObjectRef::of(volume), options)]))
            }
            _ => Plan::nothing(),
        };
    }
    let failure = reclaim_failure(volume).filter(|_| phase == "Failed");
    let new = PersistentVolumeStatus {
        phase: Some(phase.to_owned()),
        last_phase_transition_time: Some(Time(input.now)),
        message: failure.map(|(_, cause)| cause.to_owned()),
        ..old.clone()
    };
    let event = failure.map(|(reason, cause)| EventNote::warning(reason, cause));
    let write = Write::status(volume, &value(&old), &value(&new));
    let write =
        write.map(|write| if event.is_some() { write.with_events(reference(volume), event, None) } else { write });
    Plan::nothing().then(Step::parallel(write.into_iter().collect()))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, from_value};

    use super::*;
    use crate::{
        framework::plan::Action,
        testing::{TestCluster, at, time},
    };

    fn new_cluster(waits_for_consumer: bool) -> TestCluster {
        let claim: PersistentVolumeClaim = from_value(json!({
            "metadata": {"name": "c", "namespace": "default", "uid": "u", "resourceVersion": "1", "finalizers": [PVC_PROTECTION]},
            "spec": {"accessModes": ["ReadWriteOnce"], "storageClassName": "local", "resources": {"requests": {"storage": "1Gi"}}},
        }))
        .expect("a claim");
        let mut cluster = TestCluster::with(&claim);
        let mode = if waits_for_consumer { "WaitForFirstConsumer" } else { "Immediate" };
        let class = json!({"metadata": {"name": "local"}, "provisioner": LOCAL_PROVISIONER, "volumeBindingMode": mode, "reclaimPolicy": "Delete"});
        cluster.add(&from_value::<StorageClass>(class).expect("a class"));
        cluster.add(
            &from_value::<Node>(json!({"metadata": {"name": "a", "labels": {HOSTNAME_LABEL: "a"}}})).expect("a node"),
        );
        cluster
    }

    fn reconcile(cluster: &TestCluster) -> Plan {
        let (volumes, nodes) = (cluster.all::<PersistentVolume>(), cluster.all::<Node>());
        let claims = cluster.all::<PersistentVolumeClaim>();
        let mut plan = Plan::nothing();
        for claim in &claims {
            let (pods, class) = (cluster.all::<Pod>(), cluster.one::<StorageClass>());
            let input = ClaimInput {
                claim,
                volumes: &volumes,
                class: Some(&class),
                default_class: None,
                nodes: &nodes,
                pods: &pods,
                now: at(cluster.now),
            };
            plan = plan_claim(&input).steps.into_iter().fold(plan, Plan::then);
        }
        if plan.steps.is_empty() {
            for volume in &volumes {
                let claim = claims.iter().find(|claim| matches_claim_ref(volume, claim)).map(|claim| &**claim);
                let input = VolumeInput { volume, claim, nodes: &nodes, now: at(cluster.now) };
                plan = plan_volume(&input).steps.into_iter().fold(plan, Plan::then);
            }
        }
        plan
    }

    /// Returns the phases of the claim and the volume.
    fn phases(cluster: &TestCluster) -> (Value, Value) {
        let phase = |object: Option<Value>| object.map_or(Value::Null, |object| object["status"]["phase"].clone());
        let claim = cluster.all::<PersistentVolumeClaim>().first().map(|item| value(&**item));
        (phase(claim), phase(cluster.all::<PersistentVolume>().first().map(|item| value(&**item))))
    }

    #[test]
    fn binds_prebound_volume_on_another_node() {
        let mut cluster = new_cluster(true);
        let volume = json!({"metadata": {"name": "pvc-u"}, "spec": {"accessModes": ["ReadWriteOnce"], "storageClassName": "local",
            "capacity": {"storage": "1Gi"}, "claimRef": {"namespace": "default", "name": "c", "uid": "u"},
            "nodeAffinity": {"required": {"nodeSelectorTerms": [{"matchExpressions": [{"key": HOSTNAME_LABEL, "operator": "In", "values": ["b"]}]}]}}}});
        cluster.add(&from_value::<PersistentVolume>(volume).expect("a volume"));
        cluster.change::<PersistentVolumeClaim>(
            "c",
            &json!({"metadata": {"annotations": {SELECTED_NODE_ANNOTATION: "a"}}}),
        );
        cluster.settle(reconcile);
        assert_eq!(phases(&cluster), (json!("Bound"), json!("Bound")));
    }

    #[test]
    fn warns_about_multi_node_access_to_local_volume() {
        for (mode, driver, is_reported) in [
            ("ReadWriteMany", LOCAL_PROVISIONER, true),
            ("ReadOnlyMany", LOCAL_PROVISIONER, true),
            ("ReadWriteOnce", LOCAL_PROVISIONER, false),
            ("ReadWriteMany", "nfs.csi.k8s.io", false),
        ] {
            let claim: PersistentVolumeClaim = from_value(json!({"spec": {"accessModes": [mode]}})).expect("a claim");
            let volume: PersistentVolumeSpec =
                from_value(json!({"csi": {"driver": driver, "volumeHandle": "h"}})).expect("a volume");
            assert_eq!(single_node_warning(&claim, &volume).is_some(), is_reported, "{mode} {driver}");
        }
    }

    #[test]
    fn provisions_volume_on_selected_node() {
        let mut cluster = new_cluster(true);
        cluster.settle(reconcile);
        assert_eq!(phases(&cluster), (Value::Null, Value::Null));
        cluster.change::<PersistentVolumeClaim>(
            "c",
            &json!({"metadata": {"annotations": {SELECTED_NODE_ANNOTATION: "a"}}}),
        );
        cluster.settle(reconcile);
        assert_eq!(phases(&cluster), (json!("Bound"), json!("Bound")));
        let volume = cluster.one::<PersistentVolume>();
        assert_eq!((object::name(&*volume), object::label(&*volume, VOLUME_NODE_LABEL)), ("pvc-u", Some("a")));
        // A claim in use is not deleted.
        let pod = json!({"metadata": {"name": "p", "namespace": "default"},
            "spec": {"nodeName": "a", "volumes": [{"name": "v", "persistentVolumeClaim": {"claimName": "c"}}]}});
        let usage = |cluster: &TestCluster| {
            let conditions = value(&*cluster.one::<PersistentVolumeClaim>())["status"]["conditions"].clone();
            (conditions[0]["reason"].as_str().map(str::to_owned), conditions.as_array().map(Vec::len))
        };
        assert_eq!(usage(&cluster), (Some("NoPodsUsingPVC".to_owned()), Some(1)));
        cluster.add(&from_value::<Pod>(pod).expect("a pod"));
        cluster.settle(reconcile);
        assert_eq!(usage(&cluster), (Some("PodUsingPVC".to_owned()), Some(1)));
        cluster
            .change::<PersistentVolumeClaim>("c", &json!({"metadata": {"deletionTimestamp": crate::testing::time(1)}}));
        cluster.settle(reconcile);
        assert_eq!(phases(&cluster), (json!("Bound"), json!("Bound")));
        cluster.set_pod_status("p", "Succeeded", false);
        cluster.change::<Pod>("p", &json!({"metadata": {"deletionTimestamp": crate::testing::time(1)}}));
        cluster.settle(reconcile);
        assert_eq!(phases(&cluster), (Value::Null, json!("Released")));
        cluster.change::<Node>("a", &json!({"metadata": {"labels": {HOLLOW_AGENT_LABEL: "t"}}}));
        cluster.settle(reconcile);
        assert_eq!(phases(&cluster), (Value::Null, Value::Null), "a hollow node does not block deletion");
    }

    #[test]
    fn unsupported_claim_gets_no_empty_directory() {
        let data_source_ref =
            |group: &str, kind: &str| json!({"dataSourceRef": {"apiGroup": group, "kind": kind, "name": "x"}});
        for (spec, expected) in [
            (data_source_ref("", "PersistentVolumeClaim"), "ProvisioningFailed"),
            (data_source_ref("snapshot.storage.k8s.io", "VolumeSnapshot"), "ProvisioningFailed"),
            (json!({"selector": {"matchLabels": {"a": "b"}}}), "ProvisioningFailed"),
            (json!({"volumeMode": "Block"}), "ProvisioningFailed"),
            (data_source_ref("example.com", "Hello"), "Provisioning"),
        ] {
            let mut cluster = new_cluster(true);
            let change = json!({"metadata": {"annotations": {SELECTED_NODE_ANNOTATION: "a"}}, "spec": spec});
            cluster.change::<PersistentVolumeClaim>("c", &change);
            let (claim, class) = (&cluster.one::<PersistentVolumeClaim>(), cluster.one::<StorageClass>());
            let (class, nodes) = (Some(&*class), &cluster.all::<Node>());
            let plan = plan_claim(&ClaimInput {
                claim,
                volumes: &[],
                class,
                default_class: None,
                nodes,
                pods: &[],
                now: at(0),
            });
            let events: Vec<_> =
                plan.events.iter().filter_map(|events| Some(events.on_success.as_ref()?.reason)).collect();
            assert_eq!((plan.writes().count(), events), (0, vec![expected]), "{spec}");
        }
    }

    #[test]
    fn populator_rebinds_its_volume() {
        let mut cluster = new_cluster(true);
        let mut populated = value(&*cluster.one::<PersistentVolumeClaim>());
        cluster.change::<PersistentVolumeClaim>(
            "c",
            &json!({"metadata": {"annotations": {SELECTED_NODE_ANNOTATION: "a"}}}),
        );
        cluster.settle(reconcile);
        let source = json!({"apiGroup": "example.com", "kind": "Hello", "name": "x"});
        let new_metadata = json!({"name": "d", "uid": "w", "annotations": {SELECTED_NODE_ANNOTATION: "a"}});
        crate::testing::merge(&mut populated, &json!({"metadata": new_metadata, "spec": {"dataSourceRef": source}}));
        cluster.add(&from_value::<PersistentVolumeClaim>(populated).expect("a claim"));
        cluster.change::<PersistentVolume>("pvc-u", &json!({"spec": {"claimRef": {"name": "d", "uid": "w"}}}));
        cluster.settle(reconcile);
        let claims = cluster.all::<PersistentVolumeClaim>();
        let bindings = claims.iter().map(|claim| (volume_name(claim), value(&**claim)["status"]["phase"].clone()));
        assert_eq!(bindings.collect::<Vec<_>>(), [(Some("pvc-u"), json!("Lost")), (Some("pvc-u"), json!("Bound"))]);
        assert_eq!(phases(&cluster).1, "Bound");
    }

    #[test]
    fn bound_volume_is_protected_and_expands() {
        let mut cluster = new_cluster(true);
        cluster.change::<PersistentVolumeClaim>(
            "c",
            &json!({"metadata": {"annotations": {SELECTED_NODE_ANNOTATION: "a"}}}),
        );
        cluster.settle(reconcile);
        let size = |cluster: &TestCluster| {
            value(&*cluster.one::<PersistentVolumeClaim>())["status"]["capacity"]["storage"].clone()
        };
        assert_eq!(size(&cluster), "1Gi");
        cluster.change::<PersistentVolumeClaim>("c", &json!({"spec": {"resources": {"requests": {"storage": "3Gi"}}}}));
        cluster.settle(reconcile);
        assert_eq!(size(&cluster), "3Gi");
        assert_eq!(value(&*cluster.one::<PersistentVolumeClaim>())["status"]["allocatedResources"]["storage"], "3Gi");
        let deleted = json!({"metadata": {"finalizers": [PV_PROTECTION_FINALIZER], "deletionTimestamp": crate::testing::time(1)}});
        cluster.change::<PersistentVolume>("pvc-u", &deleted);
        cluster.settle(reconcile);
        assert_eq!(phases(&cluster), (json!("Bound"), json!("Bound")));
        // While the node exists, it must remove the directory first.
        cluster
            .change::<PersistentVolumeClaim>("c", &json!({"metadata": {"deletionTimestamp": crate::testing::time(1)}}));
        cluster.settle(reconcile);
        assert_eq!(phases(&cluster), (Value::Null, json!("Released")));
        cluster.change::<PersistentVolume>("pvc-u", &json!({"metadata": {"labels": {VOLUME_NODE_LABEL: "gone"}}}));
        cluster.settle(reconcile);
        assert_eq!(phases(&cluster), (Value::Null, Value::Null));
    }

    #[test]
    fn does_not_bind_too_small_volume() {
        let mut cluster = new_cluster(false);
        let volume = json!({"metadata": {"name": "v", "resourceVersion": "1"}, "spec": {"accessModes": ["ReadWriteOnce"],
            "capacity": {"storage": "1Mi"}, "storageClassName": "local", "hostPath": {"path": "/x"}}});
        cluster.change::<PersistentVolumeClaim>("c", &json!({"spec": {"volumeName": "v"}}));
        cluster.settle(reconcile);
        assert_eq!(phases(&cluster), (Value::Null, Value::Null), "it waits for the volume");
        cluster.add(&from_value::<PersistentVolume>(volume).expect("a volume"));
        assert_eq!(cluster.settle(reconcile), [""; 0]);
        assert_eq!(phases(&cluster), (Value::Null, json!("Available")));
        cluster.change::<PersistentVolume>("v", &json!({"spec": {"capacity": {"storage": "1Gi"}}}));
        cluster.settle(reconcile);
        assert_eq!(phases(&cluster), (json!("Bound"), json!("Bound")));
        assert_eq!(
            object::annotation(&*cluster.one::<PersistentVolumeClaim>(), BIND_COMPLETED_ANNOTATION),
            Some("yes")
        );
    }

    #[test]
    fn assigns_default_storage_class() {
        let mut claim = (*new_cluster(true).one::<PersistentVolumeClaim>()).clone();
        let mut reconcile = |named: Option<&str>| {
            claim.spec.get_or_insert_default().storage_class_name = named.map(str::to_owned);
            let default_class = Some("local");
            plan_claim(&ClaimInput {
                claim: &claim,
                volumes: &[],
                class: None,
                default_class,
                nodes: &[],
                pods: &[],
                now: at(0),
            })
        };
        let (unnamed, empty_class) = (reconcile(None), reconcile(Some("")));
        let Some(Action::Merge { patch, .. }) = unnamed.writes().next().map(|write| &write.action) else {
            panic!("expected a patch: {unnamed:?}")
        };
        assert_eq!(patch["spec"], json!({"storageClassName": "local"}));
        assert_eq!(
            empty_class.events[0].on_success.as_ref().map(|note| note.reason),
            Some("FailedBinding"),
            "an empty class is not defaulted"
        );
        let class = |name: &str, created: i64, is_default: &str| -> Arc<StorageClass> {
            let metadata = json!({"name": name, "creationTimestamp": time(created), "annotations": {DEFAULT_STORAGE_CLASS_ANNOTATION: is_default}});
            Arc::new(from_value(json!({"metadata": metadata, "provisioner": "p"})).expect("a class"))
        };
        let classes = [class("old", 0, "true"), class("b", 1, "true"), class("a", 1, "true"), class("c", 2, "false")];
        assert_eq!(default_class_name(&classes), Some("a"));
    }

    #[test]
    fn warns_about_lost_or_taken_volume() {
        let mut cluster = new_cluster(true);
        cluster.change::<PersistentVolumeClaim>("c", &json!({"spec": {"volumeName": "v"}}));
        let events = |cluster: &TestCluster, bound_claim_uid: Option<&str>| {
            let volume = |uid: &str| {
                let claim_reference = json!({"name": "c", "uid": uid});
                Arc::new(
                    from_value(json!({"metadata": {"name": "v"}, "spec": {"claimRef": claim_reference}}))
                        .expect("a volume"),
                )
            };
            let volumes: Vec<Arc<PersistentVolume>> = bound_claim_uid.into_iter().map(volume).collect();
            let claim = &cluster.one::<PersistentVolumeClaim>();
            let input = ClaimInput {
                claim,
                volumes: &volumes,
                class: None,
                default_class: None,
                nodes: &[],
                pods: &[],
                now: at(0),
            };
            let plan = plan_claim(&input);
            plan.events.into_iter().filter_map(|events| Some(events.on_success?.reason)).collect::<Vec<_>>().join(" ")
        };
        assert_eq!(
            (events(&cluster, None), events(&cluster, Some("former"))),
            (String::new(), "FailedBinding".to_owned())
        );
        cluster.change::<PersistentVolumeClaim>("c", &json!({"status": {"phase": "Bound"}}));
        assert_eq!((events(&cluster, None), events(&cluster, Some("u"))), ("ClaimLost".to_owned(), String::new()));
    }

    #[test]
    fn unreclaimable_volume_fails() {
        let csi = json!({"driver": "d", "volumeHandle": "h"});
        for (policy, source, expected) in [
            ("Retain", json!({"hostPath": {"path": "/x"}}), "Released"),
            ("Delete", json!({"hostPath": {"path": "/x"}}), "Failed"),
            ("Recycle", json!({"hostPath": {"path": "/x"}}), "Failed"),
            ("Delete", json!({ "csi": csi }), "Released"),
        ] {
            let mut spec = json!({"persistentVolumeReclaimPolicy": policy, "claimRef": {"name": "c", "uid": "gone"}});
            crate::testing::merge(&mut spec, &source);
            let volume = from_value(json!({"metadata": {"name": "v"}, "spec": spec})).expect("a volume");
            let plan = plan_volume(&VolumeInput { volume: &volume, claim: None, nodes: &[], now: at(0) });
            let Some(Action::Merge { patch, .. }) = plan.writes().next().map(|write| &write.action) else {
                panic!("a patch: {plan:?}")
            };
            assert_eq!(patch["status"]["phase"], expected, "{policy} {source}");
        }
    }

    #[test]
    fn claim_ref_matches_by_uid() {
        let claim = new_cluster(false).one::<PersistentVolumeClaim>();
        for (claim_reference, expected) in [
            (json!(null), true),
            (json!({"name": "c"}), true),
            (json!({"name": "c", "uid": ""}), true),
            (json!({"name": "c", "uid": "u"}), true),
            (json!({"name": "c", "uid": "later"}), false),
        ] {
            let volume = json!({"metadata": {"name": "v"}, "spec": {"claimRef": claim_reference}});
            assert_eq!(
                matches_claim_ref(&from_value(volume).expect("a volume"), &claim),
                expected,
                "{claim_reference}"
            );
        }
    }

    #[test]
    fn prefers_smallest_existing_volume() {
        let mut cluster = new_cluster(false);
        for (name, size) in [("large", "9Gi"), ("small", "2Gi"), ("tiny", "1Mi")] {
            let volume = json!({"metadata": {"name": name, "resourceVersion": "1"}, "spec": {"accessModes": ["ReadWriteOnce"],
                "capacity": {"storage": size}, "storageClassName": "local", "hostPath": {"path": "/x"}}});
            cluster.add(&from_value::<PersistentVolume>(volume).expect("a volume"));
        }
        cluster.settle(reconcile);
        assert_eq!(volume_name(&cluster.one::<PersistentVolumeClaim>()), Some("small"));
    }

    #[test]
    fn scheduled_pod_protects_its_claim() {
        let named = json!({"name": "v", "persistentVolumeClaim": {"claimName": "p-v"}});
        let ephemeral = json!({"name": "v", "ephemeral": {}});
        for (volume, node, phase, grace, owner, is_protected) in [
            (&named, "a", "Running", None, "", true),
            (&named, "a", "Succeeded", None, "", true),
            (&named, "a", "Failed", Some(0), "", true),
            (&named, "", "Pending", None, "", false),
            (&ephemeral, "a", "Succeeded", None, "uid", true),
            (&ephemeral, "a", "Running", Some(30), "uid", true),
            // In a foreground deletion the pod waits for its claim.
            (&ephemeral, "a", "Running", Some(0), "uid", false),
            (&ephemeral, "a", "Running", None, "former", false),
        ] {
            let owners = json!([{"apiVersion": "v1", "kind": "Pod", "name": "p", "uid": owner, "controller": true}]);
            let metadata = json!({"name": "p-v", "deletionTimestamp": time(1), "finalizers": [PVC_PROTECTION], "ownerReferences": owners});
            let claim = from_value(json!({ "metadata": metadata })).expect("a claim");
            let metadata = json!({"name": "p", "uid": "uid", "deletionGracePeriodSeconds": grace,
                "deletionTimestamp": grace.map(time)});
            let pod = json!({"metadata": metadata, "spec": {"nodeName": node, "volumes": [volume]}, "status": {"phase": phase}});
            let pods = [Arc::new(from_value(pod.clone()).expect("a pod"))];
            let input = ClaimInput {
                claim: &claim,
                volumes: &[],
                class: None,
                default_class: None,
                nodes: &[],
                pods: &pods,
                now: at(2),
            };
            assert_eq!(plan_claim(&input).steps.is_empty(), is_protected, "{pod} {owner}");
        }
    }

    #[test]
    fn rebound_volume_reports_its_size_before_an_unfinished_expansion() {
        let mut cluster = new_cluster(true);
        cluster.change::<PersistentVolumeClaim>(
            "c",
            &json!({"metadata": {"annotations": {SELECTED_NODE_ANNOTATION: "a"}}}),
        );
        cluster.settle(reconcile);
        let metadata = json!({"annotations": {PRE_RESIZE_CAPACITY_ANNOTATION: "5Mi"}});
        cluster.change::<PersistentVolume>("pvc-u", &json!({"metadata": metadata, "spec": {"csi": {"driver": "d"}}}));
        cluster.change::<PersistentVolumeClaim>("c", &json!({"status": {"phase": "Pending"}}));
        cluster.settle(reconcile);
        assert_eq!(value(&*cluster.one::<PersistentVolumeClaim>())["status"]["capacity"]["storage"], "5Mi");
    }

    #[test]
    fn enlarged_static_volume_is_not_charged_to_its_claim() {
        let mut cluster = new_cluster(true);
        cluster.change::<PersistentVolumeClaim>(
            "c",
            &json!({"metadata": {"annotations": {SELECTED_NODE_ANNOTATION: "a"}}}),
        );
        cluster.settle(reconcile);
        let spec = json!({"csi": null, "nfs": {"server": "nas", "path": "/"}, "capacity": {"storage": "200Gi"}});
        cluster.change::<PersistentVolume>("pvc-u", &json!({"spec": spec}));
        cluster.settle(reconcile);
        let status = value(&*cluster.one::<PersistentVolumeClaim>())["status"].clone();
        assert_eq!(status["capacity"]["storage"], "200Gi");
        assert_eq!(status["allocatedResources"], Value::Null);
    }
}
