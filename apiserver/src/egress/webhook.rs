//! The HTTP client for admission and conversion webhooks.

use std::{fmt::Display, time::Duration};

use api::json::str_field;
use bytes::Bytes;
use http::{HeaderValue, Request, Response, Uri, header};
use http_body_util::{BodyExt, Full, LengthLimitError, Limited};
use hyper::{body::Incoming, client::conn::http1};
use hyper_util::rt::TokioIo;
use kinds::status::Reason;
use rustls::pki_types::ServerName;
use serde_json::Value;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;

use crate::{
    egress::{
        Egress,
        dialer::{self, DialTarget},
    },
    storage::Storage,
    util::{self, connection_pool::Sender},
};

/// The response limit is this base, enough for a large patch, plus a multiple of the request size, for converted lists.
const BASE_RESPONSE_LIMIT_BYTES: usize = 8 << 20;
const RESPONSE_BYTES_PER_REQUEST_BYTE: usize = 4;
/// How much of an error body is passed on.
const MAX_ERROR_BYTES: usize = 1 << 10;

/// A parsed `clientConfig`.
#[derive(Debug, PartialEq, Eq)]
struct Target {
    url: Uri,
    /// Service name and namespace; `None` for a URL.
    service: Option<(String, String)>,
}

impl Target {
    fn of(client_config: &Value, time_limit: Duration) -> Result<Target, String> {
        let service = &client_config["service"];
        let (name, namespace) = (str_field(service, "name").to_owned(), str_field(service, "namespace").to_owned());
        let (url, service) = match client_config["url"].as_str() {
            Some(url) => (collapse_slashes(url), None),
            None => {
                let (port, path) = (service["port"].as_u64().unwrap_or(443), str_field(service, "path"));
                let path = path.trim_start_matches('/');
                (format!("https://{name}.{namespace}.svc:{port}/{path}"), Some((name, namespace)))
            }
        };
        let separator = if url.contains('?') { '&' } else { '?' };
        let url = format!("{url}{separator}timeout={}s", time_limit.as_secs());
        Ok(Target { url: url.parse().map_err(|error| format!("{url:?}: {error}"))?, service })
    }

    /// Returns the host, without IPv6 brackets.
    fn host(&self) -> &str {
        self.url.host().unwrap_or_default().trim_matches(['[', ']'])
    }

    fn resolve(&self, storage: &Storage) -> Result<DialTarget, String> {
        let port = self.url.port_u16().unwrap_or(443);
        match &self.service {
            Some((name, namespace)) => {
                dialer::service(storage, namespace, name, &port.to_string()).map_err(|status| match status.reason {
                    // Some clients match this text.
                    Reason::NotFound => format!("service {name:?} not found"),
                    _ => status.message,
                })
            }
            None => Ok(DialTarget::Host(self.host().to_owned(), port)),
        }
    }

    async fn dial(&self, egress: &Egress, client_config: &Value) -> Result<Sender, String> {
        fn stringify(cause: impl Display) -> String {
            cause.to_string()
        }
        let name = ServerName::try_from(self.host().to_owned()).map_err(stringify)?;
        let config = util::tls::config(&util::tls::bundle(client_config)?, None)?;
        let stream = dialer::connect(egress, &self.resolve(&egress.storage)?).await.map_err(|status| status.message)?;
        let stream = TlsConnector::from(config)
            .connect(name, stream)
            .await
            .map_err(|error| util::tls::describe_error(&error))?;
        let (sender, connection) = http1::handshake(TokioIo::new(stream)).await.map_err(stringify)?;
        tokio::spawn(async move {
            // Ends when the sender is dropped or the webhook closes the connection.
            if let Err(error) = connection.await {
                tracing::debug!(%error, "a connection to a webhook ended");
            }
        });
        Ok(sender)
    }

    fn request(&self, review: &Bytes) -> Request<Full<Bytes>> {
        let mut request = Request::new(Full::new(review.clone()));
        *request.method_mut() = http::Method::POST;
        let path = self.url.path_and_query().map_or("/", |path| path.as_str());
        *request.uri_mut() = path.parse().unwrap_or_default();
        let headers = request.headers_mut();
        if let Some(Ok(host)) = self.url.authority().map(|host| host.as_str().parse()) {
            headers.insert(header::HOST, host);
        }
        headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
        headers.insert(header::USER_AGENT, HeaderValue::from_static("kube-apiserver-admission"));
        headers.insert(header::ACCEPT, HeaderValue::from_static("application/json, */*"));
        request
    }
}

/// Collapses repeated slashes in the path, as kube-apiserver does. envtest registers webhooks at `https://HOST//PATH`,
/// which a Go server answers with a redirect.
fn collapse_slashes(url: &str) -> String {
    let Some((scheme, rest)) = url.split_once("://") else { return url.to_owned() };
    let mut rest: Vec<char> = rest.chars().collect();
    rest.dedup_by(|next, previous| (*previous, *next) == ('/', '/'));
    format!("{scheme}://{}", String::from_iter(rest))
}

/// Posts a review and returns the response. Errors include the URL.
pub async fn call(
    egress: &Egress,
    client_config: &Value,
    review: &Value,
    time_limit: Duration,
) -> Result<Value, String> {
    let target = Target::of(client_config, time_limit)?;
    // Boxed, because it would add four kilobytes to every request's future.
    let result = match timeout(time_limit, Box::pin(post(egress, &target, client_config, review))).await {
        Ok(result) => result,
        Err(_) => Err("context deadline exceeded".to_owned()),
    };
    result.map_err(|cause| format!("Post \"{}\": {cause}", target.url))
}

async fn post(egress: &Egress, target: &Target, client_config: &Value, review: &Value) -> Result<Value, String> {
    let (pool_key, review) = (client_config.to_string(), Bytes::from(review.to_string()));
    // Try pooled connections first. One may have just closed, so on failure go on to the next, and finally dial a new
    // one.
    while let Some(mut sender) = egress.webhook_connections.take(&pool_key) {
        if sender.ready().await.is_ok()
            && let Ok(response) = sender.send_request(target.request(&review)).await
        {
            return read_response(egress, pool_key, sender, response, review.len()).await;
        }
    }
    let mut sender = target.dial(egress, client_config).await?;
    let response = sender.send_request(target.request(&review)).await.map_err(|error| error.to_string())?;
    read_response(egress, pool_key, sender, response, review.len()).await
}

async fn read_response(
    egress: &Egress,
    pool_key: String,
    sender: Sender,
    response: Response<Incoming>,
    request_len: usize,
) -> Result<Value, String> {
    let (code, limit) = (response.status(), BASE_RESPONSE_LIMIT_BYTES + RESPONSE_BYTES_PER_REQUEST_BYTE * request_len);
    let body = Limited::new(response.into_body(), limit).collect().await;
    let body = body.map_err(|error| match error.is::<LengthLimitError>() {
        true => format!("the webhook's response exceeds {limit} bytes"),
        false => error.to_string(),
    });
    let body = body?.to_bytes();
    egress.webhook_connections.put(pool_key, sender);
    if !code.is_success() {
        let excerpt = String::from_utf8_lossy(&body[..body.len().min(MAX_ERROR_BYTES)]);
        return Err(format!("the webhook responded with {code}: {}", excerpt.trim()));
    }
    serde_json::from_slice(&body).map_err(|error| format!("the webhook's response is not valid JSON: {error}"))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn builds_url_from_client_config() {
        let service = json!({"service": {"name": "s", "namespace": "n", "path": "/convert", "port": 9443}});
        let default_port = json!({"service": {"name": "s", "namespace": "n"}});
        for (client_config, url, is_service) in [
            (service, "https://s.n.svc:9443/convert?timeout=10s", true),
            (json!({"url": "https://127.0.0.1:9443//a//b"}), "https://127.0.0.1:9443/a/b?timeout=10s", false),
            (default_port, "https://s.n.svc:443/?timeout=10s", true),
            (json!({"url": "https://10.0.0.1:8443/a?b=c"}), "https://10.0.0.1:8443/a?b=c&timeout=10s", false),
        ] {
            let target = Target::of(&client_config, Duration::from_secs(10)).unwrap();
            assert_eq!((target.url.to_string().as_str(), target.service.is_some()), (url, is_service));
        }
        let target = Target::of(&json!({"url": "https://[fd00::1]:8443/"}), Duration::ZERO).unwrap();
        assert_eq!(target.host(), "fd00::1");
        assert!(Target::of(&json!({"url": "no address"}), Duration::ZERO).is_err());
    }
}
