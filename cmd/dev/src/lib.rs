//! The engine of `minik8s dev`. A cluster's files are in `machine::dev`, since other commands need them too.
//!
//! - [`instance`]: the ports and ranges of a named cluster; [`detach`]: the background process; [`manage`]: list and
//!   stop
//! - [`isolation`]: the namespaces of a rootless cluster or a clone; [`host_services`]: what they reach on the host
//! - [`ports`], [`mounts`]: the host's ports and paths that lead into the nodes
//! - [`worker`], [`supervisor`], [`readiness`], [`node_control`]: further nodes; [`restart`]: `dev start`
//! - `registry`, [`registry_hosting`]: the image registry; [`registries`]: the mirrors of other registries
//! - [`saved`]: saved clusters and their clones

pub mod detach;
mod host_services;
pub mod instance;
pub mod isolation;
pub mod manage;
mod migrate;
pub mod mounts;
pub mod node_control;
pub mod ports;
pub mod readiness;
pub mod registries;
mod registry;
pub mod registry_hosting;
pub mod restart;
pub mod saved;
pub mod supervisor;
pub mod worker;
