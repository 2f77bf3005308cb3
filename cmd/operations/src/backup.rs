//! Encrypted, incremental backups of the store, the volumes, and the nodes' own files.
//!
//! - [`create`], [`restore`]: the entry points; [`schedule`]: a server's scheduled backups
//! - [`browse`]: looks into a backup; [`delete`]: deletes backups; [`passphrase`]: changes the passphrase
//! - `manifest`: what a backup contains; `grouping`: which volumes are captured together
//! - `external`: volumes that are not of the local provisioner; `node_dirs`: images, manifests and static pods
//! - `server_dirs`: the manifests of servers without a node; `objects`: the objects of the namespaces
//! - `keys`: the latest keys and revocations, which a restore of any backup takes
//! - `rewritten`: what restic has taken out of a backup
//! - `capture`: saves each group, or records why not; `hook_admission`: submits its hooks to admission
//! - [`repository`]: where backups are; `entries`: the files of volumes in the repository; `holes`: sparse files
//! - `shared_writer`: the backup in progress; `destination`: whether it may create its repository

pub mod browse;
mod capture;
pub mod create;
pub mod delete;
pub mod destination;
pub mod entries;
mod external;
pub mod grouping;
pub mod holes;
pub mod hook_admission;
mod keys;
pub mod manifest;
mod node_dirs;
mod objects;
pub mod passphrase;
pub mod repository;
pub mod restore;
mod rewritten;
pub mod schedule;
mod server_dirs;
mod shared_writer;
