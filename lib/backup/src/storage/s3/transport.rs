//! Sends the requests of `object_store` with reqwest, and keeps the details of a failure, which the library drops.

use std::{io, time::Duration};

use async_trait::async_trait;
use bytes::Bytes;
use http::{HeaderMap, StatusCode, header};
use object_store::{
    ClientOptions,
    client::{HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService},
};
use reqwest::{Body, Client, redirect};
use rustls::{CertificateError, InvalidMessage};
use tls_verify::Verifier;
use tokio::time::timeout;

use super::{
    config::invalid,
    failure::{ErrorResponse, Failure, causes},
    listing,
};
use crate::{Result, limits};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// For the head of a response, and for each part of its body.
const READ_TIMEOUT: Duration = Duration::from_secs(30);
/// An upload gets additional time at this rate.
const MIN_UPLOAD_BYTES_PER_SECOND: usize = 64 << 10;
const NO_RESPONSE: &str = "no response in time";

/// A request's extension: the most bytes that its response may have.
#[derive(Clone, Copy)]
pub struct BodyLimit(pub u64);

impl Default for BodyLimit {
    fn default() -> BodyLimit {
        BodyLimit(limits::loaded_bytes() as u64)
    }
}

#[derive(Debug, Clone)]
pub struct Transport(Client);

impl Transport {
    pub fn new(verifier: Verifier) -> Result<Transport> {
        let builder = http_client::builder()
            // A redirect would take the data to another host.
            .redirect(redirect::Policy::none())
            .tls_backend_preconfigured(verifier.into_config().with_no_client_auth())
            .connect_timeout(CONNECT_TIMEOUT)
            .http1_only();
        builder.build().map(Transport).map_err(|error| invalid(reason(error)))
    }

    async fn exchange(&self, request: HttpRequest) -> Result<HttpResponse, Failure> {
        let (head, body) = request.into_parts();
        let limit = head.extensions.get::<BodyLimit>().copied().unwrap_or_default();
        let is_listing = head.uri.query().is_some_and(|query| query.contains("list-type="));
        let has_range = head.headers.contains_key(header::RANGE);
        let upload_time = Duration::from_secs((body.content_length() / MIN_UPLOAD_BYTES_PER_SECOND) as u64);
        let mut url = head.uri.to_string();
        if let Some((path, query)) = url.split_once('?') {
            // The signature has a space in this form, which no service can take for a plus.
            url = format!("{path}?{}", query.replace('+', "%20"));
        }
        let request = self.0.request(head.method, url).headers(head.headers).body(Body::wrap(body));
        let mut response = within(READ_TIMEOUT + upload_time, request.send()).await.map_err(Failure::Unreachable)?;
        let status = response.status();
        let mut body = read_body(&mut response, limit).await?;
        if !status.is_success() {
            return Err(Failure::Status(ErrorResponse::parse(status, response.headers(), &body)));
        }
        if has_range && status == StatusCode::OK {
            let offset = range_start(response.headers(), &body).unwrap_or(0);
            return Err(Failure::NotPartial { offset, content: body });
        }
        if is_listing {
            body = listing::sanitize(&body).ok_or(Failure::Malformed)?.into();
        }
        // The library needs this header, which a chunked response lacks.
        response.headers_mut().insert(header::CONTENT_LENGTH, body.len().into());
        Ok(http::Response::<Body>::from(response).map(|_| body.into()))
    }
}

impl HttpConnector for Transport {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(self.clone()))
    }
}

#[async_trait]
impl HttpService for Transport {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        self.exchange(request).await.map_err(|failure| HttpError::new(HttpErrorKind::Unknown, failure))
    }
}

/// Returns where the body begins in its object, if `Content-Range` describes it. rclone sends a range with status 200.
fn range_start(headers: &HeaderMap, body: &[u8]) -> Option<u64> {
    let range = headers.get(header::CONTENT_RANGE)?.to_str().ok()?.strip_prefix("bytes ")?;
    let (first, last) = range.split_once('/')?.0.split_once('-')?;
    let first: u64 = first.parse().ok()?;
    let length = last.parse::<u64>().ok()?.checked_sub(first)?.checked_add(1)?;
    (length == body.len() as u64).then_some(first)
}

async fn read_body(response: &mut reqwest::Response, BodyLimit(max_bytes): BodyLimit) -> Result<Bytes, Failure> {
    let mut body = Vec::new();
    while let Some(part) = within(READ_TIMEOUT, response.chunk()).await.map_err(Failure::Interrupted)? {
        body.extend_from_slice(&part);
        if body.len() as u64 > max_bytes {
            return Err(Failure::TooLarge);
        }
    }
    body.shrink_to_fit();
    Ok(body.into())
}

async fn within<T>(limit: Duration, step: impl Future<Output = reqwest::Result<T>>) -> Result<T, String> {
    timeout(limit, step).await.map_err(|_| NO_RESPONSE)?.map_err(reason)
}

/// Describes the root cause of an error, and the proxy if there is one.
fn reason(error: reqwest::Error) -> String {
    let route = http_client::Proxies::from_env().describe_route(&error);
    root_cause(error.without_url()) + &route
}

fn root_cause(error: reqwest::Error) -> String {
    let text = causes(&error).last().map(ToString::to_string).unwrap_or_default();
    if error.is_dns() {
        return format!("its name does not resolve: {text}");
    }
    let reason = match tls_error(&error).and_then(tls_advice) {
        _ if error.is_timeout() => NO_RESPONSE,
        Some(advice) => advice,
        None => text.split(" (os error").next().unwrap_or_default(),
    };
    reason.to_owned()
}

fn tls_error(error: &reqwest::Error) -> Option<&rustls::Error> {
    let mut cause = causes(error).last()?;
    // A TLS error is wrapped in one or two I/O errors, which do not expose it as their `source`.
    while let Some(wrapped) = cause.downcast_ref::<io::Error>().and_then(io::Error::get_ref) {
        cause = wrapped;
    }
    cause.downcast_ref()
}

fn tls_advice(error: &rustls::Error) -> Option<&'static str> {
    const NO_NAME: &str = "its certificate has no subjectAltName for this host: replace it, or set \
                           --s3-skip-ssl-verify (--etcd-s3-skip-ssl-verify for scheduled snapshots)";
    match error {
        rustls::Error::InvalidCertificate(error) => match error {
            CertificateError::UnknownIssuer => {
                Some("its certificate is signed by an unknown authority: set the CA file")
            }
            CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. } => Some(NO_NAME),
            // X.509 v1 has no extensions. rustls has no variant for it, and does not export the type in `Other`.
            CertificateError::Other(other) if other.to_string() == "UnsupportedCertVersion" => Some(NO_NAME),
            _ => None,
        },
        rustls::Error::InvalidMessage(InvalidMessage::InvalidContentType) => {
            Some("it does not use TLS: for plain HTTP, use an http:// URL")
        }
        _ => None,
    }
}
