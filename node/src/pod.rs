//! The pod lifecycle on this node.
//!
//! The pure core:
//! - [`containers`]: container roles; [`state`]: the observed state; [`plan`]: the next actions
//! - [`status`]: the reported PodStatus; [`spec`]: runtime specs; [`admission`]: kubelet admission
//! - `preemption`: making room for critical pods; `node_shutdown`: which pods fail with their node, and which resume
//! - [`allocation`] and [`resize`]: in-place resize; [`ephemeral_storage`]: disk usage and limits
//! - [`restore`]: state after an agent restart; `state_update`: state after an action; `status_sync`: the next status
//!   write; `pull_secrets`: registry credentials; `start_failure`: why a container did not start
//!
//! The shell:
//! - [`manager`]: one worker per pod; [`own_node`]: label and taint checks; `static_pods`: manifests on disk
//! - `source_poll`: finds the pods whose ConfigMaps, Secrets or tokens are out of date
//! - `token_renewal`: replaces all pods' tokens when the signing key changes
//! - `worker`: observes, plans and acts through `actions`, `container_inputs`, `references`, `certificates`, `pull`,
//!   `sandbox_check`, `hooks`, `managed_files`, `probers` and `status_manager`
//! - `directories`: whether a running pod's files have been replaced; `stop`: stops pods without an agent
//! - `start_check`: holds back a new pod for its host ports or its memory limit
//! - `crash_backoff`: holds back a pod whose work has crashed the process
//! - `checkpoint` and `inputs`: state kept on disk for starting without an API server; `clock`: detects wall clock
//!   steps; [`metrics`]: pod lifecycle metrics

pub mod admission;
pub mod allocation;
pub mod containers;
pub mod ephemeral_storage;
mod node_shutdown;
pub mod plan;
mod preemption;
pub mod resize;
pub mod restore;
pub mod spec;
pub mod state;
pub(crate) mod static_pods;
pub mod status;
pub(crate) mod stop;

mod actions;
mod certificates;
pub(crate) mod checkpoint;
mod clock;
mod container_inputs;
mod crash_backoff;
mod directories;
mod hooks;
pub(crate) mod inputs;
mod managed_files;
pub mod manager;
pub mod metrics;
pub mod own_node;
mod probers;
mod pull;
mod pull_secrets;
pub(crate) mod references;
mod sandbox_check;
mod source_poll;
pub(crate) mod start_check;
mod start_failure;
mod state_update;
mod status_manager;
mod status_sync;
pub(crate) mod token_renewal;
mod worker;

#[cfg(test)]
pub(crate) use worker::tests::FakeRuntime;
