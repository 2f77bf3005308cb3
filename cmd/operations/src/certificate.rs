//! Revokes client certificates, and rotates the cluster's CA.

pub mod connection;
pub mod rotate;
