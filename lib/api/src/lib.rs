//! The Kubernetes API model: kinds, defaulting, validation, selectors and patches. No I/O, no clock, no randomness.
//! Pure, including its submodules.
//!
//! Objects pass through the server as JSON values in canonical form (what a client would read back). Typed
//! `k8s-openapi` structs are used only where code looks deep into a kind. Reading order:
//!
//! - [`kind`]: the descriptor and strategy that drive all generic code
//! - [`catalog`]: the kinds being served; [`kinds`]: the built-in ones, a folder per API group
//! - [`schema`]: the field table, strict decoding, declarative rules and CRD structural schemas
//! - [`validation`]: JSON accessors, field paths, error lists, and name and format rules
//! - [`meta`]: object metadata, `Status`, selectors, quantities, times and tables
//! - [`cel`]: the CEL type checker, interpreter and Kubernetes libraries
//! - [`managed_fields`]: field ownership and server-side apply
//! - [`patch`], [`protobuf`], [`openapi`]: patch types, the protobuf encoding and OpenAPI documents, all derived from
//!   the schema
//! - [`policy`]: LimitRanger, ResourceQuota and Pod Security checks
//! - [`scheduling`]: taints, node affinity, host ports and pod requests
//! - [`net`]: IP families, CIDRs, URLs and Gateway API types
//! - [`metrics`]: Prometheus metrics types
//! - [`util`]: JSONPath, cron schedules and other helpers
//!
//! Invariant: nothing here reads the time or draws a random number; both are arguments.

pub mod catalog;
pub mod kind;
pub mod net;
pub mod policy;
pub mod scheduling;
pub mod util;
pub mod validation;

pub mod kinds;

pub mod meta;
pub mod metrics;

pub mod cel;
pub mod schema;

pub mod managed_fields;
pub mod openapi;
pub mod patch;
pub mod protobuf;

/// The version that all components report: the Kubernetes release, then minik8s's own.
pub const VERSION: &str = concat!("v1.37.0+minik8s.", env!("CARGO_PKG_VERSION"));

/// Returns the major and minor number of the Kubernetes release in [`VERSION`].
pub fn release() -> (&'static str, &'static str) {
    let mut numbers = VERSION.trim_start_matches('v').split('.');
    (numbers.next().unwrap_or_default(), numbers.next().unwrap_or_default())
}
