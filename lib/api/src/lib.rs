//! The parts of the Kubernetes API that every component needs. The rules of each kind are in the `kinds` crate.
//! Pure, including its submodules.
//!
//! - [`json`], [`meta`]: accessors for objects that are JSON values; selectors, quantities and times
//! - [`well_known`], [`pod`], [`conditions`]: well-known keys; pod predicates; status conditions
//! - [`resource`]: what a client must know about a resource
//! - [`schema`]: the field table, strict decoding and CRD structural schemas
//! - [`patch`], [`protobuf`]: patch types and the protobuf encoding, both derived from the schema
//! - [`tree_size`]: the memory that a parsed object takes
//! - [`validation`]: field paths, error lists, and name and format rules
//! - [`scheduling`]: taints, node affinity, host ports and pod requests
//! - [`net`]: IP families, CIDRs, URLs and Gateway API types
//! - [`cluster_api`]: the paths and messages of minik8s's own API
//! - [`components`]: the built-in components that can be disabled
//! - [`release_0_3_0`]: what exists only for the upgrade from that release, and the rollback to it
//! - [`volume_move`]: the record of a local volume that is being moved
//! - [`metrics`]: Prometheus metrics types
//! - [`util`]: JSONPath, cron schedules and other helpers
//!
//! Invariant: nothing here reads the time or draws a random number; both are arguments.

pub mod cluster_api;
pub mod components;
pub mod conditions;
pub mod json;
pub mod meta;
pub mod metrics;
pub mod net;
pub mod patch;
pub mod pod;
pub mod protobuf;
pub mod release_0_3_0;
pub mod resource;
pub mod scheduling;
pub mod schema;
pub mod tree_size;
pub mod util;
pub mod validation;
pub mod volume_move;
pub mod well_known;

/// The version that all components report: the Kubernetes release, then minik8s's own.
pub const VERSION: &str = concat!("v1.37.0+minik8s.", env!("CARGO_PKG_VERSION"));

/// Returns the major and minor number of the Kubernetes release in [`VERSION`].
pub fn release() -> (&'static str, &'static str) {
    let mut numbers = VERSION.trim_start_matches('v').split('.');
    (numbers.next().unwrap_or_default(), numbers.next().unwrap_or_default())
}
