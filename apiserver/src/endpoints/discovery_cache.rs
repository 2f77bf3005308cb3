//! Caches discovery and OpenAPI documents per catalog generation.

use std::collections::BTreeMap;

use axum::body::Body;
use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Response, StatusCode, header};
use kinds::{catalog::Catalog, openapi, status::Status};
use parking_lot::{Mutex, MutexGuard};
use serde_json::Value;
use sha2::{Digest, Sha256};

use crate::{request::negotiation::header_text, response};

/// A cached document with its ETag.
#[derive(Clone)]
pub struct Document {
    body: Bytes,
    encoding: BodyEncoding,
    etag: String,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum BodyEncoding {
    Plain,
    /// Kept gzipped, at about a seventh of the size. Decompression is seldom needed: these documents are rarely
    /// requested, and nearly all clients accept gzip.
    Gzipped,
}

impl Document {
    pub fn new(value: &Value) -> Self {
        Self::with_etag(value.to_string().into(), BodyEncoding::Plain)
    }

    /// Wraps a gzipped body.
    pub fn gzipped(body: Vec<u8>) -> Self {
        Self::with_etag(body.into(), BodyEncoding::Gzipped)
    }

    fn with_etag(body: Bytes, encoding: BodyEncoding) -> Self {
        let etag = format!("\"{}\"", hex::encode(&Sha256::digest(&body)[..16]).to_uppercase());
        Self { body, encoding, etag }
    }

    pub fn respond(&self, content_type: &'static str, headers: &HeaderMap) -> Result<Response<Body>, Status> {
        let header_contains =
            |name, expected: &str| header_text(headers, name).split(',').any(|value| value.trim() == expected);
        let send_gzipped = self.encoding == BodyEncoding::Gzipped && header_contains(header::ACCEPT_ENCODING, "gzip");
        let (code, body) = match self.encoding {
            _ if header_contains(header::IF_NONE_MATCH, &self.etag) => (StatusCode::NOT_MODIFIED, Bytes::new()),
            BodyEncoding::Gzipped if !send_gzipped => {
                let unpacked = openapi::gunzip(&self.body).map_err(Status::internal)?;
                (StatusCode::OK, unpacked.into())
            }
            _ => (StatusCode::OK, self.body.clone()),
        };
        let mut response = response::bytes(code, content_type, body);
        let response_headers = response.headers_mut();
        if let Ok(etag) = HeaderValue::from_str(&self.etag) {
            response_headers.insert(header::ETAG, etag);
        }
        response_headers.insert(header::VARY, HeaderValue::from_static("Accept, Accept-Encoding"));
        if send_gzipped && code == StatusCode::OK {
            response_headers.insert(header::CONTENT_ENCODING, HeaderValue::from_static("gzip"));
        }
        Ok(response)
    }
}

/// The documents of one catalog generation, by name. Needs no eviction: there is at most one document per group
/// version and media type.
#[derive(Default)]
pub struct Documents {
    cache: Mutex<Cache>,
    /// Serializes the building of large documents.
    pub build_lock: tokio::sync::Mutex<()>,
}

#[derive(Default)]
struct Cache {
    generation: u64,
    documents: BTreeMap<String, Document>,
}

impl Documents {
    /// Locks the cache, clearing it if the catalog is newer.
    fn lock_for(&self, catalog: &Catalog) -> MutexGuard<'_, Cache> {
        let mut cache = self.cache.lock();
        if cache.generation < catalog.generation {
            *cache = Cache { generation: catalog.generation, ..Cache::default() };
        }
        cache
    }

    pub fn cached(&self, catalog: &Catalog, name: &str) -> Option<Document> {
        self.lock_for(catalog).documents.get(name).cloned()
    }

    /// Caches a document unless its catalog is outdated.
    pub fn insert(&self, catalog: &Catalog, name: &str, document: &Document) {
        let mut cache = self.lock_for(catalog);
        if cache.generation == catalog.generation {
            cache.documents.insert(name.to_owned(), document.clone());
        }
    }

    pub fn get(&self, catalog: &Catalog, name: &str, build: impl FnOnce() -> Value) -> Document {
        self.cached(catalog, name).unwrap_or_else(|| {
            let document = Document::new(&build());
            self.insert(catalog, name, &document);
            document
        })
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn matching_etag_yields_not_modified() {
        let document = Document::new(&json!({"a": 1}));
        let mut headers = HeaderMap::new();
        assert_eq!(document.respond("application/json", &headers).unwrap().status(), StatusCode::OK);
        headers.insert(header::IF_NONE_MATCH, document.etag.parse().unwrap());
        assert_eq!(document.respond("application/json", &headers).unwrap().status(), StatusCode::NOT_MODIFIED);
    }

    #[test]
    fn gzipped_document_is_decompressed_on_demand() {
        let text = "some text ".repeat(1000);
        let document = Document::gzipped(openapi::gzip(text.as_bytes()).unwrap());
        let size = |accepted: &str| {
            let headers = HeaderMap::from_iter([(header::ACCEPT_ENCODING, accepted.parse().unwrap())]);
            let response = document.respond("text/plain", &headers).unwrap();
            let size = http_body::Body::size_hint(response.body()).exact().unwrap();
            (response.headers().contains_key(header::CONTENT_ENCODING), size)
        };
        assert_eq!(size("identity"), (false, 10_000));
        let (is_gzipped, size) = size("deflate, gzip");
        assert!(is_gzipped && size < 1000, "{size}");
    }
}
