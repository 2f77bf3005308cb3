//! The files and processes of minik8s on one machine.

pub mod data_dir;
pub mod dev;
pub mod install;
pub mod kubeconfig;
pub mod loopback_http;
pub mod next_start;
pub mod paths;
pub mod release;
pub mod rollback;
pub mod sd_notify;
pub mod signals;
pub mod updater;
pub mod user;
pub mod version;
pub mod volumes;
