//! Where an external etcd is, and how to authenticate to it.

use std::{
    fs,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use http::Uri;
use rustls::{
    ClientConfig, RootCertStore,
    pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject},
    sign::{CertifiedKey, SingleCertAndKey},
};
use utils::tls::{KeyPairError, certified_key};

use super::{error, keyspace::SEPARATOR};
use crate::Error;

pub const DEFAULT_PREFIX: &str = "/minik8s";
const BYTE_ORDER_MARK: &[u8] = b"\xef\xbb\xbf";

#[derive(Debug, Clone)]
pub struct Datastore {
    /// The client URLs of etcd's members.
    pub endpoints: Vec<String>,
    pub prefix: String,
    pub ca_file: Option<PathBuf>,
    pub client_certificate: Option<ClientCertificate>,
    /// `None` leaves compaction to etcd's operator.
    pub compaction_interval: Option<Duration>,
}

#[derive(Debug, Clone)]
pub struct ClientCertificate {
    pub cert_file: PathBuf,
    pub key_file: PathBuf,
}

impl Datastore {
    pub fn new(endpoints: Vec<String>) -> Datastore {
        let prefix = DEFAULT_PREFIX.to_owned();
        Datastore { endpoints, prefix, ca_file: None, client_certificate: None, compaction_interval: None }
    }

    /// Checks the settings and their files. Errors never quote an endpoint, which could contain a password.
    pub fn validate(&self) -> Result<(), Error> {
        if self.endpoints.is_empty() || !self.endpoints.iter().all(|endpoint| is_etcd_url(endpoint)) {
            return Err(error(
                "--datastore-endpoint: expected etcd URLs of the form https://HOST:PORT, without a user or a path; \
                 SQL databases are not supported",
            ));
        }
        if self.prefix.is_empty() || !self.prefix.chars().all(|c| c.is_ascii_graphic() && c != SEPARATOR) {
            return Err(error(format!("--datastore-prefix: expected printable ASCII without spaces or {SEPARATOR:?}")));
        }
        let uses = |scheme: &str| self.endpoints.iter().any(|endpoint| endpoint.starts_with(scheme));
        if uses("http:") && (uses("https:") || self.ca_file.is_some() || self.client_certificate.is_some()) {
            return Err(error("--datastore-endpoint: http:// cannot be combined with https:// or with certificates"));
        }
        if uses("https:") && self.ca_file.is_none() {
            return Err(error("an https:// --datastore-endpoint requires --datastore-cafile, with etcd's CA"));
        }
        self.read_tls().map(drop)
    }

    /// Every connection reads the files again, so renewed certificates need no restart.
    pub(super) fn read_tls(&self) -> Result<Option<Arc<ClientConfig>>, Error> {
        let Some(ca_file) = &self.ca_file else { return Ok(None) };
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(read_certificates("--datastore-cafile", ca_file)?);
        let builder = utils::tls::client_builder().with_root_certificates(roots);
        let mut tls = match &self.client_certificate {
            Some(files) => builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(files.read()?))),
            None => builder.with_no_client_auth(),
        };
        tls.alpn_protocols = vec![b"h2".to_vec()];
        Ok(Some(Arc::new(tls)))
    }
}

impl ClientCertificate {
    fn read(&self) -> Result<CertifiedKey, Error> {
        let chain = read_certificates("--datastore-certfile", &self.cert_file)?;
        let invalid_key = |problem: &str| error(format!("--datastore-keyfile {}: {problem}", self.key_file.display()));
        let key = PrivateKeyDer::from_pem_slice(&read("--datastore-keyfile", &self.key_file)?)
            .map_err(|_| invalid_key("expected an unencrypted private key in PEM format"))?;
        certified_key(chain, key).map_err(|error| match error {
            KeyPairError::Mismatch => invalid_key("it is not the key of the first certificate in --datastore-certfile"),
            error => invalid_key(&error.to_string()),
        })
    }
}

fn is_etcd_url(endpoint: &str) -> bool {
    let Some(("http" | "https", authority)) = endpoint.split_once("://") else { return false };
    let has_host_and_port = |uri: Uri| uri.host().is_some_and(|host| !host.is_empty()) && uri.port_u16().is_some();
    !authority.trim_end_matches('/').contains(['@', '/', '?', '#']) && endpoint.parse().is_ok_and(has_host_and_port)
}

fn read(flag: &str, path: &Path) -> Result<Vec<u8>, Error> {
    let content = fs::read(path).map_err(|cause| error(format!("{flag} {}: {cause}", path.display())))?;
    Ok(content.strip_prefix(BYTE_ORDER_MARK).unwrap_or(&content).to_vec())
}

fn read_certificates(flag: &str, path: &Path) -> Result<Vec<CertificateDer<'static>>, Error> {
    let pem = read(flag, path)?;
    let parsed: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&pem).collect();
    match parsed {
        Ok(certificates) if !certificates.is_empty() => Ok(certificates),
        _ => Err(error(format!("{flag} {}: expected certificates in PEM format", path.display()))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn validates_endpoints_without_quoting_them() {
        let validate = |endpoints: &str| Datastore::new(endpoints.split(',').map(str::to_owned).collect()).validate();
        validate("http://a:2379,http://[fd00::1]:2379/").expect("valid");
        for (endpoints, expected) in [
            ("postgres://k3s:hunter2@db:5432/k3s", "SQL databases"),
            ("https://root:hunter2@a:2379", "without a user"),
            ("a:2379", "https://HOST:PORT"),
            ("http://a", "https://HOST:PORT"),
            ("https://a:2379,http://b:2379", "cannot be combined"),
            ("https://a:2379", "--datastore-cafile"),
        ] {
            let message = validate(endpoints).expect_err(endpoints).to_string();
            assert!(message.contains(expected) && !message.contains("hunter2"), "{endpoints}: {message}");
        }
    }
}
