//! Node TLS bootstrap: verifies the server against the CA hash in the join token, then requests certificates. While
//! those are valid, the token is not needed. A random node secret, sent with the first join, binds the node name to
//! this machine.

mod identity;
mod token;
mod transport;

use std::{
    fs,
    net::IpAddr,
    path::{Path, PathBuf},
    time::Duration,
};

use api::{
    cluster_api::{NodeJoinRequest, NodeJoinResponse, paths},
    util::hollow,
};
use host::{paths::Paths, util::blocking::in_place};
use jiff::Timestamp;
use rcgen::{CertificateParams, DnType, KeyPair};
use sha2::{Digest, Sha256};
use utils::Backoff;
use x509_parser::prelude::{FromDer, X509Certificate};

pub(super) use self::identity::expiry_time;
use self::identity::{Lifetime, first_der, lifetime};
pub use self::{
    identity::{Identity, renewal_time},
    token::{Token, ca_hash},
    transport::{JoinFailure, UnverifiedCa, fetch_ca, post_with_token},
};
use crate::{
    Config, Error, key_files, migrate,
    registration::{server_list, server_search},
    state_files,
};

/// Backoff bounds for retrying the servers.
const BACKOFF_MIN: Duration = Duration::from_millis(250);
const BACKOFF_MAX: Duration = Duration::from_secs(5);

/// The parameters of a join.
pub struct JoinParams<'a> {
    pub servers: &'a [String],
    pub token: Option<&'a str>,
    pub node_name: &'a str,
    pub node_ip: IpAddr,
    /// The subdirectory of the data directory that links to the identity.
    pub dir: PathBuf,
}

/// Returns the stored identity and its node name.
pub fn stored_identity(dir: &Path) -> Result<Option<(Identity, String)>, Error> {
    in_place(|| {
        let Some(stored) = load(dir)? else { return Ok(None) };
        let name = first_der(&stored.certificate).and_then(|der| {
            let (_, certificate) = X509Certificate::from_der(&der).ok()?;
            let mut names = certificate.subject().iter_common_name();
            names.find_map(|cn| Some(cn.as_str().ok()?.strip_prefix("system:node:")?.to_owned()))
        });
        Ok(name.map(|name| (stored, name)))
    })
}

/// Returns the name that this data directory joined under, if any. The hostname may have changed since.
pub fn stored_node_name(data_dir: &Path) -> Result<Option<String>, Error> {
    match joined_identity(data_dir)? {
        Some((_, node)) => Ok(Some(agent_name_of(&node).to_owned())),
        None => state_files::read(&Paths::new(data_dir).agent_dir(), NAME_FILE),
    }
}

/// Records the name of a joined node apart from its identity. Under another name, it would not find its volumes.
pub fn record_name(dir: &Path, node_name: &str) -> Result<(), Error> {
    state_files::write(dir, NAME_FILE, node_name)
}

/// Returns the hash of the CA of the cluster that this data directory has joined, if any.
pub fn stored_ca_hash(data_dir: &Path) -> Result<Option<String>, Error> {
    Ok(joined_identity(data_dir)?.and_then(|(identity, _)| ca_hash(&identity.ca)))
}

fn joined_identity(data_dir: &Path) -> Result<Option<(Identity, String)>, Error> {
    match stored_identity(&Paths::new(data_dir).agent_dir())? {
        None => stored_identity(&Paths::hollow(data_dir)),
        real => Ok(real),
    }
}

/// Maps a certificate's node name to `--node-name`. They differ for hollow (simulated) nodes: the agent `a` joins as
/// `hollow-0.a`.
fn agent_name_of(node: &str) -> &str {
    hollow::agent_of_first_node(node).unwrap_or(node)
}

/// Returns the servers to join through. Stored ones are included unless the token is for another cluster.
pub fn servers(config: &Config, dir: &Path) -> Result<Vec<String>, Error> {
    let token = config.token.as_deref().map(Token::parse).transpose()?;
    let is_pinned =
        |stored: &Identity, token: &Token| token.matches_ca(&stored.ca) || token.pins_any(&stored.trust.former_cas);
    let stored_servers = match load(dir)? {
        Some(stored) if token.as_ref().is_none_or(|token| is_pinned(&stored, token)) => server_list::load(dir)?,
        Some(_) | None => Vec::new(),
    };
    // The local server first: stored ones may be unreachable after this machine has moved to another network.
    let local: Vec<String> = config.local_server.iter().cloned().collect();
    let servers = server_list::merged(&local, &server_list::merged(&stored_servers, &config.servers()));
    if servers.is_empty() {
        let reason = "no server to join: give --join https://HOST:6443, as the server printed it";
        return Err(Error::Refused(reason.to_owned()));
    }
    Ok(servers)
}

/// Returns the stored identity if it is usable, or else joins for a new one.
pub async fn load_or_join(join_params: &JoinParams<'_>) -> Result<Identity, Error> {
    let token = join_params.token.map(Token::parse).transpose()?;
    let current_identity =
        in_place(|| load(&join_params.dir))?.filter(|stored| is_for_node(stored, join_params.node_name));
    // A token from before a CA rotation stays in the agent's configuration, but is of no use.
    let token = token.filter(|token| current_identity.as_ref().is_none_or(|it| !token.pins_any(&it.trust.former_cas)));
    if let Some(stored) = &current_identity
        && is_usable(stored, join_params, token.as_ref(), Timestamp::now())
    {
        return Ok(stored.clone());
    }
    let has_joined = in_place(|| join_params.dir.join(NAME_FILE).exists());
    // A node whose IP changed needs no token; it authenticates with its certificate.
    let Some(token) = token.or_else(|| Token::for_identity(current_identity.as_ref()?, Timestamp::now())) else {
        return Err(Error::Refused(match stored_identity(&join_params.dir)? {
            Some((_, before)) if before != join_params.node_name => {
                let (before, name) = (agent_name_of(&before), agent_name_of(join_params.node_name));
                format!(
                    "this machine has joined as node {before:?}, and would be {name:?} now: start it with --node-name \
                     {before}, or give --token to join as a new node"
                )
            }
            None if has_joined => format!(
                "{} is missing or damaged: put it back, or give --token, as `minik8s token` prints it on the server; \
                 both keep the node's volumes",
                join_params.dir.join(IDENTITY_FILE).display()
            ),
            Some(_) | None => {
                "this node has no valid certificate yet: give --token, as `minik8s token` prints it on the server"
                    .to_owned()
            }
        }));
    };
    let secret_path = join_params.dir.join(SECRET_FILE);
    let has_lost_secret = has_joined && !in_place(|| secret_path.exists());
    let secret = secret(&join_params.dir)?;
    let (identity, servers) = match join(join_params, &token, current_identity.as_ref(), &secret).await {
        Err(Error::Refused(reason)) if has_lost_secret => {
            // No server knows the new secret, and it would hide that the old one is missing.
            let file = key_files::in_dir(&join_params.dir, SECRET_FILE);
            in_place(|| file.remove()).map_err(Error::io("remove", &secret_path))?;
            let path = secret_path.display();
            return Err(Error::Refused(format!("{path} is missing: put it back, if you have it; {reason}")));
        }
        joined => joined?,
    };
    let identity = keep_cluster_settings(current_identity, identity);
    in_place(|| save(&join_params.dir, &identity))?;
    in_place(|| server_list::save(&join_params.dir, &servers))?;
    Ok(identity)
}

/// Keeps the stored network settings when rejoining the same cluster, since the node has no pod CIDR for a family added
/// later. Pure.
fn keep_cluster_settings(before: Option<Identity>, identity: Identity) -> Identity {
    let is_of_cluster = |hash: String| identity.trust.former_cas.contains(&hash) || ca_hash(&identity.ca) == Some(hash);
    let same_cluster = before.filter(|before| ca_hash(&before.ca).is_some_and(is_of_cluster));
    match same_cluster {
        Some(Identity { cluster, .. }) => Identity { cluster, ..identity },
        None => identity,
    }
}

/// Whether a stored identity matches the node IP and the token's CA, and its validity period allows reusing it.
fn is_usable(stored: &Identity, join_params: &JoinParams<'_>, token: Option<&Token>, now: Timestamp) -> bool {
    let Some(ca) = first_der(&stored.ca) else { return false };
    if token.is_some_and(|token| token.ca_hash != hex::encode(Sha256::digest(&ca))) {
        return false;
    }
    let Some(der) = first_der(&stored.certificate) else { return false };
    let Ok((_, certificate)) = X509Certificate::from_der(&der) else { return false };
    let ip_bytes = match join_params.node_ip {
        IpAddr::V4(ip) => ip.octets().to_vec(),
        IpAddr::V6(ip) => ip.octets().to_vec(),
    };
    let Some(serving) = first_der(stored.serving()) else { return false };
    let has_node_ip = X509Certificate::from_der(&serving).is_ok_and(|(_, serving)| {
        let node_ip_san = x509_parser::extensions::GeneralName::IPAddress(&ip_bytes);
        let alternatives = serving.subject_alternative_name().ok().flatten();
        alternatives.is_some_and(|names| names.value.general_names.contains(&node_ip_san))
    });
    let Lifetime { from, renew_at, end } = lifetime(&certificate);
    // With a token, join again if the certificate is due for renewal, or not yet valid: it then came from a fast clock,
    // and servers reject it. Without a token, keep it until it expires; certificate rotation renews it.
    let now = now.as_second();
    let fresh = if token.is_some() { (from..renew_at).contains(&now) } else { now < end };
    has_node_ip && fresh
}

/// A join request body with its CSR's private key.
struct JoinRequest {
    key: KeyPair,
    body: NodeJoinRequest,
}

fn join_request(node_name: &str, node_ip: IpAddr, secret: &str) -> Result<JoinRequest, Error> {
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)
        .map_err(|error| Error::Internal(format!("make a key: {error}")))?;
    let mut params = CertificateParams::new(vec![node_name.to_owned(), node_ip.to_string()])
        .map_err(|error| Error::Internal(format!("name the node in a certificate request: {error}")))?;
    params.distinguished_name.push(DnType::CommonName, format!("system:node:{node_name}"));
    params.distinguished_name.push(DnType::OrganizationName, "system:nodes");
    let csr = params
        .serialize_request(&key)
        .and_then(|request| request.pem())
        .map_err(|error| Error::Internal(format!("make a certificate request: {error}")))?;
    let body = NodeJoinRequest { node_name: node_name.to_owned(), node_ip, csr, secret: secret.to_owned() };
    Ok(JoinRequest { key, body })
}

/// Requests a new certificate, authenticating with the current one.
pub async fn renew(client: &client::Client, node_name: &str, node_ip: IpAddr, dir: &Path) -> Result<Identity, Error> {
    let JoinRequest { key, body } = join_request(node_name, node_ip, &secret(dir)?)?;
    let content = client::RequestContent::json(&body).map_err(Error::Client)?;
    let response =
        client.call(http::Method::POST, paths::JOIN.to_owned(), Some(content)).await.map_err(Error::Renewal)?;
    Ok(split_response(response, &key).0)
}

fn split_response(response: NodeJoinResponse, key: &KeyPair) -> (Identity, Vec<String>) {
    let NodeJoinResponse { certificate, serving_certificate, ca, trust, network, servers } = response;
    let serving = Some(serving_certificate);
    (Identity { certificate, serving, key: key.serialize_pem(), ca, trust, cluster: network }, servers)
}

/// Whether a stored certificate is for this node name.
fn is_for_node(stored: &Identity, node: &str) -> bool {
    let Some(der) = first_der(&stored.certificate) else { return false };
    let Ok((_, certificate)) = X509Certificate::from_der(&der) else { return false };
    let common_name = format!("system:node:{node}");
    certificate.subject().iter_common_name().any(|cn| cn.as_str() == Ok(&common_name))
}

/// Tries the servers in turn until one accepts. A server of another cluster at a stale address is skipped.
async fn join(
    join_params: &JoinParams<'_>,
    token: &Token,
    current_identity: Option<&Identity>,
    secret: &str,
) -> Result<(Identity, Vec<String>), Error> {
    let JoinRequest { key, body } = join_request(join_params.node_name, join_params.node_ip, secret)?;
    let mut backoff = Backoff::new(BACKOFF_MIN, BACKOFF_MAX);
    let mut logged = String::new();
    let mut servers = join_params.servers.to_vec();
    loop {
        let (mut errors, mut wrong_cluster_count) = (Vec::new(), 0);
        for server in &servers {
            match request_certificate(server.trim_end_matches('/'), token, current_identity, &body).await {
                Ok(response) => return Ok(split_response(response, &key)),
                Err(JoinFailure::Fatal(error)) => return Err(error),
                Err(JoinFailure::NameInUse(reason)) if current_identity.is_none() => {
                    return Err(Error::Refused(reason));
                }
                Err(JoinFailure::WrongCluster(reason)) => {
                    errors.push(reason);
                    wrong_cluster_count += 1;
                }
                // Retry `NameInUse` too if this node has joined before: the live node with that name is this one at its
                // old IP, and its Lease will expire.
                Err(JoinFailure::Retryable(reason) | JoinFailure::NameInUse(reason)) => errors.push(reason),
            }
        }
        let all_wrong_cluster = wrong_cluster_count == errors.len();
        let errors = errors.join("; ");
        let is_member = current_identity.is_some_and(|identity| token.matches_ca(&identity.ca));
        let candidates = if is_member { server_search::candidates(&join_params.dir).await } else { Vec::new() };
        if all_wrong_cluster && candidates.iter().all(|candidate| servers.contains(candidate)) {
            return Err(Error::Refused(errors));
        }
        servers = server_list::merged(&candidates, join_params.servers);
        // Log only when the errors change.
        if errors != logged {
            tracing::warn!("failed to join the cluster, retrying: {errors}");
            logged = errors;
        }
        backoff.sleep().await;
    }
}

async fn request_certificate(
    server: &str,
    token: &Token,
    current_identity: Option<&Identity>,
    request: &NodeJoinRequest,
) -> Result<NodeJoinResponse, JoinFailure> {
    let mut response = post_with_token(None, server, token, paths::JOIN, request).await;
    // If the server refuses, try again with the client certificate: a node whose secret is not recorded
    // has no other proof. It is not sent at first, since an expired one would fail the TLS handshake.
    if let (Err(JoinFailure::Fatal(_)), Some(current_identity)) = (&response, current_identity) {
        match post_with_token(Some(current_identity.pem().as_slice()), server, token, paths::JOIN, request).await {
            Err(JoinFailure::Retryable(_)) => {}
            with_certificate => response = with_certificate,
        }
    }
    let text = response?;
    serde_json::from_str(&text).map_err(|error| {
        JoinFailure::Fatal(Error::Refused(format!("{server} sent a response that this version cannot parse: {error}")))
    })
}

/// One file, so that certificates and key are replaced atomically.
pub(crate) const IDENTITY_FILE: &str = "identity.json";
/// Generated once per machine; servers use it to recognize the node.
pub(crate) const SECRET_FILE: &str = "secret";
pub(crate) const NAME_FILE: &str = "node-name";

/// Returns this machine's node secret, generating it if needed.
pub fn secret(dir: &Path) -> Result<String, Error> {
    let stored = state_files::read(dir, SECRET_FILE)?.map(|text| text.trim().to_owned());
    if let Some(stored) = stored.filter(|text| !text.is_empty()) {
        return Ok(stored);
    }
    // A throwaway key is a good source of randomness.
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)
        .map_err(|error| Error::Internal(format!("make a secret: {error}")))?;
    let secret = hex::encode(Sha256::digest(key.serialize_der()));
    // Persist it before any server sees it.
    in_place(|| key_files::write(&key_files::in_dir(dir, SECRET_FILE), &secret))?;
    Ok(secret)
}

/// Loads the stored identity; `None` if it is missing or damaged.
fn load(dir: &Path) -> Result<Option<Identity>, Error> {
    let path = dir.join(IDENTITY_FILE);
    match fs::read(&path) {
        Ok(bytes) => Ok(serde_json::from_slice(&bytes).ok()),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => migrate::identity_in_separate_files(dir),
        Err(error) => Err(Error::io("read", path)(error)),
    }
}

pub fn save(dir: &Path, identity: &Identity) -> Result<(), Error> {
    let text = serde_json::to_string_pretty(identity)
        .map_err(|error| Error::Internal(format!("encode the node's identity: {error}")))?;
    in_place(|| key_files::write(&key_files::in_dir(dir, IDENTITY_FILE), &text))
}

#[cfg(test)]
mod tests;
