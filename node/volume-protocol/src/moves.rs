//! The messages between `minik8s volume move` and the nodes, which may be of different releases.
//!
//! They are framed like those of a backup, and follow its `Request::Move`. Only [`Message::End`] completes a stream.

use std::io::{self, Read};

use files::{Entry, pass::Pass};
use serde::{Deserialize, Serialize};

use super::{Volume, encode_frame, read_frame};

/// Bounds the memory of an index on both nodes, and its length as a stream.
pub const MAX_INDEX_BYTES: usize = 512 << 20;
/// Also the largest block.
pub const MAX_PAYLOAD_BYTES: usize = 4 << 20;

/// The device (zero for that of the volume's root) and the inode number of a file on the source.
pub type FileId = (u64, u64);
/// Sends a message and its payload.
pub type Sink<'a> = dyn FnMut(Message, &[u8]) -> io::Result<()> + 'a;

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Request {
    Usage { handle: String },
    Space,
    Source(Move, SourceStep),
    Target(Move, TargetStep),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Move {
    pub id: String,
    pub volume: Volume,
    pub holder: Holder,
}

/// The command that sends a request. The order of two values is that in which their requests were made.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Holder {
    /// A revision at which the move's record named this holder.
    pub revision: u64,
    /// Counts the holder's requests.
    pub serial: u64,
    pub id: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SourceStep {
    /// The target's index follows. The response has the changes.
    Send(Pass),
    Delete,
    Abort,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TargetStep {
    /// The first one chooses the size of blocks.
    Begin {
        volume_bytes: u64,
    },
    /// Starts a pass, and ends any other. The response has the index.
    Index,
    /// The source's changes follow.
    Receive(Pass),
    Commit,
    /// After the switch: no request takes the copy away any more.
    Confirm,
    Abort,
}

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Message {
    /// This and `Error` are encoded like the frames of a backup.
    Heartbeat,
    Error(String),
    TransientError(String),
    /// Begins an index, and the changes that are based on it.
    Start(Parameters),
    /// The messages up to `FileEnd` are about this file.
    File {
        id: FileId,
        size: u64,
    },
    /// In an index. The payload has the number (u64) and the hash (u128) of blocks, big endian.
    Hashes {
        bytes: usize,
    },
    /// The payload has the content of consecutive blocks.
    Data {
        block: u64,
        bytes: usize,
    },
    Hole {
        block: u64,
    },
    /// The copy equals the source for as long as that has this `version`.
    FileEnd {
        version: Option<String>,
        checksum: u128,
    },
    /// In a final pass: depth first, with names in ascending order.
    Entry {
        entry: Entry,
        id: FileId,
    },
    /// The source has examined this many more bytes.
    Progress(u64),
    End(Reply),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Parameters {
    pub key: [u8; 32],
    pub block_bytes: u64,
    /// Counts the passes with this key.
    pub serial: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Reply {
    /// Used, for [`Request::Usage`], or available, for [`Request::Space`].
    pub bytes: u64,
    pub inodes: u64,
    /// For [`Request::Space`].
    pub has_quotas: bool,
    /// The directory of a copy that was not replaced or deleted.
    pub kept: Option<String>,
}

impl Message {
    pub fn encode(&self) -> Vec<u8> {
        encode_frame(self)
    }

    /// Reads a message, and replaces `payload` with its payload.
    pub fn read(input: &mut dyn Read, payload: &mut Vec<u8>) -> io::Result<Message> {
        let message: Message = read_frame(input)?;
        let length = match message {
            Message::Hashes { bytes } | Message::Data { bytes, .. } => bytes,
            _ => 0,
        };
        if length > MAX_PAYLOAD_BYTES {
            return Err(io::Error::other(format!("a payload is larger than {MAX_PAYLOAD_BYTES} bytes")));
        }
        if payload.len() != length {
            *payload = vec![0; length];
        }
        input.read_exact(payload)?;
        Ok(message)
    }
}
