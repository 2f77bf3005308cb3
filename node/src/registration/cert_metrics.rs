//! The expiry of the node's certificates and the failures to renew them, under the kubelet's metric names.

use api::metrics::{MetricType, MetricsPage};
use jiff::Timestamp;
use parking_lot::Mutex;

use super::bootstrap::{Identity, expiry_time};

#[derive(Default)]
pub struct CertificateMetrics(Mutex<State>);

#[derive(Default)]
struct State {
    client_expiry: Option<Timestamp>,
    serving_expiry: Option<Timestamp>,
    renewal_errors: u64,
}

impl CertificateMetrics {
    pub(super) fn set_identity(&self, identity: &Identity) {
        let mut state = self.0.lock();
        state.client_expiry = expiry_time(&identity.certificate);
        state.serving_expiry = expiry_time(identity.serving());
    }

    pub(super) fn record_renewal_error(&self) {
        self.0.lock().renewal_errors += 1;
    }

    pub fn write(&self, page: &mut MetricsPage, now: Timestamp) {
        let state = self.0.lock();
        for (name, expiry) in [
            ("kubelet_certificate_manager_client_ttl_seconds", state.client_expiry),
            ("kubelet_certificate_manager_server_ttl_seconds", state.serving_expiry),
        ] {
            let Some(expiry) = expiry else { continue };
            page.family(name, MetricType::Gauge, "Seconds until the certificate expires; negative if it has expired.");
            page.sample(name, &[], expiry.duration_since(now).as_secs() as f64);
        }
        // One request renews both certificates.
        for name in
            ["kubelet_certificate_manager_client_expiration_renew_errors", "kubelet_server_expiration_renew_errors"]
        {
            page.family(name, MetricType::Counter, "Failed certificate renewals.");
            page.sample(name, &[], state.renewal_errors as f64);
        }
    }
}
