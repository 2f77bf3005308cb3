//! Encodes and validates Raft messages between members, and defines the transport that carries them.

use std::{
    io::{self, Read},
    sync::Arc,
};

use bytes::Bytes;
use protobuf::Message as _;
use raft::eraftpb::{Message, MessageType};

use crate::{input::Input, mvcc::StateImage, queue::Queue, snapshot};

/// Limits the message that precedes a snapshot's data. It holds a position and the member IDs.
const MAX_SNAPSHOT_MESSAGE_BYTES: usize = 1 << 20;

/// Carries Raft messages to other members by ID. It may lose or reorder messages, but must not duplicate them: a
/// forwarded proposal would be applied twice.
pub trait PeerTransport: Send + Sync {
    /// Must not block. Drops the message if the queue is full, because Raft retransmits.
    fn send(&self, to: u64, message: Bytes);
    /// Must not block. Snapshots can be large, so they use a separate stream.
    fn send_snapshot(&self, to: u64, snapshot: OutgoingSnapshot);
}

/// A snapshot for a member that is too far behind for the log. Raft pauses replication to that member until
/// [`OutgoingSnapshot::delivered`] is called or this is dropped.
pub struct OutgoingSnapshot {
    message: Message,
    image: StateImage,
    report: Report,
}

/// Tells the driver, when dropped, whether the snapshot was delivered.
struct Report {
    to: u64,
    inbox: Arc<Queue<Input>>,
    delivered: bool,
}

impl Drop for Report {
    fn drop(&mut self) {
        self.inbox.push(Input::SnapshotSent { to: self.to, delivered: self.delivered });
    }
}

impl OutgoingSnapshot {
    pub(crate) fn new(message: Message, image: StateImage, inbox: Arc<Queue<Input>>) -> OutgoingSnapshot {
        let report = Report { to: message.to, inbox, delivered: false };
        OutgoingSnapshot { message, image, report }
    }

    /// Encodes the snapshot into `sink` in chunks, stopping at its first error. Slow for a large state. The records are
    /// released meanwhile, so call it only once.
    pub fn write<E>(&mut self, mut sink: impl FnMut(Bytes) -> Result<(), E>) -> Result<(), E> {
        let message = self.message.write_to_bytes().unwrap_or_default();
        sink(Bytes::copy_from_slice(&(message.len() as u32).to_le_bytes()))?;
        sink(message.into())?;
        snapshot::write_chunks(std::mem::take(&mut self.image), |chunk| sink(Bytes::copy_from_slice(chunk)))
    }

    pub fn delivered(mut self) {
        self.report.delivered = true;
    }

    /// Converts to a single message, for in-memory transports.
    #[cfg(test)]
    pub(crate) fn into_message(self) -> Message {
        let mut message = self.message.clone();
        message.mut_snapshot().data = snapshot::encode(&self.image).into();
        self.delivered();
        message
    }
}

impl std::fmt::Debug for OutgoingSnapshot {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("OutgoingSnapshot").field("to", &self.message.to).finish_non_exhaustive()
    }
}

/// A peer sent an invalid message.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("invalid Raft message: {0}")]
pub struct PeerMessageError(&'static str);

const WRONG_SENDER: PeerMessageError = PeerMessageError("the sender ID does not match the peer");

/// Decodes a peer's message. Rejects messages on which raft-rs would panic.
pub(crate) fn read_message(from: u64, bytes: &Bytes) -> Result<Message, PeerMessageError> {
    let mut message = Message::new();
    message.merge_from_bytes(bytes).map_err(|_| PeerMessageError("malformed protobuf"))?;
    if message.from != from {
        return Err(WRONG_SENDER);
    }
    match message.get_msg_type() {
        MessageType::MsgSnapshot => Err(PeerMessageError("snapshots must use the snapshot stream")),
        MessageType::MsgPropose | MessageType::MsgReadIndex if message.entries.is_empty() => {
            Err(PeerMessageError("no entries"))
        }
        MessageType::MsgHup | MessageType::MsgBeat | MessageType::MsgCheckQuorum | MessageType::MsgUnreachable => {
            Err(PeerMessageError("local-only message type"))
        }
        MessageType::MsgSnapStatus => Err(PeerMessageError("local-only message type")),
        _ => Ok(message),
    }
}

/// Reads the message with which the output of [`OutgoingSnapshot::write`] begins. The snapshot's data follows.
pub(crate) fn read_snapshot_message(from: u64, input: &mut impl Read) -> io::Result<Message> {
    let invalid = |error: PeerMessageError| io::Error::new(io::ErrorKind::InvalidData, error);
    let mut length = [0; 4];
    input.read_exact(&mut length)?;
    let length = u32::from_le_bytes(length) as usize;
    if length > MAX_SNAPSHOT_MESSAGE_BYTES {
        return Err(invalid(PeerMessageError("too large")));
    }
    let mut head = vec![0; length];
    input.read_exact(&mut head)?;
    let mut message = Message::new();
    message.merge_from_bytes(&head).map_err(|_| invalid(PeerMessageError("malformed protobuf")))?;
    if message.from != from {
        return Err(invalid(WRONG_SENDER));
    }
    if message.get_msg_type() != MessageType::MsgSnapshot {
        return Err(invalid(PeerMessageError("not a snapshot")));
    }
    Ok(message)
}

/// Like [`PeerTransport`], for messages that are not encoded yet.
pub(crate) trait Transport: Send {
    fn send(&mut self, message: Message);
    fn send_snapshot(&mut self, snapshot: OutgoingSnapshot);
}

/// The transport of a single-member store.
#[derive(Debug)]
pub(crate) struct NoPeers;

impl Transport for NoPeers {
    fn send(&mut self, _message: Message) {}

    fn send_snapshot(&mut self, _snapshot: OutgoingSnapshot) {}
}

/// Encodes the driver's messages for a [`PeerTransport`].
pub(crate) struct EncodingTransport(pub Arc<dyn PeerTransport>);

impl Transport for EncodingTransport {
    fn send(&mut self, message: Message) {
        match message.write_to_bytes() {
            Ok(bytes) => self.0.send(message.to, bytes.into()),
            Err(error) => tracing::error!(%error, "failed to encode Raft message"),
        }
    }

    fn send_snapshot(&mut self, snapshot: OutgoingSnapshot) {
        self.0.send_snapshot(snapshot.message.to, snapshot);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mvcc::Position;

    /// `.cargo/deny.toml` ignores RUSTSEC-2024-0437 for this reason.
    #[test]
    fn nested_groups_are_rejected_without_recursion() {
        // The tag that starts a group in field 100, which Raft messages do not have.
        let groups = Bytes::from([0xa3, 0x06].repeat(1_000_000));
        assert_eq!(read_message(1, &groups), Err(PeerMessageError("malformed protobuf")));
    }

    #[test]
    fn snapshot_round_trips_and_rejects_truncation() {
        let inbox = Arc::new(Queue::default());
        let mut message = Message { to: 3, from: 1, ..Message::default() };
        message.set_msg_type(MessageType::MsgSnapshot);
        let mut image = StateImage::default();
        image.base.position = Position { index: 9, term: 2 };
        let mut snapshot = OutgoingSnapshot::new(message, image, inbox.clone());
        let mut bytes = Vec::new();
        let Ok(()) = snapshot.write(|chunk| {
            bytes.extend_from_slice(&chunk);
            Ok::<(), std::convert::Infallible>(())
        });
        let bytes = Bytes::from(bytes);
        let read = |from: u64, mut input: &[u8]| {
            let message = read_snapshot_message(from, &mut input)?;
            io::Result::Ok((message.to, snapshot::decode(input)?.base.position.index))
        };
        assert_eq!(read(1, &bytes).expect("whole"), (3, 9));
        for end in [0, 3, 10, bytes.len() - 1] {
            assert!(read(1, &bytes[..end]).is_err(), "cut off at {end}");
        }
        assert!(read(2, &bytes).is_err(), "wrong sender");
        assert_eq!(read(1, &[0xff; 8]).unwrap_err().kind(), io::ErrorKind::InvalidData);
        assert!(read_message(1, &bytes.slice(4..)).is_err());
        let sent = |inbox: &Queue<Input>| match &inbox.take(std::time::Duration::ZERO)[..] {
            [Input::SnapshotSent { to, delivered }] => (*to, *delivered),
            other => panic!("{other:?}"),
        };
        drop(snapshot);
        assert_eq!(sent(&inbox), (3, false));
    }
}
