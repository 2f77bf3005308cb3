//! The registry's errors, with the codes of the OCI distribution specification.

use axum::{
    http::StatusCode,
    response::{IntoResponse, Response},
};
use serde_json::json;

use super::{json_response, route::Digest};

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("this registry serves only requests to localhost, and none from web pages")]
    Denied,
    #[error("not found: the registry API is at /v2/")]
    UnknownPath,
    #[error("this registry does not support the method")]
    UnsupportedMethod,
    #[error("invalid repository name or tag")]
    InvalidName,
    #[error("invalid digest: expected sha256: and 64 hexadecimal digits")]
    InvalidDigest,
    #[error("the content does not match its digest")]
    DigestMismatch,
    #[error("invalid manifest: {0}")]
    InvalidManifest(&'static str),
    #[error("the manifest refers to the blob {0}, which was not pushed")]
    ManifestBlobUnknown(Digest),
    #[error("repository not found")]
    NameUnknown,
    #[error("manifest not found")]
    ManifestUnknown,
    #[error("blob not found")]
    BlobUnknown,
    #[error("upload not found")]
    UploadUnknown,
    #[error("Content-Range does not start at the end of the upload")]
    InvalidRange,
    #[error("invalid parameter n: expected a number of entries")]
    InvalidPageSize,
    #[error("the blob is too large")]
    BlobTooLarge,
    #[error("too many uploads are in progress")]
    TooManyUploads,
    #[error("cannot store or read the image: {0}")]
    Io(#[from] std::io::Error),
}

impl IntoResponse for Error {
    fn into_response(self) -> Response {
        let (status, code) = match self {
            Error::Denied => (StatusCode::FORBIDDEN, "DENIED"),
            Error::UnknownPath => (StatusCode::NOT_FOUND, "UNSUPPORTED"),
            Error::UnsupportedMethod => (StatusCode::METHOD_NOT_ALLOWED, "UNSUPPORTED"),
            Error::InvalidName => (StatusCode::BAD_REQUEST, "NAME_INVALID"),
            Error::InvalidDigest | Error::DigestMismatch => (StatusCode::BAD_REQUEST, "DIGEST_INVALID"),
            Error::InvalidManifest(_) => (StatusCode::BAD_REQUEST, "MANIFEST_INVALID"),
            Error::ManifestBlobUnknown(_) => (StatusCode::BAD_REQUEST, "MANIFEST_BLOB_UNKNOWN"),
            Error::NameUnknown => (StatusCode::NOT_FOUND, "NAME_UNKNOWN"),
            Error::ManifestUnknown => (StatusCode::NOT_FOUND, "MANIFEST_UNKNOWN"),
            Error::BlobUnknown => (StatusCode::NOT_FOUND, "BLOB_UNKNOWN"),
            Error::UploadUnknown => (StatusCode::NOT_FOUND, "BLOB_UPLOAD_UNKNOWN"),
            Error::InvalidRange => (StatusCode::RANGE_NOT_SATISFIABLE, "BLOB_UPLOAD_INVALID"),
            Error::InvalidPageSize => (StatusCode::BAD_REQUEST, "PAGINATION_NUMBER_INVALID"),
            Error::BlobTooLarge => (StatusCode::PAYLOAD_TOO_LARGE, "SIZE_INVALID"),
            Error::TooManyUploads => (StatusCode::TOO_MANY_REQUESTS, "TOOMANYREQUESTS"),
            Error::Io(_) => (StatusCode::INTERNAL_SERVER_ERROR, "UNKNOWN"),
        };
        (status, json_response(&json!({ "errors": [{ "code": code, "message": self.to_string() }] }))).into_response()
    }
}
