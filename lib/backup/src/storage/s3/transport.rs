//! Sends idempotent HTTP requests for blocking callers, with timeouts and retries.

use std::{
    ops::Range,
    sync::{
        atomic::{AtomicBool, Ordering},
        mpsc,
    },
    time::Duration,
};

use bytes::Bytes;
use reqwest::{Certificate, Client, Method, StatusCode, Url, header, redirect};
use tokio::{
    runtime::{self, Handle, Runtime},
    time::timeout,
};
use utils::backoff;

use crate::{Error, Result};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// For the head of a response, and for each part of its body.
const READ_TIMEOUT: Duration = Duration::from_secs(30);
/// An upload gets additional time at this rate.
const MIN_UPLOAD_BYTES_PER_SECOND: usize = 64 << 10;
/// Doubles with each retry.
const FIRST_RETRY_DELAY: Duration = Duration::from_secs(1);
/// The delays add up to at least 15 s despite their jitter, which outlasts a restart of the endpoint.
const MAX_RETRIES: u32 = 5;
/// An endpoint that has never responded is probably misconfigured.
const MAX_RETRIES_AT_FIRST_CONTACT: u32 = 1;
/// The largest object that S3 accepts in one request.
const MAX_BODY_BYTES: u64 = 5 << 30;
const MAX_ERROR_CODE_BYTES: usize = 64;
const NO_RESPONSE: &str = "no response in time";

#[derive(Clone)]
pub struct Request {
    pub method: Method,
    pub url: Url,
    pub range: Option<Range<u64>>,
    pub body: Option<Bytes>,
}

impl Request {
    pub fn new(method: Method, url: Url) -> Request {
        Request { method, url, range: None, body: None }
    }
}

pub struct Response {
    pub status: StatusCode,
    pub body: Bytes,
}

impl Response {
    /// The code of an error response, such as `NoSuchKey`, or an empty string.
    pub fn error_code(&self) -> &str {
        let rest = str::from_utf8(&self.body).ok().and_then(|text| text.split("<Code>").nth(1));
        let is_word = |code: &&str| code.len() <= MAX_ERROR_CODE_BYTES && code.chars().all(char::is_alphanumeric);
        rest.and_then(|rest| rest.split('<').next()).filter(is_word).unwrap_or_default()
    }

    pub fn is_missing_key(&self) -> bool {
        self.status == StatusCode::NOT_FOUND && self.error_code() == "NoSuchKey"
    }

    fn is_transient(&self) -> bool {
        matches!(self.status.as_u16(), 408 | 429 | 500 | 502..=504)
            || (self.status == StatusCode::BAD_REQUEST && self.error_code() == "RequestTimeout")
    }
}

pub struct Transport {
    client: Client,
    endpoint: String,
    has_responded: AtomicBool,
    handle: Handle,
    /// A runtime of its own keeps bulk transfers off the API server's threads. `None` only during the drop.
    runtime: Option<Runtime>,
}

impl Transport {
    pub fn new(url: &Url, ca_pem: Option<&[u8]>) -> Result<Transport> {
        let invalid = |message: &str| Error::Invalid(format!("cannot create the S3 client: {message}"));
        // A redirect would take the signature, and the data, to another host.
        let builder = Client::builder().redirect(redirect::Policy::none());
        let builder = match (url.scheme(), ca_pem) {
            ("http", Some(_)) => return Err(invalid("a CA file is set, but the endpoint does not use HTTPS")),
            ("http", None) => builder.tls_certs_only([]),
            (_, Some(pem)) => {
                let roots = Certificate::from_pem_bundle(pem).ok().filter(|roots| !roots.is_empty());
                builder.tls_certs_only(roots.ok_or_else(|| invalid("the CA file has no PEM certificate"))?)
            }
            (_, None) => builder,
        };
        let client = builder.connect_timeout(CONNECT_TIMEOUT).http1_only().build();
        let client = client.map_err(|error| invalid(&reason(error)))?;
        let runtime = runtime::Builder::new_multi_thread().worker_threads(1).thread_name("s3").enable_all().build();
        let runtime = runtime.map_err(|error| invalid(&error.to_string()))?;
        Ok(Transport {
            client,
            endpoint: url.origin().ascii_serialization(),
            has_responded: AtomicBool::new(false),
            handle: runtime.handle().clone(),
            runtime: Some(runtime),
        })
    }

    pub fn send(&self, request: Request) -> Result<Response> {
        let mut retries = 0;
        loop {
            let result = self.send_once(request.clone());
            let has_responded = self.has_responded.fetch_or(result.is_ok(), Ordering::Relaxed) || result.is_ok();
            let max_retries = if has_responded { MAX_RETRIES } else { MAX_RETRIES_AT_FIRST_CONTACT };
            if retries >= max_retries || result.as_ref().is_ok_and(|response| !response.is_transient()) {
                return result.map_err(|reason| Error::Unreachable { endpoint: self.endpoint.clone(), reason });
            }
            std::thread::sleep(backoff::jitter(backoff::exponential(FIRST_RETRY_DELAY, retries, Duration::MAX)));
            retries += 1;
        }
    }

    fn send_once(&self, request: Request) -> Result<Response, String> {
        let (client, (sender, receiver)) = (self.client.clone(), mpsc::sync_channel(1));
        // Unlike `block_on`, this also works when an async task drops a lock.
        self.handle.spawn(async move { drop(sender.send(exchange(client, request).await)) });
        receiver.recv().unwrap_or_else(|_| Err(NO_RESPONSE.to_owned()))
    }
}

impl Drop for Transport {
    fn drop(&mut self) {
        // Dropping a runtime in an async task panics.
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

async fn exchange(client: Client, request: Request) -> Result<Response, String> {
    let (mut builder, mut head_timeout) = (client.request(request.method, request.url), READ_TIMEOUT);
    if let Some(range) = request.range {
        builder = builder.header(header::RANGE, format!("bytes={}-{}", range.start, range.end - 1));
    }
    if let Some(body) = request.body {
        head_timeout += Duration::from_secs((body.len() / MIN_UPLOAD_BYTES_PER_SECOND) as u64);
        builder = builder.header(header::CONTENT_LENGTH, body.len()).body(body);
    }
    let mut response = timeout(head_timeout, builder.send()).await.map_err(|_| NO_RESPONSE)?.map_err(reason)?;
    let mut body = Vec::new();
    while let Some(part) = timeout(READ_TIMEOUT, response.chunk()).await.map_err(|_| NO_RESPONSE)?.map_err(reason)? {
        body.extend_from_slice(&part);
        if body.len() as u64 > MAX_BODY_BYTES {
            return Err("the response is too large".to_owned());
        }
    }
    body.shrink_to_fit();
    Ok(Response { status: response.status(), body: body.into() })
}

/// The root cause of an error, without the signed URL.
fn reason(error: reqwest::Error) -> String {
    let error = error.without_url();
    let mut cause: &dyn std::error::Error = &error;
    let mut is_dns = false;
    while let Some(source) = cause.source() {
        is_dns |= cause.to_string() == "dns error";
        cause = source;
    }
    let text = cause.to_string();
    let reason = match text.as_str() {
        _ if is_dns => "its name does not resolve",
        _ if error.is_timeout() => NO_RESPONSE,
        text if text.contains("UnknownIssuer") => "its certificate is signed by an unknown authority: set the CA file",
        text if text.contains("InvalidContentType") => "it does not use TLS: for plain HTTP, use an http:// URL",
        text => text.split(" (os error").next().unwrap_or_default(),
    };
    reason.to_owned()
}
