//! The hot loops that touch every byte of an object on its way to and from the store. They are a separate crate so that
//! they are optimized in every build profile. Pure, including its submodules.
//!
//! - [`json`]: writes a value as compact JSON
//! - `scan`, [`brackets`]: tokenize and skip that JSON
//! - [`projection`]: parses some of its fields
//! - [`custom_resource`]: checks it against a CRD's current schema
//! - [`managed_fields`]: strips `managedFields` from it
//! - [`rename`]: renames its top-level fields
//! - [`protobuf`]: transcodes it to protobuf responses
//! - [`list`], `field_cache`, `chunk`: do so for list items, and reuse the fields that repeat
//!
//! Invariant: only JSON that a server wrote is scanned here. Client input is parsed by `serde_json`, which also handles
//! the rare cases here: escapes and floats.

pub mod brackets;
mod chunk;
pub mod custom_resource;
mod field_cache;
pub mod json;
pub mod list;
pub mod managed_fields;
pub mod projection;
pub mod protobuf;
pub mod rename;
mod scan;

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{expected} is expected at byte {offset} of the object's JSON")]
pub struct Error {
    offset: usize,
    expected: &'static str,
}
