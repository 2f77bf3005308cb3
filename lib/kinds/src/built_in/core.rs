//! The core API group.

pub(crate) mod binding;
pub(crate) mod component_status;
pub(crate) mod config_map;
pub(crate) mod endpoints;
pub(crate) mod event;
pub(crate) mod limit_range;
pub(crate) mod namespace;
pub(crate) mod node;
pub mod persistent_volume;
pub mod persistent_volume_claim;
pub mod pod;
pub(crate) mod pod_template;
pub(crate) mod replication_controller;
pub(crate) mod resource_names;
pub(crate) mod resource_quota;
pub mod secret;
pub mod service;
pub(crate) mod service_account;
pub(crate) mod volume_source;
