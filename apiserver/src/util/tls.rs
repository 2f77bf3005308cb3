//! TLS client configurations for webhooks and proxied backends.

use std::{io, sync::Arc};

use api::json::str_field;
use base64::{Engine, prelude::BASE64_STANDARD};
use rustls::{
    CertificateError, ClientConfig, Error,
    pki_types::{CertificateDer, PrivateKeyDer},
};
use serde_json::Value;
use tls_verify::{CaBundle, Verifier};

/// An optional client certificate and key.
pub type ClientIdentity = Option<(CertificateDer<'static>, PrivateKeyDer<'static>)>;

/// Decodes an object's `caBundle`.
pub fn bundle(object: &Value) -> Result<Vec<u8>, String> {
    BASE64_STANDARD.decode(str_field(object, "caBundle")).map_err(|error| format!("caBundle: {error}"))
}

/// Trusts a PEM bundle, or the system roots if it is empty.
pub fn config(bundle: &[u8], identity: ClientIdentity) -> Result<Arc<ClientConfig>, String> {
    let bundle = match bundle {
        [] => CaBundle::system(),
        pem => CaBundle::from_pem(pem).map_err(|error| error.to_string())?,
    };
    if bundle.is_empty() {
        return Err("no usable CA certificate".to_owned());
    }
    client_config(Verifier::new(bundle), identity)
}

fn client_config(verifier: Verifier, identity: ClientIdentity) -> Result<Arc<ClientConfig>, String> {
    let config = verifier.into_config();
    let mut config = match identity {
        Some((certificate, key)) => {
            utils::tls::with_client_certificate(config, vec![certificate], key).map_err(|error| error.to_string())?
        }
        None => config.with_no_client_auth(),
    };
    config.alpn_protocols = vec![b"http/1.1".to_vec()];
    Ok(config.into())
}

/// Skips certificate verification, for in-cluster backends with self-signed certificates and for kubeconfigs that set
/// `insecure-skip-tls-verify`.
pub fn insecure_config(identity: ClientIdentity) -> Result<Arc<ClientConfig>, String> {
    client_config(Verifier::insecure(), identity)
}

/// Formats a TLS error as Go does, since some clients match the text.
pub fn describe_error(error: &io::Error) -> String {
    let cause = error.get_ref().and_then(|cause| cause.downcast_ref::<Error>());
    let Some(Error::InvalidCertificate(reason)) = cause else { return error.to_string() };
    let reason = match reason {
        CertificateError::UnknownIssuer | CertificateError::BadSignature => {
            "certificate signed by unknown authority".to_owned()
        }
        CertificateError::Expired
        | CertificateError::ExpiredContext { .. }
        | CertificateError::NotValidYet
        | CertificateError::NotValidYetContext { .. } => "certificate has expired or is not yet valid".to_owned(),
        other => other.to_string(),
    };
    format!("tls: failed to verify certificate: x509: {reason}")
}
