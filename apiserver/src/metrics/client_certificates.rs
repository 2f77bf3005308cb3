//! The remaining lifetime of the certificates that clients use. Pure.

use std::time::Duration;

use api::metrics::{MetricsPage, histogram::Histogram};

const HOUR: f64 = 3600.0;
const DAY: f64 = 24.0 * HOUR;
/// A subset of kube-apiserver's buckets. The usual alerts are at 1 and 7 days.
const BUCKETS: &[f64] = &[0.0, HOUR, 6.0 * HOUR, DAY, 2.0 * DAY, 7.0 * DAY, 30.0 * DAY, 90.0 * DAY, 360.0 * DAY];

pub struct ClientCertificateMetrics(Histogram);

impl Default for ClientCertificateMetrics {
    fn default() -> Self {
        Self(Histogram::with_native_buckets(BUCKETS))
    }
}

impl ClientCertificateMetrics {
    /// Counts one request. Both times are in Unix seconds.
    pub fn count(&self, not_after: i64, now: i64) {
        self.0.observe(Duration::from_secs(u64::try_from(not_after - now).unwrap_or(0)));
    }

    pub fn write(&self, page: &mut MetricsPage) {
        let help = "Remaining lifetime of the client certificate of each request.";
        self.0.write(page, "apiserver_client_certificate_expiration_seconds", help, &[]);
    }
}

/// When a certificate expires, in Unix seconds.
pub fn not_after(der: &[u8]) -> Option<i64> {
    let (_, certificate) = x509_parser::parse_x509_certificate(der).ok()?;
    Some(certificate.validity().not_after.timestamp())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counts_expired_and_very_long_lived_certificates() {
        let metrics = ClientCertificateMetrics::default();
        for not_after in [50, 200, i64::MAX, i64::MAX, i64::MAX] {
            metrics.count(not_after, 100);
        }
        let mut page = MetricsPage::default();
        metrics.write(&mut page);
        let text = page.into_text();
        for sample in ["{le=\"0\"} 1\n", "{le=\"604800\"} 2\n", "_count 5\n"] {
            assert!(text.contains(sample), "{text}");
        }
    }
}
