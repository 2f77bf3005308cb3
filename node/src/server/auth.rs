//! Webhook authentication and authorization of bearer tokens, such as those of metrics scrapers, through TokenReview
//! and SubjectAccessReview.

use std::{collections::HashMap, time::Duration};

use axum::http::{HeaderMap, StatusCode, header};
use client::{Client, RequestContent};
use parking_lot::Mutex;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use tokio::{sync::Semaphore, time::Instant};

/// The paths that accept tokens, with their `nodes` subresources.
const TOKEN_PATHS: [(&str, &str); 11] = [
    ("/metrics", "metrics"),
    ("/metrics/resource", "metrics"),
    ("/metrics/cadvisor", "metrics"),
    ("/metrics/probes", "metrics"),
    ("/metrics/slis", "metrics"),
    ("/stats/summary", "stats"),
    ("/stats/history", "stats"),
    ("/pods", "pods"),
    ("/runningpods", "pods"),
    ("/runningpods/", "pods"),
    ("/healthz", "healthz"),
];
/// Bounds the reviews that unauthenticated clients can trigger.
const MAX_CONCURRENT_REVIEWS: usize = 4;
/// The result cache's TTL and size. Scrapers return every few seconds, and invalid tokens must not cost a review each
/// time.
const CACHE_TTL: Duration = Duration::from_secs(30);
const CACHE_SIZE: usize = 256;

pub struct TokenAuth {
    client: Client,
    node: String,
    permits: Semaphore,
    cache: Mutex<ReviewCache>,
}

/// Cached results and their expiry, by token digest and subresource.
type ReviewCache = HashMap<([u8; 32], &'static str), (Instant, AuthResult)>;

type AuthResult = Result<(), StatusCode>;

impl TokenAuth {
    pub fn new(client: Client, node: String) -> TokenAuth {
        TokenAuth { client, node, permits: Semaphore::new(MAX_CONCURRENT_REVIEWS), cache: Mutex::default() }
    }

    pub fn node(&self) -> &str {
        &self.node
    }

    /// Authenticates and authorizes a request for `path`.
    pub async fn admit(&self, headers: &HeaderMap, path: &str) -> AuthResult {
        let Some((_, subresource)) = TOKEN_PATHS.iter().find(|(token_path, _)| *token_path == path) else {
            return Err(StatusCode::FORBIDDEN);
        };
        let authorization = headers.get(header::AUTHORIZATION).and_then(|value| value.to_str().ok());
        let token = authorization
            .and_then(|authorization| authorization.strip_prefix("Bearer "))
            .ok_or(StatusCode::UNAUTHORIZED)?;
        let key = (Sha256::digest(token.as_bytes()).into(), *subresource);
        let cached = || {
            let cache = self.cache.lock();
            cache.get(&key).filter(|(until, _)| Instant::now() < *until).map(|(_, result)| *result)
        };
        if let Some(result) = cached() {
            return result;
        }
        let _permit = self.permits.acquire().await;
        // A concurrent request may have reviewed the same token.
        if let Some(result) = cached() {
            return result;
        }
        let result = self.review_token(token, subresource).await;
        if result != Err(StatusCode::SERVICE_UNAVAILABLE) {
            let mut cache = self.cache.lock();
            if cache.len() >= CACHE_SIZE {
                cache.clear();
            }
            cache.insert(key, (Instant::now() + CACHE_TTL, result));
        }
        result
    }

    async fn review_token(&self, token: &str, subresource: &str) -> AuthResult {
        let review_status = self.post_review("authentication.k8s.io/v1/tokenreviews", json!({"token": token})).await?;
        if review_status["authenticated"] != true {
            return Err(StatusCode::UNAUTHORIZED);
        }
        let user = &review_status["user"];
        // As in the kubelet, access to `nodes/proxy` includes every other subresource.
        for subresource in [subresource, "proxy"] {
            let attributes = json!({"verb": "get", "resource": "nodes", "subresource": subresource, "name": self.node});
            let mut spec =
                json!({"user": user["username"], "groups": user["groups"], "resourceAttributes": attributes});
            for key in ["uid", "extra"].into_iter().filter(|key| !user[*key].is_null()) {
                spec[key] = user[key].clone();
            }
            if self.post_review("authorization.k8s.io/v1/subjectaccessreviews", spec).await?["allowed"] == true {
                return Ok(());
            }
        }
        Err(StatusCode::FORBIDDEN)
    }

    async fn post_review(&self, review: &str, spec: Value) -> Result<Value, StatusCode> {
        let result = async {
            let content = RequestContent::json(&json!({"spec": spec}))?;
            self.client.call::<Value>(http::Method::POST, format!("/apis/{review}"), Some(content)).await
        };
        let mut result = result.await.map_err(|error| {
            tracing::debug!(%error, review, "failed to review bearer token");
            StatusCode::SERVICE_UNAVAILABLE
        })?;
        Ok(result["status"].take())
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use client::{Transport, transport};
    use http_body_util::{BodyExt, Full};

    use super::*;

    /// Accepts any token but "bad" as the user of that name, who may read the subresource of that name on node `n`.
    struct Api;

    impl Transport for Api {
        fn send(&self, request: http::Request<Bytes>) -> transport::ResponseFuture {
            let spec = serde_json::from_slice::<Value>(request.body()).expect("a review")["spec"].take();
            let attributes = json!({"verb": "get", "resource": "nodes", "subresource": spec["user"], "name": "n"});
            let status = json!({
                "authenticated": spec["token"] != "bad", "user": {"username": spec["token"]},
                "allowed": spec["resourceAttributes"] == attributes,
            });
            let body = Full::new(Bytes::from(json!({"status": status}).to_string())).map_err(Into::into).boxed_unsync();
            Box::pin(async move { Ok(http::Response::new(body)) })
        }
    }

    #[tokio::test]
    async fn token_grants_only_authorized_read_endpoints() {
        let tokens = TokenAuth::new(Client::new(Api), "n".to_owned());
        for (token, path, expected) in [
            (None, "/metrics", Err(401)),
            (Some("bad"), "/metrics", Err(401)),
            (Some("metrics"), "/metrics", Ok(())),
            (Some("metrics"), "/pods", Err(403)),
            (Some("proxy"), "/pods", Ok(())),
            (Some("proxy"), "/exec/default/p/c", Err(403)),
            (Some("proxy"), "/volumes/trash", Err(403)),
            (Some("proxy"), "/metrics/../containerLogs/default/p/c", Err(403)),
        ] {
            let authorization =
                token.map(|token| (header::AUTHORIZATION, format!("Bearer {token}").parse().expect("a header")));
            let result = tokens.admit(&HeaderMap::from_iter(authorization), path).await;
            assert_eq!(result.map_err(|code| code.as_u16()), expected, "{token:?} {path}");
        }
    }
}
