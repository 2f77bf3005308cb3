//! Merges a container's security context with the pod's. Pure.

use k8s_openapi::api::core::v1::{Container, PodSpec, SecurityContext};

use crate::{
    paths::Paths,
    podenv::env::ConfigError,
    runtime::{GroupsPolicy, Seccomp, Security, UserSpec},
};

pub(super) fn user(spec: &PodSpec, container: &Container) -> UserSpec {
    let (container_context, pod_context) = (container.security_context.as_ref(), spec.security_context.as_ref());
    let groups = pod_context.iter().flat_map(|s| s.supplemental_groups.iter().flatten().chain(s.fs_group.as_ref()));
    UserSpec {
        uid: container_context.and_then(|s| s.run_as_user).or(pod_context.and_then(|s| s.run_as_user)),
        gid: container_context.and_then(|s| s.run_as_group).or(pod_context.and_then(|s| s.run_as_group)),
        supplemental_groups: groups.filter_map(|g| u32::try_from(*g).ok()).collect(),
        groups: match pod_context.and_then(|s| s.supplemental_groups_policy.as_deref()) {
            Some("Strict") => GroupsPolicy::Strict,
            Some(_) | None => GroupsPolicy::Merge,
        },
        run_as_non_root: container_context
            .and_then(|s| s.run_as_non_root)
            .or(pod_context.and_then(|s| s.run_as_non_root))
            .unwrap_or(false),
    }
}

pub(super) fn security(spec: &PodSpec, container: &Container, paths: &Paths) -> Result<Security, ConfigError> {
    let none = SecurityContext::default();
    let container_context = container.security_context.as_ref().unwrap_or(&none);
    let pod_context = spec.security_context.as_ref();
    let privileged = container_context.privileged.unwrap_or(false);
    let profile =
        container_context.seccomp_profile.as_ref().or_else(|| pod_context.and_then(|s| s.seccomp_profile.as_ref()));
    let seccomp = match profile.map(|p| p.type_.as_str()) {
        _ if privileged => Seccomp::Unconfined,
        // Without a profile, behave like a kubelet with `--seccomp-default`.
        None | Some("RuntimeDefault") => Seccomp::RuntimeDefault,
        Some("Unconfined") => Seccomp::Unconfined,
        Some("Localhost") => {
            let name = profile.and_then(|p| p.localhost_profile.as_deref()).unwrap_or_default();
            Seccomp::Profile(paths.seccomp_profile(name).map_err(|error| ConfigError(error.to_string()))?)
        }
        Some(other) => return Err(ConfigError(format!("seccomp profiles of type {other} are not supported"))),
    };
    let capabilities = container_context.capabilities.clone().unwrap_or_default();
    Ok(Security {
        privileged,
        capabilities_add: capabilities.add.unwrap_or_default(),
        capabilities_drop: capabilities.drop.unwrap_or_default(),
        read_only_rootfs: container_context.read_only_root_filesystem.unwrap_or(false),
        no_new_privs: container_context.allow_privilege_escalation == Some(false),
        seccomp,
        unmasked_proc: container_context.proc_mount.as_deref() == Some("Unmasked"),
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::pod::spec::tests::build_specs;

    #[test]
    fn security_context_of_container_wins_over_the_pods() {
        let (sandbox, container) = build_specs(json!({"metadata": {"name": "p"}, "spec": {
            "securityContext": {"runAsUser": 1000, "runAsGroup": 2000, "fsGroup": 3000, "supplementalGroups": [4000],
                "runAsNonRoot": true, "supplementalGroupsPolicy": "Strict", "sysctls": [{"name": "net.core.somaxconn", "value": "64"}]},
            "containers": [{"name": "c", "command": ["$(HOME)", "$$x"], "securityContext": {
                "runAsUser": 7, "allowPrivilegeEscalation": false, "readOnlyRootFilesystem": true,
                "capabilities": {"drop": ["ALL"]},
                "seccompProfile": {"type": "Localhost", "localhostProfile": "web.json"},
            }}],
        }}));
        let user = UserSpec {
            uid: Some(7),
            gid: Some(2000),
            supplemental_groups: vec![4000, 3000],
            groups: GroupsPolicy::Strict,
            run_as_non_root: true,
        };
        assert_eq!(container.user, user);
        assert!(container.security.no_new_privs && container.security.read_only_rootfs);
        assert_eq!(container.security.capabilities_drop, ["ALL"]);
        assert_eq!(container.security.seccomp, Seccomp::Profile("/data/agent/kubelet/seccomp/web.json".into()));
        assert_eq!(container.command, ["$(HOME)", "$x"]);
        assert_eq!(sandbox.sysctls["net.core.somaxconn"], "64");
    }
}
