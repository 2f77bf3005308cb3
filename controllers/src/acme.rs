//! Gets and renews the certificates of annotated Ingresses and Gateways, by ACME (RFC 8555).
//!
//! - `requests`, `hosts`: the certificates that objects request, and which namespace may get one for a host
//! - `certificate`, `renewal_info`: when a certificate is due
//! - `backoff`, `plan`: when it may be ordered, and which is next
//! - `controller`, `watches`: the loop and its inputs; `storage`, `secret_cache`: its Secrets and ConfigMaps
//! - `account`, `order`, `transport`: the exchange with the CA
//! - `http01`, `dns01`: the challenges, on the nodes and at a DNS provider
//!
//! An order is a long exchange with another system, not a list of writes, so this controller has a loop of its own.

mod account;
mod backoff;
mod certificate;
mod config;
pub(crate) mod controller;
mod dns01;
mod error;
mod hosts;
mod http01;
mod metrics;
mod order;
mod plan;
mod renewal_info;
mod requests;
mod secret_cache;
mod storage;
#[cfg(test)]
mod tests;
mod transport;
mod watches;

pub use config::{Config, ConfigError, LETS_ENCRYPT};
pub use dns01::{DnsConfig, DnsConfigError, DnsConfigFile};
pub use metrics::write_metrics;
use sha2::{Digest, Sha256};

/// Returns a hash that fits into names and labels.
fn short_hash(text: &str) -> String {
    format!("{:016x}", hash(text))
}

fn hash(text: &str) -> u64 {
    Sha256::digest(text).iter().take(8).fold(0, |hash, byte| (hash << 8) | u64::from(*byte))
}
