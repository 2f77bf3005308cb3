//! Copies objects from one cluster to another.
//!
//! [`import`], [`export`] and `source` do the I/O. The rest is pure: [`plan`] combines `select`, `clean`, [`classes`],
//! `node_ports` and `order`, and [`report`] describes the result. Every object has its `apiVersion` and `kind`.

pub mod classes;
pub mod clean;
mod distribution;
pub mod export;
pub mod import;
pub mod node_ports;
pub mod object;
pub mod order;
pub mod plan;
pub mod report;
mod scope;
pub mod select;
pub mod source;
#[cfg(test)]
mod tests;
mod warnings;

pub use self::object::{CRD, ObjectId, group_kind, served_kind};
