//! Small parsers and helpers.

pub mod cron;
pub mod hollow;
pub mod job_indexes;
pub mod json_path;
pub mod registries_config;
