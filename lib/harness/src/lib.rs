//! Hosts, registries and images for the tests of every crate. `e2e` builds its clusters from them.
//!
//! - [`host`]: hosts and the bridge that connects them
//! - [`wait`]: polling with a deadline, the only way that tests wait
//! - [`policies`]: random NetworkPolicies, and a reference model for them

#![expect(clippy::disallowed_methods, reason = "tests wait with a deadline")]

pub mod host;
pub mod policies;
pub mod wait;
