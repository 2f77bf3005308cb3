//! Records Events for pods, containers, PVCs and the node.

use client::{
    Key,
    events::{EventNote, Recorder},
};
use k8s_openapi::api::core::v1::{ObjectReference, Pod, PodSpec};

use crate::podenv::ephemeral_containers;

/// Messages quote a pod's spec, such as a probe's expanded command, and the recorder keeps thousands of them.
const MAX_MESSAGE_BYTES: usize = 4096;

/// A handle for recording. Cheap to clone, and it never waits.
#[derive(Clone)]
pub struct Events {
    recorder: Recorder,
}

impl Events {
    pub fn new(recorder: Recorder) -> Events {
        Events { recorder }
    }

    /// Records an event for a pod or one of its containers.
    pub fn pod(&self, pod: &Pod, container: Option<&str>, mut note: EventNote) {
        note.message = truncated(&note.message, MAX_MESSAGE_BYTES).to_owned();
        self.recorder.record("kubelet", pod_reference(pod, container), note);
    }

    /// Records an event for a PersistentVolumeClaim.
    pub fn claim(&self, claim: &Key, uid: &str, note: EventNote) {
        let involved_object = ObjectReference {
            api_version: Some("v1".to_owned()),
            kind: Some("PersistentVolumeClaim".to_owned()),
            namespace: Some(claim.namespace.clone()),
            name: Some(claim.name.clone()),
            uid: Some(uid.to_owned()),
            ..ObjectReference::default()
        };
        self.recorder.record("kubelet", involved_object, note);
    }

    /// Records an event for this node.
    pub fn node(&self, name: &str, note: EventNote) {
        let (kind, name) = (Some("Node".to_owned()), Some(name.to_owned()));
        // `kubectl describe node` expects the node's name as the UID.
        let involved_object = ObjectReference { kind, uid: name.clone(), name, ..ObjectReference::default() };
        self.recorder.record("kubelet", involved_object, note);
    }
}

/// Returns the longest prefix of `text` of at most `max_bytes` bytes.
pub(crate) fn truncated(text: &str, max_bytes: usize) -> &str {
    &text[..text.floor_char_boundary(max_bytes)]
}

fn pod_reference(pod: &Pod, container: Option<&str>) -> ObjectReference {
    let meta = &pod.metadata;
    let field = container.map(|name| {
        let is_init = |spec: &PodSpec| spec.init_containers.iter().flatten().any(|c| c.name == *name);
        let list = match &pod.spec {
            Some(spec) if is_init(spec) => "initContainers",
            Some(spec) if ephemeral_containers::find(spec, name).is_some() => "ephemeralContainers",
            _ => "containers",
        };
        format!("spec.{list}{{{name}}}")
    });
    ObjectReference {
        api_version: Some("v1".to_owned()),
        kind: Some("Pod".to_owned()),
        namespace: meta.namespace.clone(),
        name: meta.name.clone(),
        uid: meta.uid.clone(),
        resource_version: meta.resource_version.clone(),
        field_path: field,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn events_point_at_the_container() {
        let value = serde_json::json!({
            "metadata": {"name": "p", "namespace": "ns", "uid": "u"},
            "spec": {"containers": [{"name": "main"}], "initContainers": [{"name": "prepare"}],
                "ephemeralContainers": [{"name": "debugger"}]},
        });
        let pod: Pod = serde_json::from_value(value).expect("a pod");
        let table = [
            (Some("main"), Some("spec.containers{main}")),
            (Some("prepare"), Some("spec.initContainers{prepare}")),
            (Some("debugger"), Some("spec.ephemeralContainers{debugger}")),
            (None, None),
        ];
        for (container, path) in table {
            assert_eq!(pod_reference(&pod, container).field_path.as_deref(), path);
        }
    }
}
