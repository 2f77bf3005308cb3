//! Runs a handler as a gRPC call with tonic, under etcd's limits for requests.

use std::convert::Infallible;

use bytes::Bytes;
use futures_util::{FutureExt, Stream, StreamExt, future, stream};
use http::{HeaderMap, HeaderValue};
use http_body_util::{BodyStream, StreamBody};
use hyper::body::{Frame, Incoming};
use prost::Message;
use tonic::{Code, Request, Response, Streaming, body::Body, server::Grpc};
use tonic_prost::ProstCodec;
use tower::service_fn;

use super::status::Status;

/// etcd's default request size limit, 1.5 MiB.
pub const MAX_REQUEST_BYTES: usize = 3 << 19;
/// etcd allows 512 KiB more for gRPC overhead. A larger message is not read at all.
const MAX_MESSAGE_BYTES: usize = MAX_REQUEST_BYTES + (512 << 10);

pub type Call = http::Request<Incoming>;
pub type Reply = http::Response<Body>;

/// Serves a call with one request and one response.
pub async fn unary<Q, A, F>(call: Call, handle: impl Fn(Q) -> F) -> Reply
where
    Q: Message + Default + 'static,
    A: Message + 'static,
    F: Future<Output = Result<A, Status>>,
{
    let service = service_fn(move |request: Request<Q>| handle(request.into_inner()).map(into_response));
    server().unary(service, checked(call)).await
}

/// Returns the body of a successful call, whose one message of `length` bytes is encoded as the client reads it.
pub fn chunked_body(length: u32, chunks: impl Iterator<Item = Vec<u8>> + Send + 'static) -> Body {
    let prefix = [&[0][..], &length.to_be_bytes()].concat();
    let data = std::iter::once(prefix).chain(chunks).map(|chunk| Frame::data(Bytes::from(chunk)));
    let mut trailers = HeaderMap::new();
    trailers.insert("grpc-status", HeaderValue::from_static("0"));
    let frames = data.chain([Frame::trailers(trailers)]).map(Ok::<_, Infallible>);
    Body::new(StreamBody::new(stream::iter(frames)))
}

/// Serves a call with one request and a stream of responses.
pub async fn server_streaming<Q, A, S, F>(call: Call, handle: impl Fn(Q) -> F) -> Reply
where
    Q: Message + Default + 'static,
    A: Message + 'static,
    S: Stream<Item = tonic::Result<A>> + Send + 'static,
    F: Future<Output = Result<S, Status>>,
{
    let service = service_fn(move |request: Request<Q>| handle(request.into_inner()).map(into_response));
    server().server_streaming(service, checked(call)).await
}

/// Serves a call with streams in both directions.
pub async fn streaming<Q, A, S>(call: Call, handle: impl Fn(Streaming<Q>) -> S + Send) -> Reply
where
    Q: Message + Default + 'static,
    A: Message + 'static,
    S: Stream<Item = tonic::Result<A>> + Send + 'static,
{
    let service = service_fn(move |request: Request<Streaming<Q>>| {
        future::ok::<_, tonic::Status>(Response::new(handle(request.into_inner())))
    });
    server().streaming(service, checked(call)).await
}

/// Fails a call without reading its request.
pub fn reject(status: Status) -> Reply {
    tonic::Status::from(status).into_http()
}

fn server<Q: Message + Default + 'static, A: Message + 'static>() -> Grpc<ProstCodec<A, Q>> {
    Grpc::new(ProstCodec::default()).max_decoding_message_size(MAX_MESSAGE_BYTES)
}

fn into_response<A>(result: Result<A, Status>) -> tonic::Result<Response<A>> {
    Ok(Response::new(result?))
}

/// Fails a call whose first message is compressed or too large. tonic rejects any such message too, but with other
/// errors: its code for a large message, `OutOfRange`, is etcd's for a compacted revision.
fn checked(mut call: Call) -> http::Request<Body> {
    // A client may name an encoding and still send its messages uncompressed.
    call.headers_mut().remove("grpc-encoding");
    call.map(|body| {
        let frames = BodyStream::new(body).enumerate().map(|(index, frame)| {
            let frame = frame.map_err(|error| tonic::Status::from_error(error.into()))?;
            if index == 0
                && let Some(data) = frame.data_ref()
            {
                check_prefix(data)?;
            }
            Ok::<_, tonic::Status>(frame)
        });
        Body::new(StreamBody::new(frames))
    })
}

/// A gRPC message starts with `[compressed u8][length u32]`.
fn check_prefix(data: &[u8]) -> Result<(), Status> {
    let Some([compressed, length @ ..]) = data.first_chunk::<5>() else { return Ok(()) };
    if *compressed != 0 {
        return Err(Status::COMPRESSED);
    }
    let length = u32::from_be_bytes(*length) as usize;
    if length > MAX_MESSAGE_BYTES {
        let message = format!("grpc: received message larger than max ({length} vs. {MAX_MESSAGE_BYTES})");
        return Err(Status { code: Code::ResourceExhausted, message: message.into() });
    }
    Ok(())
}
