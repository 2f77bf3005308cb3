//! The messages between a node and `minik8s backup` or `minik8s volume move`, which may be of different releases.
//!
//! Each direction is a series of frames: a length (u32, big endian) and JSON. The content of a file follows its entry.
//! Only [`Frame::End`] completes a stream, so a lost connection cannot pass for a smaller volume.
//!
//! - [`handle`]: what a request names; [`saved_files`]: what the repository has
//! - [`hooks`]: the commands that the client submits to admission, and the node runs
//! - [`moves`]: the requests and streams of a move
//! - [`pipe`]: connects blocking code to HTTP bodies

#[cfg(test)]
mod fuzz;
pub mod handle;
pub mod hooks;
pub mod moves;
pub mod pipe;
pub mod saved_files;

use std::{
    fs::File,
    io::{self, Read, Write},
    slice,
};

use files::{Entry, Kind, MAX_EXTENTS, Visitor, extents};
use serde::{Deserialize, Serialize, de::DeserializeOwned};

/// The path in the kubelet API.
pub const PATH: &str = "/volumes/transfer";
/// Version 6 adds the [handles](handle) of external volumes and node directories, and the requests that
/// precede their capture.
pub const VERSION: u32 = 6;
/// Commands refuse a node with a lower version. Peers at this one know only local volumes. See `api::release_0_3_0`.
pub const MIN_VERSION: u32 = 5;
/// Holds a path, extents, and a megabyte of extended attributes.
const MAX_FRAME_BYTES: usize = 8 << 20;

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Frame {
    /// The first frame of a client.
    Request(Request),
    /// The node is still working.
    Heartbeat,
    Entry(Entry),
    Error(String),
    End(Summary),
}

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Request {
    /// Asks whether a volume's directory exists.
    Status { handle: String },
    /// Asks for the files of volumes, as of one instant. Paths begin with the handle. Missing volumes are omitted.
    CaptureWithLimits { volumes: Vec<Volume>, limits: Limits },
    /// A list of [saved files](saved_files) follows. Asks for the other files that nothing writes to, as they
    /// are, and for no directory. No pod is frozen, and nothing is staged.
    SendNewFiles { volumes: Vec<Volume>, limits: Limits },
    /// Like `CaptureWithLimits`. A list of saved files follows, which the response has as [`Kind::Unchanged`].
    CaptureChanges { volumes: Vec<Volume>, limits: Limits },
    /// The volume's entries follow, with paths relative to its root.
    Restore(Restore),
    /// Entries follow as for `Restore`. Asks whether the volume's directory has exactly those, and changes nothing.
    Compare { handle: String },
    /// Asks whether a volume has more than `max_bytes` of data.
    Measure { handle: String, max_bytes: u64 },
    /// Asks which of the node's own directories have files.
    ListNodeDirs,
    /// Both directions continue in [`moves`].
    Move(moves::Request),
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Volume {
    pub handle: String,
    pub namespace: String,
    /// Empty if the volume is not bound.
    pub claim: String,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Limits {
    /// The largest capacity among the volumes. That much data is never out of proportion.
    pub capacity_bytes: u64,
    /// For all hooks together.
    pub hook_seconds: u64,
    /// The hooks that have passed admission. No other runs.
    pub admitted_hooks: Vec<HookCommand>,
    /// The pods with a hook that admission has denied. They are frozen, like pods without hooks.
    #[serde(default)]
    pub denied_pod_uids: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HookCommand {
    pub pod_uid: String,
    pub container: String,
    pub command: Vec<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Restore {
    pub volume: Volume,
    pub quota_bytes: u64,
    pub overwrite: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Summary {
    /// For [`Request::Status`].
    pub exists: bool,
    /// For [`Request::Status`], unless the volume is a local one: whether a restore would replace anything.
    pub has_data: bool,
    /// For [`Request::Status`]: how the volume's latest move on this node has ended.
    pub was_moved_away: bool,
    pub was_moved_here: bool,
    /// For [`Request::Status`]: the node's [`VERSION`].
    pub version: u32,
    /// For a capture, if it froze pods.
    pub frozen_millis: Option<u64>,
    /// For a capture: how long hooks ran.
    pub hook_millis: u64,
    /// For [`Request::Restore`]: the directory that has the overwritten data.
    pub replaced: Option<String>,
    /// For [`Request::Compare`]: the first difference.
    pub difference: Option<String>,
    /// For [`Request::Measure`].
    pub is_too_large: bool,
    /// For [`Request::ListNodeDirs`].
    pub node_dirs: NodeDirs,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeDirs {
    /// Of the directories that have files.
    pub handles: Vec<String>,
    /// The imported images whose archive is in none of them.
    pub unsaved_images: Vec<String>,
    /// When the node's data directory was set up, in seconds since the epoch. It tells a new machine from the old one.
    pub installed_at: Option<i64>,
}

impl Frame {
    pub fn encode(&self) -> Vec<u8> {
        encode_frame(self)
    }

    pub fn read(input: &mut dyn Read) -> io::Result<Frame> {
        read_frame(input)
    }
}

/// Writes an entry's frame, and then its content.
pub fn write_entry(entry: Entry, content: &mut dyn Read, out: &mut dyn Write) -> io::Result<()> {
    let size = entry.size();
    out.write_all(&Frame::Entry(entry).encode())?;
    if io::copy(&mut content.take(size), out)? == size { Ok(()) } else { Err(io::ErrorKind::UnexpectedEof.into()) }
}

/// Writes a regular file's entry and content. If `is_sparse`, its holes are looked for and left out.
pub fn write_file(file: File, mut entry: Entry, is_sparse: bool, out: &mut dyn Write) -> io::Result<()> {
    let size = entry.size();
    let whole = 0..size;
    if !is_sparse {
        return write_entry(entry, &mut extents::Reader::new(file, slice::from_ref(&whole)), out);
    }
    let found = extents::find(&file, size, MAX_EXTENTS).inspect_err(|error| {
        // Between two entries, the client can still be told why the stream ends.
        let _ = out.write_all(&Frame::Error(format!("cannot copy {:?}: {error}", entry.path)).encode());
    })?;
    let mut content = extents::Reader::new(file, &found);
    if found.first() != Some(&whole) {
        entry.kind = Kind::SparseFile { size, extents: found };
    }
    write_entry(entry, &mut content, out)
}

/// Reads a stream to its end. `visit` must consume the content of each entry.
pub fn read_entries(input: &mut dyn Read, visit: &mut Visitor<'_>) -> io::Result<Summary> {
    loop {
        match Frame::read(input)? {
            Frame::Heartbeat => {}
            Frame::Entry(entry) => {
                entry.validate()?;
                let mut content = Read::take(&mut *input, entry.size());
                visit(entry, &mut content)?;
            }
            Frame::Request(_) => return Err(io::Error::other("unexpected request")),
            Frame::Error(message) => return Err(io::Error::other(message)),
            Frame::End(summary) => return Ok(summary),
        }
    }
}

fn encode_frame(frame: &impl Serialize) -> Vec<u8> {
    let json = serde_json::to_vec(frame).unwrap_or_default();
    [&u32::try_from(json.len()).unwrap_or(u32::MAX).to_be_bytes()[..], &json].concat()
}

fn read_frame<T: DeserializeOwned>(input: &mut dyn Read) -> io::Result<T> {
    let mut length = [0; 4];
    input.read_exact(&mut length)?;
    let length = u32::from_be_bytes(length) as usize;
    if length > MAX_FRAME_BYTES {
        return Err(io::Error::other(format!("a frame is larger than {MAX_FRAME_BYTES} bytes")));
    }
    let mut json = vec![0; length];
    input.read_exact(&mut json)?;
    Ok(serde_json::from_slice(&json)?)
}
