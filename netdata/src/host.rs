//! The host's links, listening ports, local clients, routes and sysctls.

pub(crate) mod forwarding;
pub mod kernel_route;
pub mod listeners;
pub mod local_client;
pub mod monitor;
pub mod offline_address;
pub mod sysctl;
