//! Parses registry requests. The parsed names are safe to use as file names and in headers.

use std::{fmt, net::IpAddr, ops::Range};

use axum::http::{HeaderMap, HeaderName, Uri, header, uri::Authority};

use super::error::Error;

const MAX_REPOSITORY_BYTES: usize = 255;
const MAX_TAG_BYTES: usize = 128;

pub type UploadId = u64;

pub enum Route {
    Base,
    Catalog,
    Tags(Repository),
    Manifest(Repository, Reference),
    /// All repositories share their blobs.
    Blob(Digest),
    Uploads(Repository),
    Upload(Repository, UploadId),
}

impl Route {
    pub fn parse(path: &str) -> Result<Route, Error> {
        let segments: Vec<&str> = path.trim_end_matches('/').split('/').collect();
        let ["", "v2", segments @ ..] = &segments[..] else { return Err(Error::UnknownPath) };
        Ok(match segments {
            [] => Route::Base,
            ["_catalog"] => Route::Catalog,
            [name @ .., "tags", "list"] => Route::Tags(Repository::parse(name)?),
            [name @ .., "manifests", last] => Route::Manifest(Repository::parse(name)?, Reference::parse(last)?),
            [name @ .., "blobs", "uploads"] => Route::Uploads(Repository::parse(name)?),
            [name @ .., "blobs", "uploads", id] => {
                Route::Upload(Repository::parse(name)?, id.parse().map_err(|_| Error::UploadUnknown)?)
            }
            [_, .., "blobs", digest] => Route::Blob(Digest::parse(digest)?),
            _ => return Err(Error::UnknownPath),
        })
    }
}

pub struct Repository(String);

impl Repository {
    fn parse(components: &[&str]) -> Result<Repository, Error> {
        let name = components.join("/");
        let is_valid = (1..=MAX_REPOSITORY_BYTES).contains(&name.len())
            && !name.contains(char::is_uppercase)
            && components.iter().all(|component| is_plain_name(component));
        is_valid.then_some(Repository(name)).ok_or(Error::InvalidName)
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }
}

pub enum Reference {
    Tag(String),
    Digest(Digest),
}

impl Reference {
    fn parse(text: &str) -> Result<Reference, Error> {
        if text.contains(':') {
            return Digest::parse(text).map(Reference::Digest);
        }
        let is_valid = text.len() <= MAX_TAG_BYTES && is_plain_name(text);
        is_valid.then(|| Reference::Tag(text.to_owned())).ok_or(Error::InvalidName)
    }
}

fn is_plain_name(text: &str) -> bool {
    let is_word = |character: char| character.is_ascii_alphanumeric() || character == '_';
    text.starts_with(is_word) && text.chars().all(|character| is_word(character) || ".-".contains(character))
}

/// A SHA-256 digest.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Digest(String);

impl Digest {
    pub fn parse(text: &str) -> Result<Digest, Error> {
        let is_hex = |hex: &&str| hex.len() == 64 && hex.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'));
        text.strip_prefix("sha256:").filter(is_hex).map(|hex| Digest(hex.to_owned())).ok_or(Error::InvalidDigest)
    }

    pub fn hex(&self) -> &str {
        &self.0
    }
}

impl From<ring::digest::Digest> for Digest {
    fn from(digest: ring::digest::Digest) -> Digest {
        Digest(hex::encode(digest))
    }
}

impl fmt::Display for Digest {
    fn fmt(&self, formatter: &mut fmt::Formatter) -> fmt::Result {
        write!(formatter, "sha256:{}", self.0)
    }
}

/// Keeps web pages from pushing or reading images, directly or through DNS rebinding.
pub fn check_client(headers: &HeaderMap) -> Result<(), Error> {
    let authority = header_text(headers, header::HOST).and_then(|host| host.parse::<Authority>().ok());
    let host = authority.as_ref().map_or("", Authority::host).trim_matches(['[', ']']);
    let is_local =
        host == "localhost" || host.ends_with(".localhost") || host.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback());
    (is_local && !headers.contains_key(header::ORIGIN)).then_some(()).ok_or(Error::Denied)
}

pub fn digest_parameter(uri: &Uri, name: &str) -> Result<Option<Digest>, Error> {
    parameter(uri, name).map(|value| Digest::parse(&value)).transpose()
}

pub fn parameter(uri: &Uri, name: &str) -> Option<String> {
    let mut parameters = form_urlencoded::parse(uri.query().unwrap_or_default().as_bytes());
    parameters.find(|(key, _)| key == name).map(|(_, value)| value.into_owned())
}

/// Returns the bytes of a blob that a `Range` header selects, which are none if it cannot be satisfied. A malformed
/// header, or one with several ranges, is ignored, as RFC 9110 allows.
pub fn byte_range(header: &str, size: u64) -> Option<Range<u64>> {
    Some(match header.strip_prefix("bytes=")?.split_once('-')? {
        ("", length) => size.saturating_sub(length.parse().ok()?)..size,
        (first, "") => first.parse().ok()?..size,
        (first, last) => first.parse().ok()?..size.min(last.parse::<u64>().ok()?.saturating_add(1)),
    })
}

/// Returns the start of a chunk's `Content-Range`.
pub fn chunk_offset(headers: &HeaderMap) -> Result<Option<u64>, Error> {
    let start = |range: &str| range.trim_start_matches("bytes ").split('-').next()?.parse().ok();
    header_text(headers, header::CONTENT_RANGE).map(|range| start(range).ok_or(Error::InvalidRange)).transpose()
}

pub fn header_text(headers: &HeaderMap, name: HeaderName) -> Option<&str> {
    headers.get(name)?.to_str().ok()
}
