//! `minik8s backup`: encrypted, incremental backups of the store and the local volumes.
//!
//! - [`create`], `restore`, `inspect`: the subcommands; [`schedule`]: a server's scheduled backups
//! - `manifest`: what a backup contains; `grouping`: which volumes are captured together
//! - `capture`: saves each group, or records why not; `hook_admission`: submits its hooks to admission
//! - `node_client`: transfers to and from nodes; `entries`: their files in the repository; `holes`: sparse files
//! - `shared_writer`: the backup in progress; `destination`: whether it may create its repository
//! - [`transfer`]: copies a volume from node to node, for `minik8s volume move`

mod capture;
pub mod create;
pub mod destination;
pub mod entries;
pub mod grouping;
pub mod holes;
pub mod hook_admission;
pub mod manifest;
pub mod restore;
pub mod schedule;
mod shared_writer;
