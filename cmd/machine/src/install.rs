//! The service that `minik8s install` sets up: its record, its unit, its other files, and what it runs with.

pub mod files;
pub mod inputs;
pub mod record;
pub mod service;
pub mod sudo_link;
