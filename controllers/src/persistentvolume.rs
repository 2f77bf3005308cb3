//! PersistentVolume binding, claim protection and ephemeral volumes. If no volume fits a claim of the local class,
//! provisions a directory on the node selected for its pod. Pure.

pub(crate) mod controller;
mod move_expiry;
mod trash_opt_out;

use std::{cmp::Reverse, collections::BTreeMap, sync::Arc};

use api::{
    cluster_api::trash::OPT_OUT_ANNOTATION,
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
    if let Some(cause) = input.class.filter(|_| is_local).and_then(|class| local_unsupported_reason(claim, class)) {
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
    let mut metadata = ObjectMeta {
        name: Some(name.clone()),
        labels: Some([(VOLUME_NODE_LABEL.to_owned(), object::name(node).to_owned())].into()),
        annotations: Some(
            [(PROVISIONED_BY_ANNOTATION, LOCAL_PROVISIONER), (DIRECTORY_ANNOTATION, DIRECTORY_PENDING)]
                .map(|(key, value)| (key.to_owned(), value.to_owned()))
                .into(),
        ),
        ..ObjectMeta::default()
    };
    // The node can read neither the class nor, once the volume is released, the claim.
    let owner = object::controller(claim).filter(|owner| owner.kind == "Pod");
    let is_ephemeral = owner.is_some_and(|pod| object::name(claim).starts_with(&ephemeral_claim_name(&pod.name, "")));
    let annotations = metadata.annotations.get_or_insert_default();
    if is_ephemeral {
        annotations.insert(OPT_OUT_ANNOTATION.to_owned(), "false".to_owned());
    } else if trash_opt_out::is_set_on(class) {
        annotations.extend(trash_opt_out::INHERITED.map(|(key, value)| (key.to_owned(), value.to_owned())));
    }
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
    /// The class of a local volume, if it exists.
    pub class: Option<&'a StorageClass>,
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
    // First, because the node discards the data as soon as the volume is released.
    if let Some(write) = trash_opt_out::sync(volume, input.class) {
        return Plan::nothing().then(Step::parallel(vec![write]));
    }
    let spec = volume.spec.clone().unwrap_or_default();
    let uid =
        spec.claim_ref.as_ref().and_then(|claim_reference| claim_reference.uid.clone()).filter(|uid| !uid.is_empty());
    let phase = match &uid {
        None => "Available",
        Some(uid) if input.claim.is_some_and(|claim| object::uid(claim) == uid) => "Bound",
        // Or else the move could not tell which node has the data, and would leave a copy outside the trash.
        Some(_) if move_expiry::is_switching(volume) => return Plan::nothing(),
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
mod tests;
