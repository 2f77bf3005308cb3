//! The service that `minik8s install` sets up: its record, its unit and its other files.

pub mod files;
pub mod record;
pub mod service;
pub mod sudo_link;
