//! Attach/detach planning: keeps a VolumeAttachment for each CSI volume that a pod uses on a node. Pure.
//!
//! Invariant: a single-node volume is not attached to a second node before it is detached from the first.

pub mod controller;

use std::{sync::Arc, time::Duration};

use client::{DeleteOptions, object};
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::{
    api::{
        core::v1::{Node, PersistentVolume},
        storage::v1::{VolumeAttachment, VolumeAttachmentSource, VolumeAttachmentSpec},
    },
    apimachinery::pkg::apis::meta::v1::ObjectMeta,
};
use shared::{
    storage::{attachment_name, csi_source, unique_volume_name},
    views::pod::Pod,
};

use crate::{
    framework::plan::{EventNote, ObjectRef, Plan, Step, Write, reference},
    node::is_out_of_service,
};

/// Volumes are force-detached from a node that has not been ready for this long.
const FORCE_DETACH_TIMEOUT: SignedDuration = SignedDuration::from_mins(6);
/// An attachment that takes longer gets an event, as in Kubernetes.
const ATTACH_TIMEOUT: SignedDuration = SignedDuration::from_mins(2);
/// Poll interval while waiting for a volume to be unmounted or detached.
const POLL_INTERVAL: Duration = Duration::from_secs(5);

/// The observed state of one node.
pub struct Input<'a> {
    /// The node's name.
    pub name: &'a str,
    /// `None` if the node was deleted.
    pub node: Option<&'a Node>,
    /// The attachable volumes of the node's pods, each with a pod that uses it.
    pub desired_volumes: &'a [(Arc<PersistentVolume>, Arc<Pod>)],
    /// The attachments of all nodes.
    pub attachments: &'a [Arc<VolumeAttachment>],
    /// When this controller started. The force-detach timeout counts from this time at the earliest, because a node
    /// could not report while no server was running.
    pub started: Timestamp,
    pub now: Timestamp,
}

pub fn plan(input: &Input<'_>) -> Plan {
    let (mut plan, mut writes, mut desired_names) = (Plan::nothing(), Vec::new(), Vec::new());
    for (volume, pod) in input.desired_volumes {
        let Some(source) = csi_source(volume) else { continue };
        let name = attachment_name(source, input.name);
        let existing = input.attachments.iter().find(|existing| object::name(&***existing) == name);
        if let Some(pending) =
            existing.filter(|existing| !existing.status.as_ref().is_some_and(|status| status.attached))
        {
            plan = match attach_failure(pending, input.now) {
                Some(cause) => {
                    let message =
                        format!("AttachVolume.Attach failed for volume {:?} : {cause}", object::name(&**volume));
                    plan.with_event(reference(&**pod), EventNote::warning("FailedAttachVolume", message))
                }
                None => plan.requeue_after(Some(POLL_INTERVAL)),
            };
        }
        let exists = existing.is_some() || desired_names.contains(&name);
        desired_names.push(name.clone());
        if exists {
            continue;
        }
        if is_attached_elsewhere(input, volume) {
            let message = format!(
                "Multi-Attach error for volume {:?} Volume is already exclusively attached to one node and can't be \
                 attached to another",
                object::name(&**volume)
            );
            plan = plan
                .with_event(reference(&**pod), EventNote::warning("FailedAttachVolume", message))
                .requeue_after(Some(POLL_INTERVAL));
            continue;
        }
        writes.push(Write::create(&VolumeAttachment {
            metadata: ObjectMeta { name: Some(name), ..ObjectMeta::default() },
            spec: VolumeAttachmentSpec {
                attacher: source.driver.clone(),
                node_name: input.name.to_owned(),
                source: VolumeAttachmentSource {
                    persistent_volume_name: Some(object::name(&**volume).to_owned()),
                    ..VolumeAttachmentSource::default()
                },
            },
            status: None,
        }));
    }
    for attachment in
        input.attachments.iter().filter(|existing| existing.spec.node_name == input.name && is_managed(existing))
    {
        if desired_names.iter().any(|name| name == object::name(&**attachment)) || object::is_deleting(&**attachment) {
            continue;
        }
        if is_in_use(input, attachment) {
            plan = plan.requeue_after(Some(POLL_INTERVAL));
        } else {
            let options = DeleteOptions::uid(object::uid(&**attachment));
            writes.push(Write::delete(ObjectRef::of(&**attachment), options));
        }
    }
    plan.then(Step::parallel(writes))
}

/// Returns why a volume is not attached, or `None` while its attacher may still be at work.
fn attach_failure(attachment: &VolumeAttachment, now: Timestamp) -> Option<String> {
    if let Some(error) = attachment.status.as_ref().and_then(|status| status.attach_error.as_ref()) {
        return Some(error.message.clone().unwrap_or_default());
    }
    let age = now.duration_since(attachment.metadata.creation_timestamp.as_ref()?.0);
    (age > ATTACH_TIMEOUT)
        .then(|| format!("timed out waiting for the external-attacher of {}", attachment.spec.attacher))
}

/// Returns whether this controller created the attachment, judging by its name: `csi-` and a SHA-256 digest in hex.
fn is_managed(attachment: &VolumeAttachment) -> bool {
    let digest = object::name(attachment).strip_prefix("csi-");
    digest.is_some_and(|digest| digest.len() == 64 && digest.bytes().all(|byte| byte.is_ascii_hexdigit()))
}

/// Returns whether a single-node volume is attached to another node.
fn is_attached_elsewhere(input: &Input<'_>, volume: &PersistentVolume) -> bool {
    let modes = volume.spec.as_ref().and_then(|spec| spec.access_modes.as_deref()).unwrap_or_default();
    !modes.iter().any(|mode| mode.ends_with("Many"))
        && input.attachments.iter().any(|existing| {
            existing.spec.source.persistent_volume_name.as_deref() == Some(object::name(volume))
                && existing.spec.node_name != input.name
        })
}

/// Returns whether the node's last status reports the volume as mounted. The report is ignored, which forces a detach,
/// if the node is deleted, out of service, or not ready for [`FORCE_DETACH_TIMEOUT`].
fn is_in_use(input: &Input<'_>, attachment: &VolumeAttachment) -> bool {
    let Some(node) = input.node.filter(|node| !is_out_of_service(node)) else { return false };
    let Some(status) = &node.status else { return false };
    let ready = status.conditions.iter().flatten().find(|condition| condition.type_ == "Ready");
    let is_node_lost = ready.is_some_and(|ready| {
        let since = ready.last_transition_time.as_ref().map_or(input.now, |time| time.0);
        ready.status != "True" && input.now.duration_since(since.max(input.started)) > FORCE_DETACH_TIMEOUT
    });
    // Match by attachment name, because the PersistentVolume may be gone.
    let is_same_volume = |unique_name: &String| {
        let handle = unique_name.strip_prefix(&unique_volume_name(&attachment.spec.attacher, ""));
        handle.is_some_and(|handle| {
            let source = k8s_openapi::api::core::v1::CSIPersistentVolumeSource {
                driver: attachment.spec.attacher.clone(),
                volume_handle: handle.to_owned(),
                ..Default::default()
            };
            attachment_name(&source, input.name) == object::name(attachment)
        })
    };
    !is_node_lost && status.volumes_in_use.iter().flatten().any(is_same_volume)
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;
    use crate::{framework::plan::Action, testing::at};

    fn volume(mode: &str) -> Arc<PersistentVolume> {
        let csi = json!({"driver": "d", "volumeHandle": "h"});
        let spec = json!({"accessModes": [mode], "csi": csi});
        Arc::new(from_value(json!({"metadata": {"name": "v"}, "spec": spec})).expect("a volume"))
    }

    fn attachment(volume: &PersistentVolume, node: &str) -> Arc<VolumeAttachment> {
        let name = attachment_name(csi_source(volume).expect("a CSI source"), node);
        let spec = json!({"attacher": "d", "nodeName": node, "source": {"persistentVolumeName": "v"}});
        Arc::new(from_value(json!({"metadata": {"name": name, "uid": "u"}, "spec": spec})).expect("an attachment"))
    }

    #[test]
    fn attaches_and_detaches_with_pods() {
        let pod: Arc<Pod> = Arc::new(from_value(json!({"metadata": {"name": "p"}})).expect("a pod"));
        let node = |in_use: &[&str], ready: &str| -> Node {
            let ready = json!({"type": "Ready", "status": ready, "lastTransitionTime": "1970-01-01T00:00:00Z"});
            from_value(json!({"metadata": {"name": "a"}, "status": {"conditions": [ready], "volumesInUse": in_use}}))
                .expect("a node")
        };
        let local = attachment(&volume("ReadWriteOnce"), "a");
        let remote = attachment(&volume("ReadWriteOnce"), "b");
        let mut foreign = VolumeAttachment::clone(&local);
        foreign.metadata.name = Some("by-hand".to_owned());
        let (idle_node, mounted_node) = (node(&[], "True"), node(&["kubernetes.io/csi/d^h"], "True"));
        let lost = node(&["kubernetes.io/csi/d^h"], "Unknown");
        // Without a transition time the force-detach timeout never expires, so only the taint can cause the detach.
        let mut out_of_service = lost.clone();
        out_of_service
            .status
            .iter_mut()
            .flat_map(|status| status.conditions.iter_mut().flatten())
            .for_each(|condition| condition.last_transition_time = None);
        let taint = json!({"key": "node.kubernetes.io/out-of-service", "effect": "NoExecute"});
        out_of_service.spec = Some(from_value(json!({"taints": [taint]})).expect("a spec"));
        for (case, mode, node, is_desired, attachments, expected) in [
            ("a needed volume is attached", "ReadWriteOnce", Some(&idle_node), true, vec![], "create"),
            ("an existing attachment is kept", "ReadWriteOnce", Some(&idle_node), true, vec![local.clone()], ""),
            ("attached to another node", "ReadWriteOnce", Some(&idle_node), true, vec![remote.clone()], ""),
            ("multi-attach is allowed", "ReadWriteMany", Some(&idle_node), true, vec![remote.clone()], "create"),
            ("an unused volume is detached", "ReadWriteOnce", Some(&idle_node), false, vec![local.clone()], "delete"),
            ("it is still mounted", "ReadWriteOnce", Some(&mounted_node), false, vec![local.clone()], ""),
            ("the node is lost", "ReadWriteOnce", Some(&lost), false, vec![local.clone()], "delete"),
            (
                "the node is out of service",
                "ReadWriteOnce",
                Some(&out_of_service),
                false,
                vec![local.clone()],
                "delete",
            ),
            ("the node is gone", "ReadWriteOnce", None, false, vec![local], "delete"),
            ("created by another client", "ReadWriteOnce", Some(&idle_node), false, vec![Arc::new(foreign)], ""),
        ] {
            let desired_volumes: Vec<_> = is_desired.then(|| (volume(mode), pod.clone())).into_iter().collect();
            let input = Input {
                name: "a",
                node,
                desired_volumes: &desired_volumes,
                attachments: &attachments,
                started: at(0),
                now: at(3600),
            };
            let plan = plan(&input);
            let actions = plan.writes().map(|write| match write.action {
                Action::Create { .. } => "create",
                Action::Delete { .. } => "delete",
                _ => "another",
            });
            assert_eq!(actions.collect::<Vec<_>>().join(" "), expected, "{case}");
        }
    }

    #[test]
    fn forced_detach_counts_from_the_controller_start_at_the_earliest() {
        let ready = json!({"type": "Ready", "status": "Unknown", "lastTransitionTime": "1970-01-01T00:00:00Z"});
        let status = json!({"conditions": [ready], "volumesInUse": ["kubernetes.io/csi/d^h"]});
        let node: Node = from_value(json!({"status": status})).expect("a node");
        let attachments = [attachment(&volume("ReadWriteOnce"), "a")];
        for (started, detached) in [(3590, 0), (3000, 1)] {
            let (started, now) = (at(started), at(3600));
            let input =
                Input { name: "a", node: Some(&node), desired_volumes: &[], attachments: &attachments, started, now };
            assert_eq!(plan(&input).writes().count(), detached, "{started}");
        }
    }

    #[test]
    fn attachment_fails_with_an_error_or_a_timeout() {
        let mut pending = VolumeAttachment::default();
        pending.metadata.creation_timestamp = from_value(json!(at(0).to_string())).unwrap();
        assert_eq!([119, 121].map(|seconds| attach_failure(&pending, at(seconds)).is_some()), [false, true]);
        pending.status = from_value(json!({"attached": false, "attachError": {"message": "no disk"}})).unwrap();
        assert_eq!(attach_failure(&pending, at(0)).as_deref(), Some("no disk"));
    }
}
