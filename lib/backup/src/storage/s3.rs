//! Stores objects in an S3 bucket.
//!
//! `object_store` builds and signs the requests, and parses the responses. This module adds what it lacks: retries
//! that follow `Retry-After`, checks for damage in transit, and errors that users can act on.

mod config;
mod failure;
mod listing;
mod multipart;
mod retry;
#[cfg(test)]
mod tests;
mod transport;

use std::{fmt, ops::Range, sync::mpsc};

use base64::{Engine, prelude::BASE64_STANDARD};
use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue, StatusCode};
use jiff::Timestamp;
use md5::{Digest, Md5};
use object_store::{
    ClientOptions, GetOptions, ObjectMeta, ObjectStore, ObjectStoreExt, RetryConfig,
    aws::{AmazonS3, AmazonS3Builder},
    list::{PaginatedListOptions, PaginatedListResult, PaginatedListStore},
    path::Path,
};
use utils::RuntimeThread;

pub use self::config::{BucketLookup, Credentials, S3Config};
use self::{
    failure::Failure,
    retry::Retrier,
    transport::{BodyLimit, Transport},
};
use super::{Backend, Object, stream::Upload};
use crate::{BucketPath, Error, Result, session::hash};

/// Ten million objects. Ends a listing whose pages repeat.
const MAX_PAGES: usize = 10_000;
/// Enough for two equal responses in a row while other processes write, or while every third response is damaged.
const MAX_READS: usize = 30;
/// S3's limit.
const MAX_KEY_BYTES: usize = 1024;

pub struct S3 {
    path: BucketPath,
    endpoint: String,
    builder: AmazonS3Builder,
    retrier: Retrier,
    /// Keeps bulk transfers off the API server's threads.
    runtime: RuntimeThread,
}

impl S3 {
    pub fn new(path: BucketPath, config: S3Config) -> Result<S3> {
        let url = config.bucket_url(&path.bucket)?;
        config.credentials.validate()?;
        let mut builder = AmazonS3Builder::new()
            .with_http_connector(Transport::new(config.verifier(&url)?)?)
            .with_bucket_name(&path.bucket)
            .with_region(config.region)
            // In either addressing style, the URL already has the bucket.
            .with_endpoint(url.as_str().trim_end_matches('/'))
            .with_virtual_hosted_style_request(true)
            // Google Cloud Storage has no DeleteObjects.
            .with_disable_bulk_delete(true)
            .with_retry(RetryConfig { max_retries: 0, ..RetryConfig::default() })
            // Only without keys would the library ask an instance metadata service.
            .with_access_key_id(config.credentials.access_key)
            .with_secret_access_key(config.credentials.secret_key);
        if let Some(token) = config.credentials.session_token {
            builder = builder.with_token(token);
        }
        let runtime = RuntimeThread::start("s3").map_err(config::invalid)?;
        Ok(S3 { path, endpoint: url.origin().ascii_serialization(), builder, retrier: Retrier::default(), runtime })
    }

    /// `Path::from` would escape some characters, and so name another object.
    fn object_path(&self, key: &str) -> Result<Path> {
        let path = Path::parse(format!("{}{key}", self.path.prefix)).ok();
        path.filter(|path| path.as_ref().len() <= MAX_KEY_BYTES).ok_or_else(|| {
            Error::Invalid(format!("a path in a bucket cannot have control characters or exceed {MAX_KEY_BYTES} bytes"))
        })
    }

    /// Sends a request, with retries. Each attempt is signed again, and the signature covers `headers`.
    fn send<T, F>(&self, path: &Path, headers: HeaderMap, request: impl Fn(AmazonS3, Path) -> F) -> Result<T, Failure>
    where
        T: Send + 'static,
        F: Future<Output = object_store::Result<T>> + Send + 'static,
    {
        // All of these clients share the transport's connections.
        let client = self.builder.clone().with_client_options(ClientOptions::new().with_default_headers(headers));
        let client = client.build()?;
        self.retrier.run(&self.endpoint, || {
            let response = request(client.clone(), path.clone());
            let (sender, receiver) = mpsc::sync_channel(1);
            // Unlike `block_on`, this also works when an async task drops a lock.
            self.runtime.handle.spawn(async move { drop(sender.send(response.await)) });
            Ok(receiver.recv().map_err(|_| Failure::Malformed)??)
        })
    }

    /// Reads a page until two responses in a row agree. A listing has no checksum, and a prune that overlooks a backup
    /// deletes its data. Tokens may differ for the same page, so those of both responses are followed in turn.
    fn list_page(&self, folder: &Path, tokens: &mut [Option<String>; 2]) -> Result<Vec<ObjectMeta>, Failure> {
        let mut previous: Option<PaginatedListResult> = None;
        for attempt in 0..MAX_READS {
            let page = self.send(folder, HeaderMap::new(), |client, folder| {
                let prefix = (!folder.as_ref().is_empty()).then(|| format!("{folder}/"));
                let options = PaginatedListOptions { page_token: tokens[attempt % 2].clone(), ..Default::default() };
                async move {
                    let mut page = client.list_paginated(prefix.as_deref(), options).await?;
                    page.page_token = page.page_token.filter(|token| !token.is_empty());
                    Ok(page)
                }
            })?;
            if let Some(previous) = previous
                && previous.result.objects == page.result.objects
                && previous.page_token.is_some() == page.page_token.is_some()
            {
                *tokens = [previous.page_token, page.page_token];
                return Ok(page.result.objects);
            }
            previous = Some(page);
        }
        Err(Failure::Inconsistent)
    }

    fn listed_object(&self, listed: &ObjectMeta) -> Option<Object> {
        Some(Object {
            key: listed.location.as_ref().strip_prefix(&self.path.prefix)?.to_owned(),
            size: listed.size,
            modified: Timestamp::from_microsecond(listed.last_modified.timestamp_micros()).ok()?,
        })
    }

    /// Reads an object until it matches its name, its ETag or the previous response. An ETag need not be an MD5 digest,
    /// and an object that is damaged in the bucket is for the caller to report.
    fn get_whole(&self, path: &Path, limit: BodyLimit) -> Result<Bytes, Failure> {
        let mut previous = None;
        for _ in 0..MAX_READS {
            let (etag, content) = self.send(path, HeaderMap::new(), |client, path| async move {
                let mut options = GetOptions::default();
                options.extensions.insert(limit);
                let response = client.get_opts(&path, options).await?;
                Ok((response.meta.e_tag.clone().unwrap_or_default(), response.bytes().await?))
            })?;
            let digest = hash(&content);
            if path.filename() == Some(digest.to_hex().as_str())
                || previous == Some(digest)
                || etag.trim_matches('"').eq_ignore_ascii_case(&hex::encode(Md5::digest(&content)))
            {
                return Ok(content);
            }
            previous = Some(digest);
        }
        Err(Failure::Inconsistent)
    }

    /// S3 has no checksum for a range, so the caller verifies it.
    fn get_range(&self, path: &Path, Range { start, end }: Range<u64>) -> Result<Bytes, Failure> {
        let request = |client: AmazonS3, path: Path| async move { client.get_range(&path, start..end).await };
        match self.send(path, HeaderMap::new(), request) {
            Err(Failure::Status(response)) if response.status == StatusCode::RANGE_NOT_SATISFIABLE => Ok(Bytes::new()),
            Err(Failure::NotPartial { offset, content }) if offset <= start => {
                let clamp = |position: u64| content.len().min((position - offset) as usize);
                Ok(Bytes::copy_from_slice(&content[clamp(start)..clamp(end)]))
            }
            result => result,
        }
    }

    fn if_exists(&self, key: &str, content: Result<Bytes, Failure>) -> Result<Option<Bytes>> {
        match content {
            Err(Failure::Status(response)) if response.is_missing_key() => Ok(None),
            content => content.map(Some).map_err(|failure| self.error("read", key, failure)),
        }
    }

    fn error(&self, operation: &'static str, key: &str, failure: Failure) -> Error {
        let reason = match failure {
            Failure::Unreachable(reason) | Failure::Interrupted(reason) => {
                return Error::Unreachable { endpoint: self.endpoint.clone(), reason };
            }
            Failure::Status(response) if response.is_full() => return Error::Full(self.to_string()),
            Failure::Status(ref response) => format!("{failure}: {}", response.advice()),
            _ => format!("{failure}: check the endpoint, and any proxy in front of it"),
        };
        Error::Storage { operation, location: format!("{self}/{key}"), reason }
    }
}

impl Backend for S3 {
    fn list(&self, folder: &str) -> Result<Vec<Object>> {
        let error = |failure| self.error("list", folder, failure);
        let path = self.object_path(folder)?;
        let mut tokens = [None, None];
        let mut objects = Vec::new();
        for _ in 0..MAX_PAGES {
            for listed in self.list_page(&path, &mut tokens).map_err(error)? {
                objects.push(self.listed_object(&listed).ok_or_else(|| error(Failure::Malformed))?);
            }
            if tokens[0].is_none() {
                return Ok(objects);
            }
        }
        Err(error(Failure::Malformed))
    }

    fn get(&self, key: &str, range: Option<Range<u64>>) -> Result<Option<Bytes>> {
        let path = self.object_path(key)?;
        let content = match range {
            Some(range) => self.get_range(&path, range),
            None => self.get_whole(&path, BodyLimit::default()),
        };
        self.if_exists(key, content)
    }

    fn get_at_most(&self, key: &str, max_bytes: u64) -> Result<Option<Bytes>> {
        match self.get_whole(&self.object_path(key)?, BodyLimit(max_bytes)) {
            Err(Failure::TooLarge) => Err(Error::oversized(key)),
            content => self.if_exists(key, content),
        }
    }

    fn put(&self, key: &str, content: Bytes) -> Result<()> {
        let written = self.send(&self.object_path(key)?, content_md5(&content), |client, path| {
            let content = content.clone();
            async move { client.put(&path, content.into()).await }
        });
        written.map(drop).map_err(|failure| self.error("write", key, failure))
    }

    fn delete(&self, key: &str) -> Result<()> {
        let request = |client: AmazonS3, path: Path| async move { client.delete(&path).await };
        match self.send(&self.object_path(key)?, HeaderMap::new(), request) {
            Err(Failure::Status(response)) if response.is_missing_key() => Ok(()),
            result => result.map_err(|failure| self.error("delete", key, failure)),
        }
    }

    fn begin_upload(&self, key: &str) -> Result<Box<dyn Upload + '_>> {
        Ok(Box::new(multipart::Multipart::begin(self, key)?))
    }
}

/// Not every service checks the SHA-256 digest in the signature, or accepts the newer checksum headers.
fn content_md5(content: &[u8]) -> HeaderMap {
    let digest = HeaderValue::try_from(BASE64_STANDARD.encode(Md5::digest(content))).expect("base64 is ASCII");
    HeaderMap::from_iter([(HeaderName::from_static("content-md5"), digest)])
}

impl fmt::Display for S3 {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.path)
    }
}
