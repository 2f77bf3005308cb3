//! A gRPC server for fake plugins in tests, with streaming responses.

use std::{convert::Infallible, future};

use bytes::{Bytes, BytesMut};
use futures_util::{Stream, StreamExt, stream};
use http::{HeaderMap, HeaderValue, Request, Response};
use http_body_util::{BodyExt, StreamBody};
use hyper::{
    body::{Body, Frame, Incoming},
    server::conn::http2,
    service::service_fn,
};
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::{net::UnixListener, task::JoinSet};

use super::server::{framed, unframed};

/// Serves calls until dropped. `handler` maps a method name and request to a stream of responses.
pub async fn serve<S>(listener: UnixListener, handler: impl Fn(&str, Bytes) -> S + Clone + Send + Sync + 'static)
where
    S: Stream<Item = Vec<u8>> + Send + 'static,
{
    let mut connections = JoinSet::new();
    while let Ok((stream, _)) = listener.accept().await {
        let handler = handler.clone();
        connections.spawn(async move {
            let service = service_fn(move |request| respond(request, handler.clone()));
            drop(http2::Builder::new(TokioExecutor::new()).serve_connection(TokioIo::new(stream), service).await);
        });
    }
}

async fn respond<S: Stream<Item = Vec<u8>>>(
    request: Request<Incoming>,
    handler: impl Fn(&str, Bytes) -> S,
) -> hyper::Result<Response<impl Body<Data = Bytes, Error = Infallible>>> {
    let method = request.uri().path().rsplit('/').next().unwrap_or_default().to_owned();
    let body = request.into_body().collect().await?.to_bytes();
    let message = unframed(&mut BytesMut::from(&*body), usize::MAX).expect("a message").expect("a complete message");
    let mut trailers = HeaderMap::new();
    trailers.insert("grpc-status", HeaderValue::from_static("0"));
    let messages = handler(&method, message).map(|message| Frame::data(framed(&message)));
    let frames = messages.chain(stream::once(future::ready(Frame::trailers(trailers)))).map(Ok);
    Ok(Response::new(StreamBody::new(frames)))
}
