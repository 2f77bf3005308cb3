//! Field paths and errors, and the validators that many kinds share.

pub mod addresses;
pub mod field;
pub(crate) mod formats;
pub mod names;
pub mod regex;
