//! End-to-end test harness: runs the real binary on hosts simulated by network namespaces, driven by stock clients.
//!
//! - [`host`]: hosts and the bridge that connects them
//! - [`images`]: a registry, and images built locally from Debian packages
//! - [`cluster`]: a server, agents and kubectl
//! - [`servers`]: further servers of a cluster
//! - [`objects`], [`traffic`]: a web server with its Ingress, and background requests
//! - [`wait`]: polling with a deadline, the only way that tests wait
//! - [`tools`]: the programs that `make tools` installs
//! - [`compat`]: what earlier releases stored and accepted
//! - [`fuzz`]: a mutation fuzzer for the unit tests of other crates
//! - [`policies`]: random NetworkPolicies, and a reference model for them
//!
//! Invariant: the machine's root network namespace gets no address, link or nftables table. Everything is named after
//! its test and is removed when the test ends, even on failure.

pub mod compat;
pub mod fuzz;
pub mod host;
pub mod images;
pub mod objects;
pub mod policies;
pub mod servers;
pub mod tools;
pub mod traffic;
pub mod wait;

pub mod cluster;

pub use cluster::Cluster;
pub use wait::wait;
