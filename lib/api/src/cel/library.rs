//! The functions that CEL expressions can call.

pub mod authz;
pub mod formatting;
pub mod kubernetes;
pub mod lists;
pub mod quantity;
pub mod regex_cache;
pub mod standard;
pub mod strings;
pub mod time;
