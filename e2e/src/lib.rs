//! End-to-end test harness: runs the real binary on hosts simulated by network namespaces, driven by stock clients.
//!
//! - [`host`], [`mod@wait`], [`policies`]: from the crate `harness`
//! - [`machine`]: a machine on which `minik8s install` is safe to run
//! - [`images`]: a registry, and images built locally from Debian packages
//! - [`cluster`]: a server, agents and kubectl
//! - [`servers`]: further servers of a cluster
//! - [`objects`], [`traffic`]: a web server with its Ingress, and background requests
//! - [`tools`]: the programs that `make tools` installs
//! - [`compat`]: what earlier releases stored and accepted
//!
//! Invariant: the machine's root network namespace gets no address, link or nftables table. Everything is named after
//! its test and is removed when the test ends, even on failure.

pub mod compat;
pub mod images;
pub mod machine;
pub mod objects;
pub mod servers;
pub mod tools;
pub mod traffic;

pub mod cluster;

pub use cluster::Cluster;
pub use harness::{host, policies, wait, wait::wait};
