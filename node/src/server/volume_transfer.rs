//! Sends local volumes to `minik8s backup`, and receives restored ones.
//!
//! The route takes only POST, which an API server forwards only for administrators. Earlier releases never do.

use std::{io, path::PathBuf, pin::pin, sync::Arc, time::Duration};

use api::pod::is_terminal;
use axum::{Router, body::Body, extract::State, routing::post};
use futures_util::{StreamExt, TryStreamExt};
use tokio::{task::spawn_blocking, time::timeout};

use super::{KubeletState, volume_move};
use crate::volumes::{
    backup::{
        Error,
        capture::{Capture, NodeVolumes},
        pipe,
        protocol::{self, Frame, Limits, Request, Restore, Summary, Volume},
        unpack::Unpacker,
    },
    local,
    transfer::marker,
};

/// Heartbeats also show the node that a client has gone.
const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(500);
/// A client may be retrying requests to its repository.
const IDLE_TIMEOUT: Duration = Duration::from_secs(600);
/// How long the rest of a failed upload is read, so that the client gets the error and not a reset connection.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(10);
const POD_SYNC_TIMEOUT: Duration = Duration::from_secs(30);

pub fn routes(volumes: Arc<NodeVolumes>) -> Router<KubeletState> {
    Router::new().route(protocol::PATH, post(transfer)).with_state(volumes)
}

/// Responds at once, because a transfer takes longer than the API server waits for headers.
async fn transfer(State(node): State<Arc<NodeVolumes>>, body: Body) -> Body {
    let (response, chunks) = pipe::outgoing_with_timeout(IDLE_TIMEOUT);
    tokio::spawn(async move {
        let mut body = body.into_data_stream().map_err(io::Error::other).fuse().boxed();
        let (input, feed) = pipe::incoming(&mut body, IDLE_TIMEOUT);
        let (result, ()) = tokio::join!(serve(node, input, &response), feed);
        let last = result.unwrap_or_else(|error| {
            tracing::warn!(%error, "failed to back up or restore a volume");
            Some(Frame::Error(error.to_string()))
        });
        if let Some(frame) = last {
            let _ = response.send(frame.encode().into()).await;
        }
        let _ = timeout(DRAIN_TIMEOUT, async { while let Some(Ok(_)) = body.next().await {} }).await;
    });
    Body::from_stream(chunks)
}

/// Returns the last frame of the response. There is none if sending broke off, possibly within a file, or for a
/// move, which has messages of its own.
async fn serve(
    node: Arc<NodeVolumes>,
    mut input: pipe::Reader,
    response: &pipe::Sender,
) -> Result<Option<Frame>, Error> {
    let failed = |message: &str| Error::Transfer(io::Error::other(message));
    let (frame, input) = spawn_blocking(move || (Frame::read(&mut input), input)).await?;
    let Frame::Request(request) = frame.map_err(Error::Transfer)? else { return Err(failed("expected a request")) };
    // Before that, a volume in use would look unused. A move waits itself, to report a transient error.
    if !matches!(request, Request::Move(_)) {
        timeout(POD_SYNC_TIMEOUT, node.pods.synced()).await.map_err(|_| failed("the node cannot list its pods"))?;
    }
    let summary = match request {
        Request::Status { handle } => Some(spawn_blocking(move || status(&node, &handle)).await??),
        Request::Capture(volumes) => capture(&node, &volumes, None, response).await?,
        Request::CaptureWithLimits { volumes, limits } => capture(&node, &volumes, Some(&limits), response).await?,
        Request::Move(request) => {
            let last = with_heartbeats(response, volume_move::serve(node, request, input, response.clone())).await;
            let _ = response.send(last.encode().into()).await;
            None
        }
        Request::Restore(request) => {
            let replaced = with_heartbeats(response, spawn_blocking(move || restore(&node, &request, input))).await??;
            Some(Summary { replaced: replaced.map(|dir| dir.display().to_string()), ..Summary::default() })
        }
    };
    Ok(summary.map(Frame::End))
}

fn status(node: &NodeVolumes, handle: &str) -> Result<Summary, Error> {
    Ok(Summary {
        exists: local::directory(&node.storage, handle)?.try_exists().map_err(Error::Transfer)?,
        was_moved_away: marker::was_moved_away(&node.storage, handle),
        was_moved_here: marker::was_moved_here(&node.storage, handle),
        version: protocol::VERSION,
        ..Summary::default()
    })
}

/// Returns `None` if sending broke off.
async fn capture(
    node: &NodeVolumes,
    volumes: &[Volume],
    limits: Option<&Limits>,
    response: &pipe::Sender,
) -> Result<Option<Summary>, Error> {
    let capture = Capture::new(response.clone());
    let staged = with_heartbeats(response, capture.stage(node, volumes, limits)).await;
    let log = |error: &Error| tracing::warn!(%error, "failed to send a volume");
    let send = move || (staged.map(|it| capture.send().inspect_err(log).is_ok().then_some(it)), capture);
    let (sent, capture) = spawn_blocking(send).await?;
    let removed = spawn_blocking(move || drop(capture));
    if !matches!(sent, Ok(None)) {
        with_heartbeats(response, removed).await?;
    }
    sent
}

fn restore(node: &NodeVolumes, request: &Restore, mut input: pipe::Reader) -> Result<Option<PathBuf>, Error> {
    let check_unused = || {
        let users = if request.overwrite { node.users(std::slice::from_ref(&request.volume)) } else { Vec::new() };
        for pod in users {
            if !is_terminal(&pod) {
                return Err(Error::pod(&pod, "it uses the volume: scale its workload to zero, or delete it"));
            }
        }
        Ok(())
    };
    check_unused()?;
    let mut unpacker = Unpacker::new(&node.storage, request, &node.eviction)?;
    protocol::read_entries(&mut input, &mut |entry, content| unpacker.add(entry, content).map_err(io::Error::other))
        .map_err(Error::Transfer)?;
    let replaced = unpacker.commit(&check_unused)?;
    tracing::info!(volume = request.volume.handle, ?replaced, "restored a volume from a backup");
    Ok(replaced)
}

async fn with_heartbeats<T>(response: &pipe::Sender, work: impl Future<Output = T>) -> T {
    let mut work = pin!(work);
    loop {
        match timeout(HEARTBEAT_INTERVAL, &mut work).await {
            Ok(output) => return output,
            // Never waits for the client, since pods may be frozen.
            Err(_) => drop(response.try_send(Frame::Heartbeat.encode().into())),
        }
    }
}
