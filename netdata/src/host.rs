//! The host's links, listening ports, local clients and sysctls.

pub mod listeners;
pub mod local_client;
pub mod monitor;
pub mod offline_address;
pub mod sysctl;
pub mod user_namespace;
