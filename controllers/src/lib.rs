//! The controller manager: the equivalent of kube-controller-manager. [`run`] runs the controllers.
//!
//! Each controller is a pure `plan` function from observed state to a [`framework::plan::Plan`], plus a `controller`
//! module that maps cache changes to keys and gathers the plan's input. In reading order:
//!
//! - [`framework`]: plans, their executor, the work queue, caches, controller references and revision history
//! - workloads: [`replicaset`], [`deployment`], [`statefulset`], [`daemonset`], [`job`], [`cronjob`], `hpa`,
//!   [`disruption`], `helm`
//! - storage and devices: [`persistentvolume`], `attachdetach`, `vacprotection`, `resourceclaim`, `devicetaint`
//! - networking: [`endpoints`], `servicecidr`, [`loadbalancer`], [`networkpolicy`], [`ingress`], [`gateway`], [`acme`]
//! - cluster: [`node`], [`namespace`], [`serviceaccount`], [`resourcequota`], [`garbagecollector`], `foreign`
//! - API machinery: [`crd`], `storagemigration`, [`clusterroleaggregation`], `flowschema`, `admissionpolicy`
//! - `migrate` converts stored objects once
//! - `manager` starts the controllers that `selection` enables; `sim` and `testing` are test support
//!
//! `Pod` is `shared::views::pod::Pod`, which has only some of the fields and is what the caches hold. The full API type
//! is imported as `WholePod`.
//!
//! Invariants:
//!
//! - A plan reads no clock, draws no random number and never waits.
//! - A key is reconciled by one worker at a time, and after a write not until the caches reflect it, so no controller
//!   needs Kubernetes' `ControllerExpectations`.
//! - There is no periodic resync. Timers run only for deadlines and for state that cannot be watched.

mod config;
pub mod framework;

pub mod acme;
mod admissionpolicy;
mod attachdetach;
pub mod clusterroleaggregation;
pub mod crd;
pub mod cronjob;
pub mod daemonset;
pub mod deployment;
mod devicetaint;
pub mod disruption;
pub mod endpoints;
mod flowschema;
mod foreign;
pub mod garbagecollector;
pub mod gateway;
mod helm;
mod hpa;
pub mod ingress;
pub mod job;
pub mod loadbalancer;
pub mod namespace;
pub mod networkpolicy;
pub mod node;
pub mod persistentvolume;
pub mod replicaset;
mod resourceclaim;
pub mod resourcequota;
pub mod serviceaccount;
mod servicecidr;
pub mod statefulset;
mod storagemigration;
mod vacprotection;

mod manager;
mod migrate;
mod selection;

#[cfg(test)]
mod sim;
#[cfg(test)]
mod testing;
#[cfg(test)]
mod tests;

pub use config::{Config, DEFAULT_HELM_JOB_IMAGE, MIN_NODE_MONITOR_GRACE, NODE_MONITOR_GRACE};
pub use selection::{ControllerId, Selection, SelectionError};

use std::sync::Arc;

use client::Client;
use kinds::catalog::Catalog;
use tokio::sync::watch;

/// Runs the enabled controllers until the future is dropped. Only one instance may run per cluster. `catalog` lists
/// the kinds that the API server serves.
pub async fn run(client: Client, catalog: watch::Receiver<Arc<Catalog>>, config: Config) {
    let mut tasks = manager::start(client, catalog, config).await;
    while let Some(result) = tasks.join_next().await {
        if let Err(error) = result {
            // Controllers never return. A panic is a bug, which the other controllers should survive.
            tracing::error!(%error, "controller task failed");
        }
    }
}
