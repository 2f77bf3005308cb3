//! A gRPC client: tonic over one HTTP/2 connection. Callers set deadlines and reconnect.

use std::{
    error::Error as _,
    io,
    path::Path,
    task::{Context, Poll},
};

use futures_util::future::BoxFuture;
use host::util::blocking::in_place;
use http::{HeaderMap, HeaderValue, Request, Response};
use http_body_util::BodyExt;
use hyper::client::conn::http2::{SendRequest, handshake};
use hyper_util::rt::{TokioExecutor, TokioIo};
use percent_encoding::percent_decode;
use prost::Message;
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::UnixStream,
    task::JoinSet,
};
use tonic::{Code, Status, Streaming, body::Body, client::Grpc};
use tonic_prost::ProstCodec;
use utils::socket_path::ShortPath;

use super::{Error, failed};

/// The size limit for messages from local plugins.
const MAX_MESSAGE_BYTES: usize = 4 << 20;
/// The metadata key that marks a status as the peer's, because tonic reports its own failures as statuses too.
const FROM_PEER: &str = "minik8s-from-peer";

/// A gRPC connection. Dropping it closes the connection, even mid-stream.
pub struct GrpcClient {
    grpc: Grpc<Transport>,
    /// The response size limit.
    max_bytes: usize,
    connection: JoinSet<hyper::Result<()>>,
}

impl GrpcClient {
    pub async fn from_stream(
        stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
        host: &str,
        max_bytes: usize,
    ) -> Result<GrpcClient, Error> {
        let origin = format!("http://{host}").parse().map_err(failed)?;
        let (requests, connection) = handshake(TokioExecutor::new(), TokioIo::new(stream)).await.map_err(failed)?;
        let mut driver = JoinSet::new();
        driver.spawn(connection);
        let grpc = Grpc::with_origin(Transport(requests), origin).max_decoding_message_size(max_bytes);
        Ok(GrpcClient { grpc, max_bytes, connection: driver })
    }

    /// Connects to a Unix socket.
    pub async fn connect_unix(socket: &Path) -> Result<GrpcClient, Error> {
        let connected = async {
            let short = in_place(|| ShortPath::to(socket))?;
            UnixStream::connect(short.path()).await
        };
        let stream: io::Result<UnixStream> = connected.await;
        let stream = stream.map_err(|error| Error::Connection(format!("{}: {error}", socket.display())))?;
        GrpcClient::from_stream(stream, "localhost", MAX_MESSAGE_BYTES).await
    }

    /// Waits until the peer has closed the connection.
    pub async fn closed(&mut self) {
        self.connection.join_next().await;
    }

    /// Makes a unary call. `method` is a path such as `/grpc.health.v1.Health/Check`.
    pub async fn call<R: Message + Default + 'static>(
        &mut self,
        method: &str,
        request: &(impl Message + Clone + 'static),
    ) -> Result<R, Error> {
        // `Grpc::unary` would read and discard any number of further responses.
        let mut responses = self.call_streaming(method, request).await?;
        let response = responses.next().await?.ok_or_else(|| failed("empty response"))?;
        // The status follows in the trailers.
        match responses.next().await? {
            None => Ok(response),
            Some(_) => Err(failed("more than one response to a unary call")),
        }
    }

    /// Starts a server-streaming call.
    pub async fn call_streaming<R: Message + Default + 'static>(
        &mut self,
        method: &str,
        request: &(impl Message + Clone + 'static),
    ) -> Result<ResponseStream<R>, Error> {
        let (path, max_bytes) = (method.parse().map_err(failed)?, self.max_bytes);
        self.grpc.ready().await.map_err(failed)?;
        let response = self.grpc.server_streaming(tonic::Request::new(request.clone()), path, ProstCodec::new()).await;
        let messages = response.map_err(|status| call_error(&status, max_bytes))?.into_inner();
        Ok(ResponseStream { messages, max_bytes })
    }
}

/// The responses of one call.
pub struct ResponseStream<R> {
    messages: Streaming<R>,
    max_bytes: usize,
}

impl<R> ResponseStream<R> {
    /// Returns `None` at the end of the stream.
    pub async fn next(&mut self) -> Result<Option<R>, Error> {
        self.messages.message().await.map_err(|status| call_error(&status, self.max_bytes))
    }
}

/// Distinguishes the peer's error statuses from transport and protocol failures.
fn call_error(status: &Status, max_bytes: usize) -> Error {
    if status.metadata().contains_key(FROM_PEER) {
        return Error::Status { code: status.code(), message: status.message().to_owned() };
    }
    match (status.source(), status.code()) {
        (Some(cause), _) => failed(cause),
        (None, Code::OutOfRange) => failed(format!("a response is larger than the limit of {max_bytes} bytes")),
        (None, _) => failed(format!("invalid response: {}", status.message())),
    }
}

/// Adapts a hyper connection to tonic.
struct Transport(SendRequest<Body>);

impl tower::Service<Request<Body>> for Transport {
    type Response = Response<Body>;
    type Error = hyper::Error;
    type Future = BoxFuture<'static, hyper::Result<Response<Body>>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<hyper::Result<()>> {
        self.0.poll_ready(context)
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let response = self.0.send_request(request);
        Box::pin(async move {
            let (mut head, body) = response.await?.into_parts();
            // A trailers-only response has its status in the headers.
            prepare_status(&mut head.headers);
            let body = body.map_frame(|mut frame| {
                if let Some(trailers) = frame.trailers_mut() {
                    prepare_status(trailers);
                }
                frame
            });
            Ok(Response::from_parts(head, Body::new(body)))
        })
    }
}

/// Prepares the peer's headers or trailers for tonic's status parser.
fn prepare_status(headers: &mut HeaderMap) {
    // tonic panics if the details are not base64, and any probed container can send them.
    headers.remove(Status::GRPC_STATUS_DETAILS);
    // tonic would replace the code, and log a warning, for a message that is not UTF-8.
    let is_utf8 = |message: &HeaderValue| percent_decode(message.as_bytes()).decode_utf8().is_ok();
    if !headers.get(Status::GRPC_MESSAGE).is_none_or(is_utf8) {
        headers.remove(Status::GRPC_MESSAGE);
    }
    headers.insert(FROM_PEER, HeaderValue::from_static("true"));
}

#[cfg(test)]
mod tests {
    use std::{convert::Infallible, future};

    use bytes::Bytes;
    use futures_util::stream;
    use http_body_util::StreamBody;
    use hyper::{body::Frame, server::conn::http2, service::service_fn};

    use super::*;

    type Headers = &'static [(&'static str, &'static str)];

    fn header_map(headers: Headers) -> HeaderMap {
        headers.iter().map(|(name, value)| (name.parse().expect("a name"), HeaderValue::from_static(value))).collect()
    }

    /// Calls a server that sends a fixed response.
    async fn call(headers: Headers, data: &'static [u8], trailers: Headers) -> Result<(), Error> {
        let (client, server) = tokio::io::duplex(1 << 16);
        let service = service_fn(move |_| {
            let frames = [Frame::data(Bytes::from_static(data)), Frame::trailers(header_map(trailers))];
            let mut response = Response::new(StreamBody::new(stream::iter(frames.map(Ok::<_, Infallible>))));
            *response.headers_mut() = header_map(headers);
            future::ready(Ok::<_, Infallible>(response))
        });
        tokio::spawn(http2::Builder::new(TokioExecutor::new()).serve_connection(TokioIo::new(server), service));
        GrpcClient::from_stream(client, "localhost", 16).await?.call("/a.B/C", &()).await
    }

    #[tokio::test]
    async fn reports_peer_status_from_headers_or_trailers() {
        let cases: [(Headers, &str); 5] = [
            (&[("grpc-status", "9"), ("grpc-message", "not UTF-8: %ff")], "gRPC status 9"),
            (&[("grpc-status", "5"), ("grpc-message", "no%20such volume")], "gRPC status 5: no such volume"),
            (&[("grpc-status", "13"), ("grpc-message", "100%")], "gRPC status 13: 100%"),
            (&[("grpc-status", "11")], "gRPC status 11"),
            (&[("grpc-status", "2"), ("grpc-status-details-bin", "not base64!")], "gRPC status 2"),
        ];
        for (status, expected) in cases {
            for result in [call(status, &[], &[]).await, call(&[], &[], status).await] {
                assert_eq!(result.expect_err("an error status").to_string(), expected);
            }
        }
    }

    #[tokio::test]
    async fn rejects_invalid_responses() {
        const OK: Headers = &[("grpc-status", "0")];
        // Each message starts with a compression flag and a four-byte length, so five zeros are one empty message.
        call(&[], &[0; 5], OK).await.expect("one empty message");
        let cases: [(&[u8], &str); 4] = [
            (&[], "gRPC: empty response"),
            (&[0; 10], "gRPC: more than one response to a unary call"),
            (&[0, 0, 0, 0, 17], "gRPC: a response is larger than the limit of 16 bytes"),
            (&[0, 0, 0, 0, 1, 0xff], "gRPC: invalid response: "),
        ];
        for (data, expected) in cases {
            let error = call(&[], data, OK).await.expect_err("an invalid response").to_string();
            assert!(error.starts_with(expected), "{error}");
        }
    }

    #[tokio::test]
    async fn closed_connection_is_not_a_status() {
        let (client, server) = tokio::io::duplex(1 << 16);
        let mut client = GrpcClient::from_stream(client, "localhost", 16).await.expect("a connection");
        drop(server);
        let result = client.call::<()>("/a.B/C", &()).await;
        assert!(matches!(result, Err(Error::Connection(_))), "{result:?}");
    }

    #[tokio::test]
    async fn connects_to_long_socket_path() {
        let tmp = tempfile::tempdir().expect("a directory");
        let (long_dir, socket) = (tmp.path().join("d".repeat(100)), tmp.path().join("s"));
        std::os::unix::fs::symlink(tmp.path(), &long_dir).expect("a link");
        let _listener = tokio::net::UnixListener::bind(socket).expect("a socket");
        assert!(GrpcClient::connect_unix(&long_dir.join("s")).await.is_ok());
        let error = GrpcClient::connect_unix(&long_dir.join("t")).await.map(drop).expect_err("no socket").to_string();
        assert!(error.ends_with("No such file or directory (os error 2)"), "{error}");
    }
}
