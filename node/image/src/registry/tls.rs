//! The TLS configuration for an endpoint.

use std::path::Path;

use rustls::{
    ClientConfig,
    pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject},
};
use tls_verify::{CaBundle, Verifier};
use utils::tls::with_client_certificate;

use crate::Endpoint;

/// Why a TLS handshake with a plain HTTP server fails.
const NOT_TLS: &str = "the registry does not use TLS; configure an http:// endpoint in registries.yaml";

/// Reads the files that it names. A host without CA certificates is no error: plain HTTP and `ca_file` need none.
pub(super) fn client_config(endpoint: &Endpoint) -> Result<ClientConfig, String> {
    let tls = &endpoint.tls;
    let verifier = match named(tls.ca_file.as_deref()) {
        _ if tls.insecure_skip_verify => Verifier::insecure(),
        Some(file) => {
            let bundle = CaBundle::from_pem(&read(endpoint, "ca_file", file)?);
            let bundle = bundle.map_err(|_| format!("ca_file {} is not valid PEM", file.display()))?;
            Verifier::new(CaBundle::system().merge(bundle))
        }
        None => Verifier::new(CaBundle::system()),
    };
    let builder = verifier.into_config();
    let mut config = match (named(tls.cert_file.as_deref()), named(tls.key_file.as_deref())) {
        (Some(cert_file), Some(key_file)) => {
            let pem = [read(endpoint, "cert_file", cert_file)?, read(endpoint, "key_file", key_file)?].join(&b'\n');
            let chain = CertificateDer::pem_slice_iter(&pem).collect::<Result<Vec<_>, _>>().ok();
            let identity = chain.zip(PrivateKeyDer::from_pem_slice(&pem).ok());
            identity.and_then(|(chain, key)| with_client_certificate(builder, chain, key).ok()).ok_or_else(|| {
                let (cert_file, key_file) = (cert_file.display(), key_file.display());
                format!("cert_file {cert_file} and key_file {key_file} are not a certificate and its key in PEM")
            })?
        }
        _ => builder.with_no_client_auth(),
    };
    config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    Ok(config)
}

/// Whether rustls' text says that the server responded with something other than TLS.
pub(super) fn is_not_tls(reason: &str) -> bool {
    reason.contains("InvalidContentType")
}

/// Replaces rustls' text for the handshake failures that a user can repair.
pub(super) fn explain(reason: String) -> String {
    if is_not_tls(&reason) {
        NOT_TLS.to_owned()
    } else if !reason.contains("UnknownIssuer") {
        reason
    } else if CaBundle::system().is_empty() {
        "its certificate is signed by an unknown authority, and this host has no CA certificates; install the package \
         ca-certificates, or set ca_file in registries.yaml"
            .to_owned()
    } else {
        "its certificate is signed by an unknown authority; set ca_file in registries.yaml".to_owned()
    }
}

/// An empty path counts as unset, as in k3s.
fn named(file: Option<&Path>) -> Option<&Path> {
    file.filter(|file| !file.as_os_str().is_empty())
}

fn read(endpoint: &Endpoint, key: &str, file: &Path) -> Result<Vec<u8>, String> {
    if let Some(pem) = endpoint.cluster_files.get(file) {
        return Ok(pem.as_bytes().to_vec());
    }
    input::read_bytes(file).map_err(|error| format!("cannot read {key} {}: {error}", file.display()))
}
