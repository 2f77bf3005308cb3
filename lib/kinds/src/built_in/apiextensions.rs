//! The `apiextensions.k8s.io` API group.

pub mod custom_resource_definition;
