//! Receives Raft messages and snapshots from peers.

use std::{cmp::Ordering, str::FromStr, time::Duration};

use axum::body::Body;
use bytes::{Buf, Bytes, BytesMut};
use http::{HeaderMap, HeaderName, Request, Response, StatusCode};
use http_body_util::BodyExt;
use kinds::status::{Reason, Status};
use tokio::time::timeout;

use crate::{
    cluster::{
        ClusterState,
        peers::{GENERATION_HEADER, MEMBER_HEADER, RECIPIENT_HEADER, REMOVED_MESSAGE, URL_HEADER},
    },
    response,
    server::lifecycle::Lifecycle,
};

/// Several times the largest Raft append message.
const MAX_MESSAGE_BYTES: usize = 64 << 20;
/// More than a server should hold in memory.
const MAX_SNAPSHOT_BYTES: usize = 4 << 30;
/// The longest wait between two chunks of a snapshot. Well above the sender's TCP timeout of two seconds.
const SNAPSHOT_IDLE_TIMEOUT: Duration = Duration::from_secs(10);
/// A stopping server keeps receiving this long, to finish writes in flight.
const SHUTDOWN_GRACE: Duration = Duration::from_millis(500);

enum Sender {
    Member(u64),
    /// From an earlier cluster generation, before a restore or recovery.
    Superseded,
}

fn identify_sender(cluster: &ClusterState, headers: &HeaderMap) -> Result<Sender, Status> {
    let header_value = |name: &HeaderName| headers.get(name).and_then(|value| value.to_str().ok());
    let (Some(member), Some(url)) = (header_value(&MEMBER_HEADER), header_value(&URL_HEADER)) else {
        return Err(Status::bad_request("this route is for peers, and requires their identity headers"));
    };
    let id = u64::from_str_radix(member, 16)
        .map_err(|_| Status::bad_request(format!("{member:?} is not a valid member ID")))?;
    if http::Uri::from_str(url).ok().and_then(|url| url.port_u16()).is_none() {
        return Err(Status::bad_request(format!("{url:?} is not a valid peer URL")));
    }
    let snapshot = cluster.store.raw().snapshot();
    let generation = header_value(&GENERATION_HEADER).and_then(|text| text.parse::<u64>().ok());
    // Check the generation before the ID, which another generation may reuse. A server without members has no
    // generation.
    let members = snapshot.members();
    match generation.map(|peer_generation| peer_generation.cmp(&snapshot.generation())) {
        Some(Ordering::Less) => return Ok(Sender::Superseded),
        Some(Ordering::Greater) if !members.is_empty() => {
            return Err(Status::new(
                Reason::Conflict,
                "this server belongs to an earlier cluster generation and is rejoining",
            ));
        }
        Some(Ordering::Equal | Ordering::Greater) | None => {}
    }
    if members.get(&id).is_some_and(|info| info.removed) {
        return Err(Status::gone(REMOVED_MESSAGE));
    }
    // Checked last, so that a superseded or removed sender learns that from any server.
    let local_id = format!("{:016x}", cluster.store.raw().status().member_id);
    if header_value(&RECIPIENT_HEADER).is_some_and(|to| to != local_id) {
        return Err(Status::new(Reason::Conflict, "another server of the cluster is at its address"));
    }
    cluster.peers.record_address(id, url);
    Ok(Sender::Member(id))
}

/// Tells the sender to rejoin as a new member.
fn superseded() -> Response<Body> {
    let mut response = response::text("the cluster has been restored or recovered without this server");
    *response.status_mut() = StatusCode::PRECONDITION_FAILED;
    response
}

/// Receives messages until the stream ends, the sender is removed, or this server stops.
pub async fn receive(
    cluster: &ClusterState,
    lifecycle: &Lifecycle,
    request: Request<Body>,
) -> Result<Response<Body>, Status> {
    let Sender::Member(id) = identify_sender(cluster, request.headers())? else { return Ok(superseded()) };
    tracing::debug!(member = format!("{id:016x}"), "another server is connected");
    let mut body = request.into_body();
    let mut stop = lifecycle.stop.clone();
    let mut received = BytesMut::new();
    let stopped = async {
        let _ = stop.wait_for(|stopping| *stopping).await;
        tokio::time::sleep(SHUTDOWN_GRACE).await;
    };
    let mut removed = cluster.peers.removed.subscribe();
    let removed = async { drop(removed.wait_for(|removed| removed.contains(&id)).await) };
    tokio::pin!(stopped, removed);
    loop {
        let frame = tokio::select! {
            frame = body.frame() => frame,
            () = &mut stopped => break,
            () = &mut removed => return Err(Status::gone(REMOVED_MESSAGE)),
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
    let Sender::Member(id) = identify_sender(cluster, request.headers())? else { return Ok(superseded()) };
    let Ok(_guard) = cluster.peers.snapshot_receive_lock.try_lock() else {
        return Err(Status::new(Reason::Conflict, "another snapshot is being received"));
    };
    let mut body = request.into_body();
    let mut received = BytesMut::new();
    // A vanished sender must not block the next snapshot.
    let timed_out = |_| Status::timeout("timed out receiving the snapshot", 1);
    while let Some(frame) = timeout(SNAPSHOT_IDLE_TIMEOUT, body.frame()).await.map_err(timed_out)? {
        let frame = frame.map_err(|error| Status::bad_request(format!("the snapshot was interrupted: {error}")))?;
        let Ok(data) = frame.into_data() else { continue };
        if received.len() + data.len() > MAX_SNAPSHOT_BYTES {
            return Err(Status::request_entity_too_large(MAX_SNAPSHOT_BYTES));
        }
        received.extend_from_slice(&data);
    }
    tracing::info!(member = format!("{id:016x}"), bytes = received.len(), "received a snapshot from another server");
    cluster
        .store
        .raw()
        .receive_snapshot(id, received.freeze())
        .map_err(|error| Status::bad_request(error.to_string()))?;
    Ok(response::text(""))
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
