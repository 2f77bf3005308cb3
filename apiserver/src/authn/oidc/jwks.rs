//! Fetches and caches an OIDC issuer's signing keys (JWKS).

use std::{sync::Arc, time::Duration};

use api::json::{items, non_empty_str, str_field};
use base64::{Engine, prelude::BASE64_URL_SAFE_NO_PAD};
use parking_lot::Mutex;
use reqwest::Client;
use ring::signature::{
    ECDSA_P256_SHA256_FIXED, ECDSA_P384_SHA384_FIXED, RSA_PKCS1_2048_8192_SHA256, RSA_PKCS1_2048_8192_SHA384,
    RSA_PKCS1_2048_8192_SHA512, RSA_PSS_2048_8192_SHA256, RSA_PSS_2048_8192_SHA384, RSA_PSS_2048_8192_SHA512,
    RsaPublicKeyComponents, UnparsedPublicKey,
};
use serde_json::Value;
use tokio::time::Instant;

use crate::{
    authn::jwt::Jwt,
    util::{clock, http_client},
};

const FETCH_TIMEOUT: Duration = Duration::from_secs(10);
/// Keeps unknown tokens from forcing constant refreshes.
const MIN_REFRESH_INTERVAL: Duration = Duration::from_secs(5);

pub struct Keys {
    http: Client,
    issuer: String,
    /// The OIDC discovery URL.
    discovery_url: String,
    cached: Mutex<Arc<Vec<Key>>>,
    /// The lock makes concurrent callers share one refresh.
    last_refresh: tokio::sync::Mutex<Option<Instant>>,
}

impl Keys {
    pub fn new(http: Client, issuer: &str, discovery_url: String) -> Keys {
        Keys {
            http,
            issuer: issuer.to_owned(),
            discovery_url,
            cached: Mutex::default(),
            last_refresh: tokio::sync::Mutex::default(),
        }
    }

    /// Verifies a token's signature, refreshing the keys if none matches.
    pub async fn verify(&self, token: &Jwt<'_>) -> Result<bool, String> {
        let is_verified = || {
            let keys = self.cached.lock().clone();
            keys.iter().any(|key| key.verify(token))
        };
        if is_verified() {
            return Ok(true);
        }
        let mut last_refresh = self.last_refresh.lock().await;
        if last_refresh.is_none_or(|refreshed| clock::instant() - refreshed >= MIN_REFRESH_INTERVAL) {
            let found = self.fetch().await;
            *last_refresh = Some(clock::instant());
            *self.cached.lock() = Arc::new(found?);
        }
        Ok(is_verified())
    }

    async fn fetch(&self) -> Result<Vec<Key>, String> {
        let get = async |url: &str| {
            let response = http_client::fetch_json(self.http.get(url), FETCH_TIMEOUT).await;
            response.map_err(|error| format!("Get \"{url}\": {error}"))
        };
        let discovery = get(&self.discovery_url).await?;
        if discovery["issuer"] != self.issuer.as_str() {
            return Err(format!(
                "{}: the discovery document names the issuer {}, not {:?}",
                self.discovery_url, discovery["issuer"], self.issuer
            ));
        }
        let keys = get(str_field(&discovery, "jwks_uri")).await?;
        Ok(items(&keys, "keys").iter().filter_map(Key::read).collect())
    }
}

struct Key {
    id: Option<String>,
    public: PublicKey,
}

enum PublicKey {
    Rsa(RsaPublicKeyComponents<Vec<u8>>),
    /// The curve name and an uncompressed point.
    Curve(String, Vec<u8>),
}

impl Key {
    /// Returns `None` for an unsupported key type or use.
    fn read(key: &Value) -> Option<Key> {
        let decode = |name: &str| BASE64_URL_SAFE_NO_PAD.decode(str_field(key, name)).ok();
        // Strip leading zeros from the RSA integers.
        let number = |name: &str| Some(decode(name)?.into_iter().skip_while(|byte| *byte == 0).collect());
        let public = match str_field(key, "kty") {
            _ if non_empty_str(key, "use").is_some_and(|it| it != "sig") => return None,
            "RSA" => PublicKey::Rsa(RsaPublicKeyComponents { n: number("n")?, e: number("e")? }),
            // The byte 4 marks an uncompressed point (SEC 1).
            "EC" => PublicKey::Curve(str_field(key, "crv").to_owned(), [vec![4], decode("x")?, decode("y")?].concat()),
            _ => return None,
        };
        Some(Key { id: non_empty_str(key, "kid").map(str::to_owned), public })
    }

    fn verify(&self, token: &Jwt<'_>) -> bool {
        if non_empty_str(&token.header, "kid")
            .zip(self.id.as_deref())
            .is_some_and(|(token_key_id, id)| token_key_id != id)
        {
            return false;
        }
        let (message, signature) = (token.message, &token.signature);
        match (&self.public, str_field(&token.header, "alg")) {
            (PublicKey::Rsa(key), algorithm) => {
                let parameters = match algorithm {
                    "RS256" => &RSA_PKCS1_2048_8192_SHA256,
                    "RS384" => &RSA_PKCS1_2048_8192_SHA384,
                    "RS512" => &RSA_PKCS1_2048_8192_SHA512,
                    "PS256" => &RSA_PSS_2048_8192_SHA256,
                    "PS384" => &RSA_PSS_2048_8192_SHA384,
                    "PS512" => &RSA_PSS_2048_8192_SHA512,
                    _ => return false,
                };
                key.verify(parameters, message, signature).is_ok()
            }
            (PublicKey::Curve(curve, point), algorithm) => {
                let parameters = match (curve.as_str(), algorithm) {
                    ("P-256", "ES256") => &ECDSA_P256_SHA256_FIXED,
                    ("P-384", "ES384") => &ECDSA_P384_SHA384_FIXED,
                    ("P-521", "ES512") => return tls_verify::verify_es512(point, message, signature),
                    _ => return false,
                };
                UnparsedPublicKey::new(parameters, point).verify(message, signature).is_ok()
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Keys and tokens generated by OpenSSL.
    const FIXTURE: &str = include_str!("../../../testdata/tokens.json");

    #[test]
    fn verifies_openssl_signatures() {
        let fixture: Value = serde_json::from_str(FIXTURE).unwrap();
        let keys: Vec<Key> = items(&fixture, "keys").iter().filter_map(Key::read).collect();
        let tokens = fixture["tokens"].as_object().unwrap();
        assert_eq!((keys.len(), tokens.len()), (3, 6));
        for (algorithm, token) in tokens {
            let mut token = Jwt::read(token.as_str().unwrap()).unwrap();
            let verifying_keys = |token: &Jwt<'_>| keys.iter().filter(|key| key.verify(token)).count();
            assert_eq!(verifying_keys(&token), 1, "{algorithm}");
            for other in ["none", "HS256", "RS384", "ES256"] {
                token.header["alg"] = other.into();
                assert_eq!(verifying_keys(&token), 0, "{algorithm} as {other}");
            }
            token.header["alg"] = algorithm.as_str().into();
            token.header["kid"] = "another".into();
            assert_eq!(verifying_keys(&token), 0, "{algorithm}");
        }
        let is_supported = |key: Value| Key::read(&key).is_some();
        assert!(!is_supported(serde_json::json!({"kty": "oct", "k": "AA"})), "symmetric keys are unsupported");
        assert!(!is_supported(serde_json::json!({"kty": "EC", "use": "enc", "x": "AA", "y": "AA"})));
    }
}
