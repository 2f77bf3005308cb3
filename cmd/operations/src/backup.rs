//! Encrypted, incremental backups of the store and the local volumes.
//!
//! - [`create`], [`restore`]: the entry points; [`schedule`]: a server's scheduled backups
//! - `manifest`: what a backup contains; `grouping`: which volumes are captured together
//! - `capture`: saves each group, or records why not; `hook_admission`: submits its hooks to admission
//! - [`repository`]: where backups are; `entries`: the files of volumes in the repository; `holes`: sparse files
//! - `shared_writer`: the backup in progress; `destination`: whether it may create its repository

mod capture;
pub mod create;
pub mod destination;
pub mod entries;
pub mod grouping;
pub mod holes;
pub mod hook_admission;
pub mod manifest;
pub mod repository;
pub mod restore;
pub mod schedule;
mod shared_writer;
