//! The kubelet: joins a cluster, maintains the Node object, and runs the pods bound to it.
//!
//! - `config`, `error`, `agent`: settings, errors and startup; [`preflight`] checks the host; [`uninstall`] cleans it
//!   up
//! - [`registration`]: TLS bootstrap, certificate rotation, Node status and Lease
//! - [`pod`]: pod workers, which observe, plan and act; [`probe`]: liveness, readiness and startup probes
//! - [`eviction`]: reserved resources and node-pressure eviction
//! - [`podenv`], [`volumes`]: environment variables, managed files and volumes
//! - `plugins`: CSI drivers, device plugins and DRA drivers
//! - [`server`], [`logs`], [`events`]: the kubelet API, container logs and Events
//! - [`history`]: the logs of deleted pods, and the usage of containers over a day
//! - [`backend`], [`network`], [`context`]: the runtime and network traits, and state shared by workers
//! - [`dns_standby`]: the entry point of the process that answers DNS queries while the agent restarts
//! - `observations`: what the node has seen of its pods and its ingress, for the doctor
//! - [`image_gc`]: image garbage collection
//! - `ingress_addresses`: the default addresses of the ingress proxy
//! - `sockets`: the host's listening sockets; `tls`: the kubelet server's TLS configuration
//! - `dir_lock`, `state_files`: the lock on the agent's directories, and the small files in them
//! - `migrate`: converts the stored data at the start
//! - [`inspect`]: pods and logs for `minik8s ps` and `minik8s logs`
//! - [`dev`]: the settings of a node of `minik8s dev`; [`hollow`]: simulated nodes for scale tests
//!
//! The crates beside `src` hold the layers below:
//!
//! - [`runtime`]: containers, the per-pod shim that outlives the agent, and their protocol
//! - [`image`]: pulling, storing and sharing images
//! - [`files`]: walks, copies and writes trees that pods control
//! - [`volume_protocol`]: the wire format of backups and moves
//! - [`host`]: kernel interfaces, the directory layout and helpers
//!
//! Invariant: pods outlive the agent. A running container needs nothing that [`Agent::stop`] stops.
//!
//! Invariant: names from a pod spec are joined to paths only in [`host::paths`], or opened beneath a root in
//! [`volumes`].
//!
//! Invariant: a pod runs only while its object exists or the API server is unreachable.

mod agent;
mod config;
mod dir_lock;
mod error;
pub mod key_files;
mod migrate;
mod plugins;
pub mod podenv;
pub mod registration;
mod state_files;

pub mod dev;
pub mod hollow;
pub mod inspect;
pub mod preflight;
pub mod uninstall;

pub mod eviction;
pub mod pod;

pub mod probe;
pub mod volumes;

pub mod events;
pub mod history;
pub mod logs;
mod observations;
pub mod server;
mod sockets;
mod tls;

pub mod dns_standby;
pub mod image_gc;
mod ingress_addresses;

pub mod backend;
pub mod context;
pub mod network;

pub use agent::Agent;
pub use config::{Config, ImageSettings};
pub use error::Error;
