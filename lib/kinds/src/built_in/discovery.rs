//! The `discovery.k8s.io` API group.

pub mod endpoint_slice;
