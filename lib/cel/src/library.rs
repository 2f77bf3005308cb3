//! The functions that CEL expressions can call.

pub mod authz;
pub mod cidr;
pub mod formatting;
pub mod ip;
pub mod lists;
pub mod named_format;
pub mod quantity;
pub mod regex_cache;
pub mod semver;
pub mod standard;
pub mod strings;
pub mod time;
pub mod url;
