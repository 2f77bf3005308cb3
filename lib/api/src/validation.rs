//! Field paths and errors, and the validators that many kinds share.

pub mod field;
pub mod formats;
pub mod names;
pub mod regex;
