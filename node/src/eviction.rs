//! Node-pressure eviction, and the resources that a node keeps from its pods.
//!
//! The pure core:
//! - `config`: the flags; `allocatable`: capacity, reservations and the ceiling on all pods
//! - `pressure`: which thresholds are met, and the node conditions; `victim`: which pod to evict
//! - `headroom`: when a disk is short before any threshold is met; `overfull`: which claim's writers to stop then
//!
//! The shell:
//! - `stats`: reads the host; `manager`: observes, plans and reports, whenever the pod manager calls it
//! - `server_trash`: the deleted objects of a server on the same disk, which count as free space
//!
//! Invariant: nothing here needs an API server or a new thread, since neither may be available under pressure.

mod allocatable;
mod config;
pub(crate) mod headroom;
mod manager;
pub(crate) mod overfull;
mod pressure;
pub(crate) mod server_trash;
mod stats;
mod victim;

pub use allocatable::{Capacity, NodeResources, with_defaults};
pub use config::{
    Amount, Config, DEFAULT_MAX_PODS, Resource, Signal, SoftThreshold, parse_reservation, parse_threshold,
};
pub use manager::{EvictionManager, MIN_CHECK_INTERVAL, Plan};
pub use pressure::{Condition, Observation, Pressure, Scope};
pub use stats::{HostStats, Stats, capacity};
pub use victim::{ActivePod, EVICTED, Eviction, PodUsage, has_critical_priority, is_critical, priority};
