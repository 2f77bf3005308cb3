//! Joins the node to a cluster, and maintains its credentials, Lease and Node status.

pub mod bootstrap;
pub mod cert_metrics;
pub mod cert_rotation;
pub(crate) mod credentials;
pub mod labels;
pub mod lease;
mod node_events;
pub mod node_id;
pub(crate) mod node_ip;
pub mod node_status;
pub(crate) mod program_ports;
pub mod server_list;
pub(crate) mod server_search;
pub mod source_address;
pub mod trust;
