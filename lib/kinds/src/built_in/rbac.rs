//! The `rbac.authorization.k8s.io` API group.

pub mod role;
pub mod role_binding;
