//! The cluster CA and the certificates it signs, stored under `<data-dir>`.
//!
//! Everything is generated at first start and reused later. Leaf certificates are reissued when their SANs change or
//! two thirds of their lifetime have passed, and after a revocation or a CA rotation. Files are replaced atomically, so
//! a power cut leaves the old or the new one.

use std::{
    collections::BTreeSet,
    net::IpAddr,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use base64::{
    Engine,
    prelude::{BASE64_STANDARD, BASE64_URL_SAFE_NO_PAD},
};
use rcgen::{
    CertificateParams, CertificateSigningRequestParams, ExtendedKeyUsagePurpose, Issuer, KeyPair,
    PKCS_ECDSA_P256_SHA256, SerialNumber,
};
use ring::signature::{
    ECDSA_P256_SHA256_FIXED, ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, KeyPair as _, UnparsedPublicKey,
};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer, pem::PemObject};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use self::shared_serial::SharedSerial;
use crate::{
    error::Error,
    request::user::{Identity, MASTERS, NODES},
    util::{
        self,
        data_dir::{SERVER_TOKEN, create_dir, read, shared_path, write},
    },
};

mod authority;
mod cluster_keys;
mod credential_rotation;
mod csr;
mod derived;
mod describe;
mod external;
mod front_proxy;
mod join_secret;
mod leaf;
mod shared_serial;
pub mod tls_configs;
pub mod token_files;
mod token_state;
pub mod trust_file;
mod trust_state;

pub use cluster_keys::{KeyError, check_against_store, check_keys, generate_missing_keys, missing_keys};
pub use credential_rotation::CredentialRotation;
pub use csr::{ParsedCsr, Signer, SigningOptions};
pub use describe::fingerprint;
pub use front_proxy::FRONT_PROXY_CLIENT;
pub use join_secret::{JoinSecret, NEVER, snapshot_passphrase};
pub use token_state::{Replacement, TokenState};
pub use trust_state::TrustState;

use authority::LoadedCa;
use leaf::{Profile, load_or_issue_leaf, validity_of};
use token_files::{GivenSecrets, JoinSecrets};

/// What a server writes into `<data-dir>/tls`.
pub const TLS_FILES: [&str; 22] = [
    "ca.crt",
    "ca.key",
    "service-account.key",
    "encryption.key",
    "encryption.staged",
    "encryption.former",
    "trust.json",
    "settings",
    "server.crt",
    "server.key",
    "admin.crt",
    "admin.key",
    "apiserver-node-client.crt",
    "apiserver-node-client.key",
    "etcd-client.crt",
    "etcd-client.key",
    "token",
    "token.key",
    "server-token",
    "server-token.key",
    "snapshot-tokens.json",
    "kubeconfig.yaml",
];

/// The ALPN protocol of Raft connections, which routes them straight to the Raft thread.
pub const RAFT_ALPN: &[u8] = b"minik8s-wire";

/// The user in a server's client certificate, which it shows to kubelets and peers.
pub const SERVER_CLIENT_USER: &str = "minik8s-apiserver";
/// The common name of the serving certificate.
const SERVING_COMMON_NAME: &str = "kube-apiserver";

const DAY_SECONDS: u64 = 24 * 3600;
const CA_VALIDITY: Duration = Duration::from_secs(3652 * DAY_SECONDS);
const LEAF_VALIDITY: Duration = Duration::from_secs(365 * DAY_SECONDS);
/// Backdating for short-lived certificates, for nodes whose clocks are behind.
const SHORT_BACKDATE: Duration = Duration::from_secs(3600);
/// Backdating for one-year certificates. The signer's clock may be ahead (14 hours if it takes local time for UTC) and
/// be corrected later.
const LONG_BACKDATE: Duration = Duration::from_secs(7 * DAY_SECONDS);
/// The start of 2026. A machine without an RTC may boot in 1970, and its certificates must stay valid once the clock is
/// set.
const EARLIEST_PLAUSIBLE_TIME: i64 = 1_767_225_600;

/// One server's certificates, keys and tokens.
pub struct Pki {
    /// What clients verify the server with. During a CA rotation it has two certificates, of which the first signs.
    pub ca_pem: String,
    /// What the server verifies clients with.
    pub client_ca_pem: String,
    /// The revocations and the CA rotation that these certificates reflect.
    pub state: TrustState,
    ca: LoadedCa,
    /// The second trusted CA during a rotation.
    other_ca: Option<LoadedCa>,
    /// The client certificates in this server's data directory.
    pub own_clients: [String; 3],
    pub server: Leaf,
    /// The client certificate for kubelets and peers.
    pub kubelet_client: Leaf,
    /// The first service account signing key. Later ones are in the store.
    pub service_account_key: Arc<TokenKey>,
    pub join_secrets: JoinSecrets,
    pub kubeconfig: PathBuf,
}

/// The inputs for generating the files.
pub struct PkiInputs<'a> {
    /// The cluster's name in the kubeconfig.
    pub cluster_name: &'a str,
    pub data_dir: &'a Path,
    /// The serving certificate's SANs.
    pub sans: BTreeSet<String>,
    /// The server URL in the kubeconfig.
    pub url: String,
    pub secrets: GivenSecrets<'a>,
    /// Seconds since the epoch.
    pub now: i64,
}

/// A node's certificates, PEM, both for one key.
pub struct NodeCertificates {
    /// The kubelet's client certificate; not valid for serving.
    pub client: String,
    /// The kubelet's serving certificate.
    pub serving: String,
}

/// A certificate with its key, as PEM.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Leaf {
    pub certificate: String,
    pub key: String,
}

/// Signs and verifies service-account tokens with ES256.
pub struct TokenKey {
    pair: EcdsaKeyPair,
}

impl TokenKey {
    fn from_pem(pem: &str) -> Result<Self, String> {
        let der = PrivatePkcs8KeyDer::from_pem_slice(pem.as_bytes()).map_err(|e| e.to_string())?;
        Self::from_der(der.secret_pkcs8_der())
    }

    /// Parses a PKCS #8 key.
    pub fn from_der(der: &[u8]) -> Result<Self, String> {
        let pair = EcdsaKeyPair::from_pkcs8(&ECDSA_P256_SHA256_FIXED_SIGNING, der, &util::random::source());
        Ok(Self { pair: pair.map_err(|e| e.to_string())? })
    }

    /// Generates a PKCS #8 key.
    pub fn new_der() -> Vec<u8> {
        let der = EcdsaKeyPair::generate_pkcs8(&ECDSA_P256_SHA256_FIXED_SIGNING, &util::random::source());
        der.expect("a key needs only randomness").as_ref().to_vec()
    }

    pub fn sign(&self, message: &[u8]) -> Vec<u8> {
        let signature = self.pair.sign(&util::random::source(), message).expect("signing needs only randomness");
        signature.as_ref().to_vec()
    }

    pub fn verify(&self, message: &[u8], signature: &[u8]) -> bool {
        let key = UnparsedPublicKey::new(&ECDSA_P256_SHA256_FIXED, self.pair.public_key().as_ref());
        key.verify(message, signature).is_ok()
    }

    /// Returns the public key as a JWK (RFC 7517).
    pub fn to_json(&self) -> serde_json::Value {
        // An uncompressed point: a tag byte and two coordinates.
        let (x, y) = self.pair.public_key().as_ref()[1..].split_at(32);
        let part = |bytes: &[u8]| BASE64_URL_SAFE_NO_PAD.encode(bytes);
        serde_json::json!({"use": "sig", "kty": "EC", "kid": self.id(), "crv": "P-256", "alg": "ES256", "x": part(x), "y": part(y)})
    }

    /// The `kid` in token headers.
    pub fn id(&self) -> String {
        hex::encode(&Sha256::digest(self.pair.public_key().as_ref())[..16])
    }
}

impl Pki {
    /// Loads or generates all files, and writes `kubeconfig.yaml`, `token` and `server-token`.
    pub fn load(inputs: &PkiInputs<'_>) -> Result<Self, Error> {
        let tls_dir = inputs.data_dir.join("tls");
        create_dir(inputs.data_dir)?;
        create_dir(&tls_dir)?;

        let state = trust_file::load(inputs.data_dir)?;
        let (ca, other_ca) = authority::load(&tls_dir, &state, inputs.now)?;
        let ca_pem: String = [&ca].into_iter().chain(&other_ca).map(|ca| ca.stored.root.certificate.as_str()).collect();

        let policy = state.leaf_policy();
        let leaf =
            |name: &str, profile: Profile| load_or_issue_leaf(&tls_dir, name, &ca, &policy, inputs.now, &profile);
        let server = leaf("server", Profile::server(inputs.sans.clone()))?;
        let admin = leaf("admin", Profile::client("minik8s-admin"))?;
        let kubelet_client = leaf("apiserver-node-client", Profile::client(SERVER_CLIENT_USER))?;
        // The server does not use this certificate. It is written to disk for `etcdctl`.
        let etcd_client = leaf("etcd-client", Profile::client("minik8s-etcd-client"))?;
        let service_account_key = Arc::new(token_key(&tls_dir)?);
        let join_secrets = JoinSecrets::load(inputs.data_dir, &ca, &state, &inputs.secrets, inputs.now)?;

        let kubeconfig = utils::KeyFile::new(inputs.data_dir, "kubeconfig.yaml");
        let first_ca = state.authorities.as_ref().map_or(&ca_pem, |authorities| &authorities.first);
        save_kubeconfig(&kubeconfig, &kubeconfig_text(inputs, first_ca, &ca_pem, &admin))?;
        Ok(Self {
            client_ca_pem: ca_pem.clone(),
            ca_pem,
            state,
            ca,
            other_ca,
            own_clients: [admin.certificate, kubelet_client.certificate.clone(), etcd_client.certificate],
            server,
            kubelet_client,
            service_account_key,
            join_secrets,
            kubeconfig: kubeconfig.path(),
        })
    }

    fn trusted(&self) -> impl Iterator<Item = &LoadedCa> {
        [&self.ca].into_iter().chain(&self.other_ca)
    }

    /// The listener's TLS configuration. Client certificates are optional.
    pub fn server_config(&self) -> Result<Arc<rustls::ServerConfig>, Error> {
        let mut config = self.listener_config(ClientAuthMode::Optional)?;
        config.alpn_protocols = [RAFT_ALPN, b"h2", b"http/1.1"].map(<[u8]>::to_vec).to_vec();
        Ok(Arc::new(config))
    }

    fn listener_config(&self, client_auth: ClientAuthMode) -> Result<rustls::ServerConfig, Error> {
        let tls_error = |e: &dyn std::fmt::Display| Error::Tls { problem: e.to_string() };
        let provider = Arc::new(utils::tls::provider());
        let cas = self.trusted().map(|ca| ca.der.clone()).collect();
        let verifier = tls_verify::ClientVerifier::new(cas, Vec::new()).map_err(|e| tls_error(&e))?;
        let verifier = match client_auth {
            ClientAuthMode::Optional => verifier.optional(),
            ClientAuthMode::Required => verifier,
        };
        // The cross-certificates are for clients that know only an earlier CA, such as long-running pods.
        let chain = [&self.server.certificate].into_iter().chain(&self.ca.stored.cross_certificates);
        let chain = chain.map(|pem| parse_certificate(pem)).collect::<Result<_, _>>().map_err(|e| tls_error(&e))?;
        let key = PrivateKeyDer::from_pem_slice(self.server.key.as_bytes()).map_err(|e| tls_error(&e))?;
        rustls::ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .map_err(|e| tls_error(&e))?
            .with_client_cert_verifier(Arc::new(verifier))
            .with_single_cert(chain, key)
            .map_err(|e| tls_error(&e))
    }

    /// The etcd API's TLS configuration. It requires a client certificate; see also [`is_allowed_on_etcd`].
    pub fn etcd_config(&self) -> Result<Arc<rustls::ServerConfig>, Error> {
        let mut config = self.listener_config(ClientAuthMode::Required)?;
        config.alpn_protocols = vec![b"h2".to_vec()];
        Ok(Arc::new(config))
    }

    /// The TLS configuration for connections to peers.
    pub fn peer_client_config(&self) -> Result<Arc<rustls::ClientConfig>, Error> {
        self.client_config(self.trusted().map(|ca| &ca.der))
    }

    /// The TLS configuration for connections to kubelets. Also trusts the cluster CA, which may have signed a node's
    /// stored serving certificate, so callers must check [`is_node`].
    pub fn kubelet_client_config(&self) -> Result<Arc<rustls::ClientConfig>, Error> {
        self.client_config(self.trusted().flat_map(|ca| [&ca.kubelet.certificate, &ca.der]))
    }

    fn client_config<'a>(
        &self,
        trusted: impl IntoIterator<Item = &'a CertificateDer<'static>>,
    ) -> Result<Arc<rustls::ClientConfig>, Error> {
        let tls_error = |e: &dyn std::fmt::Display| Error::Tls { problem: e.to_string() };
        let mut roots = rustls::RootCertStore::empty();
        for root in trusted {
            roots.add(root.clone()).map_err(|e| tls_error(&e))?;
        }
        let certificate = parse_certificate(&self.kubelet_client.certificate).map_err(|e| tls_error(&e))?;
        let key = PrivateKeyDer::from_pem_slice(self.kubelet_client.key.as_bytes()).map_err(|e| tls_error(&e))?;
        let mut config = utils::tls::client_builder()
            .with_root_certificates(roots)
            .with_client_auth_cert(vec![certificate], key)
            .map_err(|e| tls_error(&e))?;
        config.alpn_protocols = vec![b"http/1.1".to_vec()];
        Ok(Arc::new(config))
    }

    /// Signs a node's CSR. Only its public key is used; the server sets subject, SANs and usages.
    pub fn sign_node(
        &self,
        csr_pem: &str,
        node: &str,
        ip: IpAddr,
        now: i64,
        shared: Option<SharedSerial>,
    ) -> Result<NodeCertificates, rcgen::Error> {
        let sign = |params: CertificateParams, issuer: &Issuer<'static, KeyPair>| {
            let mut request = CertificateSigningRequestParams::from_pem(csr_pem)?;
            request.params = params;
            Ok::<_, rcgen::Error>(request.signed_by(issuer)?.pem())
        };
        let profile = |sans, usage| Profile {
            common_name: node_user(node),
            organization: Some(NODES),
            sans,
            usages: vec![usage],
        };
        let sans = BTreeSet::from([node.to_owned(), ip.to_string()]);
        let mut client = profile(BTreeSet::new(), ExtendedKeyUsagePurpose::ClientAuth).params(now)?;
        if let Some(shared) = shared {
            shared.apply(&mut client);
        }
        Ok(NodeCertificates {
            client: sign(client, &self.ca.issuer)?,
            serving: sign(profile(sans, ExtendedKeyUsagePurpose::ServerAuth).params(now)?, &self.ca.kubelet.issuer)?,
        })
    }
}

fn node_user(node: &str) -> String {
    format!("system:node:{node}")
}

/// Whether a verified certificate belongs to this node.
pub fn is_node(der: &[u8], node: &str) -> bool {
    Identity::from_certificate(der).is_some_and(|identity| identity.user == node_user(node))
}

/// Whether a verified certificate is a server's. The issuer does not tell: the cluster CA may also have signed a
/// node's stored serving certificate.
pub fn is_server(der: &[u8]) -> bool {
    Identity::from_certificate(der).is_some_and(|identity| identity.user == SERVING_COMMON_NAME)
}

enum ClientAuthMode {
    Optional,
    Required,
}

/// Only administrators may use the etcd API, which has no finer permissions.
pub fn is_allowed_on_etcd(der: &[u8]) -> bool {
    Identity::from_certificate(der).is_some_and(|identity| identity.in_group(MASTERS))
}

fn since_epoch(second: i64) -> Duration {
    Duration::from_secs(second.max(0).unsigned_abs())
}

fn set_validity(params: &mut CertificateParams, now: i64, validity: Duration) {
    let to_date = |second: i64| rcgen::date_time_ymd(1970, 1, 1) + since_epoch(second);
    params.not_before = to_date(now) - if validity < LEAF_VALIDITY { SHORT_BACKDATE } else { LONG_BACKDATE };
    params.not_after = to_date(now.max(EARLIEST_PLAUSIBLE_TIME)) + validity;
    let mut serial = util::random::bytes::<16>();
    // A serial number is a positive integer.
    serial[0] &= 0x7f;
    params.serial_number = Some(SerialNumber::from_slice(&serial));
}

pub fn token_key(tls_dir: &Path) -> Result<TokenKey, Error> {
    let path = tls_dir.join("service-account.key");
    let pem = match read(&path)? {
        Some(pem) => pem,
        None => {
            let issue_error = |source| Error::Issue { subject: "service-account tokens".into(), source };
            let pem = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).map_err(issue_error)?.serialize_pem();
            write(&path, pem.as_bytes())?;
            pem
        }
    };
    TokenKey::from_pem(&pem).map_err(|problem| Error::Damaged { path, problem })
}

/// Compares secrets by digest, so that timing reveals nothing.
pub fn same_secret(presented: &str, expected: &str) -> bool {
    Sha256::digest(presented.as_bytes()) == Sha256::digest(expected.as_bytes())
}

/// Validates the `--token` of a server started without `--join` against the existing data directory. Writes nothing.
pub fn check_token(data_dir: &Path, flag_value: &str) -> Result<(), Error> {
    let path = data_dir.join("tls/ca.crt");
    let ca = read(&path)?
        .map(|pem| parse_certificate(&pem))
        .transpose()
        .map_err(|problem| Error::Damaged { path, problem })?;
    let ca_hash = ca.map(|der| hex::encode(Sha256::digest(&der))).unwrap_or_default();
    let secret = parse_token_flag(flag_value, &ca_hash, &trust_file::former_ca_hashes(data_dir)?)?;
    let server_token = read(&shared_path(data_dir, SERVER_TOKEN))?.unwrap_or_default();
    if server_token.trim().rsplit('.').next() == Some(secret.as_str()) {
        return Err(server_token_misuse_error());
    }
    Ok(())
}

fn server_token_misuse_error() -> Error {
    let problem = "is the server token, which gives access to all of the cluster's keys. Without --join, --token sets the \
                agents' join token: add --join, or omit --token";
    Error::Token { problem: problem.to_owned() }
}

/// A full token must match this cluster's CA or a former one; a value without dots is the bare secret.
fn parse_token_flag(flag_value: &str, ca_hash: &str, former_cas: &[String]) -> Result<String, Error> {
    let reject = |problem: &str| Error::Token { problem: problem.to_owned() };
    let secret = match flag_value.split('.').collect::<Vec<_>>()[..] {
        [secret] => secret,
        ["m8s1", hash, secret] if hash == ca_hash || former_cas.iter().any(|former| former == hash) => secret,
        ["m8s1", hash, _, ..] if hash != ca_hash => {
            return Err(reject(
                "belongs to another cluster: to add this server to that cluster, add --join https://HOST:6443 with the \
                 address of one of its servers; otherwise omit --token",
            ));
        }
        ["m8s1", _, _, _, _] => return Err(server_token_misuse_error()),
        ["m8s1", _, _, _] => {
            return Err(reject(
                "is a token to join with. Without --join, --token sets the agents' permanent token: give a secret of \
                 your own, or omit --token",
            ));
        }
        _ => return Err(reject("must be a secret without dots, or a whole m8s1.<hash>.<secret> token")),
    };
    if secret.len() < 8 || !secret.bytes().all(|b| b.is_ascii_graphic()) {
        return Err(reject("must have a secret of at least 8 printable characters"));
    }
    Ok(secret.to_owned())
}

fn kubeconfig_text(
    PkiInputs { cluster_name, url, .. }: &PkiInputs<'_>,
    first_ca: &str,
    ca: &str,
    admin: &Leaf,
) -> String {
    let data = |pem: &str| BASE64_STANDARD.encode(pem);
    // Unique per cluster and kept across CA rotations, because kubectl merges kubeconfigs by name.
    let name = format!("{cluster_name}-{}", hex::encode(&Sha256::digest(first_ca)[..4]));
    format!(
        "apiVersion: v1\nkind: Config\ncurrent-context: {name}\nclusters:\n- name: {name}\n  cluster:\n    server: {url}\n    \
         certificate-authority-data: {}\ncontexts:\n- name: {name}\n  context:\n    cluster: {name}\n    user: \
         {name}-admin\nusers:\n- name: {name}-admin\n  user:\n    client-certificate-data: {}\n    client-key-data: {}\n",
        data(ca),
        data(&admin.certificate),
        data(&admin.key)
    )
}

fn certificate_pem(der: &CertificateDer<'_>) -> String {
    let text = BASE64_STANDARD.encode(der);
    let lines = text.as_bytes().chunks(64).map(|line| String::from_utf8_lossy(line) + "\n");
    format!("-----BEGIN CERTIFICATE-----\n{}-----END CERTIFICATE-----\n", lines.collect::<String>())
}

fn parse_certificate(pem: &str) -> Result<CertificateDer<'static>, String> {
    CertificateDer::from_pem_slice(pem.as_bytes()).map_err(|e| e.to_string())
}

/// An unchanged file that cannot be moved into the key directory, as on a full disk, does not stop the server.
fn save_kubeconfig(file: &utils::KeyFile, text: &str) -> Result<(), Error> {
    let path = file.path();
    if !std::fs::read(&path).is_ok_and(|old| old == text.as_bytes()) {
        return file.write(text).map_err(|source| Error::File { action: "write", path, source });
    }
    if let Err(error) = file.adopt() {
        tracing::warn!(%error, "failed to move {} into the key directory", path.display());
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::{fs, os::unix::fs::PermissionsExt};

    use rcgen::DnType;

    use super::{leaf::names, *};

    pub const NOW: i64 = 1_800_000_000;

    pub fn inputs<'a>(dir: &'a Path, sans: &[&str], token: Option<&'a str>, now: i64) -> PkiInputs<'a> {
        let sans = sans.iter().map(|s| (*s).to_owned()).collect();
        let secrets = GivenSecrets { token, ..GivenSecrets::default() };
        PkiInputs { cluster_name: "minik8s", data_dir: dir, sans, url: "https://127.0.0.1:6443".into(), secrets, now }
    }

    #[test]
    fn kubeconfigs_of_two_clusters_share_no_name() {
        let names = || {
            let dir = tempfile::tempdir().expect("a directory");
            let pki = Pki::load(&inputs(dir.path(), &["a"], None, NOW)).expect("files");
            let text = fs::read_to_string(&pki.kubeconfig).expect("a kubeconfig");
            let names = text.lines().filter_map(|line| line.strip_prefix("- name: ")).map(str::to_owned);
            names.collect::<BTreeSet<String>>()
        };
        let (first, second) = (names(), names());
        assert_eq!(first.len(), 2, "a cluster and its context, and a user: {first:?}");
        assert!(first.is_disjoint(&second), "{first:?} {second:?}");
    }

    #[test]
    fn second_start_reuses_files() {
        let dir = tempfile::tempdir().unwrap();
        let first = Pki::load(&inputs(dir.path(), &["localhost", "127.0.0.1"], None, NOW)).unwrap();
        let second = Pki::load(&inputs(dir.path(), &["localhost", "127.0.0.1"], None, NOW + 100)).unwrap();
        assert_eq!(first.ca_pem, second.ca_pem);
        assert_eq!(first.server.certificate, second.server.certificate);
        assert!(first.join_secrets.agent == second.join_secrets.agent);
        assert!(second.service_account_key.verify(b"x", &first.service_account_key.sign(b"x")));
        assert!(!second.service_account_key.verify(b"y", &first.service_account_key.sign(b"x")));
        first.server_config().unwrap();
        first.kubelet_client_config().unwrap();
        for file in ["tls/ca.key", "tls/server.key", "token", "kubeconfig.yaml"] {
            let mode = fs::metadata(dir.path().join(file)).unwrap().permissions().mode();
            assert_eq!(mode & 0o777, 0o600, "{file}");
        }
    }

    #[test]
    fn reissues_leaves_on_san_change_or_near_expiry() {
        let dir = tempfile::tempdir().unwrap();
        let load = |sans: &[&str], now| Pki::load(&inputs(dir.path(), sans, None, now)).unwrap().server.certificate;
        let first = load(&["a"], NOW);
        let renamed = load(&["a", "10.0.0.1"], NOW);
        assert_ne!(first, renamed);
        assert_eq!(renamed, load(&["a", "10.0.0.1"], NOW + 200 * DAY_SECONDS as i64));
        assert_ne!(renamed, load(&["a", "10.0.0.1"], NOW + 250 * DAY_SECONDS as i64));
    }

    #[test]
    fn certificates_survive_clock_correction() {
        const MONTH: i64 = 30 * DAY_SECONDS as i64;
        // (the clock at the first start, at the second start, times at which the certificates must be valid)
        for (first, second, valid_at) in [
            // Without an RTC the clock starts in 1970: at the first start, and at a later one.
            (
                0,
                EARLIEST_PLAUSIBLE_TIME + MONTH,
                [EARLIEST_PLAUSIBLE_TIME + MONTH, EARLIEST_PLAUSIBLE_TIME + 2 * MONTH],
            ),
            (NOW, 0, [0, NOW + MONTH]),
            // The clock was ahead.
            (NOW + 36 * MONTH, NOW, [NOW, NOW + MONTH]),
        ] {
            let dir = tempfile::tempdir().unwrap();
            Pki::load(&inputs(dir.path(), &["a"], None, first)).unwrap();
            let pki = Pki::load(&inputs(dir.path(), &["a"], None, second)).unwrap();
            for pem in [&pki.ca_pem, &pki.server.certificate, &pki.kubelet_client.certificate] {
                let (begins, ends) = validity_of(pem).unwrap();
                assert!(valid_at.iter().all(|now| (begins..ends).contains(now)), "{first} {second}: {begins} {ends}");
            }
        }
    }

    #[test]
    fn node_certificates_are_backdated() {
        let dir = tempfile::tempdir().unwrap();
        let pki = Pki::load(&inputs(dir.path(), &[], None, NOW)).unwrap();
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).unwrap();
        let csr = CertificateParams::default().serialize_request(&key).unwrap().pem().unwrap();
        let node = pki.sign_node(&csr, "a", "10.0.0.7".parse().unwrap(), NOW, None).unwrap();
        for pem in [&node.client, &node.serving] {
            assert_eq!(validity_of(pem).unwrap().0, EARLIEST_PLAUSIBLE_TIME, "however far the clock is ahead");
        }
        assert_eq!(validity_of(&pki.server.certificate).unwrap().0, NOW - LONG_BACKDATE.as_secs() as i64);
    }

    #[test]
    fn replaces_damaged_leaves_and_kubeconfig() {
        let dir = tempfile::tempdir().unwrap();
        let load = || Pki::load(&inputs(dir.path(), &["a"], None, NOW)).unwrap();
        load();
        for file in ["tls/server.crt", "tls/server.key", "kubeconfig.yaml"] {
            for content in [Vec::new(), vec![0_u8; 64], vec![0xff; 64]] {
                fs::write(dir.path().join(file), &content).unwrap();
                load().server_config().unwrap();
                assert_ne!(fs::read(dir.path().join(file)).unwrap(), content, "{file}");
            }
        }
    }

    #[test]
    fn servers_derive_the_same_new_tokens_from_a_rotated_ca() {
        let dirs = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let load = |index: usize| Pki::load(&inputs(dirs[index].path(), &["a"], None, NOW)).unwrap();
        let old = load(0);
        fs::copy(shared_path(dirs[0].path(), SERVER_TOKEN), dirs[1].path().join(SERVER_TOKEN)).unwrap();
        let mut state = old.begin_rotation(NOW).unwrap();
        state.advance();
        for dir in &dirs {
            trust_file::update(dir.path(), &state).unwrap();
        }
        let (new, peer) = (load(0), load(1));
        assert!(new.join_secrets.server == peer.join_secrets.server);
        assert_ne!(new.join_secrets.server.secret, old.join_secrets.server.secret);
        assert_ne!(new.join_secrets.agent.secret, old.join_secrets.agent.secret);
        assert!(new.join_secrets.agent.is_seed && new.join_secrets.server.is_seed);
        let former_passphrase = snapshot_passphrase(&old.join_secrets.server.encode());
        assert_eq!(token_files::snapshot_tokens(dirs[0].path()).unwrap().open[1], former_passphrase);
        assert_ne!(new.server.certificate, old.server.certificate);
        let old_token = format!("m8s1.{}.open-sesame", old.join_secrets.agent.ca_hash);
        assert!(check_token(dirs[0].path(), &old_token).is_ok(), "a configured --token still starts");

        // As after a crash between the writes of the key and the certificate.
        let ca_file = dirs[0].path().join("tls/ca.crt");
        fs::write(&ca_file, &old.ca_pem).unwrap();
        assert_eq!(load(0).server.certificate, new.server.certificate);
        assert_eq!(fs::read_to_string(ca_file).unwrap() + &old.ca_pem, new.ca_pem);
    }

    #[test]
    fn validates_token_flag() {
        let dir = tempfile::tempdir().unwrap();
        let first = Pki::load(&inputs(dir.path(), &[], Some("open-sesame"), NOW)).unwrap().join_secrets.agent;
        assert_eq!(first.secret, "open-sesame");
        let full_token = first.encode();
        assert!(Pki::load(&inputs(dir.path(), &[], Some(&full_token), NOW)).is_ok());
        for bad in ["short", "m8s1.00.open-sesame", "a.b"] {
            let error = Pki::load(&inputs(dir.path(), &[], Some(bad), NOW)).err().unwrap();
            assert!(matches!(error, Error::Token { .. }), "{bad}: {error}");
        }
    }

    #[test]
    fn node_csr_subject_is_ignored() {
        let dir = tempfile::tempdir().unwrap();
        let pki = Pki::load(&inputs(dir.path(), &[], None, NOW)).unwrap();
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).unwrap();
        let mut request = CertificateParams::default();
        request.distinguished_name.push(DnType::OrganizationName, "system:masters");
        let csr = request.serialize_request(&key).unwrap().pem().unwrap();
        let node = pki.sign_node(&csr, "a", "10.0.0.7".parse().unwrap(), NOW, None).unwrap();
        let sans = ["a".to_owned(), "10.0.0.7".to_owned()].into();
        for (pem, expected, client, server) in
            [(&node.client, BTreeSet::new(), true, false), (&node.serving, sans, false, true)]
        {
            let der = parse_certificate(pem).unwrap();
            let (_, x509) = x509_parser::parse_x509_certificate(&der).unwrap();
            assert_eq!(x509.subject().to_string(), "O=system:nodes, CN=system:node:a");
            let sans = x509.subject_alternative_name().unwrap().map(|e| names(&e.value.general_names));
            assert_eq!(sans.unwrap_or_default(), expected);
            let usages = x509.extended_key_usage().unwrap().unwrap().value;
            assert_eq!((usages.client_auth, usages.server_auth, usages.any), (client, server, false));
            assert!(!x509.is_ca());
            assert!(is_node(&der, "a") && !is_node(&der, "b") && !is_server(&der));
        }
        assert!(is_server(&parse_certificate(&pki.server.certificate).unwrap()));
    }

    /// API clients trust only the cluster CA.
    #[test]
    fn node_certificates_cannot_impersonate_server() {
        use rustls::client::danger::ServerCertVerifier;
        let dir = tempfile::tempdir().unwrap();
        let pki = Pki::load(&inputs(dir.path(), &["10.85.0.1"], None, NOW)).unwrap();
        let mut roots = rustls::RootCertStore::empty();
        roots.add(pki.ca.der.clone()).unwrap();
        let provider = Arc::new(utils::tls::provider());
        let verifier =
            rustls::client::WebPkiServerVerifier::builder_with_provider(roots.into(), provider).build().unwrap();
        let now = rustls::pki_types::UnixTime::since_unix_epoch(Duration::from_secs(NOW as u64));
        let trusted = |pem: &str, name: &str| {
            let der = parse_certificate(pem).unwrap();
            verifier.verify_server_cert(&der, &[], &name.to_owned().try_into().unwrap(), &[], now).is_ok()
        };
        assert!(trusted(&pki.server.certificate, "10.85.0.1"));
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).unwrap();
        let csr = CertificateParams::default().serialize_request(&key).unwrap().pem().unwrap();
        // Not even with the server's own address or DNS name.
        for name in ["n", "kubernetes.default.svc", "localhost"] {
            let node = pki.sign_node(&csr, name, "10.85.0.1".parse().unwrap(), NOW, None).unwrap();
            for pem in [&node.client, &node.serving] {
                assert!(!trusted(pem, "10.85.0.1") && !trusted(pem, name), "{name}");
                assert!(!is_allowed_on_etcd(&parse_certificate(pem).unwrap()), "{name}");
            }
        }
        assert!(is_allowed_on_etcd(&parse_certificate(&pki.kubelet_client.certificate).unwrap()));
    }

    #[test]
    fn error_names_uncreatable_directory() {
        let error = Pki::load(&inputs(Path::new("/proc/none/minik8s"), &[], None, NOW)).err().unwrap();
        assert!(
            error.to_string().contains("/proc/none/minik8s") && error.to_string().contains("--data-dir"),
            "{error}"
        );
    }

    #[test]
    fn tokens_compare() {
        assert!(same_secret("m8s1.a.b", "m8s1.a.b"));
        assert!(!same_secret("m8s1.a.b", "m8s1.a.c"));
        assert!(!same_secret("", "m8s1.a.c"));
    }

    #[test]
    fn requested_lifetime_is_backdated_by_five_minutes() {
        let dir = tempfile::tempdir().unwrap();
        let pki = Pki::load(&inputs(dir.path(), &[], None, NOW)).unwrap();
        let request = CertificateParams::default().serialize_request(&KeyPair::generate().unwrap()).unwrap();
        let options =
            SigningOptions { signer: Signer::ApiClient, usages: &["client auth"], expiration_seconds: Some(3600) };
        let certificate = pki.sign(ParsedCsr::read(&request.pem().unwrap()).unwrap(), &options, NOW).unwrap();
        assert_eq!(validity_of(&certificate), Some((NOW - 300, NOW + 3600)));
    }

    #[test]
    fn frequent_renewals_share_a_recent_unrevoked_serial() {
        let dir = tempfile::tempdir().unwrap();
        let pki = Pki::load(&inputs(dir.path(), &[], None, NOW)).unwrap();
        let key = KeyPair::generate().unwrap();
        let csr = CertificateParams::default().serialize_request(&key).unwrap().pem().unwrap();
        let issue = |now: i64, shared: Option<SharedSerial>| {
            let node = pki.sign_node(&csr, "a", "10.0.0.7".parse().unwrap(), now, shared).unwrap();
            pki.describe_client_pem(&node.client).unwrap()
        };
        let mut known = vec![issue(NOW, None); 16];
        let next = issue(NOW + 60, pki.shared_serial(&known, "a", NOW + 60));
        assert_eq!((&next.serial, &next.expires), (&known[0].serial, &known[0].expires));
        assert!(pki.shared_serial(&known[1..], "a", NOW).is_none());
        assert!(pki.shared_serial(&known, "b", NOW).is_none());
        assert!(pki.shared_serial(&known, "a", NOW + 31 * 86_400).is_none());
        known.iter_mut().for_each(|it| it.revoked = true);
        assert!(pki.shared_serial(&known, "a", NOW).is_none());
    }
}
