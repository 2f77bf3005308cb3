//! Finds the container and the log file that a user means. Pure.

use std::path::PathBuf;

use super::{ContainerSummary, PodSummary, State};

/// A shorter prefix of an ID is more likely a mistyped name.
const MIN_ID_PREFIX: usize = 3;

/// A container as the command line names it.
#[derive(Clone, Copy, Debug)]
pub struct Target<'a> {
    /// `NAME`, `pod/NAME`, `NAMESPACE/NAME`, or the start of a container's ID.
    pub name: &'a str,
    pub namespace: Option<&'a str>,
    pub container: Option<&'a str>,
}

/// Finds a container in `pods`, which are ordered by namespace, name and age. Without a namespace, a pod in `default`
/// is preferred, as by kubectl.
pub fn container<'a>(
    pods: &'a [PodSummary],
    target: Target<'_>,
) -> Result<(&'a PodSummary, &'a ContainerSummary), String> {
    let (namespace, name) = match target.name.split_once('/') {
        None => (target.namespace, target.name),
        Some(("pod" | "pods" | "po", name)) => (target.namespace, name),
        Some((namespace, _)) if target.namespace.is_some_and(|flag| flag != namespace) => {
            return Err(format!("{:?} and --namespace name different namespaces", target.name));
        }
        Some((namespace, name)) => (Some(namespace), name),
    };
    let in_scope = || pods.iter().filter(move |pod| namespace.is_none_or(|namespace| pod.namespace == namespace));
    let named: Vec<&PodSummary> = in_scope().filter(|pod| pod.name == name).collect();
    // A deleted pod may still be terminating beside its successor, which comes last.
    let (pod, default) = match (named.iter().rfind(|pod| pod.namespace == "default"), named.last()) {
        (Some(pod), _) => (*pod, &pod.default_container),
        (None, Some(pod)) if pod.namespace == named[0].namespace => (*pod, &pod.default_container),
        (None, Some(_)) => {
            let namespaces: Vec<&str> = named.iter().map(|pod| pod.namespace.as_str()).collect();
            return Err(format!("pod {name:?} is in the namespaces {}: choose one with -n", namespaces.join(", ")));
        }
        (None, None) => {
            let has_id = |it: &ContainerSummary| it.id.as_ref().is_some_and(|id| id.starts_with(name));
            let all = in_scope().flat_map(|pod| pod.containers.iter().map(move |container| (pod, container)));
            let mut found = all.filter(|(_, container)| name.len() >= MIN_ID_PREFIX && has_id(container));
            match (found.next(), found.next()) {
                (Some((pod, container)), None) => (pod, &container.name),
                (Some(_), Some(_)) => return Err(format!("several container IDs begin with {name}: give more digits")),
                (None, _) => {
                    let place = namespace.map(|namespace| format!(" in namespace {namespace:?}")).unwrap_or_default();
                    return Err(format!("pod {name:?} not found{place} on this node: `minik8s ps -a` lists its pods"));
                }
            }
        }
    };
    let wanted = target.container.unwrap_or(default);
    let container = pod.containers.iter().find(|container| container.name == wanted).ok_or_else(|| {
        let names: Vec<&str> = pod.containers.iter().map(|container| container.name.as_str()).collect();
        format!("container {wanted:?} not found in pod {:?}: choose one of {}", pod.name, names.join(", "))
    })?;
    Ok((pod, container))
}

/// Chooses among a container's log files, which are ordered by attempt.
pub(super) fn log_file(
    pod: &PodSummary,
    container: &ContainerSummary,
    mut attempts: Vec<(u32, PathBuf)>,
    previous: bool,
) -> Result<(u32, PathBuf), String> {
    let subject = format!("container {:?} in pod {:?}", container.name, pod.name);
    if !previous {
        let reason = container.reason.as_deref().unwrap_or("it has not started");
        let cause = container.message.as_ref().map(|message| format!(": {message:?}")).unwrap_or_default();
        return attempts.pop().ok_or_else(|| format!("{subject} has no log: {reason}{cause}"));
    }
    if container.state == State::Waiting && container.exit_code.is_some() {
        // It waits to restart, so the run that has exited is the previous one.
        attempts.retain(|(attempt, _)| *attempt <= container.restart_count);
    } else {
        attempts.pop();
    }
    attempts.pop().ok_or_else(|| format!("previous terminated {subject} not found"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pod(namespace: &str, name: &str, uid: &str) -> PodSummary {
        let container = |name: &str| ContainerSummary {
            name: name.to_owned(),
            id: Some(format!("{uid}{name}")),
            ..ContainerSummary::default()
        };
        let [namespace, name, uid, default_container] = [namespace, name, uid, "main"].map(str::to_owned);
        let containers = vec![container("init"), container("main")];
        PodSummary { namespace, name, uid, default_container, containers, ..PodSummary::default() }
    }

    #[test]
    fn finds_containers_as_kubectl_and_crictl_name_them() {
        let pods = [
            pod("a", "db", "111"),
            pod("a", "job", "222"),
            pod("a", "job", "333"),
            pod("a", "web", "444"),
            pod("b", "db", "555"),
            pod("default", "web", "666"),
        ];
        for (name, namespace, wanted, expected) in [
            ("web", None, None, "666main"),
            ("pod/web", Some("a"), Some("init"), "444init"),
            ("b/db", None, None, "555main"),
            ("job", None, None, "333main"),
            ("222i", None, None, "222init"),
            ("222", None, None, "give more digits"),
            ("db", None, None, "namespaces a, b"),
            ("b/db", Some("a"), None, "different namespaces"),
            ("web", Some("b"), None, "not found in namespace \"b\""),
            ("", None, None, "not found"),
            ("web", None, Some("../x"), "choose one of init, main"),
        ] {
            let found = container(&pods, Target { name, namespace, container: wanted });
            let found = found.map_or_else(|error| error, |(_, container)| container.id.clone().unwrap_or_default());
            assert!(found.contains(expected), "{name}: {found}");
        }
    }

    #[test]
    fn previous_log_of_a_crash_loop_is_its_last_run() {
        for (state, files, previous, expected) in [
            (State::Running, &[2, 3][..], false, Some(3)),
            (State::Running, &[2, 3], true, Some(2)),
            (State::Waiting, &[2, 3], true, Some(3)),
            (State::Terminated, &[3], true, None),
            (State::Waiting, &[], false, None),
        ] {
            let container = ContainerSummary { state, exit_code: Some(1), restart_count: 3, ..Default::default() };
            let attempts = files.iter().map(|attempt| (*attempt, PathBuf::new())).collect();
            let found = log_file(&PodSummary::default(), &container, attempts, previous);
            assert_eq!(found.ok().map(|(attempt, _)| attempt), expected, "{state:?} {files:?} {previous}");
        }
    }
}
