//! Decodes a watch response: a stream of JSON lines.

use std::{mem, time::Duration};

use bytes::{Buf, Bytes, BytesMut};
use http::Method;
use http_body_util::BodyExt;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Status;
use serde::Deserialize;
use serde_json::value::RawValue;
use utils::Backoff;

use crate::{
    client::Client,
    decode::{ObjectIdentity, Undecodable},
    error::{Error, Result},
    object,
    request::{ListParams, with_query},
    transport::{Body, BoxError},
    type_info::{AnyObject, TypeInfo},
    watchdog::Heartbeat,
};

/// A server stores objects of at most 1.5 MiB, so a line far above that is an error.
const MAX_LINE_BYTES: usize = 16 << 20;

/// The server ends a watch after this time. Resuming costs one request, and bounds how long a broken watch can go
/// unnoticed.
const WATCH_TIMEOUT_SECONDS: u32 = 3000;

/// Bookmarks arrive every minute. A watch that misses two is dead, even if its connection is open.
const IDLE_TIMEOUT: Duration = Duration::from_secs(130);

/// An informer that makes no progress for this long is stalled. It allows for an idle timeout and a reconnect, or
/// several failed attempts.
pub(crate) const STALL_TIMEOUT: Duration = Duration::from_secs(200);

/// The server sends the response headers as soon as it has resolved the start revision.
const OPEN_TIMEOUT: Duration = Duration::from_secs(30);

/// Reconnect quickly at first, and then at least every five seconds.
pub(crate) const BACKOFF: Backoff = Backoff::new(Duration::from_millis(50), Duration::from_secs(5));

/// Logs a failed list or watch. Warns once about errors that need an operator; other interruptions are normal.
pub(crate) fn log_failure(kind: &str, error: &Error, heartbeat: &Heartbeat) {
    if error.needs_operator() && heartbeat.should_report() {
        tracing::warn!(kind, %error, "failed to list or watch objects");
    } else {
        tracing::debug!(kind, %error, "watch interrupted");
    }
}

pub(crate) enum Event {
    Put(AnyObject),
    /// The new version of an object cannot be decoded.
    Undecodable(Undecodable),
    Delete(ObjectIdentity),
    /// All events up to this revision have been delivered.
    Bookmark(u64),
}

pub(crate) struct Watch {
    body: Body,
    /// Received bytes that are not parsed yet.
    chunk: Bytes,
    /// The start of a line that spans chunks.
    partial: BytesMut,
    operation: String,
}

/// A watch event with its object still encoded.
#[derive(Debug, PartialEq)]
pub(crate) struct Line<'a> {
    /// The event's `type`, such as `ADDED`.
    pub kind: &'a str,
    pub object: &'a [u8],
}

impl<'a> Line<'a> {
    pub(crate) fn read(line: &'a [u8]) -> serde_json::Result<Line<'a>> {
        #[derive(Deserialize)]
        struct Fields<'a> {
            #[serde(rename = "type")]
            kind: &'a str,
            #[serde(borrow)]
            object: &'a RawValue,
        }
        if let Some(line) = Line::split(line) {
            return Ok(line);
        }
        let Fields { kind, object } = serde_json::from_slice(line)?;
        Ok(Line { kind, object: object.get().as_bytes() })
    }

    /// Fast path for the server's own field order, which needs no parsing to find the end of the object.
    fn split(line: &'a [u8]) -> Option<Line<'a>> {
        let rest = line.strip_prefix(br#"{"type":""#)?;
        let (kind, rest) = rest.split_at(rest.iter().position(|byte| *byte == b'"')?);
        let object = rest.strip_prefix(br#"","object":"#)?.strip_suffix(b"}")?;
        Some(Line { kind: std::str::from_utf8(kind).ok()?, object })
    }
}

#[derive(Deserialize)]
struct Bookmark {
    metadata: BookmarkMeta,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct BookmarkMeta {
    resource_version: String,
}

/// Returns the URL that watches a kind from a revision.
pub(crate) fn url(kind: &TypeInfo, params: &ListParams, revision: u64) -> String {
    let mut parameters = params.query();
    parameters.extend(query(revision));
    with_query(kind.path.to_string(), &parameters)
}

/// Returns the query parameters of a watch.
pub(crate) fn query(revision: u64) -> Vec<(&'static str, String)> {
    vec![
        ("watch", "true".to_owned()),
        ("allowWatchBookmarks", "true".to_owned()),
        ("resourceVersion", revision.to_string()),
        ("timeoutSeconds", WATCH_TIMEOUT_SECONDS.to_string()),
    ]
}

impl Watch {
    pub(crate) async fn open(client: &Client, accept: &'static str, url: String) -> Result<Watch> {
        let operation = format!("watch {url}");
        let opening = tokio::time::timeout(OPEN_TIMEOUT, client.open(accept, Method::GET, url, None)).await;
        let response = match opening {
            Ok(response) => response?,
            Err(elapsed) => return Err(Error::Transport { operation, source: elapsed.into() }),
        };
        Ok(Watch { body: response.into_body(), chunk: Bytes::new(), partial: BytesMut::new(), operation })
    }

    /// Returns the next event's line, or `None` when the server ends the watch normally.
    pub(crate) async fn next(&mut self) -> Result<Option<Bytes>> {
        loop {
            if let Some(newline) = memchr::memchr(b'\n', &self.chunk) {
                let mut line = self.chunk.split_to(newline);
                self.chunk.advance(1);
                // In-process lines arrive whole and are not copied.
                if !self.partial.is_empty() {
                    self.partial.extend_from_slice(&line);
                    line = self.partial.split().freeze();
                }
                if line.iter().all(u8::is_ascii_whitespace) {
                    continue;
                }
                return Ok(Some(line));
            }
            self.partial.extend_from_slice(&mem::take(&mut self.chunk));
            if self.partial.len() > MAX_LINE_BYTES {
                return Err(self.transport_error("a watch event exceeds the size limit".into()));
            }
            let frame = tokio::time::timeout(IDLE_TIMEOUT, self.body.frame()).await;
            match frame.map_err(|elapsed| self.transport_error(elapsed.into()))? {
                Some(Ok(frame)) => self.chunk = frame.into_data().unwrap_or_default(),
                Some(Err(source)) => return Err(self.transport_error(source)),
                None => return Ok(None),
            }
        }
    }

    fn transport_error(&self, source: BoxError) -> Error {
        Error::Transport { operation: self.operation.clone(), source }
    }
}

pub(crate) fn decode(kind: &TypeInfo, line: &[u8]) -> Result<Event> {
    let decode_error = |source| Error::Decode { operation: format!("watch {}", kind.path.plural), source };
    let Line { kind: event, object } = Line::read(line).map_err(decode_error)?;
    match event {
        "ADDED" | "MODIFIED" => Ok((kind.decode)(object).map_or_else(Event::Undecodable, Event::Put)),
        // A deletion needs only the object's identity.
        "DELETED" => ObjectIdentity::read(object)
            .map(Event::Delete)
            .ok_or_else(|| decode_error(serde::de::Error::custom("no metadata"))),
        "BOOKMARK" => {
            let bookmark: Bookmark = serde_json::from_slice(object).map_err(decode_error)?;
            Ok(Event::Bookmark(object::parse_revision(Some(&bookmark.metadata.resource_version))))
        }
        "ERROR" => {
            let status: Status = serde_json::from_slice(object).map_err(decode_error)?;
            Err(Error::Api(Box::new(status)))
        }
        other => Err(decode_error(serde::de::Error::custom(format!("unknown watch event type {other:?}")))),
    }
}

#[cfg(test)]
mod tests {
    use http_body::Frame;
    use http_body_util::StreamBody;

    use super::*;

    #[tokio::test]
    async fn reassembles_lines_across_chunks() {
        let chunks = [r#"{"a""#, ":1}\n\n{\"b\":2}\n{", "}", "\n", "{"];
        let chunks = chunks.map(|chunk| Ok::<_, BoxError>(Frame::data(Bytes::from(chunk))));
        let body = StreamBody::new(futures_util::stream::iter(chunks)).boxed_unsync();
        let mut watch = Watch { body, chunk: Bytes::new(), partial: BytesMut::new(), operation: String::new() };
        let mut lines = Vec::new();
        while let Some(line) = watch.next().await.expect("the stream has no errors") {
            lines.push(line);
        }
        assert_eq!(lines, [r#"{"a":1}"#, r#"{"b":2}"#, "{}"]);
    }

    #[test]
    fn parses_fields_in_any_order() {
        let line = Line { kind: "ADDED", object: br#"{"a":"}"}"# };
        for text in [
            r#"{"type":"ADDED","object":{"a":"}"}}"#,
            r#"{"object":{"a":"}"},"type":"ADDED"}"#,
            r#"{ "type": "ADDED", "object": {"a":"}"} }"#,
        ] {
            assert_eq!(Line::read(text.as_bytes()).expect("a line"), line, "{text}");
        }
        assert!(Line::read(br#"{"type":"ADDED"}"#).is_err());
    }
}
