//! Receives Raft messages and snapshots from peers.

use std::{io, time::Duration};

use axum::body::Body;
use bytes::{Buf, Bytes, BytesMut};
use http::{Request, Response};
use http_body_util::BodyExt;
use kinds::status::{Reason, Status};
use tokio::{sync::mpsc, time::timeout};

use super::{
    admission::admit,
    identity::{PROBE_HEADER, ProbeAnswer},
};
use crate::{
    cluster::{ClusterState, peers::removed_message},
    response,
    server::lifecycle::Lifecycle,
};

/// Several times the largest Raft append message.
const MAX_MESSAGE_BYTES: usize = 64 << 20;
/// More than a server should hold in memory.
const MAX_SNAPSHOT_BYTES: usize = 4 << 30;
/// The longest wait between two chunks of a snapshot. A sender gives up no later.
const SNAPSHOT_IDLE_TIMEOUT: Duration = Duration::from_secs(10);
/// Chunks buffered between the socket and the disk.
const SNAPSHOT_CHUNKS: usize = 2;
/// A stopping server keeps receiving this long, to finish writes in flight.
const SHUTDOWN_GRACE: Duration = Duration::from_millis(500);

/// Receives messages until the stream ends, the sender is removed or replaced, or this server stops.
pub async fn receive(
    cluster: &ClusterState,
    lifecycle: &Lifecycle,
    request: Request<Body>,
) -> Result<Response<Body>, Status> {
    let (head, mut body) = request.into_parts();
    if head.headers.contains_key(PROBE_HEADER) {
        let mut response = response::text("");
        response.headers_mut().extend(ProbeAnswer::local(cluster).to_headers());
        return Ok(response);
    }
    let sender = match admit(cluster, &head.headers).await {
        Ok(sender) => sender,
        Err(rejection) => return rejection.into_response(),
    };
    let id = sender.member;
    tracing::debug!(member = format!("{id:016x}"), "another server is connected");
    let mut stop = lifecycle.stop.clone();
    let mut received = BytesMut::new();
    let stopped = async {
        let _ = stop.wait_for(|stopping| *stopping).await;
        tokio::time::sleep(SHUTDOWN_GRACE).await;
    };
    let mut removed = cluster.peers.removed.subscribe();
    let removed = async { drop(removed.wait_for(|removed| removed.contains(&id)).await) };
    let mut admitted = cluster.peers.admitted.subscribe();
    let replaced = async {
        drop(admitted.wait_for(|admitted| admitted.get(&id).is_none_or(|peer| !peer.is_same_instance(&sender))).await);
    };
    tokio::pin!(stopped, removed, replaced);
    loop {
        let frame = tokio::select! {
            frame = body.frame() => frame,
            () = &mut stopped => break,
            () = &mut replaced => return Err(Status::new(Reason::Conflict, "another server connected as this member")),
            () = &mut removed => return Err(Status::gone(removed_message())),
        };
        let Some(frame) = frame else { break };
        let frame =
            frame.map_err(|error| Status::bad_request(format!("the message stream was interrupted: {error}")))?;
        let Ok(data) = frame.into_data() else { continue };
        received.extend_from_slice(&data);
        while let Some(message) = next_message(&mut received)? {
            cluster.raft_thread.store.receive(id, &message).map_err(|error| Status::bad_request(error.to_string()))?;
        }
    }
    Ok(response::text(""))
}

/// Splits the next complete message off `received`. Each has a four-byte, little-endian length prefix.
fn next_message(received: &mut BytesMut) -> Result<Option<Bytes>, Status> {
    let Some(length) = received.first_chunk() else { return Ok(None) };
    let length = u32::from_le_bytes(*length) as usize;
    if length > MAX_MESSAGE_BYTES {
        return Err(Status::request_entity_too_large(MAX_MESSAGE_BYTES));
    }
    if received.len() < 4 + length {
        received.reserve(4 + length - received.len());
        return Ok(None);
    }
    received.advance(4);
    Ok(Some(received.split_to(length).freeze()))
}

pub async fn receive_snapshot(cluster: &ClusterState, request: Request<Body>) -> Result<Response<Body>, Status> {
    let (head, body) = request.into_parts();
    let id = match admit(cluster, &head.headers).await {
        Ok(sender) => sender.member,
        Err(rejection) => return rejection.into_response(),
    };
    let Ok(_guard) = cluster.peers.snapshot_receive_lock.try_lock() else {
        return Err(Status::new(Reason::Conflict, "another snapshot is being received"));
    };
    let (sender, chunks) = mpsc::channel(SNAPSHOT_CHUNKS);
    let store = cluster.store.raw().clone();
    let input = ChunkReader { chunks, current: Bytes::new() };
    let storing = utils::spawn_blocking(move || store.receive_snapshot(id, input));
    let forwarded = forward_chunks(body, sender).await;
    let stored = storing.await.map_err(io::Error::other).flatten();
    let bytes = forwarded?;
    let member = format!("{id:016x}");
    if let Err(error) = stored {
        tracing::warn!(member, %error, "failed to store a snapshot from another server");
        return Err(Status::bad_request(error.to_string()));
    }
    tracing::info!(member, bytes, "received a snapshot from another server");
    Ok(response::text(""))
}

/// Passes the body on until it ends or its reader stops, and returns the number of bytes.
async fn forward_chunks(mut body: Body, sender: mpsc::Sender<Bytes>) -> Result<usize, Status> {
    let mut bytes = 0;
    // A vanished sender must not block the next snapshot.
    let timed_out = |_| Status::timeout("timed out receiving the snapshot", 1);
    while let Some(frame) = timeout(SNAPSHOT_IDLE_TIMEOUT, body.frame()).await.map_err(timed_out)? {
        let frame = frame.map_err(|error| Status::bad_request(format!("the snapshot was interrupted: {error}")))?;
        let Ok(data) = frame.into_data() else { continue };
        bytes += data.len();
        if bytes > MAX_SNAPSHOT_BYTES {
            return Err(Status::request_entity_too_large(MAX_SNAPSHOT_BYTES));
        }
        if sender.send(data).await.is_err() {
            break;
        }
    }
    Ok(bytes)
}

/// Reads the chunks of a channel, and blocks for them.
struct ChunkReader {
    chunks: mpsc::Receiver<Bytes>,
    current: Bytes,
}

impl io::Read for ChunkReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.current.is_empty() {
            let Some(chunk) = self.chunks.blocking_recv() else { return Ok(0) };
            self.current = chunk;
        }
        let count = buffer.len().min(self.current.len());
        self.current.copy_to_slice(&mut buffer[..count]);
        Ok(count)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reassembles_messages_from_any_chunking() {
        let mut stream = Vec::new();
        for message in [&b"one"[..], b"", b"three"] {
            stream.extend_from_slice(&(message.len() as u32).to_le_bytes());
            stream.extend_from_slice(message);
        }
        for size in 1..stream.len() {
            let (mut received, mut messages) = (BytesMut::new(), Vec::new());
            for chunk in stream.chunks(size) {
                received.extend_from_slice(chunk);
                while let Some(message) = next_message(&mut received).expect("good messages") {
                    messages.push(message);
                }
            }
            assert_eq!(messages, [&b"one"[..], b"", b"three"], "chunks of {size}");
            assert!(received.is_empty());
        }
        assert!(next_message(&mut BytesMut::from(&u32::MAX.to_le_bytes()[..])).is_err());
    }
}
