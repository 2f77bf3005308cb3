//! Container roles and restart policies, derived from the spec alone. Pure.

use api::pod::is_sidecar;
use k8s_openapi::api::core::v1::{Container, ContainerRestartRule, Pod};

use crate::podenv::ephemeral_containers;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    Init,
    /// An init container that stays: `restartPolicy: Always`.
    Sidecar,
    Main,
    /// A debug container: runs once, and nothing depends on it.
    Ephemeral,
}

impl Role {
    /// Whether it starts before the main containers.
    pub fn is_init(self) -> bool {
        matches!(self, Role::Init | Role::Sidecar)
    }
}

/// A container of the spec with its role.
#[derive(Clone, Copy, Debug)]
pub struct PodContainer<'a> {
    pub spec: &'a Container,
    pub role: Role,
}

impl<'a> PodContainer<'a> {
    pub fn name(&self) -> &'a str {
        &self.spec.name
    }
}

pub(super) fn image_of(pod: &Pod, container: &str) -> Option<String> {
    pod_containers(pod).into_iter().find(|c| c.name() == container).and_then(|c| c.spec.image.clone())
}

/// The pod's containers in starting order.
pub fn pod_containers(pod: &Pod) -> Vec<PodContainer<'_>> {
    let Some(spec) = &pod.spec else { return Vec::new() };
    let init = spec.init_containers.iter().flatten().map(|c| PodContainer {
        spec: c,
        role: if is_sidecar(c.restart_policy.as_deref()) { Role::Sidecar } else { Role::Init },
    });
    // The pod manager, through `ephemeral_containers::merged`, has appended the ephemeral containers to
    // `spec.containers`.
    let role =
        |c: &Container| if ephemeral_containers::find(spec, &c.name).is_some() { Role::Ephemeral } else { Role::Main };
    init.chain(spec.containers.iter().map(|c| PodContainer { spec: c, role: role(c) })).collect()
}

/// Returns the first restart rule that matches exit `code`.
pub(super) fn matching_restart_rule(container: PodContainer<'_>, code: i32) -> Option<&ContainerRestartRule> {
    container.spec.restart_policy_rules.iter().flatten().find(|rule| {
        let codes = rule.exit_codes.as_ref();
        codes.is_some_and(|codes| codes.values.iter().flatten().any(|it| *it == code) == (codes.operator == "In"))
    })
}

pub(super) fn restart_policy<'a>(pod: &'a Pod, container: PodContainer<'a>) -> &'a str {
    let pod_policy = pod.spec.as_ref().and_then(|s| s.restart_policy.as_deref());
    container.spec.restart_policy.as_deref().or(pod_policy).unwrap_or("Always")
}

/// Whether a container that exited with `code` is to be started again.
pub(super) fn should_restart(pod: &Pod, container: PodContainer<'_>, code: i32) -> bool {
    // Every rule action restarts the container, alone or with the others.
    let has_rule = matching_restart_rule(container, code).is_some();
    let policy = match container.role {
        Role::Sidecar => return true,
        Role::Ephemeral => return false,
        Role::Init if code == 0 => return false,
        Role::Init | Role::Main if has_rule => return true,
        Role::Init | Role::Main => restart_policy(pod, container),
    };
    match policy {
        "Never" => false,
        "OnFailure" => code != 0,
        // `Always`, the default.
        _ => true,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn rules_of_a_container_come_before_its_policy() {
        let rule = |operator: &str, codes: &[i32]| json!({"action": "Restart", "exitCodes": {"operator": operator, "values": codes}});
        for (policy, rules, code, expected) in [
            ("Never", vec![rule("In", &[42])], 42, true),
            ("Never", vec![rule("In", &[42])], 1, false),
            ("Never", vec![rule("In", &[42]), rule("NotIn", &[0, 1])], 2, true),
            ("OnFailure", vec![rule("In", &[42])], 1, true),
            ("Never", vec![], 42, false),
        ] {
            let container = json!({"name": "c", "restartPolicy": policy, "restartPolicyRules": rules});
            let pod = json!({"metadata": {"name": "p"}, "spec": {"containers": [container]}});
            let pod: Pod = serde_json::from_value(pod).expect("a pod");
            assert_eq!(should_restart(&pod, pod_containers(&pod)[0], code), expected, "{policy} {rules:?} {code}");
        }
    }
}
