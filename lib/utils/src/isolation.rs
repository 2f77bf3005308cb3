//! Whether the node belongs to an isolated development cluster, which has namespaces and a `/run` of its own. Such a
//! node shares the host's other directories and its global sysctls, and must not change them.

use std::{env, ffi::OsString};

/// Set for the processes of an isolated cluster, except its containers.
pub const VARIABLE: &str = "_MINIK8S_ISOLATED";
/// Its value in a rootless cluster. A user namespace alone does not tell, since root has one in an LXC container.
pub const ROOTLESS: &str = "rootless";

pub fn is_isolated() -> bool {
    env::var_os(VARIABLE).is_some()
}

/// Whether the node is isolated, and has only an ordinary user's privileges on the host.
pub fn is_rootless() -> bool {
    env::var_os(VARIABLE).is_some_and(|value| value == ROOTLESS)
}

/// Returns the variable for a child that starts with an empty environment.
pub fn child_environment() -> Option<(&'static str, OsString)> {
    Some((VARIABLE, env::var_os(VARIABLE)?))
}
