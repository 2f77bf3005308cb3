//! Caches discovery and OpenAPI documents per catalog generation.

use std::{
    collections::BTreeMap,
    io::{Cursor, Read},
    iter,
    sync::Arc,
};

use axum::body::Body;
use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Response, StatusCode, header};
use kinds::{catalog::Catalog, openapi};
use parking_lot::{Mutex, MutexGuard};
use serde_json::Value;
use sha2::{Digest, Sha256};

use crate::{
    request::negotiation::header_text,
    response::{self, StreamMemory},
};

/// The limit on all cached documents. It fits those of several hundred large CRDs.
const MAX_CACHED_BYTES: usize = 64 << 20;
const GUNZIP_CHUNK_BYTES: usize = 32 << 10;
/// The decompressor's state, and the chunks that a connection holds.
const GUNZIP_MEMORY_BYTES: usize = 256 << 10;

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

    pub fn respond(&self, content_type: &'static str, headers: &HeaderMap) -> Response<Body> {
        let header_contains =
            |name, expected: &str| header_text(headers, name).split(',').any(|value| value.trim() == expected);
        let send_gzipped = self.encoding == BodyEncoding::Gzipped && header_contains(header::ACCEPT_ENCODING, "gzip");
        let mut response = match self.encoding {
            _ if header_contains(header::IF_NONE_MATCH, &self.etag) => {
                response::bytes(StatusCode::NOT_MODIFIED, content_type, Body::empty())
            }
            BodyEncoding::Gzipped if !send_gzipped => self.stream_decompressed(content_type),
            _ => response::bytes(StatusCode::OK, content_type, self.body.clone()),
        };
        let code = response.status();
        let response_headers = response.headers_mut();
        if let Ok(etag) = HeaderValue::from_str(&self.etag) {
            response_headers.insert(header::ETAG, etag);
        }
        response_headers.insert(header::VARY, HeaderValue::from_static("Accept, Accept-Encoding"));
        if send_gzipped && code == StatusCode::OK {
            response_headers.insert(header::CONTENT_ENCODING, HeaderValue::from_static("gzip"));
        }
        response
    }

    fn stream_decompressed(&self, content_type: &'static str) -> Response<Body> {
        let mut document = openapi::gunzip(Cursor::new(self.body.clone()));
        let chunks = iter::from_fn(move || {
            let mut chunk = Vec::with_capacity(GUNZIP_CHUNK_BYTES);
            let read = document.by_ref().take(GUNZIP_CHUNK_BYTES as u64).read_to_end(&mut chunk);
            read.map(|length| (length > 0).then_some(chunk)).transpose()
        });
        let body = Body::from_stream(futures_util::stream::iter(chunks));
        let mut response = response::bytes(StatusCode::OK, content_type, body);
        // The response keeps the compressed document even if the cache drops it.
        response.extensions_mut().insert(StreamMemory(self.body.len() + GUNZIP_MEMORY_BYTES));
        response
    }
}

/// The documents of one catalog generation, by name. Clones share them.
#[derive(Clone, Default)]
pub struct Documents {
    cache: Arc<Mutex<Cache>>,
    /// Serializes the building of large documents.
    pub build_lock: Arc<tokio::sync::Mutex<()>>,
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

    /// Caches a document unless its catalog is outdated. A full cache first drops its OpenAPI documents.
    pub fn insert(&self, catalog: &Catalog, name: &str, document: &Document) {
        let mut cache = self.lock_for(catalog);
        if cache.generation == catalog.generation {
            let cached_bytes: usize = cache.documents.values().map(|cached| cached.body.len()).sum();
            if cached_bytes + document.body.len() > utils::memory::fit(MAX_CACHED_BYTES) {
                cache.documents.retain(|_, cached| cached.encoding == BodyEncoding::Plain);
            }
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
    use http_body_util::BodyExt;
    use serde_json::json;

    use super::*;

    #[test]
    fn matching_etag_yields_not_modified() {
        let document = Document::new(&json!({"a": 1}));
        let mut headers = HeaderMap::new();
        assert_eq!(document.respond("application/json", &headers).status(), StatusCode::OK);
        headers.insert(header::IF_NONE_MATCH, document.etag.parse().unwrap());
        assert_eq!(document.respond("application/json", &headers).status(), StatusCode::NOT_MODIFIED);
    }

    #[tokio::test]
    async fn gzipped_document_is_decompressed_in_chunks() {
        let text = "some text ".repeat(100_000);
        let document = Document::gzipped(openapi::gzip(|out| out.write_all(text.as_bytes())).unwrap());
        let respond = |accepted: &str| {
            document
                .respond("text/plain", &HeaderMap::from_iter([(header::ACCEPT_ENCODING, accepted.parse().unwrap())]))
        };
        let gzipped = respond("deflate, gzip");
        assert!(gzipped.headers().contains_key(header::CONTENT_ENCODING));
        assert!(gzipped.into_body().collect().await.unwrap().to_bytes().len() < text.len() / 10);
        let (mut plain, mut received) = (respond("identity"), Vec::new());
        assert!(!plain.headers().contains_key(header::CONTENT_ENCODING));
        while let Some(frame) = plain.frame().await {
            let chunk = frame.unwrap().into_data().unwrap();
            assert!(chunk.len() <= GUNZIP_CHUNK_BYTES);
            received.extend_from_slice(&chunk);
        }
        assert!(received == text.as_bytes());
    }

    #[test]
    fn full_cache_drops_documents() {
        let (documents, catalog) = (Documents::default(), kinds::catalog::built_in());
        let body = Bytes::from(vec![0; utils::memory::fit(MAX_CACHED_BYTES) / 2]);
        let large = Document { body, encoding: BodyEncoding::Gzipped, etag: String::new() };
        for name in ["a", "b", "c"] {
            documents.insert(catalog, name, &large);
        }
        assert_eq!(["a", "b", "c"].map(|name| documents.cached(catalog, name).is_some()), [false, false, true]);
    }
}
