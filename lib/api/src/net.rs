//! Addresses, URLs and Gateway API attachment rules.

pub mod cidr;
pub mod gateway;
pub mod ip_family;
pub(crate) mod url;
