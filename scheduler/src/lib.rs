//! The scheduler: the equivalent of kube-scheduler.
//!
//! - [`pod_info`], [`pod_constraints`], [`node_info`]: the scheduler's view of pods, their inter-pod constraints, and
//!   nodes
//! - [`snapshot`]: all nodes with their pods; [`topology_counts`]: pod counts per topology domain
//! - [`node_affinity`]: node selectors, node affinity and tolerations
//! - [`volume_binding`], [`csi_nodes`]: volume topology and limits; [`dra`]: Dynamic Resource Allocation;
//!   [`prefilter`]: errors in resolving a pod's volume and device claims
//! - [`inter_pod`]: inter-pod affinity and topology spread
//! - [`filter`], [`score`]: the tables of filter and score plugins
//! - [`profile`]: the plugins that apply to a pod, read by [`config`]
//! - [`cycle`]: the decision for one pod
//! - [`preemption`]: victim selection; [`nominated`]: nominated pods
//! - [`queue`]: the scheduling queue
//! - [`run`](mod@run): the loop that watches and binds; `events`: conditions and events; `selected_node`: the
//!   `selected-node` annotation of PersistentVolumeClaims
//!
//! Invariant: a decision depends only on the snapshot and the pod, not on clocks or I/O.
//!
//! Invariant: an unschedulable pod is retried after a change that may help it, never on a timer.

pub mod node_info;
pub mod pod_constraints;
pub mod pod_info;

pub mod snapshot;
pub mod topology_counts;

pub mod csi_nodes;
pub mod dra;
pub mod node_affinity;
pub mod volume_binding;

pub mod inter_pod;

pub mod filter;
pub mod score;

pub mod config;
pub mod profile;

pub mod cycle;
pub mod nominated;
pub mod preemption;
pub mod prefilter;
pub mod queue;
mod reserved_ports;

mod events;
mod metrics;
pub mod run;
mod selected_node;

pub use metrics::write_metrics;
pub use run::run;
