//! The files and processes of minik8s on one machine.
//!
//! - [`paths`], [`data_dir`], [`key_dir`], [`next_start`], [`rollback`], [`volumes`]: data directories and their files
//! - [`install`], [`kubeconfig`]: the installed service, and users' kubeconfigs
//! - [`dev`]: the state and the processes of development clusters
//! - [`release`], [`updater`], [`version`]: signed releases, and this machine's part of an upgrade
//! - [`signals`], [`sd_notify`], [`loopback_http`]: what a long-running process needs

pub mod data_dir;
pub mod dev;
pub mod install;
pub mod key_dir;
pub mod kubeconfig;
pub mod loopback_http;
mod migrate;
pub mod next_start;
pub mod paths;
pub mod release;
pub mod rollback;
pub mod sd_notify;
pub mod signals;
pub mod updater;
pub mod version;
pub mod volumes;
