//! The `flowcontrol.apiserver.k8s.io` API group.

pub mod flow_schema;
pub mod priority_level_configuration;
