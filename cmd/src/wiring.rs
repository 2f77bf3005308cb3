//! Builds servers and nodes from flags, and runs them. `server`, `agent`, `dev` and `envtest` share it.

pub mod agent;
pub mod config;
pub mod control_plane;
pub mod credential;
pub mod identity;
pub mod ingress_proxy;
pub mod isolation;
pub mod join;
mod leader_watchdog;
pub mod sd_watchdog;
pub mod stop;
pub mod vip;
