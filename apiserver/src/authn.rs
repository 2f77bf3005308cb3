//! Authentication: client certificates, service account tokens, bootstrap tokens, OIDC, the token webhook and anonymous
//! requests.

pub mod bootstrap_token;
pub mod jwt;
pub mod node_identity;
pub mod oidc;
pub mod pod_tokens;
pub mod signing_keys;

use std::{path::PathBuf, sync::Arc};

use api::{
    json::str_field,
    meta::{self, time},
};
use base64::{Engine, prelude::BASE64_URL_SAFE_NO_PAD};
use http::HeaderMap;
use kinds::{catalog::core, status::Status};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use self::{
    bootstrap_token::BootstrapToken,
    jwt::Jwt,
    oidc::{AuthenticationConfig, OidcOptions, TokenWebhook},
    signing_keys::{KeyRing, SigningKeys},
};
use crate::{
    endpoints::websocket,
    error::Error,
    pki::{Pki, TokenKey},
    request::user::{AUTHENTICATED, CREDENTIAL, Extra, ISSUER, Identity, SERVICE_ACCOUNTS},
    storage::{Storage, encryption::EncryptedStore, keys::REGISTRY},
    util::{clock, reloadable_file::Reloadable},
};

/// How long a token stays valid past its bound object's `deletionTimestamp`, as in Kubernetes.
const DELETION_LEEWAY_SECONDS: i64 = 60;

/// The token authenticators. Client certificates are verified by TLS.
pub struct Authentication {
    storage: Arc<Storage>,
    /// For service account tokens.
    pub signing_keys: Arc<SigningKeys>,
    pub config_file: Reloadable<AuthenticationConfig>,
    pub token_webhook: Reloadable<TokenWebhook>,
    pub tokens: TokenOptions,
    rejects_anonymous: bool,
}

/// Which tokens the server issues and accepts.
#[derive(Clone, Debug)]
pub struct TokenOptions {
    /// The issuer of new service account tokens.
    pub issuer: String,
    /// Further issuers that service account tokens may name.
    pub other_issuers: Vec<String>,
    /// The API server's own audiences.
    pub audiences: Vec<String>,
    /// The URL of the signing keys in the discovery document. `None` is this server's.
    pub jwks_uri: Option<String>,
    pub accepts_bootstrap_tokens: bool,
}

impl Default for TokenOptions {
    fn default() -> Self {
        Self {
            issuer: ISSUER.into(),
            other_issuers: Vec::new(),
            audiences: vec![ISSUER.into()],
            jwks_uri: None,
            accepts_bootstrap_tokens: true,
        }
    }
}

impl TokenOptions {
    /// Returns a cluster's options. The first issuer signs, and the audiences default to the issuers. The default
    /// issuer is added to both lists, so that the tokens that were issued without these flags stay valid.
    pub fn of_cluster(issuers: &[String], audiences: &[String], jwks_uri: Option<String>) -> TokenOptions {
        let with_default = |items: &[String]| {
            let mut unique = Vec::new();
            for item in items.iter().cloned().chain([ISSUER.to_owned()]) {
                if !unique.contains(&item) {
                    unique.push(item);
                }
            }
            unique
        };
        let audiences = with_default(if audiences.is_empty() { issuers } else { audiences });
        let mut other_issuers = with_default(issuers);
        let issuer = other_issuers.remove(0);
        TokenOptions { issuer, other_issuers, audiences, jwks_uri, ..TokenOptions::default() }
    }

    /// The issuer of the tokens in Secrets. As in Kubernetes, it does not follow `--service-account-issuer`: these
    /// tokens never expire, so they must outlive a change of it, and a service that trusts it must not accept them.
    pub(crate) fn secret_issuer(&self) -> &str {
        if self.accepts_issuer(ISSUER) { ISSUER } else { &self.issuer }
    }

    /// Whether the OIDC discovery document and the JWKS are served. The issuer must be valid in OIDC.
    pub(crate) fn serves_discovery(&self) -> bool {
        let is_valid = |url: reqwest::Url| url.scheme() == "https" && url.query().is_none() && url.fragment().is_none();
        self.issuer.parse().is_ok_and(is_valid)
    }

    fn accepts_issuer(&self, issuer: &str) -> bool {
        self.issuer == issuer || self.other_issuers.iter().any(|other| other == issuer)
    }
}

/// What [`Authentication`] is loaded from.
pub struct AuthenticationOptions {
    pub config_file: Option<PathBuf>,
    /// Takes the place of `config_file`.
    pub oidc: Option<OidcOptions>,
    pub token_webhook: Option<PathBuf>,
    pub tokens: TokenOptions,
    pub rejects_anonymous: bool,
}

impl Authentication {
    pub fn load(options: AuthenticationOptions, storage: Arc<Storage>, pki: &Pki) -> Result<Authentication, Error> {
        Ok(Authentication {
            signing_keys: Arc::new(SigningKeys::new(storage.store.clone(), pki)),
            storage,
            config_file: AuthenticationConfig::load(options.config_file, options.oidc.as_ref())?,
            token_webhook: Reloadable::load(options.token_webhook)?,
            tokens: options.tokens,
            rejects_anonymous: options.rejects_anonymous,
        })
    }

    /// Whether an anonymous request for `path` may proceed to authorization.
    pub fn allows_anonymous(&self, path: &str) -> bool {
        !self.rejects_anonymous && self.config_file.current().allows_anonymous(path)
    }

    pub async fn watch_config(&self) {
        tokio::join!(self.config_file.watch_for_changes(), self.token_webhook.watch_for_changes());
    }
}

/// How a request reached us.
#[derive(Clone)]
pub enum Peer {
    /// A trusted in-process client.
    InProcess(Arc<Identity>),
    /// A TLS connection, with the identity of its client certificate if it showed one.
    Tls(Option<Arc<Identity>>),
}

/// The claims of a service account token.
#[derive(Debug, Serialize, Deserialize, PartialEq, Eq)]
pub struct Claims {
    pub iss: String,
    pub sub: String,
    pub aud: Vec<String>,
    pub exp: i64,
    pub iat: i64,
    pub nbf: i64,
    /// The token ID; empty in a token without the claim.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub jti: String,
    #[serde(rename = "kubernetes.io")]
    pub bound: BoundObjects,
}

#[derive(Debug, Serialize, Deserialize, PartialEq, Eq)]
pub struct BoundObjects {
    pub namespace: String,
    pub serviceaccount: Reference,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub pod: Option<Reference>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub secret: Option<Reference>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub node: Option<Reference>,
}

#[derive(Debug, Serialize, Deserialize, PartialEq, Eq, Clone)]
pub struct Reference {
    pub name: String,
    pub uid: String,
}

/// Authenticates a request. No credentials yield [`Identity::anonymous`]; invalid credentials fail even on public
/// paths.
pub async fn authenticate(authn: &Authentication, peer: &Peer, headers: &HeaderMap) -> Result<Arc<Identity>, Status> {
    Ok(match peer {
        Peer::InProcess(identity) | Peer::Tls(Some(identity)) => identity.clone(),
        Peer::Tls(None) => match bearer(headers) {
            Some(token) => Arc::new(authenticate_token(authn, token, &[]).await?.ok_or_else(Status::unauthorized)?.0),
            None if has_undecodable_token(headers) => return Err(Status::unauthorized()),
            None => Arc::new(Identity::anonymous()),
        },
    })
}

/// Authenticates a token. Returns the user and the subset of `audiences` that it is valid for. No audiences means the
/// API server's own.
pub async fn authenticate_token(
    authn: &Authentication,
    token: &str,
    audiences: &[&str],
) -> Result<Option<(Identity, Vec<String>)>, Status> {
    let own: Vec<&str> = authn.tokens.audiences.iter().map(String::as_str).collect();
    let audiences = if audiences.is_empty() { &own } else { audiences };
    if let Some(jwt) = Jwt::read(token).filter(|token| authn.tokens.accepts_issuer(str_field(&token.claims, "iss"))) {
        let keys = authn.signing_keys.ring_with_key(str_field(&jwt.header, "kid")).await?;
        if let Some(account) = service_account(jwt, audiences, &keys, &authn.storage.store, clock::seconds())? {
            return Ok(Some(account));
        }
    }
    // The remaining authenticators accept tokens only for the API server's own audiences.
    let matched: Vec<String> = own.iter().filter(|own| audiences.contains(own)).map(|own| (*own).to_owned()).collect();
    if matched.is_empty() {
        return Ok(None);
    }
    if authn.tokens.accepts_bootstrap_tokens
        && let Some(token) = BootstrapToken::read(token)
        && let Some(secret) = authn.storage.find(core("secrets"), bootstrap_token::NAMESPACE, &token.secret_name())?
    {
        return Ok(token.identity(&secret, clock::seconds()).map(|user| (user, matched)));
    }
    let user = match authn.config_file.current().authenticate(token).await {
        Some(user) => Some(user),
        None => authn.token_webhook.current().authenticate(token, &matched).await,
    };
    Ok(user.map(|user| (user, matched)))
}

pub fn bearer(headers: &HeaderMap) -> Option<&str> {
    let value = str::from_utf8(headers.get(http::header::AUTHORIZATION)?.as_bytes()).ok()?;
    let (scheme, token) = value.split_once(' ')?;
    scheme.eq_ignore_ascii_case("bearer").then(|| token.trim())
}

/// Whether the client sent a token that [`bearer`] cannot return.
fn has_undecodable_token(headers: &HeaderMap) -> bool {
    let authorization = headers.get(http::header::AUTHORIZATION);
    authorization.is_some_and(|value| str::from_utf8(value.as_bytes()).is_err()) || websocket::has_token(headers)
}

pub fn sign(key: &TokenKey, claims: &Claims) -> String {
    let header = serde_json::json!({"alg": "ES256", "kid": key.id()});
    let encode = |bytes: &[u8]| BASE64_URL_SAFE_NO_PAD.encode(bytes);
    let claims = serde_json::to_vec(claims).expect("claims are plain data");
    let message = format!("{}.{}", encode(header.to_string().as_bytes()), encode(&claims));
    let signature = encode(&key.sign(message.as_bytes()));
    format!("{message}.{signature}")
}

/// Leeway before `nbf`. The signer's clock may have been ahead: slightly on another server, or by hours on a freshly
/// booted machine whose hardware clock keeps local time.
const NBF_LEEWAY_SECONDS: i64 = 24 * 3600;

/// Verifies a token's signature and validity period, and narrows `aud` to `audiences`.
fn verify(token: Jwt<'_>, audiences: &[&str], keys: &KeyRing, now: i64) -> Option<Claims> {
    if token.header["alg"] != "ES256" || !keys.verify(&token) {
        return None;
    }
    let mut claims: Claims = serde_json::from_value(token.claims).ok()?;
    claims.aud.retain(|audience| audiences.contains(&audience.as_str()));
    let is_within_validity = claims.nbf.saturating_sub(NBF_LEEWAY_SECONDS) <= now && now < claims.exp;
    (is_within_validity && !claims.aud.is_empty()).then_some(claims)
}

/// Authenticates a service account token, checking that its bound objects still exist.
fn service_account(
    token: Jwt<'_>,
    audiences: &[&str],
    keys: &KeyRing,
    store: &EncryptedStore,
    now: i64,
) -> Result<Option<(Identity, Vec<String>)>, Status> {
    let Some(Claims { bound, jti, aud, .. }) = verify(token, audiences, keys, now) else { return Ok(None) };
    let BoundObjects { namespace, serviceaccount, pod, secret, node } = bound;
    let snapshot = store.snapshot();
    let still_exists = |resource: &str, namespace: &str, bound: &Reference| {
        let namespace_prefix = if namespace.is_empty() { String::new() } else { format!("{namespace}/") };
        let key = format!("{REGISTRY}{resource}/{namespace_prefix}{}", bound.name);
        let Some(kv) = snapshot.get(key.as_bytes())? else { return Ok(false) };
        let object: Value = serde_json::from_slice(&kv.value).unwrap_or_default();
        Ok::<_, Status>(meta::uid(&object) == bound.uid && !is_past_deletion(&object, now))
    };
    let bound_objects = [
        ("serviceaccounts", namespace.as_str(), Some(&serviceaccount)),
        ("pods", &namespace, pod.as_ref()),
        ("secrets", &namespace, secret.as_ref()),
        // In a pod-bound token the node is only informational.
        ("nodes", "", node.as_ref().filter(|_| pod.is_none())),
    ];
    for (resource, namespace, bound) in bound_objects {
        if let Some(bound) = bound
            && !still_exists(resource, namespace, bound)?
        {
            return Ok(None);
        }
    }
    let Reference { name, uid } = serviceaccount;
    Ok(Some((Identity { uid, extra: extra(&jti, pod, node), ..service_account_identity(&namespace, &name) }, aud)))
}

/// Returns a service account's identity without token-specific details.
pub fn service_account_identity(namespace: &str, name: &str) -> Identity {
    let groups = vec![SERVICE_ACCOUNTS.into(), format!("{SERVICE_ACCOUNTS}:{namespace}"), AUTHENTICATED.into()];
    Identity { user: format!("system:serviceaccount:{namespace}:{name}"), groups, ..Identity::default() }
}

/// Builds the user's `extra` attributes from a token.
fn extra(jti: &str, pod: Option<Reference>, node: Option<Reference>) -> Extra {
    let credential = (!jti.is_empty()).then(|| (CREDENTIAL.to_owned(), vec![format!("JTI={jti}")]));
    let entries_for = |kind: &str, reference: Option<Reference>| {
        let entry = |suffix: &str, value| (format!("authentication.kubernetes.io/{kind}-{suffix}"), vec![value]);
        reference.map(|reference| [entry("name", reference.name), entry("uid", reference.uid)]).into_iter().flatten()
    };
    credential.into_iter().chain(entries_for("node", node)).chain(entries_for("pod", pod)).collect()
}

/// Whether an object has been terminating long enough to invalidate its tokens.
fn is_past_deletion(object: &Value, now: i64) -> bool {
    meta::deletion_timestamp(object)
        .and_then(time::parse)
        .is_some_and(|timestamp| timestamp + DELETION_LEEWAY_SECONDS < now)
}

#[cfg(test)]
mod tests {
    use std::{collections::BTreeSet, path::Path};

    use super::*;
    use crate::pki::PkiInputs;

    fn keys(dir: &Path) -> KeyRing {
        let inputs = PkiInputs {
            cluster_name: "minik8s",
            data_dir: dir,
            sans: BTreeSet::new(),
            url: String::new(),
            secrets: Default::default(),
            now: 1_800_000_000,
        };
        KeyRing::of(&Pki::load(&inputs).unwrap().service_account_key)
    }

    fn claims() -> Claims {
        let account = Reference { name: "a".into(), uid: "u".into() };
        let bound =
            BoundObjects { namespace: "n".into(), serviceaccount: account, pod: None, secret: None, node: None };
        let (iss, sub) = (ISSUER.to_owned(), "system:serviceaccount:n:a".to_owned());
        Claims { aud: vec![iss.clone()], iss, sub, exp: 200, iat: 100, nbf: 100, jti: "j".into(), bound }
    }

    #[test]
    fn accepts_only_signed_unexpired_tokens() {
        let dir = tempfile::tempdir().unwrap();
        let keys = keys(dir.path());
        let token = sign(keys.signer(0), &claims());
        let check = |token: &str, now| verify(Jwt::read(token)?, &[ISSUER], &keys, now);
        assert_eq!(check(&token, 150), Some(claims()));
        assert_eq!(check(&token, 99), Some(claims()), "the clock that signed it was ahead");
        assert_eq!(check(&token, 99 - NBF_LEEWAY_SECONDS), None, "not yet valid");
        assert_eq!(check(&token, 200), None, "expired");
        let other_audience = sign(keys.signer(0), &Claims { aud: vec!["vault".into(), "x".into()], ..claims() });
        assert_eq!(check(&other_audience, 150), None);
        let aud = verify(Jwt::read(&other_audience).unwrap(), &["a", "vault"], &keys, 150).map(|claims| claims.aud);
        assert_eq!(aud, Some(vec!["vault".to_owned()]));
        let (message, signature) = token.rsplit_once('.').unwrap();
        let (header, _) = message.split_once('.').unwrap();
        let forged = BASE64_URL_SAFE_NO_PAD.encode(serde_json::to_vec(&Claims { exp: 900, ..claims() }).unwrap());
        let unsigned = BASE64_URL_SAFE_NO_PAD.encode(r#"{"alg":"none"}"#);
        for bad in [
            "",
            "a.b.c",
            &format!("{header}.{forged}.{signature}"),
            &format!("{unsigned}.{forged}."),
            &"a.".repeat(1 << 20),
        ] {
            assert_eq!(check(bad, 150), None, "{bad}");
        }
        let (other_dir, jwt) = (tempfile::tempdir().unwrap(), Jwt::read(&token).unwrap());
        assert_eq!(verify(jwt, &[ISSUER], &self::keys(other_dir.path()), 150), None, "another cluster's key");
    }

    #[test]
    fn bound_token_expires_soon_after_deletion() {
        let object = |timestamp: &str| serde_json::json!({"metadata": {"deletionTimestamp": timestamp}});
        let now = time::parse("2030-01-01T00:02:00Z").unwrap();
        assert!(!is_past_deletion(&serde_json::json!({"metadata": {}}), now));
        for (timestamp, expected) in
            [("2030-01-01T00:02:30Z", false), ("2030-01-01T00:01:00Z", false), ("2030-01-01T00:00:59Z", true)]
        {
            assert_eq!(is_past_deletion(&object(timestamp), now), expected, "{timestamp}");
        }
    }
}
