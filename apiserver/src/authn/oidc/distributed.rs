//! Fetches a groups claim that a token only refers to, as issuers do for users with many groups.
//! <https://openid.net/specs/openid-connect-core-1_0.html#AggregatedDistributedClaims>

use std::{collections::BTreeMap, time::Duration};

use api::json::str_field;
use reqwest::Client;
use serde::Deserialize;
use serde_json::Value;
use sha2::{Digest, Sha256};

use super::{Issuer, Keys, default_discovery_url};
use crate::{
    authn::jwt::Jwt,
    util::{http_client, ttl_cache::TtlCache},
};

const FETCH_TIMEOUT: Duration = Duration::from_secs(10);
/// As kube-apiserver's cache of authenticated tokens.
const CACHE_TTL: Duration = Duration::from_secs(10);

pub struct DistributedClaims {
    http: Client,
    /// The claim's value, by the digest of the token's claims.
    cache: TtlCache<[u8; 32], Value>,
}

#[derive(Debug, Default, Deserialize, PartialEq)]
#[serde(default)]
struct Source {
    endpoint: String,
    access_token: String,
}

impl DistributedClaims {
    pub fn new(http: Client) -> DistributedClaims {
        DistributedClaims { http, cache: TtlCache::default() }
    }

    /// Adds the claim `name` to a verified token's claims. A group can restrict a user, so a failure rejects the token.
    pub async fn resolve(&self, issuer: &Issuer, claims: &mut Value, name: &str) -> Result<(), String> {
        let Some(source) = source_of(claims, name)? else { return Ok(()) };
        let digest = Sha256::digest(claims.to_string()).into();
        claims[name] = match self.cache.get(&digest) {
            Some(value) => value,
            None => {
                let value = self.fetch(issuer, &source, name).await?;
                self.cache.put(digest, value.clone(), CACHE_TTL);
                value
            }
        };
        Ok(())
    }

    async fn fetch(&self, issuer: &Issuer, source: &Source, name: &str) -> Result<Value, String> {
        let mut request = self.http.get(&source.endpoint);
        if !source.access_token.is_empty() {
            request = request.bearer_auth(&source.access_token);
        }
        let response = http_client::fetch(request, FETCH_TIMEOUT).await?;
        let token = str::from_utf8(&response).ok().and_then(|text| Jwt::read(text.trim()));
        let token = token.ok_or("the response is not a JWT")?;
        match str_field(&token.claims, "iss") {
            url if url == issuer.url => issuer.verify(&issuer.keys, &token).await?,
            url if url.starts_with("https://") => {
                issuer.verify(&Keys::new(self.http.clone(), url, default_discovery_url(url)), &token).await?;
            }
            _ => return Err("the response has no https:// issuer".to_owned()),
        }
        token.claims.get(name).cloned().ok_or_else(|| "the response lacks the claim".to_owned())
    }
}

/// Returns `None` if the token has the claim itself, or names no endpoint for it.
fn source_of(claims: &Value, name: &str) -> Result<Option<Source>, String> {
    let Some(names) = claims.get("_claim_names").filter(|_| claims.get(name).is_none()) else { return Ok(None) };
    let names = BTreeMap::<String, String>::deserialize(names).map_err(|_| "_claim_names is not a map of strings")?;
    let Some(source) = names.get(name) else { return Ok(None) };
    let source = Source::deserialize(&claims["_claim_sources"][source]);
    let source = source.map_err(|_| "_claim_sources lacks a valid entry for it")?;
    match source.endpoint.as_str() {
        // An aggregated claim, which kube-apiserver ignores too.
        "" => Ok(None),
        url if url.starts_with("https://") => Ok(Some(source)),
        _ => Err("its endpoint is not an https:// URL".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn finds_the_source_of_a_claim() {
        let with = |source: Value| json!({"_claim_names": {"groups": "a"}, "_claim_sources": {"a": source}});
        for (claims, expected) in [
            (json!({}), Some(None)),
            (json!({"groups": [], "_claim_names": {"groups": "a"}}), Some(None)),
            (json!({"_claim_names": {"roles": "a"}}), Some(None)),
            (with(json!({"JWT": "x"})), Some(None)),
            (with(json!({"endpoint": "https://a.example"})), Some(Some("https://a.example"))),
            (with(json!({"endpoint": "http://a.example"})), None),
            (json!({"_claim_names": {"groups": "a"}}), None),
            (json!({"_claim_names": 1}), None),
        ] {
            let found = source_of(&claims, "groups").ok();
            assert_eq!(found.as_ref().map(|it| it.as_ref().map(|it| it.endpoint.as_str())), expected, "{claims}");
        }
    }
}
