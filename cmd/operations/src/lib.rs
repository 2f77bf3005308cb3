//! The operations on a cluster.

pub mod backup;
pub mod certificate;
pub mod check;
pub mod cluster;
pub mod diagnosis;
pub mod drain;
pub mod eviction;
pub mod interrupt;
pub mod local_volume;
pub mod migration;
pub mod node_client;
pub mod s3;
pub mod snapshot;
pub mod status;
pub mod token;
pub mod trace;
pub mod uninstall;
pub mod upgrade;
pub mod volume;
