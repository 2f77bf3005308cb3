//! Connections to backends.

pub mod body;
pub mod endpoints;
pub mod external_name;
pub mod http1;
pub mod nodes;
mod policy_pools;
pub mod pool;
pub mod socket;
pub mod tcp;
pub mod tls;
pub mod workers;
