//! Ephemeral containers, as added by `kubectl debug`.

use std::sync::Arc;

use k8s_openapi::api::core::v1::{Container, EphemeralContainer, Pod, PodSpec};

/// Returns the pod with its ephemeral containers appended to `containers`.
pub fn merged(pod: Arc<Pod>) -> Arc<Pod> {
    let is_missing = |spec: &PodSpec, new: &EphemeralContainer| spec.containers.iter().all(|c| c.name != new.name);
    let missing = |spec: &PodSpec| -> Vec<Container> {
        spec.ephemeral_containers.iter().flatten().filter(|new| is_missing(spec, new)).map(container).collect()
    };
    let missing = pod.spec.as_ref().map(missing).unwrap_or_default();
    if missing.is_empty() {
        return pod;
    }
    let mut pod = Arc::unwrap_or_clone(pod);
    pod.spec.iter_mut().for_each(|spec| spec.containers.extend(missing.iter().cloned()));
    Arc::new(pod)
}

/// Converts an ephemeral container, which has no ports, probes or resources.
fn container(ephemeral: &EphemeralContainer) -> Container {
    let ephemeral = ephemeral.clone();
    Container {
        name: ephemeral.name,
        image: ephemeral.image,
        image_pull_policy: ephemeral.image_pull_policy,
        command: ephemeral.command,
        args: ephemeral.args,
        working_dir: ephemeral.working_dir,
        env: ephemeral.env,
        env_from: ephemeral.env_from,
        volume_mounts: ephemeral.volume_mounts,
        volume_devices: ephemeral.volume_devices,
        security_context: ephemeral.security_context,
        stdin: ephemeral.stdin,
        stdin_once: ephemeral.stdin_once,
        tty: ephemeral.tty,
        termination_message_path: ephemeral.termination_message_path,
        termination_message_policy: ephemeral.termination_message_policy,
        ..Container::default()
    }
}

/// Finds an ephemeral container by name.
pub fn find<'a>(spec: &'a PodSpec, name: &str) -> Option<&'a EphemeralContainer> {
    spec.ephemeral_containers.iter().flatten().find(|container| container.name == name)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn appends_ephemeral_containers_once() {
        let pod =
            json!({"spec": {"containers": [{"name": "c"}], "ephemeralContainers": [{"name": "e", "image": "i"}]}});
        let pod: Pod = serde_json::from_value(pod).expect("a pod");
        let once = merged(Arc::new(pod));
        let names = |pod: &Pod| -> Vec<String> {
            pod.spec.iter().flat_map(|spec| &spec.containers).map(|c| c.name.clone()).collect()
        };
        assert_eq!(names(&once), ["c", "e"]);
        assert_eq!(once.spec.as_ref().expect("a spec").containers[1].image.as_deref(), Some("i"));
        assert_eq!(names(&merged(once)), ["c", "e"]);
    }
}
