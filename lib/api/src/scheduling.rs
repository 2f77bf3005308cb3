//! Scheduling rules that the scheduler, the controllers and the node share.

pub mod declared_features;
pub mod extended_resources;
pub mod host_port;
pub mod node_affinity;
pub mod pod_requests;
pub mod taint;
