//! The front-proxy client certificate, for requests to extension API servers.

use std::{collections::BTreeSet, time::Duration};

use rcgen::{ExtendedKeyUsagePurpose, KeyPair, PKCS_ECDSA_P256_SHA256};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer};

use super::{DAY_SECONDS, Pki, Profile, certificate_pem, set_validity};

pub const FRONT_PROXY_CLIENT: &str = "front-proxy-client";

impl Pki {
    /// Issues a certificate and key for one connection, so no renewal is needed.
    pub fn front_proxy_certificate(
        &self,
        now: i64,
    ) -> Result<(CertificateDer<'static>, PrivateKeyDer<'static>), rcgen::Error> {
        let pair = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
        let usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        let profile =
            Profile { common_name: FRONT_PROXY_CLIENT.into(), organization: None, sans: BTreeSet::new(), usages };
        let mut params = profile.params(now)?;
        set_validity(&mut params, now, Duration::from_secs(DAY_SECONDS));
        let certificate = params.signed_by(&pair, &self.ca.front_proxy.issuer)?.der().clone();
        Ok((certificate, PrivatePkcs8KeyDer::from(pair.serialize_der()).into()))
    }

    /// The front-proxy CA certificates, which extension servers get as `requestheader-client-ca-file`.
    pub fn front_ca_pem(&self) -> String {
        self.trusted().map(|ca| certificate_pem(&ca.front_proxy.certificate)).collect()
    }
}
