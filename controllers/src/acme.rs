//! Gets and renews the certificates of annotated Ingresses and Gateways, by ACME (RFC 8555) with HTTP-01 challenges.
//!
//! - `requests`, `hosts`: the certificates that objects request, and which namespace may get one for a host
//! - `certificate`, `backoff`, `plan`: when a certificate is due, when it may be ordered, and which is next
//! - `controller`, `watches`: the loop and its inputs; `storage`: its Secrets and ConfigMap
//! - `order`, `transport`, `solver`: the exchange with the CA, and the challenges on the nodes
//!
//! An order is a long exchange with another system, not a list of writes, so this controller has a loop of its own.

mod backoff;
mod certificate;
mod config;
pub(crate) mod controller;
mod error;
mod hosts;
mod order;
mod plan;
mod requests;
mod solver;
mod storage;
#[cfg(test)]
mod tests;
mod transport;
mod watches;

pub use config::{Config, ConfigError, LETS_ENCRYPT};
use sha2::{Digest, Sha256};

/// Returns a hash that fits into names and labels.
fn short_hash(text: &str) -> String {
    let prefix = Sha256::digest(text).iter().take(8).fold(0, |hash: u64, byte| (hash << 8) | u64::from(*byte));
    format!("{prefix:016x}")
}
