//! Access control for Ingresses: basic authentication, client certificates and rate limits.

pub mod basic_auth;
pub mod client_certificate;
mod password;
pub mod rate_limit;
pub mod secrets;
pub mod slots;
