//! Writes a pod's status or final deletion to the API. `status_sync` decides what to write and when.

use std::sync::Arc;

use client::{DeleteOptions, Patch, object};
use k8s_openapi::api::core::v1::{Pod, PodStatus};
use serde_json::{Value, json};

use super::{
    actions::{Outcome, uid},
    allocation::RESIZE_PENDING,
    resize::RESIZE_IN_PROGRESS,
    status_sync::{Write, WriteResult},
};
use crate::context::Context;

/// Sends one write, with a UID precondition so that it cannot hit a re-created pod.
pub async fn send(context: Arc<Context>, pod: Arc<Pod>, write: Write) -> Outcome {
    let (namespace, name) = (object::namespace(&*pod), object::name(&*pod));
    let _permit = context.permits.status_writes.acquire().await;
    let result = match write {
        Write::Status(status) => match status_patch(&pod, &status) {
            Ok(patch) => {
                let written = context.client.patch_status::<Pod>(namespace, name, &patch).await;
                written.map(|pod| Some(Box::new(pod)))
            }
            Err(error) => {
                tracing::error!(pod = uid(&pod), %error, "failed to encode pod status");
                Ok(None)
            }
        },
        Write::Delete => {
            let options = DeleteOptions::uid(uid(&pod)).grace(0);
            match context.client.delete::<Pod>(namespace, name, &options).await {
                // The UID precondition failed, so this pod is gone.
                Err(error) if error.is_conflict() => Ok(None),
                other => other.map(|()| None),
            }
        }
    };
    Outcome::StatusWritten(match result {
        Ok(stored) => WriteResult::Accepted(stored),
        Err(error) if error.is_not_found() => WriteResult::NotFound,
        Err(error) => {
            tracing::debug!(pod = uid(&pod), %error, "failed to update pod status");
            WriteResult::Failed
        }
    })
}

/// Builds a patch of the kubelet-owned fields. Conditions merge by type, so those of other writers are kept. Values
/// that `status` no longer has are cleared.
fn status_patch(pod: &Pod, status: &PodStatus) -> Result<Patch, serde_json::Error> {
    let mut value = object::to_value(status)?;
    if let Some(fields) = value.as_object_mut() {
        for cleared in ["reason", "message", "podIP", "podIPs"] {
            fields.entry(cleared).or_insert(Value::Null);
        }
        // Replace these lists. A strategic merge would keep the addresses that the pod had before.
        for list in ["hostIPs", "podIPs"] {
            if let Some(addresses) = fields.get_mut(list).and_then(Value::as_array_mut) {
                addresses.push(json!({"$patch": "replace"}));
            }
        }
        if let Some(conditions) = fields.get_mut("conditions").and_then(Value::as_array_mut) {
            // Clear the stale reason and message.
            for condition in conditions.iter_mut().filter_map(Value::as_object_mut) {
                for cleared in ["reason", "message"] {
                    condition.entry(cleared).or_insert(Value::Null);
                }
            }
            let is_missing = |kind: &&str| conditions.iter().all(|condition| condition["type"] != *kind);
            let missing: Vec<&str> = [RESIZE_PENDING, RESIZE_IN_PROGRESS].into_iter().filter(is_missing).collect();
            conditions.extend(missing.into_iter().map(|kind| json!({"type": kind, "$patch": "delete"})));
        }
    }
    Ok(Patch::Strategic(json!({"metadata": {"uid": pod.metadata.uid}, "status": value})))
}

#[cfg(test)]
mod tests {
    use api::patch::{self, PatchKind};
    use k8s_openapi::api::core::v1::PodCondition;

    use super::*;

    #[test]
    fn patch_removes_stale_resize_conditions() {
        let condition = |kind: &str| json!({"type": kind, "status": "True"});
        let pod_with_conditions = |kinds: &[&str]| json!({"status": {"conditions": kinds.iter().map(|kind| condition(kind)).collect::<Vec<_>>()}});
        let ready = PodCondition { type_: "Ready".to_owned(), status: "True".to_owned(), ..PodCondition::default() };
        let status = PodStatus { conditions: Some(vec![ready]), ..PodStatus::default() };
        let Ok(Patch::Strategic(patch)) = status_patch(&Pod::default(), &status) else { panic!("a strategic patch") };
        for before in [&["a.example.org/b", RESIZE_IN_PROGRESS, RESIZE_PENDING][..], &["a.example.org/b"]] {
            let after = patch::apply(
                PatchKind::Strategic,
                api::schema::by_kind("v1", "Pod").unwrap(),
                pod_with_conditions(before),
                &patch,
            )
            .unwrap();
            let conditions = after["status"]["conditions"].as_array().unwrap();
            let mut kinds: Vec<&str> = conditions.iter().filter_map(|condition| condition["type"].as_str()).collect();
            kinds.sort_unstable();
            assert_eq!(kinds, ["Ready", "a.example.org/b"]);
        }
    }

    #[test]
    fn patch_clears_stale_fields() {
        let status = |value: &str, address: &str, reason: Option<&str>| -> PodStatus {
            let ready = json!({"type": "Ready", "status": value, "reason": reason, "message": reason});
            let addresses = json!([{"ip": address}]);
            let status = json!({"conditions": [ready], "podIPs": addresses, "hostIPs": addresses});
            serde_json::from_value(status).expect("a status")
        };
        let (before, desired) = (status("False", "10.0.0.1", Some("NodeNotReady")), status("True", "10.0.0.2", None));
        let Ok(Patch::Strategic(patch)) = status_patch(&Pod::default(), &desired) else { panic!("a strategic patch") };
        for stored in [json!({}), json!({"status": before})] {
            let mut after =
                patch::apply(PatchKind::Strategic, api::schema::by_kind("v1", "Pod").unwrap(), stored, &patch).unwrap();
            assert_eq!(after["status"].take(), object::to_value(&desired).unwrap());
        }
    }
}
