//! WebSocket transport for watches and logs, mainly for browsers. Each event or log chunk is one message.

use axum::{
    body::{Body, BodyDataStream},
    extract::{
        FromRequestParts,
        ws::{Message, Utf8Bytes, WebSocket, WebSocketUpgrade},
    },
};
use base64::{
    Engine,
    prelude::{BASE64_STANDARD, BASE64_URL_SAFE_NO_PAD},
};
use bytes::{Bytes, BytesMut};
use futures_util::StreamExt;
use http::{HeaderMap, HeaderValue, Request, Response, StatusCode, header};
use kinds::{kind::SubresourceAction, status::Status};

use crate::request::{
    info::{RequestInfo, Verb},
    negotiation::header_text,
};

/// The subprotocols for logs.
const PROTOCOLS: [&str; 2] = ["binary.k8s.io", BASE64_PROTOCOL];
const BASE64_PROTOCOL: &str = "base64.binary.k8s.io";
/// The prefix of a bearer token. Browsers can set subprotocols but no other header.
const TOKEN_PREFIX: &str = "base64url.bearer.authorization.k8s.io.";

/// Moves a token from the subprotocols to the `Authorization` header.
pub fn extract_token(headers: &mut HeaderMap) {
    let offered = header_text(headers, header::SEC_WEBSOCKET_PROTOCOL);
    if !offered.contains(TOKEN_PREFIX) || headers.contains_key(header::AUTHORIZATION) {
        return;
    }
    let (tokens, others): (Vec<&str>, Vec<&str>) =
        offered.split(',').map(str::trim).partition(|protocol| protocol.starts_with(TOKEN_PREFIX));
    let token = tokens.first().and_then(|token| BASE64_URL_SAFE_NO_PAD.decode(&token[TOKEN_PREFIX.len()..]).ok());
    let bearer = token.and_then(|token| HeaderValue::from_bytes(&[b"Bearer ", &token[..]].concat()).ok());
    let (Some(bearer), Ok(others)) = (bearer, HeaderValue::from_str(&others.join(", "))) else { return };
    headers.insert(header::AUTHORIZATION, bearer);
    headers.insert(header::SEC_WEBSOCKET_PROTOCOL, others);
}

/// Whether the subprotocols contain a token. After [`extract_token`], that is an unusable one.
pub fn has_token(headers: &HeaderMap) -> bool {
    let mut offered = headers.get_all(header::SEC_WEBSOCKET_PROTOCOL).iter();
    offered.any(|value| String::from_utf8_lossy(value.as_bytes()).contains(TOKEN_PREFIX))
}

/// A pending WebSocket upgrade.
pub struct Socket {
    upgrade: WebSocketUpgrade,
    framing: Framing,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Framing {
    /// A message for each line.
    Lines,
    Binary,
    Base64,
}

impl Socket {
    /// Returns `None` unless this is a WebSocket request for a watch or log.
    pub async fn negotiate(target: &RequestInfo, request: &mut Request<Body>) -> Result<Option<Socket>, Status> {
        let is_log = matches!(target.action(), Some(SubresourceAction::Log));
        let is_requested = header_text(request.headers(), header::UPGRADE).eq_ignore_ascii_case("websocket");
        if !is_requested || !is_log && target.verb != Verb::Watch {
            return Ok(None);
        }
        let (mut head, body) = std::mem::take(request).into_parts();
        let upgrade = WebSocketUpgrade::from_request_parts(&mut head, &()).await;
        *request = Request::from_parts(head, body);
        // Accept any subprotocol for a watch, since browsers disconnect unless theirs is confirmed.
        let offered = header_text(request.headers(), header::SEC_WEBSOCKET_PROTOCOL).split(',').map(str::trim);
        let accepted = offered.filter(|candidate| {
            PROTOCOLS.contains(candidate) || !is_log && !candidate.is_empty() && !candidate.starts_with(TOKEN_PREFIX)
        });
        let upgrade = upgrade.map_err(|error| Status::bad_request(error.to_string()))?;
        let upgrade = upgrade.protocols(accepted.map(str::to_owned));
        let framing = match upgrade.selected_protocol() {
            _ if !is_log => Framing::Lines,
            Some(protocol) if protocol == BASE64_PROTOCOL => Framing::Base64,
            _ => Framing::Binary,
        };
        Ok(Some(Socket { upgrade, framing }))
    }

    /// Streams a response over the socket. Errors are returned as plain HTTP.
    pub fn serve(self, response: Response<Body>) -> Response<Body> {
        let Socket { upgrade, framing } = self;
        if response.status() != StatusCode::OK {
            return response;
        }
        upgrade.on_upgrade(async move |socket| {
            if let Err(error) = send(socket, framing, response.into_body().into_data_stream()).await {
                tracing::debug!(%error, "WebSocket client disconnected");
            }
        })
    }
}

async fn send(mut socket: WebSocket, framing: Framing, mut chunks: BodyDataStream) -> Result<(), axum::Error> {
    if framing != Framing::Lines {
        // Log clients wait for an initial message.
        socket.send(message(framing, Bytes::new())).await?;
    }
    let mut rest = BytesMut::new();
    loop {
        let chunk = tokio::select! {
            chunk = chunks.next() => chunk,
            // Client messages are ignored, but reading answers pings.
            received = socket.recv() => match received {
                Some(Ok(_)) => continue,
                Some(Err(error)) => return Err(error),
                None => return Ok(()),
            },
        };
        // A failed stream ends like a complete one, as over plain HTTP.
        let Some(Ok(chunk)) = chunk else { break };
        if framing != Framing::Lines {
            socket.send(message(framing, chunk)).await?;
            continue;
        }
        rest.extend_from_slice(&chunk);
        while let Some(end) = rest.iter().position(|byte| *byte == b'\n') {
            socket.send(message(framing, rest.split_to(end + 1).freeze())).await?;
        }
    }
    socket.send(Message::Close(None)).await
}

fn message(framing: Framing, chunk: Bytes) -> Message {
    match framing {
        Framing::Lines => Utf8Bytes::try_from(chunk.clone()).map_or(Message::Binary(chunk), Message::Text),
        Framing::Binary => Message::Binary(chunk),
        Framing::Base64 => Message::text(BASE64_STANDARD.encode(chunk)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn extracts_token_from_subprotocols() {
        let extracted = |protocols: &str| {
            let mut headers = HeaderMap::new();
            headers.insert(header::SEC_WEBSOCKET_PROTOCOL, protocols.parse().unwrap());
            extract_token(&mut headers);
            [header::AUTHORIZATION, header::SEC_WEBSOCKET_PROTOCOL].map(|name| header_text(&headers, name).to_owned())
        };
        assert_eq!(extracted("binary.k8s.io"), ["", "binary.k8s.io"]);
        assert_eq!(extracted(&format!("{TOKEN_PREFIX}YS5iLmM, a, b")), ["Bearer a.b.c", "a, b"]);
        assert_eq!(extracted(&format!("{TOKEN_PREFIX}%, a")), ["", &format!("{TOKEN_PREFIX}%, a")]);
    }
}
