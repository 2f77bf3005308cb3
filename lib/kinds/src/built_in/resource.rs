//! The `resource.k8s.io` API group, for dynamic resource allocation.

pub mod common;
pub mod device_class;
pub mod device_taint_rule;
pub mod resource_claim;
pub mod resource_claim_template;
pub mod resource_slice;
