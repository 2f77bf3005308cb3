//! Copies objects from one cluster to another.
//!
//! [`import`], [`export`], `source` and `saved` do the I/O, and [`volumes`] copies the data of claims. [`missing`]
//! creates the objects of a restore, and shares `definition` and `ownership` with the import. The rest is pure:
//! [`plan`] combines `select`, `clean`, [`classes`], `node_ports`, `ingress_route` and `order`, and [`report`]
//! describes the result with its `warnings` and `differences`. Every object has its `apiVersion` and `kind`.

pub mod classes;
pub mod clean;
mod definition;
mod differences;
mod distribution;
pub mod export;
pub mod import;
mod ingress_route;
pub mod missing;
pub mod node_ports;
pub mod object;
pub mod order;
mod ownership;
pub mod plan;
pub mod report;
mod saved;
mod scope;
pub mod select;
pub mod source;
#[cfg(test)]
mod tests;
pub mod volumes;
mod warnings;

pub use self::object::{CRD, ObjectId, group_kind, served_kind};
