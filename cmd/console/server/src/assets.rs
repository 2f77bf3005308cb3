//! Serves the page and its assets, which the build script has embedded.

use std::io::Read;

use axum::{
    http::{HeaderMap, StatusCode, header},
    response::{IntoResponse, Response},
};

use crate::{guard, response::Failure};

/// Paths with their gzipped content. Empty if the build had no npm.
static FILES: &[(&str, &[u8])] = include!(concat!(env!("OUT_DIR"), "/console_assets.rs"));

pub const NOT_BUNDLED: &str = "this binary was built without the web console. Install npm and Node.js 18 or later \
    and build it again, or run `make release`, which installs them";

pub fn is_bundled() -> bool {
    !FILES.is_empty()
}

pub fn serve(path: &str, request_headers: &HeaderMap) -> Result<Response, Failure> {
    let (_, gzipped) = *FILES.iter().find(|(name, _)| *name == path).ok_or_else(Failure::not_found)?;
    let content_type = match path.rsplit('.').next() {
        Some("html") => "text/html; charset=utf-8",
        Some("js") => "text/javascript; charset=utf-8",
        Some("css") => "text/css; charset=utf-8",
        Some("svg") => "image/svg+xml",
        _ => "application/octet-stream",
    };
    // An asset's name has a hash of its content.
    let caching = if path.starts_with("/assets/") { "max-age=31536000, immutable" } else { "no-store" };
    let headers = [
        (header::CONTENT_TYPE, content_type),
        (header::CACHE_CONTROL, caching),
        (header::CONTENT_SECURITY_POLICY, guard::PAGE_POLICY),
        (header::VARY, "accept-encoding"),
    ];
    if guard::text(request_headers, header::ACCEPT_ENCODING).contains("gzip") {
        return Ok((headers, [(header::CONTENT_ENCODING, "gzip")], gzipped).into_response());
    }
    let mut plain = Vec::new();
    match flate2::bufread::GzDecoder::new(gzipped).read_to_end(&mut plain) {
        Ok(_) => Ok((headers, plain).into_response()),
        Err(error) => {
            Err(Failure::new(StatusCode::INTERNAL_SERVER_ERROR, &format!("cannot decompress {path}: {error}")))
        }
    }
}
