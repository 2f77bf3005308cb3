//! Selects the TLS certificate for a connection by SNI.

mod name_index;

use std::{
    collections::BTreeMap,
    fmt::{Debug, Formatter},
    sync::Arc,
};

use client::Client;
use ingress_config::acme::DISABLED_MESSAGE;
use k8s_openapi::{ByteString, api::core::v1::Secret};
use parking_lot::RwLock;
use rustls::{
    pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer, pem::PemObject},
    server::{ClientHello, ResolvesServerCert},
    sign::CertifiedKey,
};
use serde::{Deserialize, Serialize};
use utils::{tls::KeyPairError, with_causes};
use x509_parser::extensions::GeneralName;

use self::name_index::NameIndex;
use crate::{
    loader::LoadFailure,
    routing::{
        acme::Acme,
        table::{NamespacedName, RouteTable, normalize_host},
    },
};

const HTTPS_PORT: u16 = 443;

/// The loaded certificates, and a self-signed fallback for hosts without one.
pub struct Certificates {
    loaded: RwLock<LoadedCertificates>,
    fallback: Option<Arc<CertifiedKey>>,
}

#[derive(Default)]
struct LoadedCertificates {
    /// Maps hosts to Secrets.
    table: Arc<RouteTable>,
    keys: BTreeMap<NamespacedName, LoadedKeyPair>,
    /// Has the names of `keys`.
    by_name: NameIndex,
}

/// `tls.crt` and `tls.key` of a Secret.
#[derive(PartialEq, Serialize, Deserialize)]
pub struct KeyPair {
    certificate: ByteString,
    key: ByteString,
}

#[derive(Clone)]
struct LoadedKeyPair {
    pem: Arc<KeyPair>,
    key: Arc<CertifiedKey>,
    names: Arc<[String]>,
    /// The Secret's `resourceVersion`, unless the pair comes from the node's disk.
    version: Option<String>,
}

/// Resolves certificates for one port.
pub struct SniResolver {
    pub port: u16,
    pub certificates: Arc<Certificates>,
}

impl Debug for SniResolver {
    fn fmt(&self, f: &mut Formatter<'_>) -> std::fmt::Result {
        write!(f, "certificates of port {}", self.port)
    }
}

impl Certificates {
    pub fn new() -> Certificates {
        let generated = generate_fallback().map_err(|error| error.to_string());
        let fallback = generated.and_then(|(certificate, key)| certified(vec![certificate], key));
        if let Err(error) = &fallback {
            tracing::warn!(error, "failed to generate the fallback certificate; TLS will fail for hosts without one");
        }
        Certificates { loaded: RwLock::default(), fallback: fallback.ok().map(Arc::new) }
    }

    /// Selects certificates by a new table, and drops those that it does not reference.
    pub fn set_table(&self, table: &Arc<RouteTable>) {
        if self.loaded.read().table.has_same_secrets(table) {
            self.loaded.write().table = Arc::clone(table);
            return;
        }
        let referenced = table.certificates();
        let mut keys = self.loaded.read().keys.clone();
        keys.retain(|secret, _| referenced.contains(secret));
        *self.loaded.write() = LoadedCertificates::new(table, keys);
    }

    /// Reads one Secret.
    pub async fn load(&self, client: &Client, secret: &NamespacedName, acme: &Acme) -> Result<(), LoadFailure> {
        let (namespace, name) = secret;
        let fetched = client.get::<Secret>(namespace, name).await;
        let cached = self.loaded.read().keys.get(secret).cloned();
        let result = match fetched {
            Ok(object) => load_secret(&object, cached.as_ref()).map_err(Some),
            // The ACME controller reports on the Secrets that it has yet to create.
            Err(error) if error.is_not_found() && acme.requested.contains(secret) => {
                Err((!acme.is_enabled).then(|| format!("it does not exist. {DISABLED_MESSAGE}")))
            }
            // Keep the previous certificate while the API server is unreachable.
            Err(error) => cached.clone().filter(|_| !error.is_not_found()).ok_or_else(|| Some(with_causes(&error))),
        };
        let identity = |loaded: &LoadedKeyPair| (Arc::as_ptr(&loaded.pem), loaded.version.clone());
        if result.as_ref().ok().map(identity) != cached.as_ref().map(identity) {
            self.loaded.write().set(secret, result.as_ref().ok());
        }
        let is_for_backends = self.loaded.read().table.client_certificates.contains(secret);
        let effect =
            if is_for_backends { "Backends get no client certificate" } else { "Clients get a fallback certificate" };
        let describe = |error| format!("Cannot load TLS Secret {namespace}/{name}: {error}. {effect}");
        result.map(drop).map_err(|error| LoadFailure { message: error.map(describe), is_partial: false })
    }

    /// Returns the `resourceVersion` of the Secret as it is in use.
    pub fn version(&self, secret: &NamespacedName) -> Option<String> {
        self.loaded.read().keys.get(secret)?.version.clone()
    }

    /// Returns whether a Secret is listed for a host on port 443, or the certificate that it gets names it.
    pub fn has_tls(&self, host: &str) -> bool {
        let loaded = self.loaded.read();
        let listener = loaded.table.ports.get(&HTTPS_PORT).and_then(|routes| routes.listener(host));
        listener.is_some_and(|listener| {
            listener.lists_certificate_for(host) || listener.ingress_certificate(host).is_some()
        }) || loaded.select(HTTPS_PORT, host).is_some_and(|selected| selected.has_any(&names_for(host)))
    }

    /// Returns the same allocation until the Secret changes.
    pub fn key(&self, secret: &NamespacedName) -> Option<Arc<CertifiedKey>> {
        self.loaded.read().keys.get(secret).map(|loaded| Arc::clone(&loaded.key))
    }

    /// The key pairs in use, by Secret.
    pub fn key_pairs(&self) -> Vec<(NamespacedName, Arc<KeyPair>)> {
        let current = self.loaded.read();
        current.keys.iter().map(|(secret, loaded)| (secret.clone(), Arc::clone(&loaded.pem))).collect()
    }

    /// Adds saved key pairs in place of a server. Call [`Certificates::set_table`] afterwards.
    pub fn restore(&self, pairs: Vec<(NamespacedName, Arc<KeyPair>)>) {
        let keys = pairs.into_iter().filter_map(|(secret, pem)| Some((secret, parse(pem).ok()?))).collect();
        self.loaded.write().keys = keys;
    }
}

impl LoadedCertificates {
    fn new(table: &Arc<RouteTable>, keys: BTreeMap<NamespacedName, LoadedKeyPair>) -> LoadedCertificates {
        let of_ingresses = table.ingress_certificates.iter().map(|it| &it.secret);
        let mut by_name = NameIndex::new(table.default_certificate.iter().chain(of_ingresses));
        for (secret, loaded) in &keys {
            by_name.update(secret, &[], &loaded.names);
        }
        LoadedCertificates { table: Arc::clone(table), keys, by_name }
    }

    fn set(&mut self, secret: &NamespacedName, new: Option<&LoadedKeyPair>) {
        if let Some(old) = self.keys.remove(secret) {
            self.by_name.update(secret, &old.names, &[]);
        }
        if let Some(new) = new {
            self.by_name.update(secret, &[], &new.names);
            self.keys.insert(secret.clone(), new.clone());
        }
    }

    /// Prefers the Secret that is listed for the host, then a certificate that names it, then a default. Anyone can
    /// make a certificate that names a host, so only those of the namespaces that route the host count, and last those
    /// of the namespaces that lend theirs.
    fn select(&self, port: u16, host: &str) -> Option<&LoadedKeyPair> {
        let RouteTable { default_certificate, owners, .. } = &*self.table;
        let listener = self.table.routes_at(port)?.listener(host)?;
        let listed = listener.certificate(host).and_then(|secret| self.keys.get_key_value(secret));
        let names = names_for(host);
        let of_ingress = listener.ingress_certificate(host).and_then(|secret| self.keys.get(secret));
        if let Some(loaded) = of_ingress.filter(|loaded| loaded.has_any(&names)) {
            return Some(loaded);
        }
        let last_resort = || self.keys.get(listener.certificate_if_unrouted(host)?);
        if !listener.has_ingresses || listed.is_some_and(|(_, loaded)| loaded.has_any(&names)) {
            return listed.map(|(_, loaded)| loaded).or_else(last_resort);
        }
        let named = || names.iter().flat_map(|name| self.by_name.find(name));
        let secret = match listed.map(|(secret, _)| secret) {
            // Another namespace cannot replace the certificate that an Ingress lists for its host.
            Some(listed) if listener.lists_certificate_for(host) => {
                named().find(|other| other.0 == listed.0).or(Some(listed))
            }
            listed => {
                let is_default = |secret: &NamespacedName| default_certificate.as_ref() == Some(secret);
                let own = named().filter(|secret| is_default(secret) || owners.routes(&secret.0, host));
                let lent = named().filter(|secret| owners.sharing().lends_certificates(&secret.0));
                own.chain(lent).chain(default_certificate).find(|secret| self.keys.contains_key(*secret)).or(listed)
            }
        };
        secret.and_then(|secret| self.keys.get(secret)).or_else(last_resort)
    }
}

impl LoadedKeyPair {
    fn has_any(&self, names: &[String]) -> bool {
        names.iter().any(|name| self.names.contains(name))
    }
}

/// Returns the names in a certificate that match a host.
fn names_for(host: &str) -> [String; 2] {
    [host.to_owned(), format!("*.{}", host.split_once('.').map_or("", |(_, parent)| parent))]
}

fn generate_fallback() -> Result<(CertificateDer<'static>, PrivateKeyDer<'static>), rcgen::Error> {
    let mut params = rcgen::CertificateParams::new(vec!["ingress.minik8s.invalid".to_owned()])?;
    params.distinguished_name = rcgen::DistinguishedName::new();
    params.distinguished_name.push(rcgen::DnType::CommonName, "minik8s ingress fallback certificate");
    let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
    let certificate = params.self_signed(&key)?;
    Ok((certificate.der().clone(), PrivatePkcs8KeyDer::from(key.serialize_der()).into()))
}

/// Returns the DNS names of a certificate, or its common name if it has none.
fn dns_names(key: &CertifiedKey) -> Vec<String> {
    let Some(Ok((_, leaf))) = key.cert.first().map(|leaf| x509_parser::parse_x509_certificate(leaf)) else {
        return Vec::new();
    };
    let dns_name =
        |name: &GeneralName<'_>| if let GeneralName::DNSName(name) = name { Some(name.to_lowercase()) } else { None };
    match leaf.subject_alternative_name() {
        Ok(Some(extension)) => extension.value.general_names.iter().filter_map(dns_name).collect(),
        _ => leaf.subject().iter_common_name().filter_map(|name| name.as_str().ok()).map(str::to_lowercase).collect(),
    }
}

/// Returns the key of `cached` if the Secret still has it.
fn load_secret(secret: &Secret, cached: Option<&LoadedKeyPair>) -> Result<LoadedKeyPair, String> {
    let field = |key: &str| {
        let data = secret.data.as_ref().and_then(|data| data.get(key));
        data.cloned().ok_or_else(|| format!("{key} is missing"))
    };
    let pem = KeyPair { certificate: field("tls.crt")?, key: field("tls.key")? };
    let loaded = cached.filter(|cached| *cached.pem == pem).cloned().map_or_else(|| parse(Arc::new(pem)), Ok)?;
    Ok(LoadedKeyPair { version: secret.metadata.resource_version.clone(), ..loaded })
}

/// The PEM parser's own errors are dropped: they quote the offending line, which may be the whole key.
fn parse(pem: Arc<KeyPair>) -> Result<LoadedKeyPair, String> {
    let chain: Result<Vec<CertificateDer<'static>>, _> = CertificateDer::pem_slice_iter(&pem.certificate.0).collect();
    let key = PrivateKeyDer::from_pem_slice(&pem.key.0).map_err(|_| "tls.key is not a private key in PEM format")?;
    let key = certified(chain.map_err(|_| "tls.crt is not in PEM format")?, key)?;
    Ok(LoadedKeyPair { pem, names: dns_names(&key).into(), key: Arc::new(key), version: None })
}

fn certified(chain: Vec<CertificateDer<'static>>, key: PrivateKeyDer<'static>) -> Result<CertifiedKey, String> {
    if let Some(leaf) = chain.first() {
        x509_parser::parse_x509_certificate(leaf).map_err(|error| format!("tls.crt: {error}"))?;
    }
    let problem = |error| match error {
        KeyPairError::NoCertificate => "tls.crt has no certificate",
        KeyPairError::UnsupportedKey => "tls.key must be RSA (2048 bits or more), ECDSA (P-256 or P-384) or Ed25519",
        KeyPairError::Mismatch => "tls.key is not the key of the first certificate in tls.crt",
    };
    Ok(utils::tls::certified_key(chain, key).map_err(problem)?)
}

impl ResolvesServerCert for SniResolver {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let current = self.certificates.loaded.read();
        let host = normalize_host(hello.server_name().unwrap_or_default());
        current.select(self.port, &host).map(|loaded| &loaded.key).or(self.certificates.fallback.as_ref()).cloned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn accepts_v1_certificates_and_rejects_mismatched_keys() {
        utils::tls::install_provider();
        let [leaf, other] = [(); 2].map(|()| rcgen::generate_simple_self_signed(["a.org".to_owned()]).expect("made"));
        let mut v1_certificate = leaf.cert.der().to_vec();
        // These DER bytes are the version field. Its last byte is 2 for X.509 v3, and 0 for v1.
        let version = v1_certificate.windows(5).position(|bytes| bytes == [0xa0, 3, 2, 1, 2]).expect("version 3");
        v1_certificate[version + 4] = 0;
        for (certificate, key, expected) in [
            (leaf.cert.der().clone(), &leaf, Ok(())),
            (v1_certificate.into(), &leaf, Ok(())),
            (leaf.cert.der().clone(), &other, Err("tls.key is not the key of the first certificate in tls.crt".into())),
        ] {
            let key = PrivatePkcs8KeyDer::from(key.signing_key.serialize_der()).into();
            assert_eq!(certified(vec![certificate], key).map(drop), expected);
        }
    }

    #[test]
    fn pem_errors_do_not_quote_the_secret() {
        let generated = rcgen::generate_simple_self_signed(["a.org".to_owned()]).expect("made");
        let key = generated.signing_key.serialize_pem();
        for (certificate, key, field) in [
            (generated.cert.pem(), key.replace('\n', " "), "tls.key"),
            (generated.cert.pem(), key.replace('\n', "\\n"), "tls.key"),
            (key.replace('\n', "\\n"), key.clone(), "tls.crt"),
        ] {
            let data = [("tls.crt", certificate), ("tls.key", key)];
            let data = data.map(|(name, text)| (name.to_owned(), ByteString(text.into_bytes())));
            let error = load_secret(&Secret { data: Some(data.into()), ..Secret::default() }, None)
                .map(drop)
                .expect_err("no PEM");
            assert!(error.starts_with(field) && error.len() < 100, "{error}");
        }
    }

    #[test]
    fn fallback_certificate_names_its_origin() {
        let (certificate, _) = generate_fallback().expect("a certificate");
        let (_, parsed) = x509_parser::parse_x509_certificate(&certificate).expect("X.509");
        assert_eq!(parsed.subject().to_string(), "CN=minik8s ingress fallback certificate");
    }
}
