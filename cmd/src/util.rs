//! Helpers that several subcommands share.

pub mod admin_client;
pub mod data_dir;
pub mod eviction;
pub mod loopback_http;
pub mod progress;
pub mod prompt;
pub mod rollback;
pub mod s3;
pub mod sd_notify;
pub mod sd_watchdog;
pub mod signals;
