//! Answers a registry's `WWW-Authenticate` challenge with basic credentials or a token.

use base64::Engine;
use reqwest::{
    StatusCode, Url,
    header::{CONTENT_TYPE, HeaderMap, WWW_AUTHENTICATE},
};
use serde::Deserialize;
use utils::text::printable;

use super::{MAX_MESSAGE_CHARS, Registry, RegistryError};
use crate::{Auth, go_json};

/// Tokens are a few kilobytes, signatures and all.
const MAX_TOKEN_BYTES: u64 = 256 << 10;

impl Registry {
    /// Returns the Authorization header for a challenge, or `None` without suitable credentials.
    pub(super) async fn authorize(
        &self,
        headers: &HeaderMap,
        auth: Option<&Auth>,
    ) -> Result<Option<String>, RegistryError> {
        let challenges = headers.get_all(WWW_AUTHENTICATE).iter().filter_map(|v| v.to_str().ok());
        let basic = match auth {
            Some(Auth::Basic { username, password }) => Some((username, password)),
            Some(Auth::Bearer(_) | Auth::Identity(_)) | None => None,
        };
        match challenges.filter_map(Challenge::parse).next() {
            Some(Challenge::Basic) => Ok(basic.map(|(user, password)| {
                let credentials = format!("{user}:{password}");
                format!("Basic {}", base64::engine::general_purpose::STANDARD.encode(credentials))
            })),
            Some(Challenge::Bearer { realm, service, scope }) => {
                let mut url = token_server(&realm, self.plain_http).map_err(RegistryError::Other)?;
                let scope = scope.unwrap_or_else(|| format!("repository:{}:pull", self.repository));
                url.query_pairs_mut().append_pair("scope", &scope);
                if let Some(service) = service {
                    url.query_pairs_mut().append_pair("service", &service);
                }
                if let Some(Auth::Identity(token)) = auth {
                    return self.token(self.exchange(&url, token), &url).await.map(Some);
                }
                let mut request = self.http.get(url.clone());
                if let Some((user, password)) = basic {
                    request = request.basic_auth(user, Some(password));
                }
                self.token(request, &url).await.map(Some)
            }
            None => Ok(None),
        }
    }

    /// Builds the OAuth request that exchanges a refresh token for an access token; the query becomes the form body.
    /// <https://distribution.github.io/distribution/spec/auth/oauth/>
    fn exchange(&self, url: &Url, token: &str) -> reqwest::RequestBuilder {
        let (mut form, mut server) = (url.clone(), url.clone());
        let params = [("grant_type", "refresh_token"), ("client_id", "minik8s"), ("refresh_token", token)];
        form.query_pairs_mut().extend_pairs(params);
        server.set_query(None);
        let body = form.query().unwrap_or_default().to_owned();
        self.http.post(server).header(CONTENT_TYPE, "application/x-www-form-urlencoded").body(body)
    }

    async fn token(&self, request: reqwest::RequestBuilder, url: &Url) -> Result<String, RegistryError> {
        #[derive(Deserialize)]
        struct Token {
            token: Option<String>,
            access_token: Option<String>,
        }
        let host = url.host_str().unwrap_or_default();
        let failed = |detail: String| RegistryError::Other(format!("the token server {host} {detail}"));
        let response = self.send(request).await.map_err(|error| failed(error.to_string()))?;
        match response.status() {
            status if status.is_success() => {}
            StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => return Err(self.denied()),
            status => return Err(failed(format!("returned {status}"))),
        }
        let bytes = self
            .read_bounded(response, MAX_TOKEN_BYTES)
            .await
            .map_err(|e| failed(format!("returned a token that {e}")))?;
        let token: Option<Token> = go_json::from_slice(&bytes).ok();
        let token = token
            .and_then(|t| t.token.filter(|t| !t.is_empty()).or(t.access_token))
            .filter(|t| !t.is_empty() && t.is_ascii());
        token.map(|t| format!("Bearer {t}")).ok_or_else(|| failed("returned no token".to_owned()))
    }
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Challenge {
    Basic,
    Bearer { realm: String, service: Option<String>, scope: Option<String> },
}

impl Challenge {
    /// `Bearer realm="https://auth.example.org/token",service="example.org"`
    pub fn parse(header: &str) -> Option<Challenge> {
        let (scheme, rest) = header.trim().split_once(' ').unwrap_or((header.trim(), ""));
        if scheme.eq_ignore_ascii_case("basic") {
            return Some(Challenge::Basic);
        }
        if !scheme.eq_ignore_ascii_case("bearer") {
            return None;
        }
        let (mut realm, mut service, mut scope) = (None, None, None);
        let mut rest = rest.trim_start_matches([' ', ',']);
        while let Some((key, tail)) = rest.split_once('=') {
            // A comma in quotes is part of the value, as in a scope of pull,push.
            let (value, tail) = match tail.strip_prefix('"') {
                Some(quoted) => quoted.split_once('"')?,
                None => tail.split_once(',').unwrap_or((tail, "")),
            };
            match key.trim().to_ascii_lowercase().as_str() {
                "realm" => realm = Some(value.to_owned()),
                "service" => service = Some(value.to_owned()),
                "scope" => scope = Some(value.to_owned()),
                _ => {}
            }
            rest = tail.trim_start_matches([' ', ',']);
        }
        Some(Challenge::Bearer { realm: realm?, service, scope })
    }
}

/// Validates a token realm. Credentials are sent there, so it must be HTTPS unless the registry is configured as plain
/// HTTP.
pub(crate) fn token_server(realm: &str, plain_http: bool) -> Result<Url, String> {
    let url: Url = realm
        .parse()
        .map_err(|_| format!("the registry sent an invalid token realm: {:?}", printable(realm, MAX_MESSAGE_CHARS)))?;
    let allowed = match url.scheme() {
        "https" => true,
        "http" => plain_http,
        _ => false,
    };
    if !allowed || !url.username().is_empty() || url.password().is_some() || url.host_str().is_none() {
        let sanitized = printable(realm, MAX_MESSAGE_CHARS);
        return Err(format!("refusing to request a token from {sanitized}: not an HTTPS URL"));
    }
    Ok(url)
}
