//! Addresses, URLs and Gateway API attachment rules.

pub mod cidr;
pub mod dial;
pub mod gateway;
pub mod ingress_class;
pub mod ip_family;
pub mod url;
