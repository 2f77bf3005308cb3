//! Stores objects in an S3 bucket.

mod transport;

use std::{fmt, ops::Range, time::Duration};

use bytes::Bytes;
use reqwest::{Method, StatusCode, Url};
use rusty_s3::{Bucket, Credentials, S3Action, UrlStyle, actions::ListObjectsV2};

use self::transport::{Request, Response, Transport};
use super::{Backend, Object};
use crate::{BucketPath, Error, Result};

/// Outlasts a request's retries.
const SIGNATURE_LIFETIME: Duration = Duration::from_secs(3600);
/// Ten million objects. Ends a listing whose pages repeat.
const MAX_PAGES: usize = 10_000;

pub struct S3Config {
    /// A URL, or a host for HTTPS. `None` is Amazon S3.
    pub endpoint: Option<String>,
    pub region: String,
    pub credentials: Credentials,
    /// Replaces the system's certificate authorities.
    pub ca_pem: Option<Vec<u8>>,
    pub lookup: BucketLookup,
}

/// Whether a URL has the bucket in its host name or in its path.
#[derive(Debug, Clone, Copy, Default)]
pub enum BucketLookup {
    #[default]
    Auto,
    Dns,
    Path,
}

pub struct S3 {
    path: BucketPath,
    bucket: Bucket,
    credentials: Credentials,
    transport: Transport,
}

impl S3 {
    pub fn new(path: BucketPath, config: S3Config) -> Result<S3> {
        let bucket = bucket(&path.bucket, &config).map_err(|message| Error::Invalid(message.to_owned()))?;
        let transport = Transport::new(bucket.base_url(), config.ca_pem.as_deref())?;
        Ok(S3 { path, bucket, credentials: config.credentials, transport })
    }

    fn full_key(&self, key: &str) -> String {
        format!("{}{key}", self.path.prefix)
    }

    fn error(&self, operation: &'static str, key: &str, reason: String) -> Error {
        Error::Storage { operation, location: format!("{self}/{key}"), reason }
    }

    /// Returns the body of a successful response. S3's own message is left out, because it may quote the request.
    fn body(&self, operation: &'static str, key: &str, response: Response) -> Result<Bytes> {
        if response.status.is_success() {
            return Ok(response.body);
        }
        let (status, code) = (response.status, response.error_code());
        let advice = match (status.as_u16(), code) {
            (507, _) | (_, "QuotaExceeded" | "XMinioAdminBucketQuotaExceeded") => {
                return Err(Error::Full(self.to_string()));
            }
            (_, "NoSuchBucket") => "the bucket does not exist; create it first",
            (_, "InvalidAccessKeyId" | "SignatureDoesNotMatch") => "check the access key and the secret key",
            (_, "ExpiredToken" | "InvalidToken") => "renew the session token",
            (401 | 403, _) => "check the credentials, their permissions and this machine's clock",
            (429 | 500.., _) => "try again later",
            _ => "check the endpoint and the region",
        };
        let answer = if code.is_empty() { status.to_string() } else { format!("{} {code}", status.as_u16()) };
        Err(self.error(operation, key, format!("S3 responded with {answer}: {advice}")))
    }
}

impl Backend for S3 {
    fn list(&self, folder: &str) -> Result<Vec<Object>> {
        let invalid = || self.error("list", folder, "the response is not an S3 listing: check the endpoint".to_owned());
        let mut action = self.bucket.list_objects_v2(Some(&self.credentials));
        action.with_prefix(self.full_key(folder) + if folder.is_empty() { "" } else { "/" });
        let mut objects = Vec::new();
        for _ in 0..MAX_PAGES {
            let response = self.transport.send(Request::new(Method::GET, action.sign(SIGNATURE_LIFETIME)))?;
            let body = self.body("list", folder, response)?;
            let page = ListObjectsV2::parse_response(&String::from_utf8_lossy(&body)).map_err(|_| invalid())?;
            for item in page.contents {
                objects.push(Object {
                    key: item.key.strip_prefix(&self.path.prefix).ok_or_else(invalid)?.to_owned(),
                    size: item.size.unwrap_or(0),
                    modified: item.last_modified.and_then(|time| time.parse().ok()).ok_or_else(invalid)?,
                });
            }
            let Some(token) = page.next_continuation_token else { return Ok(objects) };
            action.with_continuation_token(token);
        }
        Err(invalid())
    }

    fn get(&self, key: &str, range: Option<Range<u64>>) -> Result<Option<Bytes>> {
        let url = self.bucket.get_object(Some(&self.credentials), &self.full_key(key)).sign(SIGNATURE_LIFETIME);
        let response = self.transport.send(Request { range: range.clone(), ..Request::new(Method::GET, url) })?;
        match (response.status, range) {
            _ if response.is_missing_key() => Ok(None),
            (StatusCode::RANGE_NOT_SATISFIABLE, _) => Ok(Some(Bytes::new())),
            // HTTP lets a server ignore the range.
            (StatusCode::OK, Some(range)) => {
                let clamp = |offset: u64| response.body.len().min(offset as usize);
                Ok(Some(Bytes::copy_from_slice(&response.body[clamp(range.start)..clamp(range.end)])))
            }
            _ => self.body("read", key, response).map(Some),
        }
    }

    fn put(&self, key: &str, content: Bytes) -> Result<()> {
        let url = self.bucket.put_object(Some(&self.credentials), &self.full_key(key)).sign(SIGNATURE_LIFETIME);
        let response = self.transport.send(Request { body: Some(content), ..Request::new(Method::PUT, url) })?;
        self.body("write", key, response).map(drop)
    }

    fn delete(&self, key: &str) -> Result<()> {
        let url = self.bucket.delete_object(Some(&self.credentials), &self.full_key(key)).sign(SIGNATURE_LIFETIME);
        let response = self.transport.send(Request::new(Method::DELETE, url))?;
        if response.is_missing_key() { Ok(()) } else { self.body("delete", key, response).map(drop) }
    }
}

impl fmt::Display for S3 {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.path)
    }
}

fn bucket(name: &str, S3Config { endpoint, region, lookup, .. }: &S3Config) -> Result<Bucket, &'static str> {
    const INVALID: &str = "the S3 endpoint must be HOST[:PORT], or an https:// or http:// URL without credentials";
    if region.is_empty() || !region.chars().all(|c| c.is_ascii_alphanumeric() || "-_".contains(c)) {
        return Err("the S3 region must be a name such as us-east-1");
    }
    let url = match endpoint.as_deref() {
        // Amazon's global endpoint only redirects to that of the region.
        None | Some("s3.amazonaws.com") => format!("https://s3.{region}.amazonaws.com"),
        Some(url) if url.contains("://") => url.to_owned(),
        Some(host) => format!("https://{host}"),
    };
    let url = Url::parse(&url).ok().filter(|url| url.username().is_empty() && url.password().is_none());
    let url = url.ok_or(INVALID)?;
    let is_amazon = url.domain().is_some_and(|domain| domain.ends_with(".amazonaws.com"));
    let style = match lookup {
        BucketLookup::Dns => UrlStyle::VirtualHost,
        // Amazon's wildcard certificate does not cover a name with dots.
        BucketLookup::Auto if is_amazon && !name.contains('.') => UrlStyle::VirtualHost,
        BucketLookup::Auto | BucketLookup::Path => UrlStyle::Path,
    };
    Bucket::new(url, style, name.to_owned(), region.clone()).map_err(|_| INVALID)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn derives_bucket_url() {
        for (name, endpoint, expected) in [
            ("b", None, Some("https://b.s3.eu-west-1.amazonaws.com/")),
            ("b.c", None, Some("https://s3.eu-west-1.amazonaws.com/b.c/")),
            ("b", Some("nas.test:9000"), Some("https://nas.test:9000/b/")),
            ("b", Some("http://nas.test"), Some("http://nas.test/b/")),
            ("b", Some("ftp://nas.test"), None),
            ("b", Some("https://key:secret@nas.test"), None),
        ] {
            let config = S3Config {
                endpoint: endpoint.map(str::to_owned),
                region: "eu-west-1".to_owned(),
                credentials: Credentials::new("key", "secret"),
                ca_pem: None,
                lookup: BucketLookup::Auto,
            };
            assert_eq!(bucket(name, &config).ok().map(|bucket| bucket.base_url().to_string()).as_deref(), expected);
        }
    }
}
