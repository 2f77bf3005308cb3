//! The engine of `minik8s dev`.

pub mod detach;
mod host_services;
pub mod instance;
pub mod isolation;
pub mod manage;
pub mod readiness;
mod registry;
pub mod registry_hosting;
pub mod saved;
pub mod supervisor;
pub mod worker;
