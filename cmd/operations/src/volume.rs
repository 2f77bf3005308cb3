//! `minik8s volume`: lists local volumes, and moves them between nodes.
//!
//! - `ls`: the volumes on a node's disk
//! - [`state`]: which volumes move together; `fit`: to which nodes; `plan`: a move's decisions; `preflight`: its checks
//! - [`mover`]: drives a move through its `steps`; `lock`: its records; `images`: pulls on the target; `requests`

mod fit;
mod images;
mod lock;
pub mod mover;
mod plan;
mod preflight;
mod requests;
pub mod state;
mod steps;
pub mod transfer;

#[cfg(test)]
mod tests;
