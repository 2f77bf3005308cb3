//! Hosts, registries and images for the tests of every crate. `e2e` builds its clusters from them.
//!
//! - [`host`]: hosts and the bridge that connects them
//! - [`registry`], [`archive`]: a real registry; images to import
//! - [`wait`]: polling with a deadline, the only way that tests wait
//! - [`tools`]: the programs that `make tools` installs
//! - [`policies`]: random NetworkPolicies, and a reference model for them

#![expect(clippy::disallowed_methods, reason = "tests wait with a deadline")]

pub mod archive;
pub mod host;
pub mod policies;
pub mod registry;
pub mod tools;
pub mod wait;
