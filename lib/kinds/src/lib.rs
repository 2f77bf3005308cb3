//! What the API server does with each kind: defaults, validation, field ownership, tables and OpenAPI. Nodes do not
//! depend on this crate, so a changed rule does not recompile them. Pure, including its submodules.
//!
//! Objects pass through the server as JSON values in canonical form (what a client would read back). Reading order:
//!
//! - [`kind`]: the descriptor and strategy that drive all generic code
//! - [`catalog`]: the kinds being served; [`built_in`]: the built-in ones, a folder per API group; [`crd`]: custom ones
//! - [`rules`]: declarative defaults and validation; `object_meta`: the validation of metadata
//! - [`managed_fields`]: field ownership and server-side apply
//! - [`status`], [`table`], [`column`]: `Status` and `Table` responses
//! - [`openapi`]: OpenAPI documents
//! - [`policy`]: LimitRanger, ResourceQuota and Pod Security checks
//!
//! Invariant: nothing here reads the time or draws a random number; both are arguments.

pub mod built_in;
pub mod catalog;
pub mod column;
pub mod crd;
pub mod kind;
pub mod managed_fields;
mod object_meta;
pub mod openapi;
pub mod policy;
pub mod rules;
pub mod status;
pub mod table;
