//! The parts of a security context that the runtime enforces.

use std::path::PathBuf;

/// `supplementalGroupsPolicy`: whether the image's /etc/group adds to the pod's groups.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum GroupsPolicy {
    #[default]
    Merge,
    Strict,
}

/// The user and groups of the container's processes. Fields that are `None` come from the image.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct UserSpec {
    pub uid: Option<i64>,
    pub gid: Option<i64>,
    /// Added to the groups the image's /etc/group gives that user.
    pub supplemental_groups: Vec<u32>,
    pub groups: GroupsPolicy,
    /// Refuse to create a container whose processes would run as uid 0.
    pub run_as_non_root: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Seccomp {
    /// The default profile if the kernel has seccomp, unless the node has `--seccomp-default=false`.
    #[default]
    Unspecified,
    RuntimeDefault,
    Unconfined,
    /// A file of the node's, in the form of the OCI runtime specification's `linux.seccomp`.
    Profile(PathBuf),
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum AppArmor {
    /// The default profile if the host has AppArmor.
    #[default]
    Unspecified,
    RuntimeDefault,
    Unconfined,
    /// The name of a profile that is loaded on the node.
    Localhost(String),
}

impl AppArmor {
    /// Whether the container must not run on a host without AppArmor.
    pub fn is_required(&self) -> bool {
        matches!(self, AppArmor::RuntimeDefault | AppArmor::Localhost(_))
    }
}

/// The security context, as far as the runtime enforces it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Security {
    pub privileged: bool,
    /// Names with or without `CAP_`; `ALL` means every capability.
    pub capabilities_add: Vec<String>,
    pub capabilities_drop: Vec<String>,
    pub read_only_rootfs: bool,
    /// `allowPrivilegeEscalation: false`.
    pub no_new_privs: bool,
    pub seccomp: Seccomp,
    pub apparmor: AppArmor,
    /// `seLinuxOptions` ask for a label that confines the container.
    pub needs_selinux_label: bool,
    /// Show /proc without masked and read-only paths (`procMount: Unmasked`).
    pub unmasked_proc: bool,
}
