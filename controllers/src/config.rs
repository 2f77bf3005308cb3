//! Controller manager configuration. Pure.

use std::time::Duration;

use api::net::{cidr::Cidr, ip_family::Dual};

use crate::{Selection, loadbalancer::pool::Pool};

/// How long a node may miss heartbeats before it is marked unreachable, by default. Also the duration of its Lease.
pub const NODE_MONITOR_GRACE: Duration = Duration::from_secs(40);
/// Agents of every release renew their Lease every 10 s. If their server fails just before a renewal, they need up to
/// 5 s to notice, and then a new connection and perhaps a new leader. With less, that could evict healthy nodes' pods.
pub const MIN_NODE_MONITOR_GRACE: Duration = Duration::from_secs(20);

/// Pinned by digest, because Helm Jobs run as cluster-admin.
pub const DEFAULT_HELM_JOB_IMAGE: &str =
    "alpine/helm:3.19.0@sha256:aef9b56f64e866207d9591d0abd8f6d767b36aadd12edf68f8a719716d9d29c9";

#[derive(Clone, Debug)]
pub struct Config {
    pub controllers: Selection,
    /// `None` without `--acme-email`.
    pub acme: Option<crate::acme::Config>,
    /// The image of Helm Jobs, for a HelmChart without `spec.jobImage`.
    pub helm_job_image: String,
    /// The ranges from which node pod CIDRs are allocated.
    pub cluster_cidr: Dual<Cidr>,
    /// The pool from which LoadBalancer addresses are allocated.
    pub load_balancer_pool: Pool,
    /// The PEM CA bundle with which pods verify the API server.
    pub root_ca_pem: String,
    /// `--node-monitor-grace-period`.
    pub node_monitor_grace: Duration,
}
