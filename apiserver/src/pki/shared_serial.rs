//! Bounds the certificate records of a node that renews often. Pure.
//!
//! Its further certificates take the serial number and expiry of a recent one, whose record and revocation cover them.

use std::time::Duration;

use api::cluster_api::Certificate;
use rcgen::{CertificateParams, SerialNumber};

use super::{EARLIEST_PLAUSIBLE_TIME, LEAF_VALIDITY, Pki, node_user};

/// Far more than the scheduled renewals of a certificate's lifetime.
const MAX_UNSHARED_SERIALS: usize = 16;
/// Adds about 12 records a year, and leaves a new certificate far from its renewal.
const SHARING_SECONDS: i64 = 30 * 24 * 3600;

#[derive(Clone, Copy)]
pub struct SharedSerial {
    serial: u128,
    expires: i64,
}

impl Pki {
    /// Returns `None` if the node's next client certificate gets a serial number of its own.
    pub fn shared_serial(&self, known: &[Certificate], node: &str, now: i64) -> Option<SharedSerial> {
        let (user, signer) = (node_user(node), self.authorities().into_iter().next()?.fingerprint);
        let own: Vec<_> = known.iter().filter(|it| it.user == user && it.issuer == signer && !it.revoked).collect();
        if own.len() < MAX_UNSHARED_SERIALS {
            return None;
        }
        let full_expiry = now.max(EARLIEST_PLAUSIBLE_TIME) + LEAF_VALIDITY.as_secs() as i64;
        let is_recent = |it: &SharedSerial| (0..SHARING_SECONDS).contains(&(full_expiry - it.expires));
        own.into_iter().filter_map(SharedSerial::of).filter(is_recent).max_by_key(|it| it.expires)
    }
}

impl SharedSerial {
    pub(super) fn apply(self, params: &mut CertificateParams) {
        params.serial_number = Some(SerialNumber::from_slice(&self.serial.to_be_bytes()));
        params.not_after = rcgen::date_time_ymd(1970, 1, 1) + Duration::from_secs(self.expires.unsigned_abs());
    }

    fn of(certificate: &Certificate) -> Option<SharedSerial> {
        let expires = api::meta::time::parse(&certificate.expires)?;
        Some(SharedSerial { serial: u128::from_str_radix(&certificate.serial, 16).ok()?, expires })
    }
}
