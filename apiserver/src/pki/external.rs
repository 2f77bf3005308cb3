//! Certificates and keys that the caller of a standalone server supplies.

use std::{fmt::Display, path::Path, sync::Arc};

use ring::signature::KeyPair as _;
use rustls::{
    ServerConfig,
    pki_types::{
        CertificateDer, PrivateKeyDer,
        pem::{PemObject, SectionKind},
    },
    server::{WebPkiClientVerifier, danger::ClientCertVerifier},
};
use tls_verify::ClientVerifier;

use super::{Pki, TokenKey};
use crate::{error::Error, standalone::CredentialFiles};

impl Pki {
    /// Replaces the generated credentials. Returns the listener's TLS configuration, which does not trust the cluster
    /// CA.
    pub fn use_external(&mut self, files: &CredentialFiles) -> Result<Arc<ServerConfig>, Error> {
        if let Some(path) = &files.service_account_signing_key {
            let file = PemFile::read("service-account-signing-key-file", path)?;
            let key = TokenKey::from_pem(&file.text);
            let key = key.map_err(|_| file.error("only an ECDSA P-256 key in PKCS #8 format is supported"))?;
            self.service_account_key = Arc::new(key);
        }
        for path in &files.service_account_keys {
            PemFile::read("service-account-key-file", path)?.require_only(&self.service_account_key)?;
        }
        let client_ca = files.client_ca.as_deref().map(|path| PemFile::read("client-ca-file", path)).transpose()?;
        let verifier = match &client_ca {
            Some(file) => file.client_verifier()?,
            None => WebPkiClientVerifier::no_client_auth(),
        };
        let certificate = PemFile::read("tls-cert-file", &files.tls_cert)?;
        let key_file = PemFile::read("tls-private-key-file", &files.tls_private_key)?;
        let key = PrivateKeyDer::from_pem_slice(key_file.text.as_bytes());
        let key = key.map_err(|_| key_file.error("the file contains no private key in PEM format"))?;
        let mut config = utils::tls::server_builder()
            .with_client_cert_verifier(verifier)
            .with_single_cert(certificate.certificates()?, key)
            .map_err(|error| key_file.error(error))?;
        config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
        // The issuer of the serving certificate is unknown, so clients are given the certificate itself to trust.
        self.ca_pem = certificate.public_pem()?;
        self.client_ca_pem = client_ca.map(|file| file.public_pem()).transpose()?.unwrap_or_default();
        Ok(Arc::new(config))
    }
}

struct PemFile<'a> {
    flag: &'static str,
    path: &'a Path,
    text: String,
}

impl<'a> PemFile<'a> {
    fn read(flag: &'static str, path: &'a Path) -> Result<Self, Error> {
        let file = PemFile { flag, path, text: String::new() };
        Ok(PemFile { text: input::read(path).map_err(|error| file.error(error))?, ..file })
    }

    fn error(&self, problem: impl Display) -> Error {
        Error::Settings { flag: self.flag, path: self.path.to_owned(), problem: problem.to_string() }
    }

    fn certificates(&self) -> Result<Vec<CertificateDer<'static>>, Error> {
        let found: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(self.text.as_bytes()).collect();
        found.ok().filter(|found| !found.is_empty()).ok_or_else(|| self.error("expected certificates in PEM format"))
    }

    /// Returns only the certificates, because the file may also hold a private key.
    fn public_pem(&self) -> Result<String, Error> {
        Ok(self.certificates()?.iter().map(super::certificate_pem).collect())
    }

    fn client_verifier(&self) -> Result<Arc<dyn ClientCertVerifier>, Error> {
        let verifier = ClientVerifier::new(self.certificates()?, Vec::new()).map_err(|error| self.error(error))?;
        Ok(Arc::new(verifier.optional()))
    }

    /// Checks that the file holds `key` and no other. Certificates, public keys and private keys all embed the public
    /// point as it is.
    fn require_only(&self, key: &TokenKey) -> Result<(), Error> {
        let point = key.pair.public_key().as_ref();
        let mut sections = <(SectionKind, Vec<u8>)>::pem_slice_iter(self.text.as_bytes()).peekable();
        let has_point = |(_, der): (_, Vec<u8>)| der.windows(point.len()).any(|bytes| bytes == point);
        if sections.peek().is_some() && sections.all(|section| section.is_ok_and(has_point)) {
            return Ok(());
        }
        Err(self.error("only the key of --service-account-signing-key-file can verify tokens"))
    }
}
