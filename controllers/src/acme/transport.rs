//! Sends instant-acme's requests with reqwest, and keeps the Retry-After header, which its errors omit.

use std::{
    sync::{
        Arc,
        atomic::{AtomicI64, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use http::{Method, Request, Response, header::RETRY_AFTER};
use http_body_util::{BodyExt, Limited};
use instant_acme::{BodyWrapper, BytesResponse, HttpClient, Problem};
use jiff::fmt::rfc2822::DateTimeParser;

use super::{Config, backoff::WEEK, error::Error};
use crate::framework::runner;

pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// A certificate chain has a few KiB.
const MAX_RESPONSE_BYTES: usize = 256 << 10;

#[derive(Clone)]
pub struct Transport {
    http: reqwest::Client,
    retry_after: Arc<AtomicI64>,
}

impl Transport {
    /// `retry_after` receives the latest response's Retry-After in seconds, or 0.
    pub fn new(config: &Config, retry_after: Arc<AtomicI64>) -> Result<Transport, Error> {
        Ok(Transport { http: config.http_client().https_only(true).timeout(REQUEST_TIMEOUT).build()?, retry_after })
    }

    async fn send(self, request: Request<BodyWrapper<Bytes>>) -> Result<BytesResponse, Error> {
        let (head, body) = request.into_parts();
        let Ok(body) = body.collect().await;
        let request = self.http.request(head.method.clone(), head.uri.to_string()).headers(head.headers);
        let response = request.body(body.to_bytes()).send().await?;
        self.receive(head.method, response.into()).await
    }

    pub async fn receive(&self, method: Method, response: Response<reqwest::Body>) -> Result<BytesResponse, Error> {
        let (mut parts, body) = response.into_parts();
        let header = parts.headers.remove(RETRY_AFTER);
        let seconds = header.and_then(|value| parse_retry_after(value.to_str().ok()?, runner::now().as_second()));
        self.retry_after.store(seconds.unwrap_or_default(), Ordering::Relaxed);
        if let Some(seconds) = seconds {
            // instant-acme overflows on a huge value.
            parts.headers.insert(RETRY_AFTER, seconds.into());
        }
        let body = read_body(body).await?;
        // instant-acme reads a problem document only in the response to a POST.
        let is_problem = || method == Method::POST && serde_json::from_slice::<Problem>(&body).is_ok();
        if !parts.status.is_success() && !is_problem() {
            return Err(Error::Unexpected(format!("responded with {}", parts.status)));
        }
        Ok(BytesResponse { parts, body: Box::new(body) })
    }
}

impl HttpClient for Transport {
    fn request(
        &self,
        request: Request<BodyWrapper<Bytes>>,
    ) -> BoxFuture<'static, Result<BytesResponse, instant_acme::Error>> {
        let response = self.clone().send(request);
        Box::pin(async move { response.await.map_err(|error| instant_acme::Error::Other(Box::new(error))) })
    }
}

pub async fn read_body(body: reqwest::Body) -> Result<Bytes, Error> {
    match Limited::new(body, MAX_RESPONSE_BYTES).collect().await {
        Ok(collected) => Ok(collected.to_bytes()),
        Err(_) => Err(Error::Unexpected("sent an incomplete or oversized response".to_owned())),
    }
}

/// Parses seconds or an HTTP date. No rate limit of Let's Encrypt lasts longer than a week.
pub fn parse_retry_after(value: &str, now: i64) -> Option<i64> {
    let until_date = || Some(DateTimeParser::new().parse_timestamp(value).ok()?.as_second() - now);
    value.parse::<i64>().ok().or_else(until_date).map(|seconds| seconds.clamp(1, WEEK))
}
