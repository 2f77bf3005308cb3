//! External authenticators: OIDC issuers from an AuthenticationConfiguration or flags, and the TokenReview webhook.

use std::{collections::BTreeMap, path::PathBuf, sync::Arc, time::Duration};

use api::json::{items, str_field};
use serde::Deserialize;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use tokio::{sync::Semaphore, time::timeout};

use crate::{
    authn::jwt::Jwt,
    error::Error,
    request::user::{AUTHENTICATED, ISSUER, Identity},
    util::{
        clock, http_client,
        kubeconfig_client::Endpoint,
        reloadable_file::{self, ConfigFile, Reloadable},
        ttl_cache::TtlCache,
    },
};

mod claims;
mod distributed;
mod jwks;
mod options;

use claims::Mapping;
use distributed::DistributedClaims;
use jwks::Keys;
pub use options::OidcOptions;

/// Allowed clock skew for `nbf`. There is none for `exp`.
const CLOCK_SKEW_SECONDS: i64 = 300;

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct AuthenticationConfiguration {
    #[serde(default)]
    jwt: Vec<JwtAuthenticatorConfig>,
    anonymous: Option<AnonymousConfig>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
struct JwtAuthenticatorConfig {
    issuer: IssuerConfig,
    claim_validation_rules: Vec<claims::RuleConfig>,
    claim_mappings: claims::ClaimMappingsConfig,
    user_validation_rules: Vec<claims::RuleConfig>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
struct IssuerConfig {
    url: String,
    #[serde(rename = "discoveryURL")]
    discovery_url: String,
    certificate_authority: String,
    audiences: Vec<String>,
    audience_match_policy: String,
}

/// The paths open to anonymous requests.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct AnonymousConfig {
    enabled: bool,
    #[serde(default)]
    conditions: Vec<Condition>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Condition {
    path: String,
}

/// The loaded AuthenticationConfiguration: the OIDC issuers, and the paths open to anonymous requests.
#[derive(Default)]
pub struct AuthenticationConfig {
    issuers: Vec<Issuer>,
    /// `None` allows anonymous requests on every path, subject to authorization.
    anonymous: Option<AnonymousConfig>,
}

struct Issuer {
    url: String,
    audiences: Vec<String>,
    /// `None` accepts every supported signing algorithm.
    algorithms: Option<Vec<String>>,
    mapping: Mapping,
    keys: Keys,
    distributed_claims: DistributedClaims,
}

/// Why a token of a configured issuer is not accepted.
enum Rejection {
    /// Any client can cause these, so they are not logged by default.
    Signature(&'static str),
    NoKeys(String),
    /// Only for a token that the issuer has signed.
    Claims(String),
}

impl From<Rejection> for String {
    fn from(rejection: Rejection) -> String {
        match rejection {
            Rejection::Signature(problem) => problem.to_owned(),
            Rejection::NoKeys(problem) | Rejection::Claims(problem) => problem,
        }
    }
}

impl ConfigFile for AuthenticationConfig {
    const FLAG: &'static str = "authentication-config";

    fn read(text: &str) -> Result<Self, String> {
        let config: AuthenticationConfiguration = reloadable_file::parse(
            text,
            reloadable_file::GROUP,
            reloadable_file::VERSIONS,
            "AuthenticationConfiguration",
        )?;
        if config.anonymous.as_ref().is_some_and(|entry| !entry.enabled && !entry.conditions.is_empty()) {
            return Err("anonymous.conditions: requires anonymous.enabled to be true".to_owned());
        }
        let mut issuers: Vec<Issuer> = Vec::new();
        for (index, issuer) in config.jwt.iter().enumerate() {
            let issuer = Issuer::new(issuer).map_err(|error| format!("jwt[{index}].{error}"))?;
            if issuers.iter().any(|other| other.url == issuer.url) {
                return Err(format!("jwt[{index}].issuer.url: {} is listed more than once", issuer.url));
            }
            issuers.push(issuer);
        }
        Ok(AuthenticationConfig { issuers, anonymous: config.anonymous })
    }
}

impl Issuer {
    fn new(config: &JwtAuthenticatorConfig) -> Result<Issuer, String> {
        let IssuerConfig { url, discovery_url, certificate_authority, audiences, audience_match_policy } =
            &config.issuer;
        let is_secure = |url: &str| url.parse().is_ok_and(|url: reqwest::Url| url.scheme() == "https");
        if !is_secure(url) || url == ISSUER {
            return Err(format!("issuer.url: {url:?} must be an https:// address, and not the cluster's own"));
        }
        if !discovery_url.is_empty() && !is_secure(discovery_url) {
            return Err(format!("issuer.discoveryURL: {discovery_url:?} must be an https:// address"));
        }
        if audiences.is_empty() || audiences.iter().any(String::is_empty) {
            return Err("issuer.audiences: at least one is required, and none may be empty".to_owned());
        }
        match (audiences.len(), audience_match_policy.as_str()) {
            (_, "MatchAny") | (1, "") => {}
            _ => return Err("issuer.audienceMatchPolicy: with several audiences it must be MatchAny".to_owned()),
        }
        let http = http_client::with_ca(certificate_authority.as_bytes());
        let http = http.map_err(|error| format!("issuer.certificateAuthority: {error}"))?;
        let discovery = match discovery_url.as_str() {
            "" => default_discovery_url(url),
            configured => configured.to_owned(),
        };
        Ok(Issuer {
            url: url.clone(),
            audiences: audiences.clone(),
            algorithms: None,
            mapping: Mapping::new(config)?,
            keys: Keys::new(http.clone(), url, discovery),
            distributed_claims: DistributedClaims::new(http),
        })
    }

    async fn authenticate(&self, mut token: Jwt<'_>) -> Result<Identity, Rejection> {
        self.verify(&self.keys, &token).await?;
        if let Some(name) = self.mapping.groups_claim() {
            let resolved = self.distributed_claims.resolve(self, &mut token.claims, name).await;
            resolved
                .map_err(|error| Rejection::Claims(format!("cannot get the distributed claim {name:?}: {error}")))?;
        }
        self.mapping.identity(&token.claims).map_err(Rejection::Claims)
    }

    /// Checks a token's signature, validity period and audience.
    async fn verify(&self, keys: &Keys, token: &Jwt<'_>) -> Result<(), Rejection> {
        if self.algorithms.as_ref().is_some_and(|names| !names.iter().any(|name| token.header["alg"] == *name)) {
            return Err(Rejection::Signature("its algorithm is not in --oidc-signing-algs"));
        }
        if !keys.verify(token).await.map_err(Rejection::NoKeys)? {
            return Err(Rejection::Signature("no key of the issuer verifies its signature"));
        }
        check_validity_period(&token.claims, clock::seconds()).map_err(Rejection::Claims)?;
        if !claims::has_audience(&token.claims, &self.audiences) {
            return Err(Rejection::Claims(format!("token has the wrong audience: {}", token.claims["aud"])));
        }
        Ok(())
    }
}

fn default_discovery_url(issuer: &str) -> String {
    format!("{}/.well-known/openid-configuration", issuer.trim_end_matches('/'))
}

impl AuthenticationConfig {
    pub fn load(file: Option<PathBuf>, oidc: Option<&OidcOptions>) -> Result<Reloadable<AuthenticationConfig>, Error> {
        let Some(oidc) = oidc else { return Reloadable::load(file) };
        Ok(Reloadable::fixed(AuthenticationConfig { issuers: vec![oidc.issuer()?], anonymous: None }))
    }

    /// Authenticates a token from one of the issuers.
    pub async fn authenticate(&self, token: &str) -> Option<Identity> {
        let token = Jwt::read(token)?;
        let issuer = self.issuers.iter().find(|issuer| token.claims["iss"] == issuer.url.as_str())?;
        let log = |rejection| match rejection {
            Rejection::Signature(error) => tracing::debug!(issuer = issuer.url, error, "rejected OIDC token"),
            Rejection::NoKeys(error) => tracing::warn!(issuer = issuer.url, error, "failed to fetch OIDC signing keys"),
            Rejection::Claims(error) => tracing::info!(issuer = issuer.url, error, "rejected OIDC token"),
        };
        issuer.authenticate(token).await.map_err(log).ok()
    }

    pub fn has_no_issuers(&self) -> bool {
        self.issuers.is_empty()
    }

    /// Whether an anonymous request for `path` may proceed to authorization.
    pub fn allows_anonymous(&self, path: &str) -> bool {
        self.anonymous.as_ref().is_none_or(|entry| {
            entry.enabled
                && (entry.conditions.is_empty() || entry.conditions.iter().any(|condition| condition.path == path))
        })
    }
}

fn check_validity_period(claims: &Value, now: i64) -> Result<(), String> {
    let time = |name: &str| claims[name].as_f64();
    #[expect(clippy::cast_precision_loss, reason = "seconds since 1970 are few")]
    let (now, leeway) = (now as f64, CLOCK_SKEW_SECONDS as f64);
    match (time("exp"), time("nbf")) {
        (None, _) => Err("token has no exp claim".to_owned()),
        (Some(end), _) if end <= now => Err("token has expired".to_owned()),
        (_, Some(start)) if now + leeway < start => Err("token is not valid yet".to_owned()),
        _ => Ok(()),
    }
}

/// The webhook token authenticator.
pub struct TokenWebhook {
    endpoint: Option<Endpoint>,
    /// Results by token digest; `None` is an invalid token.
    cache: TtlCache<[u8; 32], Option<Arc<Identity>>>,
    /// Bounds concurrent TokenReview calls, which any unauthenticated client can trigger.
    permits: Semaphore,
}

/// The timeout of a TokenReview request.
const REVIEW_TIMEOUT: Duration = Duration::from_secs(10);
/// The cache TTLs for accepted and for rejected tokens.
const CACHE_TTLS: [Duration; 2] = [Duration::from_secs(120), Duration::from_secs(10)];
const MAX_CONCURRENT_REVIEWS: usize = 32;

impl Default for TokenWebhook {
    fn default() -> Self {
        Self { endpoint: None, cache: TtlCache::default(), permits: Semaphore::new(MAX_CONCURRENT_REVIEWS) }
    }
}

impl ConfigFile for TokenWebhook {
    const FLAG: &'static str = "authentication-token-webhook-config-file";

    fn read(text: &str) -> Result<Self, String> {
        Ok(TokenWebhook { endpoint: Some(Endpoint::read(text)?), ..TokenWebhook::default() })
    }

    fn files(&self) -> Vec<PathBuf> {
        self.endpoint.iter().flat_map(|endpoint| endpoint.files.clone()).collect()
    }
}

impl TokenWebhook {
    pub fn is_configured(&self) -> bool {
        self.endpoint.is_some()
    }

    pub async fn authenticate(&self, token: &str, audiences: &[String]) -> Option<Identity> {
        let endpoint = self.endpoint.as_ref()?;
        let digest = Sha256::digest(json!([token, audiences]).to_string()).into();
        let result = match self.cache.get(&digest) {
            Some(cached) => cached,
            None => {
                let _permit = timeout(REVIEW_TIMEOUT, self.permits.acquire()).await.ok()?.ok()?;
                // A failed call says nothing about the token, so it is not cached.
                let found = review_token(endpoint, token, audiences).await;
                let found =
                    found.map_err(|error| tracing::warn!(error, "failed to call the token authentication webhook"));
                let found = found.ok()?.map(Arc::new);
                self.cache.put(digest, found.clone(), CACHE_TTLS[usize::from(found.is_none())]);
                found
            }
        };
        result.map(|cached| (*cached).clone())
    }
}

async fn review_token(endpoint: &Endpoint, token: &str, requested: &[String]) -> Result<Option<Identity>, String> {
    let review = json!({
        "apiVersion": "authentication.k8s.io/v1",
        "kind": "TokenReview",
        "spec": {"token": token, "audiences": requested},
    });
    let result = endpoint.review(&review, REVIEW_TIMEOUT).await?;
    let status = &result["status"];
    let audiences = items(status, "audiences");
    let is_for_server = audiences.iter().any(|entry| requested.iter().any(|audience| entry == audience));
    if status["authenticated"] != true || !audiences.is_empty() && !is_for_server {
        return Ok(None);
    }
    let user = &status["user"];
    // Groups and extra attributes can restrict a user, so malformed ones must not be dropped.
    let groups: Option<Vec<String>> =
        serde_json::from_value(user["groups"].clone()).map_err(|_| "status.user.groups is not a list of strings")?;
    let extra: Option<BTreeMap<String, Option<Vec<String>>>> =
        serde_json::from_value(user["extra"].clone()).map_err(|_| "status.user.extra is not a map of string lists")?;
    Ok(Some(Identity {
        term: None,
        impersonator: String::new(),
        user: str_field(user, "username").to_owned(),
        groups: groups.into_iter().flatten().chain([AUTHENTICATED.to_owned()]).collect(),
        uid: str_field(user, "uid").to_owned(),
        extra: extra.into_iter().flatten().map(|(key, values)| (key, values.unwrap_or_default())).collect(),
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> Result<AuthenticationConfig, String> {
        let group = reloadable_file::GROUP;
        AuthenticationConfig::read(&format!("apiVersion: {group}/v1\nkind: AuthenticationConfiguration\n{text}"))
    }

    #[test]
    fn errors_name_the_invalid_field() {
        let issuer = |extra_fields: &str| {
            format!("jwt:\n- issuer: {{url: 'https://a.example', audiences: [k], {extra_fields}}}\n")
        };
        let mapped =
            |extra_fields: &str| issuer(extra_fields) + "  claimMappings: {username: {claim: sub, prefix: ''}}\n";
        assert!(read(&mapped("")).is_ok());
        for (text, want) in [
            (issuer(""), "jwt[0].claimMappings.username: "),
            (mapped("url: x"), "duplicate"),
            (mapped("discoveryURL: 'http://a'"), "jwt[0].issuer.discoveryURL: "),
            (mapped("audienceMatchPolicy: All"), "jwt[0].issuer.audienceMatchPolicy: "),
            (mapped("certificateAuthority: x"), "jwt[0].issuer.certificateAuthority: "),
            (mapped("nonsense: 1"), "nonsense"),
            (mapped("") + "  claimMapping: {}\n", "claimMapping"),
            (mapped("") + &mapped("").replace("jwt:\n", ""), "jwt[1].issuer.url: "),
            ("anonymous: {enabled: false, conditions: [{path: /livez}]}".to_owned(), "anonymous.conditions: "),
        ] {
            let error = read(&text).err().unwrap_or_default();
            assert!(error.contains(want), "{text}: {error}");
        }
        assert!(
            AuthenticationConfig::read("apiVersion: v1\nkind: Pod\n")
                .is_err_and(|error| error.starts_with("line 2: wrong kind"))
        );
    }

    #[test]
    fn anonymous_config_limits_paths() {
        assert!(read("").unwrap().allows_anonymous("/livez"));
        assert!(!read("anonymous: {enabled: false}").unwrap().allows_anonymous("/livez"));
        let limited = read("anonymous: {enabled: true, conditions: [{path: /livez}]}").unwrap();
        assert!(limited.allows_anonymous("/livez") && !limited.allows_anonymous("/readyz"));
    }

    #[test]
    fn checks_exp_and_nbf() {
        for (claims, is_valid) in [
            (json!({"exp": 101}), true),
            (json!({"exp": 100}), false),
            (json!({}), false),
            (json!({"exp": 999, "nbf": 300}), true),
            (json!({"exp": 999, "nbf": 500}), false),
        ] {
            assert_eq!(check_validity_period(&claims, 100).is_ok(), is_valid, "{claims}");
        }
    }
}
