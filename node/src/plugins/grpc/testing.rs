//! gRPC servers for fake plugins in tests: one with streaming responses, and one with faults.

use std::{collections::BTreeMap, convert::Infallible, future, path::Path, sync::Arc};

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
use parking_lot::Mutex;
use tokio::{net::UnixListener, sync::Notify, task::JoinSet};
use tonic::Code;

use super::{
    Error, server,
    server::{framed, unframed},
};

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

/// A plugin's socket, whose calls can fail.
#[derive(Default)]
pub struct FaultyServer {
    tasks: JoinSet<()>,
    pub faults: Arc<Mutex<Faults>>,
}

#[derive(Default)]
pub struct Faults {
    /// Makes any call fail, time out or lose its connection.
    pub random: Option<fastrand::Rng>,
    /// Makes these methods fail without effect.
    pub errors: BTreeMap<&'static str, Code>,
    /// This method never answers.
    pub hanging: Option<&'static str>,
    calls: Vec<&'static str>,
}

impl FaultyServer {
    /// `handler` gets the last part of each of the paths in `methods`.
    pub fn start(
        &mut self,
        socket: &Path,
        methods: &'static [&'static str],
        handler: impl Fn(&str, Bytes) -> Vec<u8> + Clone + Send + Sync + 'static,
    ) {
        let _ = std::fs::remove_file(socket);
        let listener = UnixListener::bind(socket).expect("a socket");
        let faults = Arc::clone(&self.faults);
        let died = Arc::new(Notify::new());
        let die = Arc::clone(&died);
        let serve = server::serve(listener, methods, move |path, body| {
            let method = path.rsplit('/').next().unwrap_or_default();
            let result = faults.lock().apply(method, || handler(method, body));
            if result.is_none() {
                die.notify_one();
            }
            let hangs = faults.lock().hanging == Some(method);
            async move {
                match result {
                    Some(result) if !hangs => result,
                    _ => future::pending().await,
                }
            }
        });
        self.tasks.spawn(async move {
            tokio::select! {
                () = serve => {}
                () = died.notified() => {}
            }
        });
    }

    /// Leaves the socket file behind.
    pub async fn kill(&mut self) {
        self.tasks.shutdown().await;
    }

    pub fn take_calls(&self) -> String {
        std::mem::take(&mut self.faults.lock().calls).join(" ")
    }
}

impl Faults {
    /// `None` if the plugin dies during the call.
    fn apply(&mut self, method: &'static str, handle: impl FnOnce() -> Vec<u8>) -> Option<Result<Vec<u8>, Error>> {
        let fail = |code| Some(Err(Error::Status { code, message: "injected".to_owned() }));
        self.calls.push(method);
        if let Some(code) = self.errors.get(method) {
            return fail(*code);
        }
        let Some(rng) = &mut self.random else { return Some(Ok(handle())) };
        let uncertain = match rng.u8(..12) {
            0 | 1 => return fail(Code::Internal),
            2 | 3 => fail(Code::DeadlineExceeded),
            4 => None,
            _ => return Some(Ok(handle())),
        };
        if rng.bool() {
            handle();
        }
        uncertain
    }
}

/// Yields a generator for each seed from `SIM_SEED` on, and prints the seed for a replay.
pub fn seeds() -> impl Iterator<Item = fastrand::Rng> {
    const COUNT: u64 = 30;
    let first: u64 = std::env::var("SIM_SEED").map_or(1, |seed| seed.parse().expect("SIM_SEED is a number"));
    (first..first + COUNT).inspect(|seed| eprintln!("SIM_SEED={seed}")).map(fastrand::Rng::with_seed)
}
