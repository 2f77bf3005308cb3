//! The state of the host's Linux security modules.

use super::{apparmor, selinux};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SecurityModules {
    pub apparmor: apparmor::Status,
    pub selinux: selinux::Mode,
}

impl SecurityModules {
    pub fn detect() -> SecurityModules {
        SecurityModules { apparmor: apparmor::status(), selinux: selinux::mode() }
    }
}
