//! The `scheduling.k8s.io` API group.

pub mod priority_class;
