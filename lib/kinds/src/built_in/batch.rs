//! The `batch` API group.

pub mod cron_job;
pub mod job;
