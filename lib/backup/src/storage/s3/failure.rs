//! Why an S3 request failed, and what to do about it. Pure.

use std::{error::Error, iter, time::Duration};

use bytes::Bytes;
use http::{HeaderMap, StatusCode};
use jiff::fmt::rfc2822::DateTimeParser;

use super::{config::is_name, listing::element};

#[derive(Debug, Clone, thiserror::Error)]
pub enum Failure {
    #[error("{0}")]
    Unreachable(String),
    /// The connection failed within the body of a response.
    #[error("{0}")]
    Interrupted(String),
    #[error("S3 responded with {}", .0.summary())]
    Status(ErrorResponse),
    /// HTTP allows this, but `object_store` does not. Holds the object, or the part of it that begins at `offset`.
    #[error("S3 responded to a range request with the status 200")]
    NotPartial { offset: u64, content: Bytes },
    #[error("the response is not a valid S3 response")]
    Malformed,
    #[error("the response is too large")]
    TooLarge,
    #[error("the responses to the same request keep changing")]
    Inconsistent,
}

impl From<object_store::Error> for Failure {
    /// Finds the transport's failure. Without one, the library could not parse a successful response.
    fn from(error: object_store::Error) -> Failure {
        causes(&error).find_map(|cause| cause.downcast_ref::<Failure>()).cloned().unwrap_or_else(|| {
            tracing::debug!(%error, "failed to parse an S3 response");
            Failure::Malformed
        })
    }
}

/// An error, followed by its sources.
pub fn causes<'a>(error: &'a (dyn Error + 'static)) -> impl Iterator<Item = &'a (dyn Error + 'static)> {
    iter::successors(Some(error), |&error| error.source())
}

/// S3's own message is left out, because it may quote the request.
#[derive(Debug, Clone)]
pub struct ErrorResponse {
    pub status: StatusCode,
    /// Such as `NoSuchKey`. Empty in a proxy's response.
    pub code: String,
    pub retry_after: Option<Duration>,
    bucket_region: Option<String>,
}

impl ErrorResponse {
    pub fn parse(status: StatusCode, headers: &HeaderMap, body: &[u8]) -> ErrorResponse {
        let body = String::from_utf8_lossy(body);
        let region = header(headers, "x-amz-bucket-region").or_else(|| element(&body, "Region"));
        ErrorResponse {
            status,
            code: element(&body, "Code").filter(|code| is_name(code)).unwrap_or_default().to_owned(),
            retry_after: retry_after(headers),
            bucket_region: region.filter(|region| is_name(region)).map(str::to_owned),
        }
    }

    pub fn is_missing_key(&self) -> bool {
        self.status == StatusCode::NOT_FOUND && self.code == "NoSuchKey"
    }

    pub fn is_full(&self) -> bool {
        self.status == StatusCode::INSUFFICIENT_STORAGE
            || ["QuotaExceeded", "XMinioAdminBucketQuotaExceeded"].contains(&self.code.as_str())
    }

    pub fn is_damaged_upload(&self) -> bool {
        ["BadDigest", "IncompleteBody", "InvalidDigest", "XAmzContentSHA256Mismatch"].contains(&self.code.as_str())
    }

    /// Cloudflare uses the statuses from 520.
    pub fn is_transient(&self) -> bool {
        matches!(self.status.as_u16(), 408 | 429 | 500 | 502..=504 | 520..)
            || ["OperationAborted", "RequestTimeout"].contains(&self.code.as_str())
    }

    pub fn advice(&self) -> String {
        let is_misdirected = self.status.is_redirection()
            || ["AuthorizationHeaderMalformed", "IllegalLocationConstraintException", "InvalidRegion"]
                .contains(&self.code.as_str());
        if is_misdirected && let Some(region) = &self.bucket_region {
            return format!("the bucket is in the region {region}; set that region, and check the endpoint");
        }
        let advice = match (self.status.as_u16(), self.code.as_str()) {
            _ if self.is_damaged_upload() => "each upload arrived damaged; check the network and any proxy",
            _ if self.is_transient() => "try again later",
            (_, "NoSuchBucket") => "the bucket does not exist; create it first",
            (_, "InvalidAccessKeyId" | "SignatureDoesNotMatch") => "check the access key and the secret key",
            (_, "ExpiredToken" | "InvalidToken") => "renew the session token",
            (_, "RequestTimeTooSkewed") => "correct this machine's clock",
            (_, "SecondLevelDomainForbidden" | "PathStyleDomainForbidden") => "set --s3-bucket-lookup-type dns",
            (401 | 403, _) => "check the credentials, their permissions and this machine's clock",
            _ => "check the endpoint, the region and --s3-bucket-lookup-type",
        };
        advice.to_owned()
    }

    fn summary(&self) -> String {
        let text = if self.code.is_empty() { self.status.canonical_reason().unwrap_or_default() } else { &self.code };
        format!("{} {text}", self.status.as_u16()).trim_end().to_owned()
    }
}

/// The header has seconds, or a date by the server's clock.
fn retry_after(headers: &HeaderMap) -> Option<Duration> {
    if let Ok(seconds) = header(headers, "retry-after")?.parse() {
        return Some(Duration::from_secs(seconds));
    }
    let date = |name| DateTimeParser::new().parse_timestamp(header(headers, name)?).ok();
    date("retry-after")?.duration_since(date("date")?).try_into().ok()
}

fn header<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    headers.get(name)?.to_str().ok()
}
