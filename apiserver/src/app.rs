//! The API server's shared state.

use std::sync::Arc;

use crate::{
    admission::{Admission, context::AdmissionContext},
    audit::Audit,
    authn::Authentication,
    authz::Authorization,
    cluster::ClusterState,
    crd_watch::ServedKinds,
    egress::Egress,
    flowcontrol::FlowControl,
    history::History,
    metrics::Metrics,
    pki::Pki,
    registry::allocations::ProgramPorts,
    response::caches::ResponseCaches,
    server::lifecycle::Lifecycle,
    standalone::Standalone,
    storage::Storage,
    trash::Trash,
    trust::Trust,
};

/// The state of each subsystem. Only code that spans several of them, such as the filter chain, handlers and write
/// stages, takes the whole.
pub struct App {
    pub storage: Arc<Storage>,
    pub kinds: Arc<ServedKinds>,
    pub trust: Trust,
    pub cluster: ClusterState,
    pub authn: Authentication,
    pub authz: Authorization,
    pub audit: Audit,
    pub history: Arc<History>,
    pub trash: Trash,
    pub admission: Admission,
    pub flow_control: FlowControl,
    pub egress: Egress,
    pub metrics: Metrics,
    pub caches: ResponseCaches,
    pub program_ports: ProgramPorts,
    pub lifecycle: Lifecycle,
    /// `None` for a server of a cluster.
    pub standalone: Option<Standalone>,
}

impl App {
    /// The current certificates.
    pub fn pki(&self) -> Arc<Pki> {
        self.trust.pki()
    }

    pub fn admission_context(&self) -> AdmissionContext<'_> {
        AdmissionContext {
            admission: &self.admission,
            storage: &self.storage,
            kinds: &self.kinds,
            authz: &self.authz,
            egress: &self.egress,
            trust: &self.trust,
            webhook_metrics: &self.metrics.webhooks,
        }
    }
}
