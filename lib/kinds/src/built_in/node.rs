//! The `node.k8s.io` API group.

pub mod runtime_class;
