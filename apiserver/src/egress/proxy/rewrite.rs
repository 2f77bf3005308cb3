//! Rewrites root-relative links and redirects in proxied responses, which would otherwise point at the API server.

use std::{convert::Infallible, time::Duration};

use axum::body::Body;
use bytes::{Bytes, BytesMut};
use futures_util::{StreamExt, stream};
use html5gum::{DefaultEmitter, Token, Tokenizer};
use http::{HeaderValue, Response, header};
use tokio::{sync::Semaphore, time::timeout_at};

use crate::{request::negotiation::header_text, util::clock};

/// The HTML attributes that hold URLs.
const URL_ATTRIBUTES: &[&[u8]] = &[
    b"action",
    b"background",
    b"cite",
    b"codebase",
    b"data",
    b"formaction",
    b"href",
    b"icon",
    b"longdesc",
    b"manifest",
    b"poster",
    b"profile",
    b"src",
];
/// Larger pages are passed through unchanged.
const MAX_PAGE_BYTES: usize = 4 << 20;
/// What the prefixes may add to a page, which is otherwise passed through unchanged. A link takes as few as 9 bytes,
/// and a prefix hundreds.
const MAX_ADDED_BYTES: usize = 4 << 20;
/// Bounds on concurrent rewrites and their read time; beyond them pages pass unchanged.
static REWRITE_PERMITS: Semaphore = Semaphore::const_new(32);
const READ_TIMEOUT: Duration = Duration::from_secs(5);

/// Prefixes links and redirects with `prefix`, which has no trailing slash. `backend` is the proxied host.
pub async fn rewrite_response(response: Response<Body>, prefix: &str, backend: &str) -> Response<Body> {
    let (mut parts, body) = response.into_parts();
    let location = header_text(&parts.headers, header::LOCATION);
    let path = [("http://", ":80"), ("https://", ":443")].into_iter().find_map(|(scheme, default_port)| {
        let rest = location.strip_prefix(scheme)?;
        // The default port is usually omitted.
        rest.strip_prefix(backend).or_else(|| rest.strip_prefix(backend.strip_suffix(default_port)?))
    });
    let rewritten = path.or(Some(location)).and_then(|path| prefixed(path, prefix));
    if let Some(rewritten) = rewritten.and_then(|rewritten| HeaderValue::from_str(&rewritten).ok()) {
        parts.headers.insert(header::LOCATION, rewritten);
    }
    let is_page = header_text(&parts.headers, header::CONTENT_TYPE).starts_with("text/html");
    if !is_page || parts.headers.contains_key(header::CONTENT_ENCODING) {
        return Response::from_parts(parts, body);
    }
    parts.headers.remove(header::CONTENT_LENGTH);
    Response::from_parts(parts, rewrite_body(body, prefix).await)
}

fn prefixed(path: &str, prefix: &str) -> Option<String> {
    let is_from_root = path.starts_with('/') && !path.starts_with("//") && !path.starts_with(prefix);
    is_from_root.then(|| format!("{prefix}{path}"))
}

async fn rewrite_body(body: Body, prefix: &str) -> Body {
    let Ok(_permit) = REWRITE_PERMITS.try_acquire() else { return body };
    let (mut chunks, mut buffered) = (body.into_data_stream(), BytesMut::new());
    let deadline = clock::instant() + READ_TIMEOUT;
    while buffered.len() <= MAX_PAGE_BYTES {
        let Ok(next) = timeout_at(deadline, chunks.next()).await else { break };
        match next {
            Some(Ok(chunk)) => buffered.extend_from_slice(&chunk),
            // The client must see that the body was truncated.
            Some(Err(error)) => {
                let rest = stream::iter([Ok(buffered.freeze()), Err(error)]);
                return Body::from_stream(rest);
            }
            None => return Body::from(rewrite(&buffered, prefix)),
        }
    }
    let buffered = stream::once(async { Ok(buffered.freeze()) });
    Body::from_stream(buffered.chain(chunks))
}

/// Inserts `prefix` before each root-relative link, leaving all other bytes unchanged.
fn rewrite(page: &[u8], prefix: &str) -> Bytes {
    let mut emitter = DefaultEmitter::<usize>::new_with_span();
    emitter.naively_switch_states(true);
    let mut offsets = Vec::new();
    for token in Tokenizer::new_with_emitter(page, emitter) {
        let token: Result<Token<usize>, Infallible> = token;
        let Ok(Token::StartTag(tag)) = token else { continue };
        for (name, value) in &tag.attributes {
            let is_root_relative = str::from_utf8(value).is_ok_and(|value| prefixed(value, prefix).is_some());
            if !URL_ATTRIBUTES.contains(&&***name) || !is_root_relative {
                continue;
            }
            let attribute = &page[value.span.start..value.span.end.min(page.len())];
            // The link starts with a slash, or with a character reference for one.
            let link_start = attribute.iter().position(|byte| matches!(byte, b'/' | b'&'));
            offsets.extend(link_start.map(|link_start| value.span.start + link_start));
        }
    }
    if offsets.len() * prefix.len() > MAX_ADDED_BYTES {
        return Bytes::copy_from_slice(page);
    }
    offsets.sort_unstable();
    let mut out = BytesMut::with_capacity(page.len() + offsets.len() * prefix.len());
    let mut from = 0;
    for offset in offsets {
        out.extend_from_slice(&page[from..offset]);
        out.extend_from_slice(prefix.as_bytes());
        from = offset;
    }
    out.extend_from_slice(&page[from..]);
    out.freeze()
}

#[cfg(test)]
mod fuzz;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rewrites_root_relative_links() {
        for (page, want) in [
            ("<a class=b HREF = '/a/?b=c'>/a</a>", "<a class=b HREF = '/x/proxy/a/?b=c'>/a</a>"),
            (
                "<img src=/a.png alt=\"/b\"><form action=\"/\">",
                "<img src=/x/proxy/a.png alt=\"/b\"><form action=\"/x/proxy/\">",
            ),
            ("<a href=\"/x/proxy/a\"><a href=\"//h/a\"><a href=a><a href=\"https://h/a\">", ""),
            ("<a href='&#47;a/b'>", "<a href='/x/proxy&#47;a/b'>"),
            ("<script>let a = '<a href=\"/a\">';</script><!-- <a href=\"/a\"> -->", ""),
            ("<a href=\"/a\" <p \u{e9} href><a href='/b'", "<a href=\"/x/proxy/a\" <p \u{e9} href><a href='/b'"),
        ] {
            // An empty expectation means that the page is unchanged.
            let want = if want.is_empty() { page } else { want };
            assert_eq!(str::from_utf8(&rewrite(page.as_bytes(), "/x/proxy")).unwrap(), want);
        }
    }

    #[test]
    fn leaves_a_page_that_would_grow_too_much() {
        let prefix = "/x".repeat(2048);
        let page = "<a src=/>".repeat(MAX_ADDED_BYTES / prefix.len() + 1);
        assert_eq!(rewrite(page.as_bytes(), &prefix).len(), page.len());
    }

    #[tokio::test]
    async fn rewrites_redirects() {
        for (location, want) in [
            ("/a", "/x/proxy/a"),
            ("http://10.0.0.1:80/a?b", "/x/proxy/a?b"),
            ("http://10.0.0.1/a", "/x/proxy/a"),
            ("http://10.0.0.1:8080/a", "http://10.0.0.1:8080/a"),
            ("http://10.0.0.10/a", "http://10.0.0.10/a"),
            ("https://10.0.0.1/a", "https://10.0.0.1/a"),
            ("https://elsewhere/a", "https://elsewhere/a"),
            ("a", "a"),
        ] {
            let response = Response::builder().header(header::LOCATION, location).body(Body::empty()).unwrap();
            let rewritten = rewrite_response(response, "/x/proxy", "10.0.0.1:80").await;
            assert_eq!(rewritten.headers()[header::LOCATION], want);
        }
    }
}
