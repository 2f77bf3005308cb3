//! Merges a container's security context with the pod's. Pure.

use client::object;
use host::{paths::Paths, util::pod_object::containers};
use k8s_openapi::api::core::v1::{AppArmorProfile, Container, Pod, PodSecurityContext, PodSpec, SecurityContext};
use runtime::{AppArmor, GroupsPolicy, Seccomp, Security, UserSpec};

use crate::podenv::env::ConfigError;

/// The container's name follows.
const APPARMOR_ANNOTATION_PREFIX: &str = "container.apparmor.security.beta.kubernetes.io/";
/// The SELinux type of unconfined containers, which storage and network drivers ask for.
const UNCONFINED_SELINUX_TYPE: &str = "spc_t";

pub(crate) fn user(spec: &PodSpec, container: &Container) -> UserSpec {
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

pub(super) fn security(pod: &Pod, container: &Container, paths: &Paths) -> Result<Security, ConfigError> {
    let none = SecurityContext::default();
    let container_context = container.security_context.as_ref().unwrap_or(&none);
    let pod_context = pod_context(pod);
    let privileged = container_context.privileged.unwrap_or(false);
    let profile =
        container_context.seccomp_profile.as_ref().or_else(|| pod_context.and_then(|s| s.seccomp_profile.as_ref()));
    let seccomp = match profile.map(|p| p.type_.as_str()) {
        _ if privileged => Seccomp::Unconfined,
        None => Seccomp::Unspecified,
        Some("RuntimeDefault") => Seccomp::RuntimeDefault,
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
        apparmor: apparmor(pod, container),
        needs_selinux_label: needs_selinux_label(pod, container),
        unmasked_proc: container_context.proc_mount.as_deref() == Some("Unmasked"),
    })
}

/// Whether the pod or one of its containers names an AppArmor profile other than `Unconfined`.
pub fn requires_apparmor(pod: &Pod) -> bool {
    pod_apparmor(pod).is_required() || pod.spec.iter().flat_map(containers).any(|it| apparmor(pod, it).is_required())
}

/// Returns a container's profile: that of its field, or else of its annotation, or else of the pod. The API server
/// copies annotations into fields, but not for static pods, and a stored pod may have only the annotation.
fn apparmor(pod: &Pod, container: &Container) -> AppArmor {
    if let Some(profile) = container.security_context.as_ref().and_then(|s| s.app_armor_profile.as_ref()) {
        return apparmor_field(profile);
    }
    match object::annotation(pod, &format!("{APPARMOR_ANNOTATION_PREFIX}{}", container.name)) {
        Some("runtime/default") => AppArmor::RuntimeDefault,
        Some("unconfined") => AppArmor::Unconfined,
        other => match other.and_then(|value| value.strip_prefix("localhost/")) {
            Some(name) => AppArmor::Localhost(name.to_owned()),
            None => pod_apparmor(pod),
        },
    }
}

fn pod_apparmor(pod: &Pod) -> AppArmor {
    pod_context(pod).and_then(|s| s.app_armor_profile.as_ref()).map(apparmor_field).unwrap_or_default()
}

fn apparmor_field(profile: &AppArmorProfile) -> AppArmor {
    match profile.type_.as_str() {
        "Unconfined" => AppArmor::Unconfined,
        "Localhost" => AppArmor::Localhost(profile.localhost_profile.clone().unwrap_or_default()),
        _ => AppArmor::RuntimeDefault,
    }
}

/// Whether a container's `seLinuxOptions`, or else the pod's, ask for a label that confines it. As under containerd, a
/// privileged container gets no label.
pub fn needs_selinux_label(pod: &Pod, container: &Container) -> bool {
    let context = container.security_context.as_ref();
    let options = context.and_then(|s| s.se_linux_options.as_ref());
    let Some(options) = options.or_else(|| pod_context(pod)?.se_linux_options.as_ref()) else { return false };
    let parts = [&options.user, &options.role, &options.type_, &options.level];
    parts.into_iter().flatten().any(|part| !part.is_empty())
        && options.type_.as_deref() != Some(UNCONFINED_SELINUX_TYPE)
        && context.and_then(|s| s.privileged) != Some(true)
}

fn pod_context(pod: &Pod) -> Option<&PodSecurityContext> {
    pod.spec.as_ref()?.security_context.as_ref()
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

    #[test]
    fn apparmor_field_wins_over_annotation_and_annotation_over_pod() {
        let field = |name: &str| json!({"appArmorProfile": {"type": "Localhost", "localhostProfile": name}});
        let localhost = |name: &str| AppArmor::Localhost(name.to_owned());
        for (own, annotation, pods, expected) in [
            (json!({}), "", json!({}), AppArmor::Unspecified),
            (json!({}), "", field("pod"), localhost("pod")),
            (json!({}), "localhost/a/b", field("pod"), localhost("a/b")),
            (json!({}), "unconfined", field("pod"), AppArmor::Unconfined),
            (json!({}), "runtime/default", json!({}), AppArmor::RuntimeDefault),
            (field("own"), "unconfined", field("pod"), localhost("own")),
        ] {
            let (_, container) = build_specs(json!({
                "metadata": {"annotations": {"container.apparmor.security.beta.kubernetes.io/c": annotation}},
                "spec": {"securityContext": pods, "containers": [{"name": "c", "securityContext": own}]},
            }));
            assert_eq!(container.security.apparmor, expected);
        }
    }

    #[test]
    fn only_confining_selinux_options_need_a_label() {
        let level = json!({"seLinuxOptions": {"level": "s0:c1,c2"}});
        for (own, pods, expected) in [
            (json!({}), json!({}), false),
            (json!({}), json!({"seLinuxOptions": {"type": ""}}), false),
            (json!({}), level.clone(), true),
            (level.clone(), json!({}), true),
            (json!({"seLinuxOptions": {"type": "spc_t", "level": "s0"}}), level.clone(), false),
            (json!({"privileged": true}), level, false),
        ] {
            let spec = json!({"securityContext": pods, "containers": [{"name": "c", "securityContext": own}]});
            assert_eq!(build_specs(json!({"spec": spec})).1.security.needs_selinux_label, expected, "{spec}");
        }
    }
}
